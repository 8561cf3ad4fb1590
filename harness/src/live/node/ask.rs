//! Sends commands directly to a server, and blocks until it replies.

use std::time::Duration;
use std::{panic, thread};

use redis::{AsyncConnectionConfig, Client, FromRedisValue, IntoConnectionInfo, RedisResult};

/// Sends one command over a new connection. The timeout `patience` applies separately to connecting
/// and to the reply.
///
/// # Errors
/// The server's error, or the reason why it did not reply.
pub fn ask<T: FromRedisValue>(
    server: impl IntoConnectionInfo,
    args: &[&str],
    patience: Duration,
) -> RedisResult<T> {
    let server = server.into_connection_info()?;
    // Skip `CLIENT SETINFO`, because tests count the commands that a server receives.
    let settings = server.redis_settings().clone().set_skip_set_lib_name();
    let client = Client::open(server.set_redis_settings(settings))?;
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(patience))
        .set_response_timeout(Some(patience));

    // Use an async connection: a blocking connection with a timeout fails with `EINTR` if the
    // process is stopped and resumed, and redis-rs cannot retry that read.
    let reply = block_on(async {
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        redis::Cmd::new().arg(args).query_async(&mut connection).await
    })?;
    Ok(redis::from_redis_value(reply)?)
}

/// Runs `future` on another thread, because the calling thread may already be inside a runtime,
/// where tokio's `block_on` panics.
fn block_on<T: Send>(future: impl Future<Output = RedisResult<T>> + Send) -> RedisResult<T> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let output = runtime.block_on(future);
        // Don't just drop the runtime: that would wait for a DNS lookup, which may hang.
        runtime.shutdown_background();
        output
    };

    let joined = thread::scope(|scope| scope.spawn(run).join());
    joined.unwrap_or_else(|cause| panic::resume_unwind(cause))
}
