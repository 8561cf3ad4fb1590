//! A busy client recovers when its real servers do.

use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_tests::{RedisServer, client_builder};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::support::{FOREVER, assert_granted, calls_of, endless, ready};

/// The maximum number of in-flight commands for one node.
const FULL_SOCKET: usize = 16_384;

/// A full socket rejects each command immediately, so a call that retries without a delay keeps the
/// engine's loop busy. The client runs on this thread, and stalls while the thread blocks.
#[tokio::test]
async fn a_client_reads_its_answers_while_a_full_socket_refuses_commands() {
    let server = RedisServer::start();
    let builder = client_builder().node(server.url()).runtime(Handle::current());
    let redlatch = ready(builder.accept_other_nodes()).await;
    let scripts_before = calls_of(&server, "evalsha");

    server.pause();
    let mut inspections = JoinSet::new();
    for _ in 0..=FULL_SOCKET {
        let redlatch = redlatch.clone();
        inspections.spawn(async move { redlatch.inspect("job").await });
    }
    let refused = format!("{:?}", inspections.join_next().await);
    assert!(refused.contains("too many commands wait"), "{refused}");

    server.resume();
    while calls_of(&server, "evalsha") < scripts_before + 100 {}
    // Redis writes its replies before it waits for more input, so they precede the reply to `PING`.
    server.command(&["PING"]);

    let options = endless().wait(FOREVER).max_attempts(NonZeroU32::new(20).expect("not zero"));
    let options = options.retry_delay(Duration::ZERO, Duration::ZERO);
    assert_granted(redlatch.acquire("job", options)).await;
}
