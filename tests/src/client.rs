//! Clients whose results do not depend on the speed of the machine.

use redis::aio::MultiplexedConnection;
use redlatch::{Builder, Redlatch};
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

/// Begins a client. [In virtual time](crate::in_virtual_time) it has the default timeouts, and runs
/// on the thread of the test. Otherwise it has timeouts that only a hang can reach.
pub fn client_builder() -> Builder {
    match VirtualTime::current() {
        Some(_) => Redlatch::builder().runtime(Handle::current()),
        None => Redlatch::builder()
            .connect_timeout(PATIENCE)
            .ask_timeout(PATIENCE)
            .defaults(|options| options.node_timeout(PATIENCE)),
    }
}

/// Opens a connection of redis-rs, whose own timeouts are a second or less.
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
