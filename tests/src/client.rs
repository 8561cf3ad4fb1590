//! Clients whose results do not depend on the speed of the machine.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redlatch::{Builder, Redlatch};
use redlatch_core::internal::load::fixed_window;
use tokio::runtime::Handle;

use crate::PATIENCE;
use crate::virtual_time::VirtualTime;

/// Creates a client of these nodes, as [`client_builder`] does.
///
/// # Panics
///
/// If an address is invalid.
pub fn new_client<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> Redlatch {
    urls.into_iter().fold(client_builder(), Builder::node).build().expect("a client")
}

/// Returns a client builder.
///
/// [In virtual time](crate::in_virtual_time) the client has the default timeouts, and runs on the
/// test's thread. Otherwise it has timeouts that only a hang can reach.
pub fn client_builder() -> Builder {
    match VirtualTime::current() {
        Some(_) => Redlatch::builder().runtime(Handle::current()),
        None => Redlatch::builder()
            .connect_timeout(PATIENCE)
            .ask_timeout(PATIENCE)
            .defaults(|options| options.node_timeout(PATIENCE)),
    }
}

/// Returns a builder for a client whose commands a test counts.
///
/// Admission control adapts to the latency, and so decides which calls share a batch. This client
/// has a fixed window instead. It runs on the test's runtime, which must have one thread, so all
/// calls of a `join_all` are ready together.
pub fn counted_client_builder() -> Builder {
    fixed_window::set(true);
    client_builder().runtime(Handle::current())
}

/// Opens a redis-rs connection with long timeouts. The defaults are a second or less.
///
/// # Errors
///
/// If the server cannot be reached.
pub async fn connect(url: String) -> redis::RedisResult<MultiplexedConnection> {
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(PATIENCE))
        .set_response_timeout(Some(PATIENCE));
    redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await
}

/// Awaits a call into a library whose timeouts are not configurable, such as rslock. The call's
/// timers are registered with a runtime whose clock is paused.
///
/// # Panics
///
/// If the call takes longer than [`PATIENCE`].
pub async fn without_timeouts<T>(call: impl Future<Output = T>) -> T {
    static TIMELESS: LazyLock<Handle> = LazyLock::new(start_timeless_runtime);
    let mut call = pin!(call);
    let call = poll_fn(|context| {
        let _entered = TIMELESS.enter();
        call.as_mut().poll(context)
    });
    tokio::time::timeout(PATIENCE, call).await.expect("the call ends")
}

fn start_timeless_runtime() -> Handle {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().expect("a runtime");
    let handle = runtime.handle().clone();
    // A paused clock jumps to the next timer, unless a blocking task runs.
    let endless = runtime.spawn_blocking(|| thread::sleep(Duration::MAX));
    thread::spawn(move || runtime.block_on(endless));
    handle
}
