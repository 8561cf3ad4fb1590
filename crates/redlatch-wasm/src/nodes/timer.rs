//! Timeouts.
//!
//! Each timeout clears its timer, because a pending `setTimeout` keeps a Durable Object from
//! hibernating, and Cloudflare charges for that time. See "Lifecycle of a Durable Object" in
//! Cloudflare's documentation.
//!
//! When a Durable Object is evicted, the garbage collector drops its guard outside of any request.
//! Outside a request, timers and I/O throw "Disallowed operation called within global scope" in
//! workerd 1.20260426 (`IoContext::current` in `io/io-context.c++`). An exception that passes
//! through Rust aborts the instance. So if a `Drop` can reach an imported timer or I/O function,
//! that import needs `catch`.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use js_sys::{Function, Promise};
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::JsFuture;

#[wasm_bindgen]
extern "C" {
    #[wasm_bindgen(catch, js_name = setTimeout)]
    fn set_timeout(wake: &JsValue, ms: u32) -> Result<JsValue, JsValue>;
    #[wasm_bindgen(catch, js_name = clearTimeout)]
    fn try_clear_timeout(timer: &JsValue) -> Result<(), JsValue>;
}

/// Returns the output of `future`, or `None` if it takes longer than `timeout`.
pub(crate) async fn within<T>(timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
    // With `-Cpanic=unwind`, wasm-bindgen requires unwind safety of whatever a closure borrows.
    let wake = AssertUnwindSafe(Cell::new(None));
    let over = Promise::new(&mut |resolve, _| wake.set(Some(resolve)));
    let wake = wake.take()?;
    let timer = start_timer(&wake, timeout);

    let _cleanup = OnDrop(|| {
        clear_timeout(&timer);
        // Resolve the promise, because its callbacks are freed only when it settles.
        drop(wake.call0(&JsValue::NULL));
    });

    match select(pin!(future), JsFuture::from(over)).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// Calls `wake` after `delay`. In a Worker, no timer can be set outside of a request, and `wake` is
/// then never called.
pub(super) fn start_timer(wake: &Function, delay: Duration) -> JsValue {
    // Round up to whole milliseconds. workerd drops the fraction of a delay, and a deployed
    // Worker's clock advances by exactly the whole milliseconds. Without rounding up, a lock whose
    // deadline is 0.3 ms away would spin forever. See `IoContext::setTimeoutImpl` in
    // `io/io-context.c++` of workerd 1.20260426.
    let ms = delay.as_nanos().div_ceil(1_000_000);

    // Cap the delay at `i32::MAX` ms. Node.js 26 fires a timer with a longer delay after 1 ms: see
    // `TIMEOUT_MAX` in its `lib/internal/timers.js`. Waking up early at the cap does no harm.
    let ms = i32::try_from(ms).unwrap_or(i32::MAX);
    set_timeout(wake, ms.unsigned_abs()).unwrap_or_default()
}

pub(super) fn clear_timeout(timer: &JsValue) {
    drop(try_clear_timeout(timer));
}

/// Runs a closure when it is dropped, so that a cancelled future still cleans up. For example,
/// `Guard::check` drops its pending queries once a majority has replied.
pub(super) struct OnDrop<F: Fn()>(pub(super) F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
