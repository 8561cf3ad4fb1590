//! However a lock ends, the native client leaks nothing: no key on a reachable node, no connection,
//! no thread. These tests use real servers.
//!
//! The comments name other Redlock clients that were observed to fail in these cases.

use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use redlatch::{Builder, Error, Options, Redlatch};
use redlatch_core::internal::wire::{ACQUIRE, EXTEND, RELEASE};
use redlatch_core::wire::Script;
use redlatch_tests::{
    Cluster, Connections, Fault, FaultProxy, Match, Owner, RedisServer, Rule, Then, client_builder,
    eventually, in_virtual_time, new_client, timers_started, unique_resource,
};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use crate::support::{
    CHILD, FOREVER, IMPATIENT, Nodes, STRANGER, answered, assert_granted, connected, connections,
    contended, count, endless, ends, impatient, is_run, is_token, ms, new_runtime, no_quorum,
    places, ready, run_in_child, runs, settled, struck, take, turn_of, wait,
};

/// Returns the keys whose names begin with `resource`, which excludes fence keys.
fn keys(server: &RedisServer, resource: &str) -> Vec<String> {
    server.query(&["KEYS", &format!("{resource}*")])
}

#[track_caller]
fn assert_no_keys(cluster: &Cluster, resource: &str) {
    assert_eq!(cluster.iter().flat_map(|it| keys(it, resource)).collect::<Vec<_>>(), [""; 0]);
}

/// Polls `future` once to start its operation.
async fn begin<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
}

// Commands that arrive late, and replies that never arrive.

/// Holds the last node's acquire, and drops the release that follows it on the same connection, so
/// that only R6 can free the node.
struct Held {
    acquire: Rule,
    release: Rule,
}

impl Held {
    fn on(proxy: &FaultProxy) -> Self {
        let acquire = proxy.inject(runs(ACQUIRE).nth(1), Fault::HoldRequest);
        let release = proxy.inject(runs(RELEASE).nth(1), Fault::DropRequest(Then::Hang));
        Self { acquire, release }
    }

    /// Waits until another connection has sent the node a release.
    async fn overtaken(&self, proxy: &FaultProxy) {
        self.acquire.wait_struck(1).await;
        self.release.wait_struck(1).await;
        eventually("a release overtakes the acquire", async || {
            let log = proxy.log();
            let acquire = log.iter().find(|command| is_run(command, ACQUIRE));
            let held = acquire.expect("it was struck").connection();
            log.iter().any(|command| is_run(command, RELEASE) && command.connection() != held)
        })
        .await;
    }

    /// Delivers the acquire.
    async fn deliver(&self) {
        self.acquire.release();
        self.acquire.wait_answered(1).await;
    }
}

/// R6. With redlock-rb and pottery such keys live for their full ttl.
#[test]
fn an_acquire_that_arrives_after_its_release_is_released_again() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let (proxy, server) = (&nodes.proxies[2], &nodes.servers[2]);
        let held = Held::on(proxy);
        assert_granted(redlatch.try_acquire("job", impatient())).await;
        held.overtaken(proxy).await;
        assert_eq!(server.owner_of("job"), Owner::Nobody);
        held.deliver().await;
        nodes.freed("job").await;
    });
}

/// R4, R6.
#[test]
fn a_late_acquire_of_a_failed_attempt_is_released() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let (proxy, server) = (&nodes.proxies[2], &nodes.servers[2]);
        let held = Held::on(proxy);
        nodes.take([0, 1], "job");
        contended(ends(redlatch.try_acquire("job", impatient())).await);
        held.overtaken(proxy).await;
        assert_eq!(server.owner_of("job"), Owner::Nobody);
        held.deliver().await;
        eventually("the node is free", async || server.owner_of("job") == Owner::Nobody).await;
        assert_eq!(nodes.servers.holds("job", STRANGER), 2);
    });
}

/// R3, R6: the late acquire does not count as a vote for the current attempt, and its key is
/// released.
#[test]
fn a_late_acquire_of_an_earlier_attempt_is_released() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let proxy = &nodes.proxies[2];
        let held = Held::on(proxy);
        nodes.take([0, 1], "job");
        let waiting = wait(&redlatch, "job", impatient().wait(FOREVER));
        held.overtaken(proxy).await;
        held.deliver().await;
        eventually("it tries on", async || count(&nodes.proxies[0], ACQUIRE) > 4).await;
        for server in nodes.servers.iter().take(2) {
            server.command(&["DEL", "job"]);
        }
        drop(turn_of(waiting).await);
        nodes.freed("job").await;
    });
}

/// R3. redsync, RedLock.net and others use one token for all attempts. There, the first attempt's
/// in-flight release deletes the key with which the second attempt was granted.
#[test]
fn a_late_release_of_an_earlier_attempt_removes_no_vote() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        nodes.take([0, 1], "job");
        let (proxy, server) = (&nodes.proxies[2], &nodes.servers[2]);
        // Later commands queue behind the held release, so the next attempts reach the node on
        // another connection.
        let held = proxy.inject(runs(RELEASE).nth(1), Fault::HoldRequest);
        let waiting = wait(&redlatch, "job", impatient().wait(FOREVER));
        held.wait_struck(1).await;
        eventually("the release of a later attempt frees the node", async || {
            // The node may reserve the free key for the waiter, with the attempt number 0.
            let owner = server.owner_of("job");
            owner == Owner::Nobody || matches!(owner, Owner::Token(it) if it.ends_with("00000000"))
        })
        .await;
        for server in nodes.servers.iter().take(2) {
            server.command(&["DEL", "job"]);
        }
        let guard = turn_of(waiting).await;
        let has_voted = async || {
            let owners = nodes.servers.owner_of("job");
            is_token(&owners[2]) && owners[..2].contains(&owners[2])
        };
        eventually("the node has the token of the grant", has_voted).await;
        let granted = server.owner_of("job");
        held.release();
        held.wait_answered(1).await;
        assert_eq!(server.owner_of("job"), granted);
        ends(guard.extend()).await.expect("two nodes");
        nodes.release(guard).await;
    });
}

/// A disconnected client cannot undo a late acquire. That node keeps the key for its ttl, and the
/// other nodes still grant the lock.
#[test]
fn what_arrives_after_the_connection_was_cut_ends_with_its_ttl() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let (proxy, server) = (&nodes.proxies[2], &nodes.servers[2]);
        let held = Held::on(proxy);
        let options = Options::new(ms(5_000)).node_timeout(IMPATIENT);
        assert_granted(redlatch.try_acquire("job", &options)).await;
        held.overtaken(proxy).await;
        settled(&redlatch).await;
        drop(redlatch);
        proxy.reset_all();
        held.deliver().await;
        assert!(matches!(server.owner_of("job"), Owner::Token(_)));

        let other = nodes.bystander();
        let guard = ends(other.try_acquire("job", endless())).await.expect("two nodes");
        nodes.release(guard).await;
    });
}

/// R4, R5: a node whose reply was lost may have the key, so it gets a release. upstash/lock and
/// Redisson leave the key behind.
#[test]
fn a_key_whose_reply_was_lost_is_released() {
    in_virtual_time(async {
        for is_plain in [false, true] {
            let nodes = Nodes::start(3);
            let redlatch =
                ready(if is_plain { nodes.builder().plain() } else { nodes.builder() }).await;
            let acquires = || if is_plain { Match::command("SET") } else { runs(ACQUIRE) };
            let lose = |proxy: &FaultProxy| {
                // The command is repeated once; both replies are lost.
                [1, 2].map(|_| proxy.inject(acquires().nth(1), Fault::DropReply(Then::Reset)))
            };

            // A minority of replies is lost: the lock is granted, and later released on all nodes.
            let lost = lose(&nodes.proxies[2]);
            let resource = unique_resource("lost-reply");
            let guard = ends(redlatch.try_acquire(&resource, endless())).await.expect("two nodes");
            answered(&lost).await;
            assert!(matches!(nodes.servers[2].owner_of(&resource), Owner::Token(_)));
            nodes.release(guard).await;

            // A majority: no quorum, although two nodes have the token.
            let lost = [lose(&nodes.proxies[1]), lose(&nodes.proxies[2])];
            let resource = unique_resource("lost-replies");
            no_quorum(ends(redlatch.try_acquire(&resource, endless())).await);
            assert!(lost.iter().flatten().all(|rule| rule.struck() == 1));
            nodes.left_free(&redlatch, &resource).await;
        }
    });
}

/// R4. With pottery, 8 of 20 such rounds left a key on the slow node.
#[tokio::test]
async fn a_slow_minority_keeps_nothing() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    nodes.proxies[2].inject(runs(ACQUIRE), Fault::DelayRequest(ms(20)));
    nodes.proxies[2].inject(runs(RELEASE), Fault::DelayReply(ms(20)));
    let resource = unique_resource("slow");
    for round in 0..20 {
        let resource = format!("{resource}:{round}");
        assert_granted(redlatch.try_acquire(&resource, endless())).await;
    }
    settled(&redlatch).await;
    assert_no_keys(&nodes, &resource);
}

// Attempts that fail.

/// R4, also for nodes that rejected the acquire or did not reply.
#[tokio::test]
async fn a_failed_acquire_leaves_no_key() {
    for taken in 1..=3 {
        for count in [3, 4, 5] {
            let (nodes, redlatch) = Nodes::with_client(count).await;
            let blocking = (count / 2).max(taken.min(count)).max(count - count / 2);
            nodes.take(0..blocking, "job");
            contended(ends(redlatch.try_acquire("job", endless())).await);
            settled(&redlatch).await;
            assert_eq!(nodes.servers.holds("job", STRANGER), blocking);
            let others = nodes.servers.owner_of("job").split_off(blocking);
            assert!(others.iter().all(|owner| *owner == Owner::Nobody), "{others:?}");
        }
    }
}

/// R4, R6, R12. With redlock-rb, the keys of two stalled nodes live for a minute, and block all
/// clients.
#[test]
fn stalled_nodes_keep_nothing_when_they_go_on() {
    in_virtual_time(async {
        let nodes = Nodes::start(3);
        let redlatch = nodes.bystander();
        connected(&redlatch).await;
        nodes.servers[1].pause();
        nodes.servers[2].pause();
        no_quorum(ends(redlatch.try_acquire("job", impatient())).await);
        nodes.servers[1].resume();
        nodes.servers[2].resume();
        let other = nodes.bystander();
        assert_granted(other.acquire("job", endless().wait(FOREVER))).await;
        settled(&redlatch).await;
        settled(&other).await;
        assert!(nodes.is_free("job"));
    });
}

// Futures that are dropped.

/// A dropped acquire leaves no key, whenever it is dropped. rslock, pottery and redsync leave their
/// keys until the ttl expires.
#[tokio::test]
async fn an_acquire_dropped_at_any_moment_leaves_no_key() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    // Different delays give more intermediate states in which to drop the future.
    nodes.proxies[1].inject(runs(ACQUIRE), Fault::DelayRequest(ms(2)));
    nodes.proxies[2].inject(runs(ACQUIRE), Fault::DelayReply(ms(3)));
    let resource = unique_resource("dropped");
    let mut round = 0;
    let mut granted = 0;
    for yields in [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096] {
        for _ in 0..40 {
            round += 1;
            let resource = format!("{resource}:{round}");
            let mut acquire = pin!(redlatch.acquire(&resource, endless().wait(FOREVER)));
            if begin(acquire.as_mut()).await.is_pending() {
                let moment = async {
                    for _ in 0..yields {
                        tokio::task::yield_now().await;
                    }
                };
                tokio::select! {
                    biased;
                    guard = acquire => {
                        granted += 1;
                        drop(guard.expect("a free lock"));
                    }
                    () = moment => {}
                }
            }
        }
    }
    settled(&redlatch).await;
    assert_no_keys(&nodes, &resource);
    println!("{granted} of {round} were granted before they were dropped");
}

/// Drops the future before its first poll, while requests are pending, while replies are pending,
/// while it waits, and after the grant.
#[tokio::test]
async fn an_acquire_dropped_at_every_stage_leaves_no_key() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let options = endless().wait(FOREVER);

    let unpolled = unique_resource("unpolled");
    drop(redlatch.acquire(&unpolled, &options));

    let asked = unique_resource("asked");
    let rules = nodes.inject(|| runs(ACQUIRE), Fault::HoldRequest);
    drop_when(redlatch.acquire(&asked, &options), struck(&rules)).await;
    nodes.heal();

    let applied = unique_resource("applied");
    let rules = nodes.inject(|| runs(ACQUIRE), Fault::HoldReply);
    drop_when(redlatch.acquire(&applied, &options), answered(&rules)).await;
    assert_eq!(nodes.servers.owner_of(&applied).len(), 3);
    nodes.heal();

    let waiting = unique_resource("waiting");
    nodes.take([0, 1], &waiting);
    nodes.proxies.iter().for_each(FaultProxy::clear_log);
    drop_when(redlatch.acquire(&waiting, &options), async {
        eventually("it waits", async || count(&nodes.proxies[2], RELEASE) > 1).await;
    })
    .await;

    // The future contains a granted guard, but is never polled again.
    let granted = unique_resource("granted");
    {
        let rules = nodes.inject(|| runs(ACQUIRE), Fault::HoldRequest);
        let mut acquire = pin!(redlatch.acquire(&granted, &options));
        assert!(begin(acquire.as_mut()).await.is_pending());
        rules.iter().for_each(Rule::release);
        nodes.taken(&granted).await;
    }

    settled(&redlatch).await;
    for resource in [unpolled, asked, applied, granted] {
        assert!(nodes.is_free(&resource), "{resource}");
    }
    assert_eq!(nodes.servers[2].owner_of(&waiting), Owner::Nobody);
    assert_eq!(nodes.servers.holds(&waiting, STRANGER), 2);
}

/// Drops `future` when `moment` completes, which must happen before `future` completes.
async fn drop_when<T>(future: impl Future<Output = T>, moment: impl Future<Output = ()>) {
    ends(async {
        tokio::select! {
            biased;
            _ = future => panic!("it ended before it was dropped"),
            () = moment => {}
        }
    })
    .await;
}

/// Waits for a locked `resource` until all servers have queued the waiter, and then cancels it.
async fn wait_in_vain(redlatch: &Redlatch, servers: &Cluster, resource: &str) {
    let options = endless().retry_delay(ms(1), ms(20)).wait(FOREVER);
    let queued = servers.all("it is queued", |server| places(server, resource) == 1);
    drop_when(redlatch.acquire(resource, options), queued).await;
    servers.all("it left", |it| places(it, resource) == 0).await;
}

/// Matches the next run of `script` for `resource`. Commands of an earlier wait may still arrive.
fn next_run(script: Script, resource: &str) -> Match {
    let resource = resource.to_owned();
    Match::any().when(move |it| is_run(it, script) && it.arg(3) == resource).nth(1)
}

/// R18: releases that waited for a connection may arrive in any order.
#[test]
fn a_release_that_is_repeated_after_the_last_one_leaves_no_place() {
    in_virtual_time(async {
        let nodes = Nodes::start(3);
        // A server that is known to preserve the order of commands gets no repeated release while
        // the last release is in flight. The number of releases would then depend on how the
        // server's replies are split into packets.
        nodes.servers[0].command(&["ACL", "SETUSER", "default", "-info"]);
        let redlatch = ready(nodes.builder().connect_timeout(FOREVER)).await;
        let (warm, resource) = (unique_resource("warm"), unique_resource("place"));
        nodes.take(0..3, &warm);
        wait_in_vain(&redlatch, &nodes.servers, &warm).await;
        nodes.take([1, 2], &resource);
        // The first release to the second node breaks its connection, and reconnecting hangs.
        let broken =
            nodes.proxies[1].inject(next_run(RELEASE, &resource), Fault::DropRequest(Then::Reset));
        nodes.proxies[1].connections(Connections::Hang);
        // The first node's replies are held until the waiter has asked all nodes to remove it.
        let owed = nodes.proxies[0].inject(next_run(ACQUIRE, &resource), Fault::HoldReply);
        let queued_on_third = async |is_queued| {
            let is_so = async || (places(&nodes.servers[2], &resource) > 0) == is_queued;
            eventually("the third node has run the release", is_so).await;
        };
        let options = endless().retry_delay(FOREVER, FOREVER).wait(10 * FOREVER);
        let refused = async {
            broken.wait_struck(1).await;
            queued_on_third(true).await;
        };
        drop_when(redlatch.acquire(&resource, options), refused).await;
        queued_on_third(false).await;
        owed.release();
        // The first node confirms the key and the queue position late. It gets another release for
        // each, or one release for both if the replies arrive together.
        let repeated = async || {
            let log = nodes.proxies[0].log();
            let releases = log.iter().filter(|it| is_run(it, RELEASE) && it.arg(3) == resource);
            matches!(releases.count(), 3 | 4)
        };
        eventually("the release is repeated", repeated).await;
        nodes.proxies[1].connections(Connections::Pass);
        settled(&redlatch).await;
        assert_eq!(nodes.servers.iter().map(|it| places(it, &resource)).sum::<usize>(), 0);
    });
}

/// R18: here the release is repeated because the node did not have the script.
#[tokio::test]
async fn a_release_whose_script_is_sent_after_the_last_one_leaves_no_place() {
    let (nodes, redlatch) = Nodes::with_client(1).await;
    let (proxy, server) = (&nodes.proxies[0], &nodes.servers[0]);
    let (warm, resource) = (unique_resource("warm"), unique_resource("place"));
    take(server, &warm);
    wait_in_vain(&redlatch, &nodes.servers, &warm).await;
    take(server, &resource);
    server.command(&["SCRIPT", "FLUSH"]);
    let missing = proxy.inject(next_run(RELEASE, &resource), Fault::HoldReply);
    let last = proxy.inject(next_run(RELEASE, &resource), Fault::HoldReply);
    let options = endless().retry_delay(FOREVER, FOREVER).wait(10 * FOREVER);
    let refused = async {
        missing.wait_answered(1).await;
        server.load_scripts();
    };
    drop_when(redlatch.acquire(&resource, options), refused).await;
    last.wait_answered(1).await;
    missing.release();
    last.release();
    settled(&redlatch).await;
    assert_eq!(places(server, &resource), 0);
}

/// A lease on a bare majority would not survive the loss of one node.
#[tokio::test]
async fn a_node_that_is_slow_at_a_handover_gets_the_lock_all_the_same() {
    let nodes = Nodes::start(3);
    nodes.proxies[2].connections(Connections::Hang);
    let redlatch = new_client(nodes.proxies.iter().map(FaultProxy::url));
    let guard = ends(redlatch.try_acquire("job", endless())).await.expect("two nodes");
    let parts = guard.into_parts().expect("it is held");
    assert_eq!(nodes.servers[2].owner_of("job"), Owner::Nobody);
    nodes.heal();
    nodes.taken("job").await;
    nodes.servers[0].kill();
    let adopted = redlatch.adopt(&parts, &endless()).expect("it is held");
    ends(adopted.extend()).await.expect("two nodes");
    ends(adopted.release()).await.expect("two nodes");
}

/// R12: an operation that has started finishes even if its future is dropped.
#[tokio::test]
async fn a_dropped_release_or_extension_is_finished_by_the_client() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    for polls in [0, 1] {
        let resource = unique_resource("unfinished");
        let guard = ends(redlatch.try_acquire(&resource, endless())).await.expect("three nodes");
        {
            let mut extend = pin!(guard.extend());
            for _ in 0..polls {
                drop(begin(extend.as_mut()).await);
            }
        }
        {
            let mut release = pin!(guard.release());
            for _ in 0..polls {
                drop(begin(release.as_mut()).await);
            }
        }
        nodes.freed(&resource).await;
    }
    settled(&redlatch).await;
}

#[tokio::test]
async fn a_dropped_using_releases() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let (working, is_working) = oneshot::channel();
    let work = redlatch.using("job", endless(), async |lease| {
        assert!(lease.is_valid());
        working.send(()).expect("the test waits");
        pending::<()>().await;
    });
    drop_when(work, async { is_working.await.expect("it works") }).await;
    nodes.left_free(&redlatch, "job").await;
}

#[tokio::test]
async fn work_that_panics_releases() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let resource = unique_resource("panic");
    let work = tokio::spawn({
        let (redlatch, resource) = (redlatch.clone(), resource.clone());
        async move { redlatch.using(&resource, endless(), async |_| panic!("on purpose")).await }
    });
    assert!(ends(work).await.is_err_and(|error| error.is_panic()));
    nodes.left_free(&redlatch, &resource).await;
}

/// The client has its own thread, so that locks do not depend on the application's runtime.
#[test]
fn an_application_runtime_that_ends_releases_its_locks() {
    let watching = new_runtime();
    for keeps_client in [false, true] {
        let application = tokio::runtime::Runtime::new().expect("a runtime");
        let nodes = Nodes::start(3);
        let redlatch = application.block_on(nodes.connect());
        let (held, asked) = (unique_resource("held"), unique_resource("asked"));
        let guard = application.block_on(redlatch.try_acquire(&held, endless()));
        let guard = guard.expect("three nodes");
        application.spawn(async move {
            let _guard = guard;
            pending::<()>().await;
        });
        let rules: Vec<_> = (nodes.proxies.iter().skip(1))
            .map(|proxy| proxy.inject(runs(ACQUIRE), Fault::HoldRequest))
            .collect();
        application.spawn({
            let (redlatch, asked) = (redlatch.clone(), asked.clone());
            async move { redlatch.acquire(&asked, endless()).await }
        });
        watching.block_on(struck(&rules));
        let kept = keeps_client.then_some(redlatch);
        drop(application);
        rules.iter().for_each(Rule::release);
        watching.block_on(async {
            nodes.freed(&held).await;
            nodes.freed(&asked).await;
        });
        drop(kept);
    }
}

#[test]
fn a_guard_outlives_the_runtime_that_it_was_acquired_on() {
    let watching = new_runtime();
    let nodes = Nodes::start(3);
    let guard = {
        let application = tokio::runtime::Runtime::new().expect("a runtime");
        let redlatch = application.block_on(nodes.connect());
        let options = endless().ttl(Duration::from_secs(15)).renew_up_to(FOREVER);
        application.block_on(redlatch.try_acquire("job", options)).expect("three nodes")
    };
    // The lock is renewed, and can be extended and released, without that runtime or the client.
    watching.block_on(async {
        eventually("it is renewed", async || count(&nodes.proxies[0], EXTEND) >= 1).await;
    });
    assert!(guard.is_valid());
    watching.block_on(guard.extend()).expect("three nodes");
    watching.block_on(guard.release()).expect("three nodes");
    watching.block_on(nodes.freed("job"));
}

// Nodes that cannot be reached when the lock is released.

/// R12: the lease ends when the release begins, before any node has replied.
#[tokio::test]
async fn a_lock_is_not_held_while_it_is_released() {
    for is_dropped in [false, true] {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let guard = nodes.granted(redlatch.try_acquire("job", endless())).await;
        let view = guard.view();
        // All nodes free the lock, but the client gets no reply.
        let rules = nodes.inject(|| runs(RELEASE), Fault::HoldReply);
        let release = tokio::spawn(async move {
            match is_dropped {
                true => drop(guard),
                false => guard.release().await.expect("a release"),
            }
        });
        answered(&rules).await;
        let rival = ends(nodes.bystander().try_acquire("job", endless())).await;
        let rival = rival.expect("a free lock");
        assert!(!view.is_valid(), "two clients believe that they hold the lock");
        assert_eq!(view.remaining(), Duration::ZERO);
        nodes.heal();
        ends(release).await.expect("no panic");
        assert!(rival.is_valid());
        drop(rival);
        nodes.freed("job").await;
    }
}

/// R9, R12.
#[test]
fn a_node_that_hangs_at_the_release_is_freed_when_it_goes_on() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        for options in [endless(), impatient()] {
            let resource = unique_resource("hangs");
            let guard = nodes.granted(redlatch.try_acquire(&resource, endless())).await;
            nodes.release(guard).await;

            let guard = nodes.granted(redlatch.try_acquire(&resource, options)).await;
            nodes.servers[2].pause();
            ends(guard.release()).await.expect("two nodes");
            nodes.servers[2].resume();
            nodes.freed(&resource).await;
        }
        settled(&redlatch).await;
    });
}

/// R5, R12.
#[test]
fn a_node_that_is_unreachable_at_the_release_is_asked_again() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let guard = nodes.granted(redlatch.try_acquire("job", impatient())).await;
        nodes.proxies[2].cut();
        ends(guard.release()).await.expect("two nodes");
        assert!(is_token(&nodes.servers[2].owner_of("job")));
        nodes.proxies[2].connections(Connections::Pass);
        nodes.freed("job").await;
    });
}

/// R5: a release to which too few nodes replied is an error. The client completes the release when
/// the nodes are available again.
#[test]
fn an_unconfirmed_release_is_told_and_finished() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let guard = nodes.granted(redlatch.try_acquire("job", impatient())).await;
        let view = guard.view();
        nodes.proxies.iter().take(2).for_each(FaultProxy::cut);
        let error = ends(guard.release()).await.expect_err("one node");
        let Error::Unconfirmed { expires_in, votes, .. } = &error else { panic!("{error:?}") };
        assert!(*expires_in > Duration::ZERO);
        assert_eq!(votes.iter().len(), 3);
        for proxy in nodes.proxies.iter().take(2) {
            assert!(error.to_string().contains(&proxy.addr().to_string()), "{error}");
        }
        assert!(!view.is_valid());
        let is_released = async || nodes.servers[2].owner_of("job") == Owner::Nobody;
        eventually("the reachable node is free", is_released).await;
        nodes.heal();
        nodes.freed("job").await;
    });
}

/// R12, R13: releasing an expired lease sends no command. node-redlock tries eleven times, for two
/// seconds, and then throws.
#[test]
fn a_release_after_the_end_is_told_at_once_and_sends_nothing() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let options = Options::new(ms(1_000)).node_timeout(FOREVER);
        let guard = ends(redlatch.try_acquire("job", options)).await.expect("three nodes");
        ends(guard.lost()).await;
        nodes.freed("job").await;
        eventually("clean-up is over", async || count(&nodes.proxies[0], RELEASE) == 1).await;
        let error = ends(guard.release()).await.expect_err("over");
        assert!(matches!(error, Error::Lost { .. }), "{error}");
        settled(&redlatch).await;
        assert_eq!(count(&nodes.proxies[0], RELEASE), 1);
    });
}

// The end of a client.

#[tokio::test]
async fn a_shutdown_waits_for_releases() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let resource = unique_resource("shutdown");
    let mut guards = Vec::new();
    for index in 0..100 {
        let resource = format!("{resource}:{index}");
        guards.push(ends(redlatch.try_acquire(&resource, endless())).await.expect("free"));
    }
    nodes.proxies[1].inject(runs(RELEASE), Fault::DelayRequest(ms(5)));
    drop(guards);
    settled(&redlatch).await;
    assert_no_keys(&nodes, &resource);
    let error = ends(redlatch.acquire(&resource, endless())).await.expect_err("shut down");
    assert!(matches!(error, Error::Closed), "{error}");
}

#[test]
fn a_shutdown_ends_whatever_the_nodes_do() {
    in_virtual_time(async {
        // Hung nodes.
        let nodes = Nodes::start(3);
        let redlatch = nodes.bystander();
        connected(&redlatch).await;
        drop(ends(redlatch.try_acquire("job", endless())).await.expect("three nodes"));
        nodes.freed("job").await;
        let guard = ends(redlatch.try_acquire("job", endless())).await.expect("three nodes");
        nodes.servers.iter().for_each(RedisServer::pause);
        drop(guard);
        ends(redlatch.shutdown()).await;

        // Black holes, and a guard that is still alive.
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let guard = ends(redlatch.try_acquire("job", endless())).await.expect("three nodes");
        nodes.black_hole();
        let held = ends(redlatch.shutdown_within(ms(100))).await;
        assert_eq!(held, [redlatch::Resources::from("job")]);
        assert!(!guard.is_valid());

        // Nodes that were down from the start.
        let nodes = Nodes::start(3);
        let redlatch = nodes.bystander();
        nodes.servers.iter().for_each(RedisServer::kill);
        ends(redlatch.try_acquire("job", endless())).await.expect_err("nobody");
        ends(redlatch.shutdown()).await;
    });
}

#[test]
fn a_shutdown_releases_what_is_still_held() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let (held, waited_for) = (unique_resource("held"), unique_resource("taken"));
        let guard = nodes.granted(redlatch.try_acquire(&held, endless())).await;
        let other = nodes.connect().await;
        let _other = ends(other.try_acquire(&waited_for, endless())).await.expect("three nodes");
        let waiter = wait(&redlatch, &waited_for, endless());
        nodes.all("it waits", |server| !keys(server, "redlatch:queue:").is_empty()).await;
        let mut left = ends(redlatch.shutdown_within(ms(100))).await;
        left.sort_by_key(ToString::to_string);
        let mut expected = [held.as_str(), waited_for.as_str()].map(redlatch::Resources::from);
        expected.sort_by_key(ToString::to_string);
        assert_eq!(left, expected);
        assert!(!guard.is_valid());
        nodes.freed(&held).await;
        let error = ends(waiter).await.expect("no panic").expect_err("the client has gone");
        assert!(matches!(error, Error::Closed), "{error}");
    });
}

#[tokio::test]
async fn no_connection_outlives_its_client() {
    let nodes = Nodes::start(3);
    let none = async || nodes.servers.iter().all(|server| connections(server) == 0);
    for _ in 0..3 {
        let redlatch = nodes.bystander();
        let resource = unique_resource("connection");
        let guard = ends(redlatch.try_acquire(&resource, endless())).await.expect("three nodes");
        connected(&redlatch).await;
        assert!(nodes.servers.iter().all(|server| connections(server) == 1));
        let clone = redlatch.clone();
        drop(redlatch);
        ends(guard.extend()).await.expect("three nodes");
        drop(clone);
        ends(guard.extend()).await.expect("three nodes");
        drop(guard);
        eventually("all connections are closed", none).await;
        assert!(nodes.is_free(&resource));
    }
    // The keys are also released if a node hangs and an acquire is dropped half-way.
    let redlatch = nodes.bystander();
    connected(&redlatch).await;
    nodes.servers[0].pause();
    let resource = unique_resource("connection");
    let guard = ends(redlatch.try_acquire(&resource, endless())).await.expect("two nodes");
    let mut acquire = pin!(redlatch.acquire(&resource, endless()));
    assert!(begin(acquire.as_mut()).await.is_pending());
    acquire.set(redlatch.acquire(&resource, endless()));
    drop((guard, redlatch.clone()));
    nodes.servers[0].resume();
    nodes.freed(&resource).await;
}

/// Thousands of locks, half of them cancelled midway, share one connection per node.
#[tokio::test]
async fn two_thousand_locks_use_one_connection_per_node() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let resource = unique_resource("cycle");
    let workers = (0..20).map(|worker| {
        let (redlatch, resource) = (redlatch.clone(), resource.clone());
        tokio::spawn(async move {
            for cycle in 0..100 {
                let resource = format!("{resource}:{worker}:{cycle}");
                let mut acquire = Box::pin(redlatch.try_acquire(&resource, endless()));
                if cycle % 2 == 1 {
                    // The client's thread may have got the lock within this one poll.
                    drop(begin(acquire.as_mut()).await);
                    continue;
                }
                let guard = acquire.await.expect("a free lock");
                if cycle % 4 == 0 {
                    guard.release().await.expect("a majority");
                }
            }
        })
    });
    ends(futures_util::future::try_join_all(workers)).await.expect("no panic");
    settled(&redlatch).await;
    for (server, proxy) in nodes.servers.iter().zip(&nodes.proxies) {
        assert_eq!(keys(server, &resource), Vec::<String>::new());
        assert_eq!(connections(server), 1);
        assert!(proxy.log().iter().all(|command| command.connection() == 1));
    }
}

#[tokio::test]
async fn a_runtime_that_never_ran_closes_its_client() {
    let nodes = Nodes::start(1);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let builder = client_builder().node(nodes.servers[0].url()).accept_other_nodes();
    let redlatch = builder.runtime(runtime.handle().clone()).build().expect("a client");
    runtime.shutdown_background();
    assert!(matches!(ends(redlatch.acquire("job", endless())).await, Err(Error::Closed)));
}

/// Returns whether this is a child process that runs only the test `name`. Otherwise runs that
/// child, which must succeed. Threads can be counted only when no other test is running.
fn is_alone(name: &str) -> bool {
    let is_alone = std::env::var_os(CHILD).is_some();
    if !is_alone {
        run_in_child(module_path!(), name, "", None);
    }
    is_alone
}

/// Returns the ids of the clients' threads.
fn threads() -> Vec<String> {
    let tasks = std::fs::read_dir("/proc/self/task").expect("the threads of this process");
    let ids = tasks.filter_map(|task| task.expect("a thread").file_name().into_string().ok());
    let name = |id: &String| std::fs::read_to_string(format!("/proc/self/task/{id}/comm"));
    ids.filter(|id| name(id).is_ok_and(|name| name.trim_end() == "redlatch")).collect()
}

#[cfg(target_os = "linux")]
#[test]
fn no_thread_outlives_its_client() {
    if !is_alone("no_thread_outlives_its_client") {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let nodes = Nodes::start(3);
        let gone = async || threads().is_empty();
        // Cases: no lock, a lock, clones of the client, and an abandoned lock.
        drop(nodes.bystander());
        eventually("the thread ends", gone).await;
        let redlatch = nodes.connect().await;
        assert_eq!(threads().len(), 1);
        let guard = ends(redlatch.try_acquire("job", endless())).await.expect("free");
        let view = guard.view();
        drop((redlatch.clone(), redlatch));
        assert_eq!(threads().len(), 1, "the guard needs it");
        drop(guard);
        eventually("the thread ends", gone).await;
        drop(view);
        // With hung nodes, the thread ends after the client's timeouts.
        let hurried = || {
            let builder = Redlatch::builder().accept_other_nodes();
            nodes.servers.urls().iter().fold(builder, Builder::node).build().expect("a client")
        };
        let redlatch = hurried();
        connected(&redlatch).await;
        let guard = ends(redlatch.acquire("job", impatient().wait(FOREVER))).await.expect("free");
        nodes.servers.iter().for_each(RedisServer::pause);
        drop((guard, redlatch));
        eventually("the thread ends", gone).await;
        let redlatch = hurried();
        ends(redlatch.try_acquire("job", impatient())).await.expect_err("nobody");
        drop(redlatch);
        eventually("the thread ends", gone).await;
    });
    drop(runtime);
}

/// A driver that waits for an unresponsive node sleeps until its next deadline instead of polling.
#[test]
fn waiting_for_a_silent_node_costs_nothing() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;

        // After the release, the driver keeps waiting for a late reply to its acquire. That reply
        // arrives just before the wait ends, and then the node is unresponsive again.
        let options = Options::new(ms(4_000)).node_timeout(ms(400));
        let late = nodes.proxies[2].inject(runs(ACQUIRE), Fault::HoldReply);
        nodes.proxies[2].inject(runs(RELEASE).nth(1), Fault::DropRequest(Then::Hang));
        let guard = ends(redlatch.try_acquire("job", options)).await.expect("two nodes");
        late.wait_answered(1).await;
        ends(guard.release()).await.expect("two nodes");
        // Another connection frees the node.
        nodes.freed("job").await;

        tokio::time::sleep(ms(3_500)).await;
        nodes.servers[2].pause();
        late.release();
        let before = timers_started();
        tokio::time::sleep(ms(3_000)).await;
        let timers = timers_started() - before;
        assert!(timers < 100, "{timers} timers in three seconds of silence");
    });
}

/// Dropping the client cancels a connection attempt, however long its timeout is.
#[tokio::test]
async fn a_client_that_goes_while_it_connects_leaves_no_connection() {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("redis://{}", silent.local_addr().expect("an address"));
    let builder = Redlatch::builder().node(url).connect_timeout(FOREVER);
    let redlatch = builder.build().expect("a client");
    let options = Options::new(ms(500)).node_timeout(ms(50));
    let error = ends(redlatch.try_acquire(unique_resource("connecting"), options)).await;
    assert!(matches!(error, Err(Error::NoQuorum { .. })), "{error:?}");
    let (mut connection, _) = ends(silent.accept()).await.expect("it has begun to connect");
    drop(redlatch);
    let mut handshake = Vec::new();
    // Both a close and a reset are fine.
    let _ = ends(connection.read_to_end(&mut handshake)).await;
}

#[tokio::test]
async fn a_dropped_client_on_the_callers_runtime_does_not_wait_for_a_node_that_is_down() {
    let cluster = Cluster::start(3);
    let before = connections(&cluster[0]);
    let builder = client_builder().runtime(tokio::runtime::Handle::current());
    let redlatch = builder.nodes(cluster.urls()).build().unwrap();
    let guard = cluster.granted(redlatch.acquire("report", Duration::from_secs(86_400))).await;

    cluster[2].kill();
    guard.release().await.unwrap();
    drop(redlatch);

    eventually("its connections close", async || connections(&cluster[0]) <= before).await;
}
