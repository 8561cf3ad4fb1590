//! The native client on real servers that are down, hung, slow or broken, or that have lost data.
//!
//! The comments name other Redlock clients that were observed to fail in these cases.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use redlatch::{Drift, Error, Loss, Options, Redlatch, Vote};
use redlatch_core::Ttl;
use redlatch_core::internal::wire::{ACQUIRE, EXTEND, RELEASE};
use redlatch_core::wire::all_scripts;
use redlatch_tests::{
    Connections, Fault, FaultProxy, Match, Owner, RedisServer, RedisServerBuilder, Then,
    client_builder, eventually, in_virtual_time, new_client, unique_resource,
};
use tokio::time::Instant;

use crate::support::{
    FOREVER, Nodes, STRANGER, answered, builder, connected, contended, count, endless, ends,
    impatient, is_run, ms, no_quorum, runs, settled, start, struck, take, turn_of, wait,
};

/// Acquires, extends and releases a lock. Each step must succeed.
async fn live(redlatch: &Redlatch, resource: &str, options: Options) {
    let guard = ends(redlatch.try_acquire(resource, options)).await.expect("a majority");
    ends(guard.extend()).await.expect("a majority");
    assert!(guard.is_valid());
    ends(guard.release()).await.expect("a majority");
}

/// Waits until a single attempt of `redlatch` gets a lock.
async fn recovers(redlatch: &Redlatch, options: Options) {
    eventually("the lock is had again", async || {
        let resource = unique_resource("recovers");
        ends(redlatch.try_acquire(&resource, options.clone())).await.is_ok()
    })
    .await;
}

fn assert_names_all<'a>(error: &Error, addresses: impl Iterator<Item = &'a RedisServer>) {
    let votes = error.votes().expect("the votes of the nodes");
    let names: Vec<_> = votes.iter().map(|(name, _)| name.to_owned()).collect();
    let addresses: Vec<_> = addresses.map(|server| server.addr().to_string()).collect();
    assert_eq!(names, addresses);
}

// Nodes that are down.

/// R5, R8. redlock-rs and redlock-py fail here and leave their keys.
#[tokio::test]
async fn a_dead_minority_changes_nothing() {
    for (nodes, dead) in [(3, 1), (5, 2)] {
        let (servers, redlatch) = start(nodes);
        servers.iter().take(dead).for_each(RedisServer::kill);
        live(&redlatch, "job", endless()).await;
        settled(&redlatch).await;
        let owners = servers.owner_of("job");
        assert!(!owners.iter().any(|owner| matches!(owner, Owner::Token(_))), "{owners:?}");
    }
}

/// R4, R5.
#[tokio::test]
async fn a_dead_majority_is_no_quorum_and_leaves_nothing() {
    let nodes = Nodes::start(3);
    let redlatch = nodes.bystander();
    nodes.servers[0].kill();
    nodes.servers[2].kill();
    let error = no_quorum(ends(redlatch.try_acquire("job", endless())).await);
    assert_names_all(&error, nodes.servers.iter());
    let votes: Vec<_> = error.votes().expect("votes").iter().map(|(_, vote)| vote).collect();
    for dead in [0, 2] {
        let Vote::Failed(why) = votes[dead] else { panic!("{error}") };
        assert!(why.to_lowercase().contains("refused"), "{why}");
    }
    let text = error.to_string();
    assert!(text.contains(" 1 of 3 nodes is reachable (2 needed): "), "{text}");
    assert!(!text.contains(&nodes.servers[1].addr().to_string()), "a healthy node: {text}");
    nodes.left_free(&redlatch, "job").await;
}

/// R13. With node-redlock, a lone client fails all eleven attempts, because the keys of its first
/// attempt block it.
#[tokio::test]
async fn a_lone_client_gets_the_lock_when_a_majority_is_back() {
    let nodes = Nodes::start(3);
    nodes.servers[1].kill();
    nodes.servers[2].kill();
    let redlatch = new_client(nodes.proxies.iter().map(FaultProxy::url));
    let acquired = wait(&redlatch, "job", endless().wait(FOREVER));
    eventually("it tries again", async || count(&nodes.proxies[0], ACQUIRE) >= 3).await;
    nodes.servers[1].restart();
    let guard = turn_of(acquired).await;
    ends(guard.release()).await.expect("two of three nodes");
    nodes.left_free(&redlatch, "job").await;
}

#[tokio::test]
async fn a_node_that_comes_back_votes_again() {
    let (servers, redlatch) = start(3);
    let options = endless();
    // Each node in turn goes down and comes back, and is then needed for a majority.
    for down in 0..3 {
        servers[down].kill();
        recovers(&redlatch, options.clone()).await;
        servers[down].restart();
        let other = (down + 1) % 3;
        servers[other].kill();
        recovers(&redlatch, options.clone()).await;
        servers[other].restart();
    }
}

/// Every command of the protocol is idempotent, so a connection that turns out to be broken costs
/// no vote.
#[tokio::test]
async fn a_restart_between_two_commands_costs_no_vote() {
    let server = RedisServer::builder().append_only().start();
    let redlatch = new_client([server.url()]);
    for round in 0..5 {
        let resource = unique_resource("restart");
        let guard = ends(redlatch.try_acquire(&resource, endless())).await;
        let guard = guard.unwrap_or_else(|error| panic!("round {round}: {error}"));
        server.restart();
        ends(guard.extend()).await.expect("the only node extends");
        server.restart();
        ends(guard.release()).await.expect("the only node releases");
        assert_eq!(server.owner_of(&resource), Owner::Nobody);
        server.restart();
    }
}

/// A restart may also break a connection during its handshake.
#[tokio::test]
async fn a_connection_that_breaks_while_it_is_made_costs_no_vote() {
    for fault in [Fault::DropRequest(Then::Reset), Fault::DropReply(Then::Reset)] {
        let server = RedisServer::start();
        let proxy = FaultProxy::start(&server);
        let redlatch = new_client([proxy.url()]);
        let cut = proxy.inject(Match::command("INFO").nth(1), fault);
        live(&redlatch, &unique_resource("made"), endless()).await;
        assert_eq!(cut.struck(), 1, "it did not break");
    }
}

/// R16. A node that comes back empty could give the lock to a second holder.
#[tokio::test]
async fn a_node_that_forgot_does_not_vote() {
    let nodes = Nodes::start(3);
    let client = || builder(&nodes.servers).restart_guard(FOREVER).build().expect("a client");
    let (holder, rival) = (client(), client());
    assert_eq!(ends(holder.declare_fresh()).await.len(), 3);
    nodes.servers[2].pause();
    let guard = ends(holder.try_acquire("job", endless())).await.expect("two nodes");
    nodes.servers[1].restart();
    nodes.servers[2].resume();
    // The third node may have got the holder's acquire late. Deleting that key makes two nodes
    // free.
    nodes.servers[2].command(&["DEL", "job"]);
    let error = ends(rival.try_acquire("job", endless())).await.expect_err("held");
    let forgetful = error.votes().expect("votes").iter().nth(1).expect("the second node");
    assert!(matches!(forgetful.1, Vote::Quarantined { .. }), "{error}");
    assert!(guard.is_valid());
}

// Nodes that hang.

/// R8, R9. rslock waits forever here, pottery until its own timeout, and redlock-rb for each hung
/// node in turn.
#[tokio::test]
async fn a_hung_minority_is_not_waited_for() {
    for (count, hung) in [(3, 1), (5, 2)] {
        for is_connected in [true, false] {
            let nodes = Nodes::start(count);
            let redlatch = nodes.bystander();
            if is_connected {
                connected(&redlatch).await;
            }
            nodes.servers.iter().take(hung).for_each(RedisServer::pause);
            live(&redlatch, "job", endless()).await;
            nodes.servers.iter().take(hung).for_each(RedisServer::resume);
            nodes.freed("job").await;
            nodes.left_free(&redlatch, "job").await;
        }
    }
}

/// R9, for an extension and a release. redsync has no timeout for these.
#[tokio::test]
async fn a_node_that_hangs_while_it_holds_a_key_is_not_waited_for() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let guard = nodes.granted(redlatch.try_acquire("job", endless())).await;
    nodes.servers[0].pause();
    ends(guard.extend()).await.expect("two nodes");
    ends(guard.release()).await.expect("two nodes");
    nodes.servers[0].resume();
    nodes.left_free(&redlatch, "job").await;
}

/// R4, R5, R8.
#[test]
fn a_hung_majority_is_no_quorum_and_leaves_nothing() {
    in_virtual_time(async {
        for is_connected in [true, false] {
            let nodes = Nodes::start(3);
            let redlatch = nodes.bystander();
            if is_connected {
                connected(&redlatch).await;
            }
            nodes.servers[0].pause();
            nodes.servers[1].pause();
            let error = no_quorum(ends(redlatch.try_acquire("job", impatient())).await);
            assert_names_all(&error, nodes.servers.iter());
            for (_, vote) in error.votes().expect("votes").iter().take(2) {
                assert!(matches!(vote, Vote::NoAnswer), "{error}");
            }
            nodes.freed("job").await;
            nodes.servers[0].resume();
            nodes.servers[1].resume();
            nodes.freed("job").await;
            recovers(&redlatch, endless()).await;
            nodes.left_free(&redlatch, "job").await;
        }
    });
}

/// R8, R9. node-redlock has no timeout, so it hangs forever on black holes.
#[test]
fn when_all_nodes_are_black_holes_everything_ends() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let (held, wanted) = (unique_resource("held"), unique_resource("wanted"));
        let options = impatient();
        let guard = ends(redlatch.acquire(&held, &options)).await.expect("three nodes");
        let released = ends(redlatch.acquire(&wanted, &options)).await.expect("three nodes");
        let fresh = new_client(nodes.proxies.iter().map(FaultProxy::url));
        nodes.black_hole();

        let unheard = unique_resource("unheard");
        for client in [&redlatch, &fresh] {
            no_quorum(ends(client.try_acquire(&unheard, &options)).await);
            let options = options.clone().wait(ms(500));
            let error = ends(client.acquire(&unheard, options)).await.expect_err("nobody");
            let ended = matches!(error, Error::NoQuorum { .. } | Error::DeadlineExceeded { .. });
            assert!(ended, "{error}");
            let inspection = ends(client.inspect(&unheard)).await.expect("a good name");
            assert!(inspection.nodes.iter().all(|node| node.state.is_err()));
        }
        let error = ends(released.extend()).await.expect_err("nobody");
        assert!(matches!(error, Error::AtRisk { .. }), "{error}");
        ends(released.release()).await.expect_err("nobody confirms");
        assert!(guard.is_valid());
        ends(fresh.shutdown()).await;

        nodes.heal();
        drop(guard);
        recovers(&redlatch, options).await;
        for resource in [held, wanted, unheard] {
            nodes.freed(&resource).await;
        }
    });
}

/// A path that silently drops bytes looks like a hung node, and the connection is never closed.
#[test]
fn a_connection_that_went_silent_is_replaced() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let silent = nodes.inject(|| Match::any().nth(1), Fault::DropRequest(Then::Hang));
        let options = impatient();
        no_quorum(ends(redlatch.try_acquire("job", &options)).await);
        assert!(silent.iter().all(|rule| rule.struck() == 1));
        recovers(&redlatch, options).await;
    });
}

/// The waiter retries more often than the node timeout. That must not hide the unresponsive
/// connection.
#[test]
fn a_connection_that_went_silent_is_replaced_while_a_lock_is_waited_for() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        nodes.take([0, 1], "job");
        nodes.proxies[2].inject(Match::any().nth(1), Fault::DropRequest(Then::Hang));
        let options = Options::new(FOREVER).node_timeout(ms(1_000)).retry_delay(ms(10), ms(20));
        let waiting = wait(&redlatch, "job", options.wait(FOREVER));
        eventually("it asks on another connection", async || {
            let log = nodes.proxies[2].log();
            log.iter().any(|command| is_run(command, ACQUIRE) && command.connection() > 1)
        })
        .await;
        waiting.abort();
    });
}

#[tokio::test]
async fn paused_clients_and_sleeping_servers_are_only_slow() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    // A paused minority delays nothing.
    nodes.servers[0].command(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    live(&redlatch, "job", endless()).await;
    // A paused majority means no quorum, and no key is left.
    nodes.servers[1].command(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    no_quorum(ends(redlatch.try_acquire("job", impatient())).await);
    nodes.servers[0].command(&["CLIENT", "UNPAUSE"]);
    nodes.servers[1].command(&["CLIENT", "UNPAUSE"]);
    nodes.freed("job").await;
    // If all nodes sleep, the lock is granted when they wake up.
    let sleeping: Vec<_> = (nodes.servers.iter())
        .map(|server| {
            let client = redis::Client::open(server.unix_url()).expect("a client");
            tokio::task::spawn_blocking(move || {
                let mut connection = client.get_connection().expect("a connection");
                redis::cmd("DEBUG").arg("SLEEP").arg("0.5").query::<()>(&mut connection)
            })
        })
        .collect();
    live(&redlatch, "job", endless()).await;
    for sleep in sleeping {
        ends(sleep).await.expect("no panic").expect("DEBUG SLEEP");
    }
}

// Even numbers, and several contenders.

/// R8: a tie ends the attempt with an error. node-redlock never settles here.
#[tokio::test]
async fn an_even_split_is_lost_and_ends() {
    for (count, options) in [2, 4]
        .into_iter()
        .flat_map(|count| [(count, endless()), (count, endless().without_fence())])
    {
        let (nodes, redlatch) = Nodes::with_client(count).await;
        let resource = unique_resource("tie");
        nodes.take(0..count / 2, &resource);
        contended(ends(redlatch.try_acquire(&resource, &options)).await);
        settled(&redlatch).await;
        assert_eq!(nodes.servers.holds(&resource, STRANGER), count / 2);
        let free = nodes.servers.owner_of(&resource).split_off(count / 2);
        assert!(free.iter().all(|owner| *owner == Owner::Nobody), "{free:?}");

        let redlatch = nodes.bystander();
        let resource = unique_resource("tie");
        nodes.servers.iter().take(count / 2).for_each(RedisServer::kill);
        no_quorum(ends(redlatch.try_acquire(&resource, &options)).await);
        nodes.left_free(&redlatch, &resource).await;
    }
}

/// R8: the attempt fails as soon as a majority has rejected it. pottery waits for the hung node.
#[tokio::test]
async fn refusals_of_a_majority_decide_without_the_hung_node() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    nodes.take([1, 2], "job");
    nodes.servers[0].pause();
    let error = ends(redlatch.try_acquire("job", endless())).await.expect_err("taken");
    let Error::Contended { retry_after, .. } = error else { panic!("{error}") };
    assert!(retry_after.is_some_and(|after| after <= FOREVER));
}

/// R3, R4, R13. With node-redlock and aioredlock, each contender blocks the other until the ttl
/// expires.
#[tokio::test]
async fn two_contenders_with_a_minority_each_do_not_block_each_other() {
    let nodes = Nodes::start(3);
    let others: Vec<_> = nodes.servers.iter().map(FaultProxy::start).collect();
    let one = nodes.connect().await;
    let two = new_client(others.iter().map(FaultProxy::url));
    connected(&two).await;
    nodes.servers[2].kill();
    let resource = unique_resource("minorities");

    // Each client locks one node before its acquire reaches the other.
    let held = [
        nodes.proxies[1].inject(runs(ACQUIRE).nth(1), Fault::HoldRequest),
        others[0].inject(runs(ACQUIRE).nth(1), Fault::HoldRequest),
    ];
    let contend = |redlatch: &Redlatch| {
        let (redlatch, resource) = (redlatch.clone(), resource.clone());
        tokio::spawn(async move {
            let guard = redlatch.acquire(&resource, endless().wait(FOREVER)).await;
            guard.expect("its turn").release().await.expect("a majority");
        })
    };
    let contenders = [contend(&one), contend(&two)];
    struck(&held).await;
    eventually("each has a node", async || {
        let owners = nodes.servers.owner_of(&resource);
        let (first, second) = (&owners[0], &owners[1]);
        matches!((first, second), (Owner::Token(a), Owner::Token(b)) if a != b)
    })
    .await;
    held.iter().for_each(redlatch_tests::Rule::release);
    for contender in contenders {
        ends(contender).await.expect("both get it, one after the other");
    }
}

/// rslock panics on a delay of zero.
#[test]
fn a_retry_delay_of_zero_is_legal() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        nodes.take(0..3, "job");
        let options = endless().retry_delay(Duration::ZERO, Duration::ZERO);
        let error = ends(redlatch.acquire("job", options.clone().wait(ms(100)))).await;
        let error = error.expect_err("taken");
        let is_taken = matches!(error, Error::Contended { .. } | Error::DeadlineExceeded { .. });
        assert!(is_taken, "{error}");

        nodes.proxies.iter().for_each(FaultProxy::clear_log);
        let waiting = redlatch.acquire("job", options.wait(FOREVER));
        let freeing = async {
            eventually("it waits", async || count(&nodes.proxies[0], ACQUIRE) > 2).await;
            nodes.command(&["DEL", "job"]);
        };
        let (guard, ()) = ends(async { tokio::join!(waiting, freeing) }).await;
        drop(guard.expect("a free lock"));
    });
}

/// The client makes one attempt, however short the wait. pottery makes no attempt.
#[tokio::test]
async fn no_wait_is_one_attempt() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let options = endless().wait(Duration::ZERO);
    let guard = ends(redlatch.acquire("job", &options)).await.expect("a free lock");
    contended(ends(redlatch.acquire("job", &options)).await);
    drop(guard);
    settled(&redlatch).await;
    assert_eq!(count(&nodes.proxies[0], ACQUIRE), 2);
}

/// R13. redlock-rb reports an early attempt's error even if the last attempt was rejected.
#[test]
fn the_last_cause_is_reported() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(1).await;
        take(&nodes.servers[0], "job");
        // The first attempt breaks its connection, and also the replacement connection.
        let broken = [1, 2].map(|_| {
            nodes.proxies[0].inject(runs(ACQUIRE).nth(1), Fault::DropRequest(Then::Reset))
        });
        let options = endless().wait(FOREVER).max_attempts(NonZeroU32::new(2).expect("two"));
        let error = ends(redlatch.acquire("job", options)).await.expect_err("taken");
        assert!(broken.iter().all(|rule| rule.struck() == 1), "{broken:?}");
        assert!(matches!(error, Error::Contended { .. }), "{error}");
    });
}

// Validity.

/// R1, R2, R4. node-redlock returns −106 ms here, redlock-rs 2^64 − 217 ms, and Redisson does not
/// check. rslock notices, but leaves its keys behind.
#[test]
fn replies_after_the_ttl_are_no_success() {
    in_virtual_time(async {
        for (ttl, fault, delay) in [
            (ms(300), Fault::HoldReply, ms(2_000)),
            (ms(300), Fault::HoldReply, ms(400)),
            (ms(300), Fault::HoldRequest, ms(400)),
            (ms(50), Fault::HoldReply, ms(50)),
        ] {
            let (nodes, redlatch) = Nodes::with_client(3).await;
            let rules = nodes.inject(|| runs(ACQUIRE), fault);

            let acquire = redlatch.try_acquire("job", endless().ttl(ttl));
            let (result, ()) = tokio::join!(ends(acquire), async {
                tokio::time::sleep(delay).await;
                rules.iter().for_each(redlatch_tests::Rule::release);
            });
            let error = result.expect_err("late");
            let is_late = matches!(error, Error::NoQuorum { .. } | Error::TooLate { .. });
            assert!(is_late, "{fault:?}: {error}");
            // The error says what is wrong, and names a node.
            let text = error.to_string();
            let says_what_to_do = text.contains("reachable") || text.contains("use a longer ttl");
            assert!(says_what_to_do && text.contains("127.0.0.1:"), "{text}");
            nodes.left_free(&redlatch, "job").await;
        }
    });
}

/// R1: the nodes' response time is deducted, so the lease never outlives a majority of the keys.
#[test]
fn validity_counts_from_before_the_first_byte() {
    in_virtual_time(async {
        let ttl = Duration::from_secs(20);
        let margin = Drift::DEFAULT.margin(Ttl::new(ttl).expect("a ttl"));
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let resource = unique_resource("validity");
        let late = || {
            let left = nodes.servers.pttl_ms(&resource);
            left.iter().all(|left| left.is_some_and(|left| (0..19_000).contains(&left)))
        };
        let assert_honest = |guard: &redlatch::Guard, since: Instant| {
            let mut keys: Vec<_> = nodes.servers.pttl_ms(&resource).into_iter().flatten().collect();
            keys.sort_unstable();
            let majority = ms(keys[1].try_into().expect("the key lives"));
            let elapsed = since.elapsed();
            let remaining = guard.remaining();
            assert!(remaining + elapsed <= ttl - margin, "{remaining:?} left after {elapsed:?}");
            assert!(remaining <= majority, "{remaining:?} left of {majority:?}");
        };

        let replies = nodes.inject(|| runs(ACQUIRE), Fault::HoldReply);
        let acquired = tokio::spawn({
            let (redlatch, resource) = (redlatch.clone(), resource.clone());
            let options = Options::new(ttl).node_timeout(FOREVER);
            async move { redlatch.try_acquire(&resource, options).await }
        });
        answered(&replies).await;
        // Nothing was sent after this.
        let since = Instant::now();
        eventually("a second of the ttl is gone", async || late()).await;
        replies.iter().for_each(redlatch_tests::Rule::release);
        let guard = ends(acquired).await.expect("no panic").expect("in time");
        assert_honest(&guard, since);

        let replies = nodes.inject(|| runs(EXTEND), Fault::HoldReply);
        let (extended, since) = tokio::join!(guard.extend(), async {
            answered(&replies).await;
            let since = Instant::now();
            eventually("a second of the ttl is gone", async || late()).await;
            replies.iter().for_each(redlatch_tests::Rule::release);
            since
        });
        extended.expect("in time");
        assert_honest(&guard, since);
        ends(guard.release()).await.expect("three nodes");
    });
}

// Connections that break.

/// R7: the client repeats a command that may have run. That is idempotent, because a node accepts
/// the token that it already has.
#[tokio::test]
async fn a_command_whose_connection_breaks_is_repeated() {
    for fault in [Fault::DropRequest(Then::Reset), Fault::DropReply(Then::Reset), Fault::Duplicate]
    {
        let (nodes, redlatch) = Nodes::with_client(1).await;
        let rules: Vec<_> = [ACQUIRE, EXTEND, RELEASE]
            .map(|script| nodes.proxies[0].inject(runs(script).nth(1), fault))
            .into();
        live(&redlatch, "job", endless()).await;
        assert!(rules.iter().all(|rule| rule.struck() == 1), "{fault:?}: {rules:?}");
        assert!(nodes.is_free("job"), "{fault:?}");
    }
}

#[tokio::test]
async fn a_killed_connection_costs_no_vote() {
    let nodes = Nodes::start(1);
    let redlatch = nodes.bystander();
    connected(&redlatch).await;
    let server = &nodes.servers[0];
    let kill = || server.command(&["CLIENT", "KILL", "USER", "default"]);
    let resource = unique_resource("killed");
    for _ in 0..5 {
        // Between two commands.
        let guard = ends(redlatch.try_acquire(&resource, endless())).await.expect("the node");
        kill();
        ends(guard.extend()).await.expect("the node");
        kill();
        ends(guard.release()).await.expect("the node");
        kill();
    }
    // During a command that the server has received but not run.
    connected(&redlatch).await;
    server.command(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    let acquired = tokio::spawn({
        let (redlatch, resource) = (redlatch.clone(), resource.clone());
        async move { redlatch.try_acquire(&resource, endless()).await }
    });
    let is_asked = || server.query::<String>(&["CLIENT", "LIST"]).contains("cmd=evalsha");
    let is_blocked = || server.query::<String>(&["INFO", "clients"]).contains("blocked_clients:1");
    eventually("the command is there", async || is_blocked() || is_asked()).await;
    kill();
    server.command(&["CLIENT", "UNPAUSE"]);
    let guard = ends(acquired).await.expect("no panic").expect("the node");
    ends(guard.release()).await.expect("the node");
}

/// Callers do not notice `SCRIPT FLUSH`, even with a single node.
#[tokio::test]
async fn flushed_scripts_are_sent_again() {
    let (nodes, redlatch) = Nodes::with_client(1).await;
    let flush = || nodes.servers[0].command(&["SCRIPT", "FLUSH"]);
    for _ in 0..3 {
        flush();
        let guard = ends(redlatch.try_acquire("job", endless())).await.expect("the node");
        flush();
        ends(guard.extend()).await.expect("the node");
        flush();
        ends(guard.release()).await.expect("the node");
        assert!(nodes.is_free("job"));
    }
}

/// R10: once a majority of nodes reports that it does not have the key, the lock is lost.
#[tokio::test]
async fn a_flushed_lock_is_lost_with_the_next_extension() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let guard = nodes.granted(redlatch.acquire("job", endless())).await;
    let lost = guard.lost();
    nodes.command(&["FLUSHALL"]);
    assert_eq!(ends(guard.extend()).await.unwrap_err().loss(), Some(Loss::Rejected));
    assert_eq!(ends(lost).await, Loss::Rejected);
    assert!(!guard.is_valid());
    assert!(nodes.is_free("job"), "an extension created a key");
}

/// R15: taking the largest counter of a majority would not be enough when counters differ and
/// majorities change.
#[tokio::test]
async fn fences_grow_whatever_the_nodes_count_and_whichever_answer() {
    let nodes = Nodes::start(3);
    let redlatch = nodes.bystander();
    connected(&redlatch).await;
    // Clients whose clocks are ahead have left fences that no proposal reaches.
    for (server, number) in nodes.servers.iter().zip([7_u64, 7_000, 42]) {
        let number = ((1 << 52) + number).to_string();
        server.command(&["SET", "redlatch:fence:{job}", &number]);
    }
    let mut last = 0;
    for round in 0..30 {
        let hung = &nodes.servers[round % 3];
        hung.pause();
        let guard = ends(redlatch.acquire("job", endless().wait(FOREVER))).await;
        let fence = guard.as_ref().expect("two nodes").fence().expect("a fence");
        assert!(fence > last, "round {round}: {fence} after {last}");
        last = fence;
        ends(guard.expect("two nodes").release()).await.expect("two nodes");
        hung.resume();
    }
}

// Nodes that reply with errors.

/// A node that replies with errors.
struct FailingNode {
    server: Arc<RedisServer>,
    url: String,
    /// The text that the node's error must contain.
    says: &'static str,
}

impl FailingNode {
    fn start(
        says: &'static str,
        build: impl FnOnce(RedisServerBuilder) -> RedisServerBuilder,
    ) -> Self {
        let server = Arc::new(build(RedisServer::builder()).start());
        Self { url: server.url(), server, says }
    }

    /// Like `assert_unknown`, and then checks that the node votes again after the command `cure`.
    async fn assert_unknown_until(&self, cure: &[&str]) {
        let (redlatch, _proxy, _well) = self.assert_unknown().await;
        self.server.command(cure);
        recovers(&redlatch, endless()).await;
    }

    /// R4, R5: checks that this node and a healthy node form no quorum. The error must name this
    /// node and quote its reply without token or password, and the healthy node must keep no key.
    async fn assert_unknown(&self) -> (Redlatch, FaultProxy, RedisServer) {
        let well = RedisServer::start();
        let proxy = FaultProxy::start(&well);
        // Stay anonymous, because a server may reject the client's name with a different error.
        let builder = client_builder().anonymous().node(proxy.url()).node(&self.url);
        let redlatch = builder.build().expect("a client");
        // Both servers are private to this test, so the name can be short. An error that echoes the
        // arguments then has room for the token.
        let resource = "r".to_owned();
        // The proxy of the healthy node records the token, which both nodes get.
        let asked = proxy.inject(runs(ACQUIRE).nth(1), Fault::HoldReply);
        let (result, ()) = ends(async {
            tokio::join!(redlatch.try_acquire(&resource, endless()), async {
                asked.wait_answered(1).await;
                asked.release();
            })
        })
        .await;
        let error = result.expect_err("one of two nodes");
        assert!(matches!(error, Error::NoQuorum { .. }), "{}: {error}", self.says);
        let votes = error.votes().expect("votes");
        let (name, vote) = votes.iter().nth(1).expect("the second node");
        assert_eq!(name, self.server.addr().to_string());
        let Vote::Failed(why) = vote else { panic!("{}: {error}", self.says) };
        assert!(why.contains(self.says), "{:?} does not say {:?}", why, self.says);
        // The message has no internals of redis-rs or of the script.
        assert!(!why.contains(" - ") && !why.contains("script: "), "{why}");
        let text = format!("{error} {error:?} {redlatch:?}");
        for token in tokens(&proxy) {
            let nonce = &token[..32];
            assert!(!text.contains(nonce), "{}: the token is in {text}", self.says);
        }
        assert!(!text.contains("s3cret"), "{}: a password is in {text}", self.says);
        // An inspection still succeeds. redlock-rb raises such errors instead.
        let inspection = ends(redlatch.inspect(&resource)).await.expect("a good name");
        assert_eq!(inspection.nodes.len(), 2);
        let owner = async || well.owner_of(&resource) == Owner::Nobody;
        eventually("the well node is free", owner).await;
        (redlatch, proxy, well)
    }
}

/// Returns the tokens of the acquires that a proxy has seen.
fn tokens(proxy: &FaultProxy) -> Vec<String> {
    let log = proxy.log();
    let acquires = log.iter().filter(|command| is_run(command, ACQUIRE));
    let tokens: Vec<_> = acquires
        .map(|command| {
            let keys: usize = command.arg(2).parse().expect("the number of keys");
            command.arg(3 + keys).into_owned()
        })
        .collect();
    assert!(!tokens.is_empty() && tokens.iter().all(|token| token.len() == 40), "{tokens:?}");
    tokens
}

#[tokio::test]
async fn a_wrong_or_missing_password_or_right_is_named_and_no_password_is_shown() {
    for (login, says) in [
        (":wrong-s3cret@", "WRONGPASS"),
        ("", "NOAUTH"),
        ("no-scripts:s3cret@", "NOPERM"),
        ("no-keys:s3cret@", "NOPERM"),
    ] {
        let mut failing = FailingNode::start(says, |builder| {
            let builder = builder.user("no-scripts", "s3cret", &["+ping", "+info", "~*"]);
            builder.user("no-keys", "s3cret", &["+@all", "~other:*"]).password("right-s3cret")
        });
        failing.url = format!("redis://{login}{}", failing.server.addr());
        failing.assert_unknown().await;
    }
}

/// Redis echoes the arguments of an unknown command, including the token.
#[tokio::test]
async fn a_server_without_scripts_does_not_make_the_error_show_the_token() {
    let renamed = ["--rename-command", "EVALSHA", "", "--rename-command", "EVAL", ""];
    FailingNode::start("unknown command", |builder| builder.args(&renamed)).assert_unknown().await;
    let renamed = ["--rename-command", "EVAL", ""];
    FailingNode::start("unknown command", |builder| builder.args(&renamed).without_scripts())
        .assert_unknown()
        .await;
}

#[tokio::test]
async fn a_server_that_may_not_write_is_unknown() {
    let failing = FailingNode::start("READONLY", |builder| builder);
    failing.server.command(&["REPLICAOF", "127.0.0.1", "1"]);
    failing.assert_unknown_until(&["REPLICAOF", "NO", "ONE"]).await;

    let stale = ["--replica-serve-stale-data", "no"];
    let failing = FailingNode::start("MASTERDOWN", |builder| builder.args(&stale));
    failing.server.command(&["REPLICAOF", "127.0.0.1", "1"]);
    failing.assert_unknown_until(&["REPLICAOF", "NO", "ONE"]).await;

    let failing = FailingNode::start("NOREPLICAS", |builder| builder);
    failing.server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    failing.assert_unknown_until(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;

    // A directory in place of the dump file makes every save fail, and then every write.
    let failing = FailingNode::start("MISCONF", |builder| builder);
    let dump = failing.server.directory().join("dump.rdb");
    std::fs::create_dir_all(dump.join("full")).expect("a directory");
    failing.server.command(&["CONFIG", "SET", "save", "3600 1"]);
    failing.server.command(&["BGSAVE"]);
    eventually("the save failed", async || {
        let info: String = failing.server.query(&["INFO", "persistence"]);
        info.contains("rdb_last_bgsave_status:err")
    })
    .await;
    failing.assert_unknown_until(&["CONFIG", "SET", "stop-writes-on-bgsave-error", "no"]).await;
}

#[tokio::test]
async fn a_server_without_memory_is_unknown_and_can_still_release() {
    let failing = FailingNode::start("OOM", |builder| builder);
    let redlatch = new_client([failing.server.url()]);
    let resource = unique_resource("memory");
    let guard = ends(redlatch.try_acquire(&resource, endless())).await.expect("the node");
    failing.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    ends(guard.release()).await.expect("nothing is written for it");
    assert_eq!(failing.server.owner_of(&resource), Owner::Nobody);
    failing.assert_unknown_until(&["CONFIG", "SET", "maxmemory", "0"]).await;
}

#[tokio::test]
async fn a_server_that_is_busy_with_a_script_is_unknown() {
    let failing =
        FailingNode::start("BUSY", |builder| builder.args(&["--busy-reply-threshold", "1"]));
    let busy = tokio::task::spawn_blocking({
        let server = failing.server.clone();
        move || server.try_query::<()>(&["EVAL", "while true do end", "0"])
    });
    eventually("it is busy", async || failing.server.try_query::<()>(&["PING"]).is_err()).await;
    failing.assert_unknown_until(&["SCRIPT", "KILL"]).await;
    ends(busy).await.expect("no panic").expect_err("it was killed");
}

#[tokio::test]
async fn a_server_that_is_loading_is_unknown() {
    let failing = FailingNode::start("LOADING", |builder| {
        builder.args(&["--loading-process-events-interval-bytes", "1024"])
    });
    let fill = "for i = 1, 2000 do redis.call('SET', i, string.rep('x', 1024)) end";
    failing.server.command(&["EVAL", fill, "0"]);
    failing.server.command(&["CONFIG", "SET", "rdbcompression", "no"]);
    failing.server.command(&["CONFIG", "SET", "key-load-delay", "100000"]);
    let reload = tokio::task::spawn_blocking({
        let server = failing.server.clone();
        move || drop(server.try_query::<()>(&["DEBUG", "RELOAD"]))
    });
    eventually("it loads", async || {
        let ping = failing.server.try_query::<()>(&["PING"]);
        ping.is_err_and(|error| error.code() == Some("LOADING"))
    })
    .await;
    failing.assert_unknown_until(&["CONFIG", "SET", "key-load-delay", "0"]).await;
    ends(reload).await.expect("no panic");
}

/// A server at its connection limit replies with an error and closes the connection.
#[tokio::test]
async fn a_server_with_too_many_clients_is_unknown_and_not_hammered() {
    let nodes = Nodes::start(3);
    let redlatch = new_client(nodes.proxies.iter().map(FaultProxy::url));
    nodes.proxies[0].connections(Connections::Refuse);
    // This connection takes the only slot.
    let client = redis::Client::open(nodes.servers[0].url()).expect("a client");
    let _taken = client.get_connection().expect("a connection");
    nodes.servers[0].command(&["CONFIG", "SET", "maxclients", "1"]);
    nodes.proxies[0].connections(Connections::Pass);
    live(&redlatch, "job", endless()).await;
    settled(&redlatch).await;
    assert!(all_scripts().all(|script| count(&nodes.proxies[0], script) == 0));
}
