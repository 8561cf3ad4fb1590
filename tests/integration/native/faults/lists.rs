//! Clients with different lists of nodes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use redlatch::{Builder, Error, InvalidInput, Problem};
use redlatch_core::internal::wire::{ACQUIRE, LISTS};
use redlatch_tests::{
    Cluster, Fault, FaultProxy, PATIENCE, RedisServer, Then, client_builder, eventually,
    in_virtual_time,
};

use crate::support::{Nodes, contended, count, endless, ends, is_run, ready, runs};

const KEY: &str = "redlatch:settings";

fn builder_of(cluster: &Cluster, nodes: &[usize]) -> Builder {
    // However busy the machine is, the common node replies in time.
    let builder = client_builder().first_wait(PATIENCE);
    nodes.iter().fold(builder, |builder, node| builder.node(cluster[*node].url()))
}

async fn lock(builder: Builder) -> Result<(), Error> {
    ready(builder).await.using("other", endless(), async |_| {}).await
}

fn settings(server: &RedisServer) -> String {
    server.query::<Option<String>>(&["GET", KEY]).unwrap_or_default()
}

/// Waits until all of these nodes have a list of that length.
async fn registered(cluster: &Cluster, nodes: &[usize]) {
    let list = format!("list={}/", nodes.len());
    let has_it = |node: &usize| settings(&cluster[*node]).contains(&list);
    eventually("the list is registered", async || nodes.iter().all(has_it)).await;
}

/// Returns `true` if a health check of a client of these nodes reports another list.
async fn sees_other_nodes(cluster: &Cluster, nodes: &[usize]) -> bool {
    let report = ready(builder_of(cluster, nodes)).await.check_health(endless()).await;
    report.expect("a report").diagnostics.iter().any(|it| it.problem.kind() == "other_nodes")
}

#[tokio::test]
async fn a_holder_on_one_common_node_keeps_a_client_with_other_nodes_out() {
    let cluster = Cluster::start(5);
    let first = ready(builder_of(&cluster, &[0, 1, 2])).await;
    let held = first.acquire("job", endless()).await.expect("a free lock");
    let url =
        |node: usize, database| format!("{}/{database}", cluster[node].url().trim_end_matches('/'));
    let labelled = |urls: [String; 3]| {
        let nodes = ["a", "b", "c"].into_iter().zip(urls);
        nodes.fold(builder_of(&cluster, &[]), |builder, (name, url)| builder.named_node(name, url))
    };
    let others = [
        builder_of(&cluster, &[2, 3, 4]),
        labelled([url(0, 0), url(3, 0), url(4, 0)]),
        labelled([url(0, 0), url(1, 1), url(2, 1)]),
    ];
    for other in others {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let heard = warnings.clone();
        let other =
            other.on_diagnostic(move |it| heard.lock().expect("a list").push(it.problem.clone()));
        let other = ready(other).await;
        contended(other.try_acquire("job", endless()).await);
        let is_warning =
            |problem: &Problem| matches!(problem, Problem::OtherNodes { theirs: 3, .. });
        eventually("it warns", async || warnings.lock().expect("a list").iter().any(is_warning))
            .await;
        other.using("another", endless(), async |_| {}).await.expect("no lock is shared");
    }
    // The canary: `accept_other_nodes` lets a second holder in.
    let second = ready(builder_of(&cluster, &[2, 3, 4]).accept_other_nodes()).await;
    second.using("job", endless(), async |_| assert!(held.is_valid())).await.expect("two holders");
    held.release().await.expect("a release");
    let second = ready(builder_of(&cluster, &[2, 3, 4])).await;
    second.using("job", endless(), async |_| {}).await.expect("the holder is gone");
}

#[test]
fn no_registered_list_refuses_a_lock() {
    in_virtual_time(async {
        let cluster = Cluster::start(5);
        for nodes in [&[0][..], &[0, 1, 2], &[2, 3, 4], &[0, 1, 2, 3, 4]] {
            let redlatch = ready(builder_of(&cluster, nodes)).await;
            assert_eq!(redlatch.using("job", endless(), async |_| {}).await, Ok(()));
            registered(&cluster, nodes).await;
        }
    });
}

#[tokio::test]
async fn clients_outlive_servers_that_restart_empty_one_by_one() {
    let cluster = Cluster::start(3);
    let alias = |node: usize| cluster[node].url().replace("127.0.0.1", "localhost");
    let service = ready(builder_of(&cluster, &[0, 1, 2])).await;
    for node in 0..3 {
        cluster[node].restart();
        assert_eq!(service.using("other", endless(), async |_| {}).await, Ok(()));
        assert_eq!(lock(builder_of(&cluster, &[0, 1, 2])).await, Ok(()));
        assert_eq!(lock((0..3).map(alias).fold(client_builder(), Builder::node)).await, Ok(()));
    }
}

#[test]
fn the_first_lock_waits_for_nothing_but_its_acquire() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        // If the lock waited for the comparison's first round, its acquire would follow the second.
        let _held = ends(redlatch.acquire("job", endless())).await.expect("a free lock");
        for proxy in &nodes.proxies {
            eventually("all is sent", async || {
                (count(proxy, LISTS), count(proxy, ACQUIRE)) == (2, 1)
            })
            .await;
            let last = |script| proxy.log().iter().rposition(|command| is_run(command, script));
            assert!(last(ACQUIRE) < last(LISTS), "{:#?}", proxy.log());
        }
    });
}

#[test]
fn one_server_that_is_listed_twice_is_refused() {
    in_virtual_time(async {
        let cluster = Cluster::start(2);
        // Without `INFO`, only the scripts can detect the duplicate.
        let users = [("all", "+info"), ("blind", "-info"), ("loaded", "-info -eval")];
        for (user, rights) in users {
            for server in &cluster {
                let head = ["ACL", "SETUSER", user, "on", ">password", "~*", "+@all"];
                server.command(&head.into_iter().chain(rights.split(' ')).collect::<Vec<_>>());
            }
            let twin = FaultProxy::start(&cluster[0]);
            let client = |addresses: &[std::net::SocketAddr]| {
                let urls =
                    addresses.iter().map(|address| format!("redis://{user}:password@{address}"));
                urls.fold(builder_of(&cluster, &[]), Builder::node).build().expect("a client")
            };
            let twice = client(&[cluster[0].addr(), twin.addr(), cluster[1].addr()]);
            for _ in 0..2 {
                let error = twice.acquire("job", endless()).await.expect_err(user);
                assert!(
                    matches!(error, Error::Invalid(InvalidInput::SameServer(..))),
                    "{user}: {error}"
                );
            }
            cluster.freed("job").await;
            let once = client(&[twin.addr(), cluster[1].addr()]);
            assert_eq!(once.using("job", endless(), async |_| {}).await, Ok(()), "{user}");
        }
    });
}

#[tokio::test]
async fn a_repeated_command_is_not_taken_for_a_second_name() {
    let nodes = Nodes::start(3);
    let repeats = nodes.inject(|| runs(ACQUIRE).nth(1), Fault::DropReply(Then::Reset));
    assert_eq!(nodes.connect().await.using("job", endless(), async |_| {}).await, Ok(()));
    assert!(repeats.iter().any(|rule| rule.struck() == 1));
}

#[test]
fn the_doctor_sees_a_standby_that_has_never_had_the_lock() {
    in_virtual_time(async {
        let cluster = Cluster::start(4);
        let leader = ready(builder_of(&cluster, &[0, 1, 2, 3])).await;
        let _held = leader.acquire("role", endless()).await.expect("a free lock");
        let standby = ready(builder_of(&cluster, &[0, 1, 2])).await;
        tokio::select! {
            _ = standby.acquire("role", endless().wait(6 * PATIENCE)) => panic!("two leaders"),
            () = registered(&cluster, &[0, 1, 2]) => {}
        }
        assert!(sees_other_nodes(&cluster, &[1, 2, 3]).await);
    });
}

#[tokio::test]
async fn settings_of_the_first_release_count_for_an_hour() {
    const MONTH: u64 = 30 * 24 * 3_600;
    let cluster = Cluster::start(3);
    for (age, is_reported) in [(600, true), (7_200, false)] {
        let old = "id=abc nodes=1 ids=abc restart_guard_ms=0";
        cluster[0].command(&["SET", KEY, old, "EX", &(MONTH - age).to_string()]);
        assert_eq!(sees_other_nodes(&cluster, &[0, 1, 2]).await, is_reported);
    }
}

#[test]
fn the_doctor_says_when_the_next_step_of_a_move_is_safe() {
    in_virtual_time(async {
        let cluster = Cluster::start(5);
        let steps: [&[usize]; 5] =
            [&[0, 1, 2], &[0, 1, 2, 3], &[1, 2, 3], &[1, 2, 3, 4], &[2, 3, 4]];
        let is_safe = async |nodes| !sees_other_nodes(&cluster, nodes).await;
        let holders = AtomicUsize::new(0);
        let work = async |nodes| {
            let redlatch = ready(builder_of(&cluster, nodes)).await;
            for _ in 0..5 {
                let turn = redlatch.using("job", endless().wait(6 * PATIENCE), async |_| {
                    assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    tokio::task::yield_now().await;
                    holders.fetch_sub(1, Ordering::SeqCst);
                });
                turn.await.expect("a lock");
            }
            registered(&cluster, nodes).await;
        };
        for (step, pair) in steps.windows(2).enumerate() {
            assert!(is_safe(pair[1]).await, "step {step}");
            join_all([pair[0], pair[0], pair[1], pair[1]].map(&work)).await;
            // Skipping a step is unsafe only between lists of three nodes. Majorities of the two
            // lists of four nodes always overlap.
            if step % 2 == 0 {
                assert!(!is_safe(steps[step + 2]).await, "the old list still counts");
            }
            // The old clients have stopped, and their list expires.
            for server in cluster.iter().filter(|server| !settings(server).is_empty()) {
                let expired =
                    settings(server).replace(&format!("list={}/", pair[0].len()), "list=0/");
                server.command(&["SET", KEY, &expired, "KEEPTTL"]);
            }
        }
    });
}
