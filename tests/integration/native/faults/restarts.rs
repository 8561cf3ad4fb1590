//! Without the restart guard, a client doubts a node that has restarted (R23).

use std::time::Duration;

use futures_util::future::join_all;
use redlatch::{Error, Loss};
use redlatch_tests::{Owner, eventually};

use crate::support::{
    FOREVER, HOUR, assert_granted, builder, calls_of, client, contended, ends, options, patient,
    ready, start, take,
};

#[tokio::test]
async fn a_renewing_holder_learns_of_a_restart_without_waiting_for_its_renewal() {
    let (cluster, redlatch) = start(1);
    let guard = redlatch.acquire("job", options().renew_up_to(HOUR)).await.expect("it is free");

    cluster[0].restart();
    assert_eq!(ends(guard.lost()).await, Loss::Rejected);
}

#[tokio::test]
async fn a_holder_repairs_a_restarted_node_and_ignores_a_closed_connection() {
    let (cluster, redlatch) = start(3);
    let guard = cluster.granted(redlatch.acquire("job", options().renew_up_to(HOUR))).await;

    let queries = calls_of(&cluster[0], "info");
    cluster[0].command(&["CLIENT", "KILL", "TYPE", "normal"]);
    // Each poll is a call of `INFO` too.
    let mut polls = 0;
    let is_back = async || {
        polls += 1;
        calls_of(&cluster[0], "info") > queries + polls
    };
    eventually("it has reconnected", is_back).await;
    assert_eq!(calls_of(&cluster[0], "pexpire"), 0, "it has not renewed");

    cluster[1].restart();
    cluster.taken("job").await;
    assert!(guard.is_valid());
}

#[tokio::test]
async fn one_restart_of_three_gives_a_lock_on_two_nodes_no_second_holder() {
    let (cluster, holder) = start(3);
    let rival = ready(builder(&cluster)).await;
    take(&cluster[2], "job");
    let guard = holder.acquire("job", options()).await.expect("two nodes are free");
    eventually("the third node has rejected it", async || !guard.non_voting_nodes().is_empty())
        .await;
    cluster[2].command(&["DEL", "job"]);

    cluster[0].restart();
    // After `NOSCRIPT`, the rival's second attempt can overtake its release, and meet its own key.
    cluster[0].load_scripts();
    let message = contended(rival.try_acquire("job", patient()).await).to_string();
    let restarted = format!("{} may have lost the holder's key in a restart", cluster[0].addr());
    assert!(message.contains(&restarted) && message.contains("revoke --now"), "{message}");
    assert_granted(rival.try_acquire("other", patient())).await;

    client(&cluster).revoke_now("job").await.expect("a revocation");
    eventually("the release has landed", async || cluster[1].owner_of("job") == Owner::Nobody)
        .await;
    assert_granted(rival.try_acquire("job", patient())).await;
}

#[tokio::test]
async fn twenty_callers_who_wait_for_one_lock_across_a_restart_all_get_it() {
    let (cluster, redlatch) = start(1);
    assert_granted(redlatch.try_acquire("first", patient())).await;

    cluster[0].restart();
    // Shorter than the grace.
    let options = patient().wait(Duration::from_millis(5_500));
    let call = |_| redlatch.using("job", options.clone(), async |_| ());
    let results = join_all((0..20).map(call)).await;
    assert_eq!(results.iter().find_map(|it| it.as_ref().err()), None);
}

#[tokio::test]
async fn a_burst_of_calls_that_do_not_wait_succeeds_after_a_restart() {
    let (cluster, redlatch) = start(1);
    assert_granted(redlatch.try_acquire("first", patient())).await;

    cluster[0].restart();
    let acquire = |call| redlatch.try_acquire(format!("job:{call}"), patient().ttl(FOREVER));
    let results: Vec<Result<_, Error>> = join_all((0..2_000).map(acquire)).await;
    assert_eq!(results.iter().find_map(|it| it.as_ref().err()), None);
}
