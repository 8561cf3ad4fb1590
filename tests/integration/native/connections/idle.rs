//! Connections that a load balancer has forgotten while they were idle.

use std::time::Duration;

use redlatch::{Error, LockState, Options, Redlatch};
use redlatch_tests::{Cluster, Fault, FaultProxy, Match, Then, in_virtual_time, new_client};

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
