//! Each metric changes when its event happens, and only then.

use std::collections::BTreeSet;
use std::time::Duration;

use redlatch::metrics::{ALL, Kind};
use redlatch::{Error, Loss, Options, Redlatch, Vote};
use redlatch_core::internal::wire::{ACQUIRE, EXTEND};
use redlatch_tests::{Cluster, Fault, Owner, Then, eventually, in_virtual_time, unique_resource};

use crate::Recorder;
use crate::native::{
    FOREVER, IMPATIENT, Nodes, assert_granted, builder, connected, contended, endless, ends, runs,
    settled, struck, turn_of, wait,
};

/// Starts servers behind proxies, and a client that reports to a dedicated recorder.
async fn measured(count: usize) -> (Nodes, Redlatch, Recorder) {
    let nodes = Nodes::start(count);
    let recorder = Recorder::new();
    let redlatch = recorder.build(nodes.builder()).expect("a client");
    connected(&redlatch).await;
    (nodes, redlatch, recorder)
}

/// Waits until the samples with this name and these labels sum to `value`.
async fn becomes(recorder: &Recorder, name: &str, labels: &[(&str, &str)], value: f64) {
    let what = format!("{name} of {labels:?} is {value}");
    eventually(&what, async || recorder.scrape().value(name, labels) == value).await;
}

#[tokio::test]
async fn the_window_and_its_queue_are_shown() {
    let (nodes, redlatch, recorder) = measured(1).await;
    let _first = ends(redlatch.acquire(unique_resource("first"), endless())).await.expect("a node");
    nodes.servers[0].pause();

    let acquire = |_| {
        let redlatch = redlatch.clone();
        async move { redlatch.acquire(unique_resource("queued"), endless()).await.map(drop) }
    };
    let calls: tokio::task::JoinSet<_> = (0..600).map(acquire).collect();
    eventually("each call has a slot or is queued", async || {
        let seen = recorder.scrape();
        let size = seen.value("redlatch_window_size", &[]);
        size >= 32.0 && size + seen.value("redlatch_queued_acquires", &[]) == 600.0
    })
    .await;

    nodes.servers[0].resume();
    ends(calls.join_all()).await;
    becomes(&recorder, "redlatch_queued_acquires", &[], 0.0).await;
}

#[tokio::test]
async fn the_life_of_a_lock_is_counted() {
    let (nodes, redlatch, recorder) = measured(3).await;
    let resource = unique_resource("counted");
    let guard = ends(redlatch.acquire(&resource, endless())).await.expect("three nodes");
    becomes(&recorder, "redlatch_held_locks", &[], 1.0).await;
    nodes.taken(&resource).await;
    let owner = nodes.servers[0].owner_of(&resource);
    // This node replies late. The release that the session repeats for it is not sent or counted.
    nodes.servers[0].pause();
    ends(guard.extend()).await.expect("two nodes");
    ends(guard.release()).await.expect("two nodes");
    nodes.servers[0].resume();
    settled(&redlatch).await;

    let seen = recorder.scrape();
    let granted = [("outcome", "granted")];
    assert_eq!(seen.value("redlatch_acquires_total", &granted), 1.0);
    assert_eq!(seen.value("redlatch_acquires_total", &[]), 1.0);
    assert_eq!(seen.value("redlatch_acquire_duration_seconds_count", &granted), 1.0);
    assert!(seen.value("redlatch_acquire_duration_seconds_sum", &granted) > 0.0);
    assert_eq!(seen.value("redlatch_retries_total", &[]), 0.0);
    assert_eq!(seen.value("redlatch_held_locks", &[]), 0.0);
    let released = [("end", "released")];
    assert_eq!(seen.value("redlatch_hold_duration_seconds_count", &released), 1.0);
    assert_eq!(seen.value("redlatch_hold_duration_seconds_count", &[]), 1.0);
    assert!(seen.value("redlatch_hold_duration_seconds_sum", &released) > 0.0);
    assert_eq!(seen.value("redlatch_renewals_total", &[("outcome", "extended")]), 1.0);
    assert_eq!(seen.value("redlatch_renewals_total", &[]), 1.0);
    assert_eq!(seen.value("redlatch_releases_total", &[("outcome", "confirmed")]), 1.0);
    assert_eq!(seen.value("redlatch_releases_total", &[]), 1.0);
    assert_eq!(seen.value("redlatch_lost_total", &[]), 0.0);
    assert_eq!(seen.value("redlatch_at_risk_total", &[]), 0.0);

    let mut commands = 0.0;
    for proxy in &nodes.proxies {
        let node = proxy.addr().to_string();
        let of = |name, label, value| seen.value(name, &[("node", &node), (label, value)]);
        let command = |command, outcome| {
            let labels = [("node", &*node), ("command", command), ("outcome", outcome)];
            seen.value("redlatch_node_commands_total", &labels)
        };
        assert_eq!(command("acquire", "accepted"), 1.0);
        assert_eq!(command("extend", "accepted"), 1.0);
        assert_eq!(command("release", "accepted"), 1.0);
        let all = seen.value("redlatch_node_commands_total", &[("node", &node)]);
        // R6: a node whose reply came late gets one more release, which has no effect.
        assert!(all - 3.0 - command("release", "rejected") == 0.0, "{}", seen.0);
        commands += all;
        assert_eq!(of("redlatch_node_connections_total", "outcome", "made"), 1.0);
        assert_eq!(of("redlatch_node_connections_total", "outcome", "failed"), 0.0);
        assert_eq!(of("redlatch_node_state", "state", "up"), 1.0);
        assert_eq!(seen.value("redlatch_node_state", &[("node", &node)]), 1.0);
    }
    assert_eq!(seen.value("redlatch_node_round_trip_seconds_count", &[]), commands);

    // The metrics contain no resource name, token or fence.
    let Owner::Token(token) = owner else { panic!("{owner:?}") };
    assert!(!seen.0.contains(&resource) && !seen.0.contains(&token[..32]), "{}", seen.0);
}

/// A scrape has exactly the listed metrics, labels and label values.
#[tokio::test]
async fn all_that_is_listed_is_told_and_nothing_else() {
    let (nodes, redlatch, recorder) = measured(3).await;
    assert_granted(redlatch.acquire("job", endless())).await;
    settled(&redlatch).await;

    let seen = recorder.scrape();
    let names: BTreeSet<&str> = ALL.iter().map(|metric| metric.name).collect();
    assert_eq!(seen.families(), names);
    for metric in ALL {
        let kind = match metric.kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Seconds => "histogram",
        };
        assert_eq!(seen.said("TYPE", metric.name), Some(kind), "{}", metric.name);
        assert_eq!(seen.said("HELP", metric.name), Some(metric.help), "{}", metric.name);
    }
    let addresses: Vec<String> = nodes.proxies.iter().map(|p| p.addr().to_string()).collect();
    for sample in seen.samples() {
        let of = |metric: &&redlatch::metrics::Metric| match metric.kind {
            Kind::Seconds => sample.name.starts_with(metric.name),
            Kind::Counter | Kind::Gauge => sample.name == metric.name,
        };
        let metric = ALL.iter().find(of).expect("families are known");
        let mut labels = sample.labels.clone();
        labels.remove("le");
        let known: BTreeSet<&str> = metric.labels.iter().map(|label| label.name).collect();
        assert_eq!(labels.keys().copied().collect::<BTreeSet<_>>(), known, "{}", sample.name);
        for label in metric.labels {
            let value = labels[label.name];
            let is_node = label.name == "node" && addresses.iter().any(|node| node == value);
            assert!(is_node || label.values.contains(&value), "{}: {value}", sample.name);
        }
    }
    // Every label combination is registered upfront, because `rate()` misses a first increment.
    for metric in ALL.iter().filter(|metric| metric.kind == Kind::Counter) {
        let combinations: usize = metric
            .labels
            .iter()
            .map(|label| if label.values.is_empty() { addresses.len() } else { label.values.len() })
            .product();
        let there = seen.samples().filter(|sample| sample.name == metric.name).count();
        assert_eq!(there, combinations, "{}", metric.name);
    }
}

#[tokio::test]
async fn a_lock_that_is_taken_is_contended_and_tried_again() {
    let (nodes, redlatch, recorder) = measured(3).await;
    nodes.take(0..3, "job");
    contended(ends(redlatch.try_acquire("job", endless())).await);
    let contended = [("outcome", "contended")];
    becomes(&recorder, "redlatch_acquires_total", &contended, 1.0).await;
    becomes(&recorder, "redlatch_acquire_duration_seconds_count", &contended, 1.0).await;
    becomes(&recorder, "redlatch_retries_total", &[], 0.0).await;
    let refused = [("command", "acquire"), ("outcome", "rejected")];
    becomes(&recorder, "redlatch_node_commands_total", &refused, 3.0).await;

    let waiting = wait(&redlatch, "job", endless().wait(FOREVER));
    eventually("it is tried again", async || {
        recorder.scrape().value("redlatch_retries_total", &[("cause", "contended")]) >= 1.0
    })
    .await;
    nodes.command(&["DEL", "job"]);
    let guard = turn_of(waiting).await;
    becomes(&recorder, "redlatch_acquires_total", &[("outcome", "granted")], 1.0).await;
    ends(guard.release()).await.expect("three nodes");
    settled(&redlatch).await;
    // The cleanup after failed attempts does not count as a release.
    becomes(&recorder, "redlatch_releases_total", &[], 1.0).await;
    becomes(&recorder, "redlatch_hold_duration_seconds_count", &[], 1.0).await;
}

#[tokio::test]
async fn an_acquire_that_is_given_up_is_cancelled() {
    let (nodes, redlatch, recorder) = measured(3).await;
    let held = nodes.inject(|| runs(ACQUIRE), Fault::HoldRequest);
    let waiting = wait(&redlatch, "job", endless());
    struck(&held).await;
    waiting.abort();
    becomes(&recorder, "redlatch_acquires_total", &[("outcome", "cancelled")], 1.0).await;
    nodes.heal();
    settled(&redlatch).await;
    let seen = recorder.scrape();
    assert_eq!(seen.value("redlatch_acquires_total", &[]), 1.0);
    assert_eq!(seen.value("redlatch_held_locks", &[]), 0.0);
    assert_eq!(seen.value("redlatch_releases_total", &[]), 0.0);
}

#[test]
fn a_missed_extension_and_the_loss_after_it_are_counted() {
    in_virtual_time(async {
        let (nodes, redlatch, recorder) = measured(3).await;
        let options = Options::new(Duration::from_secs(2)).node_timeout(IMPATIENT);
        let guard = ends(redlatch.acquire("job", options)).await.expect("three nodes");
        nodes.inject(|| runs(EXTEND), Fault::DropRequest(Then::Reset));
        let error = ends(guard.extend()).await.expect_err("nobody extends");
        assert!(matches!(error, Error::AtRisk { .. }), "{error}");
        becomes(&recorder, "redlatch_at_risk_total", &[], 1.0).await;
        assert_eq!(ends(guard.lost()).await, Loss::Expired);
        becomes(&recorder, "redlatch_lost_total", &[("loss", "expired")], 1.0).await;
        becomes(&recorder, "redlatch_held_locks", &[], 0.0).await;
        let seen = recorder.scrape();
        assert!(seen.value("redlatch_renewals_total", &[("outcome", "missed")]) >= 1.0);
        assert_eq!(seen.value("redlatch_renewals_total", &[("outcome", "extended")]), 0.0);
        // The lock became at risk only once, however often the extension was retried.
        assert_eq!(seen.value("redlatch_at_risk_total", &[]), 1.0);
        assert_eq!(seen.value("redlatch_hold_duration_seconds_count", &[("end", "lost")]), 1.0);
        assert_eq!(seen.value("redlatch_hold_duration_seconds_count", &[]), 1.0);
        let failed = [("command", "extend"), ("outcome", "failed")];
        assert!(seen.value("redlatch_node_commands_total", &failed) >= 3.0);
    });
}

#[test]
fn a_lock_that_was_held_for_as_long_as_it_may_be_is_lost_by_that() {
    in_virtual_time(async {
        let (_nodes, redlatch, recorder) = measured(3).await;
        let ttl = Duration::from_millis(500);
        let options = Options::new(ttl).renew_up_to(Duration::from_millis(600));
        let guard = ends(redlatch.acquire(unique_resource("hold-max"), options))
            .await
            .expect("three nodes");
        assert_eq!(ends(guard.lost()).await, Loss::MaxHold);
        becomes(&recorder, "redlatch_lost_total", &[("loss", "max_hold")], 1.0).await;
        let seen = recorder.scrape();
        assert_eq!(seen.value("redlatch_lost_total", &[]), 1.0);
        assert!(seen.value("redlatch_renewals_total", &[("outcome", "extended")]) >= 1.0);
    });
}

#[test]
fn a_lock_is_degraded_until_its_node_has_passed_its_probation() {
    in_virtual_time(async {
        let (nodes, redlatch, recorder) = measured(3).await;
        let options = Options::new(Duration::from_secs(6)).renew_up_to(FOREVER);
        let guard = nodes.granted(redlatch.acquire("job", options)).await;
        let degraded = || recorder.scrape().value("redlatch_degraded_locks", &[]);
        assert_eq!(degraded(), 0.0);

        for (server, proxy) in nodes.servers.iter().zip(&nodes.proxies) {
            server.command(&["DEL", "job"]);
            nodes.taken("job").await;
            assert_eq!(degraded(), 1.0, "a repair alone gives no vote");
            assert_eq!(guard.non_voting_nodes(), [proxy.addr().to_string()]);
            becomes(&recorder, "redlatch_degraded_locks", &[], 0.0).await;
        }

        // A second node fails during a probation.
        nodes.servers[2].command(&["DEL", "job"]);
        nodes.taken("job").await;
        nodes.proxies[1].cut();
        let error = ends(guard.extend()).await.expect_err("only one node votes");
        let votes = error.votes().expect("the lock is at risk");
        assert_eq!(votes.iter().last().map(|(_, vote)| vote), Some(&Vote::OnProbation), "{error}");
        assert!(error.to_string().contains("on probation"), "{error}");

        assert_eq!(degraded(), 1.0);
        ends(guard.lost()).await;
        becomes(&recorder, "redlatch_degraded_locks", &[], 0.0).await;
    });
}

#[test]
fn a_lock_without_a_hung_node_is_degraded_until_it_ends_in_any_way() {
    in_virtual_time(async {
        let (nodes, redlatch, recorder) = measured(3).await;
        nodes.servers[0].pause();
        let options = Options::new(FOREVER).node_timeout(IMPATIENT);
        let semaphore = redlatch.semaphore("exports", 2).expect("two permits");
        let permit = ends(semaphore.acquire(options.clone())).await.expect("two nodes");
        let acquire = async |name: &str| {
            ends(redlatch.acquire(name, options.clone())).await.expect("two nodes")
        };
        let (released, dropped) = (acquire("released").await, acquire("dropped").await);
        let (handed_over, revoked) = (acquire("handed over").await, acquire("revoked").await);
        let counts = async |count| becomes(&recorder, "redlatch_degraded_locks", &[], count).await;

        counts(5.0).await;
        ends(released.release()).await.expect("two nodes");
        counts(4.0).await;
        drop(dropped);
        counts(3.0).await;
        handed_over.into_parts().expect("it is held");
        counts(2.0).await;
        nodes.servers[1].command(&["DEL", "revoked"]);
        ends(revoked.extend()).await.expect_err("only one node has the key");
        counts(1.0).await;
        drop(permit);
        counts(0.0).await;
    });
}

#[tokio::test]
async fn a_lease_that_is_handed_over_is_held_where_it_is_adopted() {
    let (nodes, redlatch, recorder) = measured(3).await;
    let elsewhere = Recorder::new();
    let adopter = elsewhere.build(builder(&nodes)).expect("a client");
    let guard = nodes.granted(redlatch.acquire("job", endless())).await;
    let parts = guard.into_parts().expect("it is held");
    becomes(&recorder, "redlatch_held_locks", &[], 0.0).await;
    let handed_over = [("end", "handed_over")];
    becomes(&recorder, "redlatch_hold_duration_seconds_count", &handed_over, 1.0).await;
    let guard = adopter.adopt(&parts, &endless()).expect("it is held");
    becomes(&elsewhere, "redlatch_held_locks", &[], 1.0).await;
    ends(guard.release()).await.expect("three nodes");
    let released = [("end", "released")];
    becomes(&elsewhere, "redlatch_hold_duration_seconds_count", &released, 1.0).await;
    becomes(&elsewhere, "redlatch_held_locks", &[], 0.0).await;
    // The adopting client has not acquired the lock.
    becomes(&elsewhere, "redlatch_acquires_total", &[], 0.0).await;
}

#[test]
fn a_node_is_up_suspect_and_down_as_it_is_seen() {
    in_virtual_time(async {
        let (nodes, redlatch, recorder) = measured(3).await;
        let node = nodes.proxies[0].addr().to_string();
        let is = async |state: &str| {
            let state = [("node", &*node), ("state", state)];
            becomes(&recorder, "redlatch_node_state", &state, 1.0).await;
            becomes(&recorder, "redlatch_node_state", &[("node", &node)], 1.0).await;
        };
        is("up").await;

        // The node hangs.
        nodes.servers[0].pause();
        let options = Options::new(FOREVER).node_timeout(IMPATIENT);
        let guard = ends(redlatch.acquire(unique_resource("states"), options)).await;
        let guard = guard.expect("two nodes");
        is("suspect").await;
        nodes.servers[0].resume();
        is("up").await;

        // The node becomes unreachable.
        nodes.proxies[0].cut();
        let failed = [("node", &*node), ("outcome", "failed")];
        becomes(&recorder, "redlatch_node_connections_total", &failed, 0.0).await;
        // The client notices only when it has a command to send.
        ends(guard.release()).await.expect("two nodes");
        is("down").await;
        eventually("it cannot be connected", async || {
            recorder.scrape().value("redlatch_node_connections_total", &failed) >= 1.0
        })
        .await;
        nodes.heal();
        eventually("it is looked at again", async || {
            redlatch.inspect("states").await.expect("a good name").nodes[0].state.is_ok()
        })
        .await;
        is("up").await;
    });
}

#[test]
fn commands_that_are_never_answered_are_silent() {
    in_virtual_time(async {
        let (nodes, redlatch, recorder) = measured(3).await;
        let node = nodes.proxies[0].addr().to_string();
        nodes.servers[0].pause();
        let options = Options::new(Duration::from_millis(500));
        let guard = ends(redlatch.acquire(unique_resource("silent"), options)).await;
        ends(guard.expect("two nodes").release()).await.expect("two nodes");
        let (node, silent) = (("node", &*node), ("outcome", "silent"));
        let acquire = [node, ("command", "acquire"), silent];
        becomes(&recorder, "redlatch_node_commands_total", &acquire, 1.0).await;
        let seen = recorder.scrape();
        let count = |labels: &[_]| seen.value("redlatch_node_commands_total", labels);
        assert_eq!(count(&[silent]), count(&[node, silent]), "no other node is silent");
    });
}

#[tokio::test]
async fn a_node_that_may_have_forgotten_is_quarantined() {
    let servers = Cluster::start(3);
    let recorder = Recorder::new();
    let redlatch = recorder.build(builder(&servers).restart_guard(FOREVER)).expect("a client");
    let error = ends(redlatch.try_acquire(unique_resource("new"), endless())).await;
    let error = error.expect_err("nodes that nobody has seen before");
    assert!(matches!(error, Error::Quarantined { .. }), "{error}");
    becomes(&recorder, "redlatch_acquires_total", &[("outcome", "quarantined")], 1.0).await;
    let quarantined = [("command", "acquire"), ("outcome", "quarantined")];
    becomes(&recorder, "redlatch_node_commands_total", &quarantined, 3.0).await;
}

/// Without a recorder, everything works as it does without the feature.
#[tokio::test]
async fn nobody_needs_a_recorder() {
    let (_nodes, redlatch) = Nodes::with_client(3).await;
    assert_granted(redlatch.acquire(unique_resource("unseen"), endless())).await;
    settled(&redlatch).await;
}

#[tokio::test]
async fn the_locks_of_recipes_add_up_and_leave_out_internal_ones() {
    let (_nodes, redlatch, recorder) = measured(1).await;
    let job = redlatch.once("job", 1, endless().wait(Duration::ZERO), async |_| Ok::<_, Error>(()));
    ends(job).await.expect("a run");
    let semaphore = redlatch.semaphore("exports", 1).expect("one permit");
    let first = ends(semaphore.acquire(endless())).await.expect("a permit");
    let release = async {
        eventually("the second call waits", async || {
            recorder.scrape().value("redlatch_acquires_total", &[("outcome", "contended")]) > 0.0
        })
        .await;
        first.release().await
    };
    let second = semaphore.using(endless().wait(FOREVER), async |_| ());
    ends(async { tokio::try_join!(second, release) }).await.expect("both");
    ends(redlatch.revoke_now("job@1")).await.expect("a mark");
    settled(&redlatch).await;
    let seen = recorder.scrape();
    assert_eq!(seen.value("redlatch_acquires_total", &[("outcome", "granted")]), 3.0);
    assert_eq!(seen.value("redlatch_releases_total", &[]), 3.0);
    assert_eq!(seen.value("redlatch_held_locks", &[]), 0.0);
}
