//! Connections that a load balancer has forgotten while they were idle.

use std::time::Duration;

use redlatch::{Error, LockState, Options, Redlatch};
use redlatch_tests::{Cluster, Fault, FaultProxy, Match, Then, client_builder, in_virtual_time};

fn options() -> Options {
    Options::new(Duration::from_secs(600)).node_timeout(Duration::from_secs(2))
}

/// Returns an idle client whose open connections drop all requests.
async fn forgotten(cluster: &Cluster) -> (Redlatch, Vec<FaultProxy>) {
    let proxies: Vec<_> = cluster.iter().map(FaultProxy::start).collect();
    let builder = client_builder();
    let builder = proxies.iter().fold(builder, |builder, proxy| builder.node(proxy.url()));
    let redlatch = builder.build().expect("a client");
    redlatch.using("first", options(), async |_| {}).await.expect("a lock");
    tokio::time::sleep(Duration::from_secs(2)).await;
    for proxy in &proxies {
        let first = Match::any().when(|command| command.connection() == 1);
        proxy.inject(first, Fault::DropRequest(Then::Hang));
    }
    (redlatch, proxies)
}

#[test]
fn a_nightly_job_runs() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let (redlatch, _proxies) = forgotten(&cluster).await;
        let ran = redlatch.once("report", 1, options(), async |_| Ok::<_, Error>(7)).await;
        assert_eq!(ran.expect("healthy nodes"), Some(7));
    });
}

#[test]
fn a_lock_is_inspected() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let (redlatch, _proxies) = forgotten(&cluster).await;
        let inspection = redlatch.inspect("report").await.expect("a name");
        assert!(matches!(inspection.state, LockState::Free), "{inspection:?}");
    });
}
