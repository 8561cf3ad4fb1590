//! Idle connections that a load balancer has silently dropped.

use std::time::Duration;

use redlatch::{Error, LockState, Options, Problem, Redlatch};
use redlatch_tests::{
    Cluster, Fault, FaultProxy, Match, RedisServer, Then, client_builder, in_virtual_time,
    new_client,
};

use crate::support::FOREVER;

fn two_second_timeout() -> Options {
    Options::new(FOREVER).node_timeout(Duration::from_secs(2))
}

/// Returns an idle client whose open connections drop all requests.
async fn forgotten(cluster: &Cluster) -> (Redlatch, Vec<FaultProxy>) {
    let proxies: Vec<_> = cluster.iter().map(FaultProxy::start).collect();
    let redlatch = new_client(proxies.iter().map(FaultProxy::url));
    redlatch.using("first", two_second_timeout(), async |_| {}).await.expect("a lock");
    tokio::time::sleep(Duration::from_secs(2)).await;
    for proxy in &proxies {
        let first = Match::any().when(|command| command.connection() == 1);
        proxy.inject(first, Fault::DropRequest(Then::Hang));
    }
    (redlatch, proxies)
}

#[test]
fn a_nightly_job_runs_and_a_lock_is_inspected() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let (redlatch, _proxies) = forgotten(&cluster).await;
        let ran =
            redlatch.once("report", 1, two_second_timeout(), async |_| Ok::<_, Error>(7)).await;
        assert_eq!(ran.expect("healthy nodes"), Some(7));

        let (redlatch, _proxies) = forgotten(&cluster).await;
        let inspection = redlatch.inspect("report").await.expect("a name");
        assert!(matches!(inspection.state, LockState::Free), "{inspection:?}");
    });
}

/// Connects with the default response timeout of redis-rs, 500 ms, which is shorter than ours.
async fn connect(url: String) -> redis::RedisResult<redis::aio::MultiplexedConnection> {
    redis::Client::open(url)?.get_multiplexed_async_connection().await
}

async fn is_reachable(redlatch: &Redlatch) -> bool {
    let report = redlatch.check_health(two_second_timeout()).await.expect("a report");
    !report.diagnostics.iter().any(|it| matches!(it.problem, Problem::Unreachable { .. }))
}

#[test]
fn each_call_replaces_a_dead_connection_whoever_measures_the_timeout() {
    in_virtual_time(async {
        let server = RedisServer::start();
        let calls = ["acquire", "release", "inspect", "health"];
        for (call, has_connector) in calls.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let name = &format!("{call}, connector: {has_connector}");
            let proxy = FaultProxy::start(&server);
            let url = proxy.url();
            let builder = match has_connector {
                true => client_builder().connector("mine", move || connect(url.clone())),
                false => client_builder().node(url),
            };
            let redlatch = builder.build().expect("a client");
            let guard = redlatch.acquire(name, two_second_timeout()).await.expect(name);

            tokio::time::sleep(Duration::from_secs(2)).await;
            let first = Match::any().when(|command| command.connection() == 1);
            proxy.inject(first, Fault::DropRequest(Then::Hang));

            match call {
                "acquire" => {
                    let other = redlatch.try_acquire("other", two_second_timeout()).await;
                    other.expect(name).release().await.expect(name);
                }
                "inspect" => {
                    let state = redlatch.inspect(name).await.expect(name).state;
                    assert!(matches!(state, LockState::Held { .. }), "{name}: {state:?}");
                }
                "health" => assert!(is_reachable(&redlatch).await, "{name}"),
                _ => {}
            }
            guard.release().await.expect(name);
        }
    });
}

#[test]
fn a_health_check_does_not_take_a_timeout_of_redis_rs_for_an_answer() {
    in_virtual_time(async {
        let server = RedisServer::start();
        for command in ["INFO", "TIME", "EVALSHA"] {
            let proxy = FaultProxy::start(&server);
            let connection = connect(proxy.url()).await.expect("a connection");
            let redlatch =
                client_builder().connection("mine", connection).build().expect("a client");

            proxy.inject(Match::command(command), Fault::DropRequest(Then::Hang));
            assert!(!is_reachable(&redlatch).await, "{command}");
        }
    });
}
