//! More concurrent calls than the nodes can handle.

use futures_util::future::join_all;
use redlatch::Resources;
use redlatch_tests::{RedisServer, client_builder, eventually, in_virtual_time, new_client};

use crate::support::{FOREVER, endless, ends};

/// More commands than fit into a socket's buffer.
const MANY: usize = 20_000;

#[tokio::test]
async fn each_lock_of_a_burst_is_granted_and_released_with_one_command_even_without_batches() {
    let server = RedisServer::start();
    let redlatch = client_builder()
        .node(server.url())
        .accept_other_nodes()
        .without_batches()
        .build()
        .expect("a client");
    let acquire = |number| redlatch.acquire(format!("burst:{number}"), endless().wait(FOREVER));
    let guards: Result<Vec<_>, _> = join_all((0..MANY).map(acquire)).await.into_iter().collect();
    server.pause();
    drop(guards.expect("all are free"));
    server.resume();
    assert_eq!(redlatch.shutdown_within(FOREVER).await, []);
    assert_eq!(server.query::<Vec<String>>(&["KEYS", "burst:*"]).len(), 0);
    let stats: String = server.query(&["INFO", "commandstats"]);
    assert!(stats.contains(&format!("cmdstat_evalsha:calls={},", 2 * MANY)), "{stats}");
}

#[test]
fn shutdown_returns_what_it_could_not_release() {
    in_virtual_time(async {
        let server = RedisServer::start();
        let redlatch = new_client([server.url()]);
        let guard = redlatch.acquire("job", endless()).await.expect("a free lock");
        server.kill();
        drop(guard);
        assert_eq!(redlatch.shutdown().await, [Resources::from("job")]);
    });
}

#[test]
fn of_many_waiters_a_few_ask_the_nodes_and_all_get_the_lock() {
    in_virtual_time(async {
        let server = RedisServer::start();
        let redlatch = new_client([server.url()]);
        let guard = redlatch.acquire("job", endless()).await.expect("a free lock");
        let waiters =
            (0..200).map(|_| redlatch.using("job", endless().wait(FOREVER), async |_| {}));
        let release = async {
            let queued = || server.query::<usize>(&["ZCARD", "redlatch:queue:{job}"]);
            eventually("the first ones are in the queue", async || queued() >= 16).await;
            let brief = endless().wait(std::time::Duration::from_millis(50));
            assert!(redlatch.acquire("job", brief).await.expect_err("it is held").is_contended());
            eventually("no others are", async || queued() == 16).await;
            guard.release().await
        };
        let (results, released) = ends(async { tokio::join!(join_all(waiters), release) }).await;
        assert_eq!(results.into_iter().chain([released]).find(Result::is_err), None);
    });
}
