//! `once`, `lead` and semaphores while two of five nodes hang or restart. Each test also checks
//! that it finds a planted bug.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use redlatch::{Error, Redlatch};
use redlatch_harness::live::rehearsal::Rehearsal;
use redlatch_tests::{eventually, new_client};
use tokio::sync::oneshot;

use crate::support::{FOREVER, endless, ends};

const REPLICAS: usize = 4;

/// Runs `work` on several application replicas while nodes fail. Locks outlive the test, so no
/// expiry can excuse a violation.
async fn while_nodes_fail<T>(work: impl AsyncFn(Vec<Redlatch>) -> T) -> Vec<T> {
    let mut outputs = Vec::new();
    for scenario in ["two-hung", "restart-with-data"] {
        let cluster = Rehearsal::start(5).expect("five servers");
        let replicas = (0..REPLICAS).map(|_| new_client(cluster.urls())).collect();
        let faults = cluster.play(scenario, 7).expect("a scenario");
        outputs.push(ends(work(replicas)).await);
        faults.over().await.expect("faults that strike");
    }
    outputs
}

/// Returns, for each scenario, the minimum and maximum number of executions among ten runs.
async fn runs(forgets_runs: bool) -> Vec<(usize, usize)> {
    while_nodes_fail(async |replicas| {
        let counts: Vec<AtomicUsize> = (0..10).map(|_| AtomicUsize::new(0)).collect();
        let replicas = replicas.iter().map(async |redlatch| {
            for (run, count) in counts.iter().enumerate() {
                if forgets_runs {
                    let lock = redlatch.acquire(format!("job@{run}"), endless().wait(FOREVER));
                    let lock = lock.await.expect("a turn");
                    count.fetch_add(1, Ordering::Relaxed);
                    drop(lock.release().await);
                } else {
                    let work = redlatch.run_once("job", run, endless(), async |_| {
                        count.fetch_add(1, Ordering::Relaxed);
                        Ok::<_, Error>(())
                    });
                    let _outcome = work.await.expect("a majority of nodes");
                }
            }
        });
        join_all(replicas).await;
        let counts: Vec<_> = counts.into_iter().map(AtomicUsize::into_inner).collect();
        (counts.iter().copied().min().unwrap_or(0), counts.iter().copied().max().unwrap_or(0))
    })
    .await
}

#[tokio::test]
async fn each_run_is_done_once_while_nodes_fail() {
    let [hung, restarted] = runs(false).await[..] else { panic!("two scenarios") };
    assert_eq!(hung, (1, 1));
    // If most nodes crash just when a run begins, it can be skipped.
    assert_eq!(restarted.1, 1);
    // The planted bug: the lock is released after the run, so nothing records that the run was
    // done.
    assert_eq!(runs(true).await, [(REPLICAS, REPLICAS); 2]);
}

/// Returns, for each scenario, the maximum number of concurrent leaders, and whether terms grew.
async fn leaders(works_after_stop: bool) -> Vec<(usize, bool)> {
    while_nodes_fail(async |replicas| {
        let (leading, most, terms) = (AtomicUsize::new(0), AtomicUsize::new(0), Mutex::new(vec![]));
        let elections = || terms.lock().expect("a list").len();
        let candidates = replicas.iter().map(async |redlatch| {
            let (stop, stopped) = oneshot::channel::<()>();
            let stop = Mutex::new(Some(stop));
            let work = |lock: redlatch::LeaseView| {
                most.fetch_max(leading.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                terms.lock().expect("a list").push(lock.fence());
                // Asks the leader to stop in the middle of its work.
                drop(stop.lock().expect("a stop").take());
                std::future::pending::<()>()
            };
            let stopped = async {
                drop(stopped.await);
                if !works_after_stop {
                    leading.fetch_sub(1, Ordering::SeqCst);
                }
            };
            redlatch.lead("role", endless(), stopped, work).await.expect("no error");
        });
        join_all(candidates).await;
        eventually("everybody has led", async || elections() == REPLICAS).await;
        let terms = terms.into_inner().expect("a list");
        (most.into_inner(), terms.is_sorted_by(|a, b| a < b))
    })
    .await
}

#[tokio::test]
async fn there_is_one_leader_at_a_time_while_nodes_fail() {
    assert_eq!(leaders(false).await, [(1, true); 2]);
    // The planted bug: leaders keep working after they have stepped down.
    assert_eq!(leaders(true).await, [(REPLICAS, true); 2]);
}

/// Returns, for each scenario, how many replicas get one of three permits.
async fn holders(one_allows_more: bool) -> Vec<usize> {
    while_nodes_fail(async |replicas| {
        let mut permits = Vec::new();
        for (index, redlatch) in replicas.iter().enumerate() {
            let count = if one_allows_more && index == REPLICAS - 1 { 4 } else { 3 };
            let exports = redlatch.semaphore("exports", count).expect("permits");
            match exports.try_acquire(endless()).await {
                Err(Error::Contended { resources, .. }) => assert_eq!(resources, "exports".into()),
                permit => permits.push(permit.expect("a majority of nodes")),
            }
        }
        permits.len()
    })
    .await
}

#[tokio::test]
async fn a_semaphore_keeps_its_limit_while_nodes_fail() {
    assert_eq!(holders(false).await, [3; 2]);
    // The planted bug: one client has a different limit.
    assert_eq!(holders(true).await, [4; 2]);
}
