//! Tells the invocations of a Worker apart. They share memory, but none may use or wait for the
//! sockets, requests, timers and tasks of another.
//!
//! If one uses another's socket, workerd throws "Cannot perform I/O on behalf of a different
//! request" (`IoContext::throwNotCurrentJsError` in `io/io-context.c++` of workerd 1.20260426).
//! When an invocation has responded or its caller has disconnected, Cloudflare may cancel its
//! timers and requests, unless they were passed to `waitUntil`. Its futures are then neither polled
//! nor dropped. See "Duration" in <https://developers.cloudflare.com/workers/platform/limits/>.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use js_sys::{Promise, Reflect};
use redlatch_core::internal::connecting::{WORKER_IDLE, WORKER_INVOCATIONS};
use redlatch_core::internal::load::MAX_INVOCATIONS;
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::{JsFuture, spawn_local};

#[wasm_bindgen]
extern "C" {
    #[wasm_bindgen(js_namespace = performance, js_name = now)]
    fn performance_now() -> f64;

    type WebSocketPair;
    #[wasm_bindgen(constructor, catch)]
    fn new() -> Result<WebSocketPair, JsValue>;
}

/// How many microtasks [`end_of_tick`] waits for. A reply takes fewer microtasks than this to
/// trigger its follow-up commands, so those commands are queued before the wait ends.
const TICK_STEPS: usize = 8;

/// A function that returns `true` only when called in the invocation that created it.
pub(crate) type Mark = Box<dyn Fn() -> bool>;

/// Keeps a separate queue, such as a `Window` or a `Pipeline`, for each invocation, for as long as
/// the invocation uses it.
pub(crate) struct PerInvocation<T> {
    /// Most recently used first.
    entries: RefCell<Vec<(Mark, Weak<T>)>>,
}

impl<T> PerInvocation<T> {
    pub(crate) const fn new() -> Self {
        Self { entries: RefCell::new(Vec::new()) }
    }

    /// Returns the queue of this invocation, which `create` makes if there is none.
    pub(crate) fn current(&self, create: impl FnOnce() -> (Mark, T)) -> Rc<T> {
        let mut entries = self.entries.borrow_mut();
        entries.retain(|(_, value)| value.strong_count() > 0);
        if let Some(index) = entries.iter().position(|(is_current, _)| is_current())
            && let Some(value) = entries[index].1.upgrade()
        {
            entries[..=index].rotate_right(1);
            return value;
        }
        let (mark, value) = create();
        let value = Rc::new(value);
        entries.insert(0, (mark, Rc::downgrade(&value)));
        entries.truncate(MAX_INVOCATIONS);
        value
    }
}

thread_local! {
    /// The invocations that have connections, most recently used first. Stays empty in a program
    /// without sockets.
    static RECENT: RefCell<Vec<Rc<Invocation>>> = RefCell::default();
}

/// An invocation that has connections.
///
/// To find the current invocation, we call the [`Mark`] of each candidate until one returns `true`.
/// In workerd, each wrong candidate costs an exception, so only recent invocations are tried.
/// Whenever a call resumes (after a reply, a timer, or the application's work), it moves its
/// invocation to the front of `RECENT`, using a [`Hint`]. If the hint is wrong, the worst outcome
/// is an extra connection.
pub(crate) struct Invocation {
    is_current: Mark,
    recalled_at: Cell<Duration>,
    /// The invocation's connections. They are type-erased, so that a program without TCP nodes does
    /// not import the socket API.
    pub(crate) links: RefCell<Vec<Rc<dyn Any>>>,
}

impl Invocation {
    /// Finds or creates the current invocation. `previous` is the invocation that sent the last
    /// command to the calling node. It is tried early, and then updated to the result.
    pub(crate) fn current(previous: &Hint) -> Rc<Self> {
        let known = RECENT.with_borrow(|recent| Self::find(recent, previous.0.borrow().as_ref()));
        let current = known.unwrap_or_else(|| {
            Rc::new(Self {
                is_current: mark(),
                recalled_at: Cell::default(),
                links: RefCell::default(),
            })
        });

        current.recall();
        previous.renew();
        current
    }

    fn find(recent: &[Rc<Self>], previous: Option<&Rc<Self>>) -> Option<Rc<Self>> {
        // Try fewer candidates if `previous` is `None`. That means the client is new, and a new
        // client usually belongs to a new request, which the search would not find anyway.
        let count = if previous.is_some() { WORKER_INVOCATIONS } else { MAX_INVOCATIONS };
        let since = steady().saturating_sub(WORKER_IDLE);
        let others = recent.iter().take(count).skip(1).filter(|it| it.recalled_at.get() >= since);

        let mut candidates = recent.first().into_iter().chain(previous).chain(others);
        candidates.find(|it| (it.is_current)()).cloned()
    }

    pub(crate) fn recall(self: &Rc<Self>) {
        self.recalled_at.set(steady());
        RECENT.with_borrow_mut(|recent| {
            recent.retain(|it| !Rc::ptr_eq(it, self));
            recent.insert(0, self.clone());
            recent.truncate(WORKER_INVOCATIONS);
        });
    }
}

/// A guess at the invocation that a lock, a node or a timer belongs to. It speeds up the search for
/// the current invocation.
#[derive(Default)]
pub(crate) struct Hint(RefCell<Option<Rc<Invocation>>>);

impl Hint {
    pub(crate) fn latest() -> Self {
        Self(RECENT.with_borrow(|recent| recent.first().cloned()).into())
    }

    pub(crate) fn renew(&self) {
        self.0.swap(&Self::latest().0);
    }

    pub(crate) fn recall(&self) {
        if let Some(invocation) = &*self.0.borrow() {
            invocation.recall();
        }
    }
}

/// Returns `true` if the runtime isolates requests, as Cloudflare Workers do.
pub(crate) fn has_isolated_requests() -> bool {
    // `WebSocketPair` identifies Cloudflare Workers, and `EdgeRuntime` identifies Vercel. Exclude
    // Supabase, which defines `EdgeRuntime` too, but has the clock and timers of Deno. See
    // `bootstrap.js` and `namespaces.js` in `ext/runtime/js` of supabase/edge-runtime.
    has_global("WebSocketPair") || (has_global("EdgeRuntime") && !has_global("Deno"))
}

pub(crate) fn is_on_cloudflare() -> bool {
    has_global("WebSocketPair") && !has_global("EdgeRuntime")
}

fn has_global(name: &str) -> bool {
    Reflect::has(&js_sys::global(), &name.into()).unwrap_or_default()
}

/// Returns a [`Mark`] for the current invocation. If the runtime does not isolate requests, all
/// code counts as one invocation.
pub(crate) fn mark() -> Mark {
    if !has_isolated_requests() {
        return Box::new(|| true);
    }
    // Create an unused WebSocket as a probe, because we know of no API that names the running
    // invocation. workerd throws if one invocation touches another's I/O object (see the top of
    // this file), so reading the socket's state succeeds only in this invocation.
    let socket =
        WebSocketPair::new().and_then(|pair| Reflect::get_u32(&pair, 0)).unwrap_or_default();
    let is_current =
        move || Reflect::get(&socket, &"readyState".into()).is_ok_and(|it| it.as_f64().is_some());
    if is_current() {
        return Box::new(is_current);
    }
    // If the probe does not work, use a mark that is true only during the current tick of the event
    // loop. A tick belongs to one invocation.
    let is_this_tick = Rc::new(Cell::new(true));
    let flag = is_this_tick.clone();
    spawn_local(async move {
        end_of_tick().await;
        flag.set(false);
    });
    Box::new(move || is_this_tick.get())
}

/// Completes late in the current tick of the event loop.
pub(crate) async fn end_of_tick() {
    for _ in 0..TICK_STEPS {
        drop(JsFuture::from(Promise::resolve(&JsValue::NULL)).await);
    }
}

/// Reads the engine's steady clock, which in a Worker advances only between event loop ticks.
pub(crate) fn steady() -> Duration {
    reading(performance_now())
}

/// Converts a clock reading in milliseconds to a duration of whole microseconds. Converting through
/// float seconds would round a Unix time, and a timer could then fire a few nanoseconds before the
/// end of a lease.
pub(crate) fn reading(millis: f64) -> Duration {
    Duration::from_micros((millis * 1e3) as u64)
}
