//! Clients with different lists of nodes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use redlatch::{Builder, Error, Redlatch};
use redlatch_core::lists::{Comparison, Registration, Schedule};
use redlatch_core::{Instant, Quorum};
use redlatch_tests::{Cluster, PATIENCE, RedisServer, eventually};

use super::support::{connected, endless};

const KEY: &str = "redlatch:settings";

fn builder(cluster: &Cluster, nodes: &[usize]) -> Builder {
    nodes.iter().fold(Redlatch::builder(), |builder, node| builder.node(cluster[*node].url()))
}

async fn client(builder: Builder) -> Redlatch {
    let redlatch = builder.build().expect("a client");
    connected(&redlatch).await;
    redlatch
}

async fn lock(builder: Builder) -> Result<(), Error> {
    client(builder).await.using("other", endless(), async |_| {}).await
}

fn settings(server: &RedisServer) -> String {
    server.query::<Option<String>>(&["GET", KEY]).unwrap_or_default()
}

#[tokio::test]
async fn the_later_list_is_refused_and_changes_nothing_for_the_earlier() {
    let cluster = Cluster::start(5);
    let first = client(builder(&cluster, &[0, 1, 2]).client_name("host A")).await;
    let _held = first.acquire("job", endless()).await.expect("a free lock");
    let before = settings(&cluster[2]);
    for nodes in [&[2, 3, 4][..], &[2], &[1, 2, 3], &[0, 1, 2, 3, 4]] {
        let text = lock(builder(&cluster, nodes)).await.expect_err("another list").to_string();
        assert!(
            text.contains("host A has") && text.contains(&cluster[2].addr().to_string()),
            "{text}"
        );
    }
    assert_eq!(settings(&cluster[2]), before);
    for nodes in [&[2, 0, 1][..], &[0, 1, 2, 3]] {
        assert_eq!(lock(builder(&cluster, nodes)).await, Ok(()));
    }
    assert_eq!(lock(builder(&cluster, &[2, 3, 4]).key_prefix("b:")).await, Ok(()));
    // Without the rule.
    let second = client(builder(&cluster, &[2, 3, 4]).accept_other_nodes()).await;
    assert!(second.try_acquire("job", endless()).await.expect("a second holder").is_valid());
}

#[tokio::test]
async fn a_node_that_was_down_does_not_stand_for_any_other() {
    let cluster = Cluster::start(4);
    cluster[0].kill();
    let first = builder(&cluster, &[0, 1, 2]).build().expect("a client");
    let _held = first.acquire("job", endless()).await.expect("two nodes");
    cluster[0].restart();
    for _ in 0..2 {
        assert!(matches!(lock(builder(&cluster, &[1, 2, 3])).await, Err(Error::OtherNodes { .. })));
        assert_eq!(lock(builder(&cluster, &[0, 1, 2])).await, Ok(()));
    }
}

#[tokio::test]
async fn clients_with_other_names_for_the_same_nodes_outlive_a_rolling_restart() {
    for aliases in [1, 3] {
        let cluster = Cluster::start(3);
        let add = |builder: Builder, node: usize| match cluster[node].url() {
            url if node < aliases => builder.named_node(format!("alias {node}"), url),
            url => builder.node(url),
        };
        let other = || lock((0..3).fold(Redlatch::builder(), add));
        assert_eq!(lock(builder(&cluster, &[0, 1, 2])).await, Ok(()));
        assert_eq!(other().await, Ok(()));
        for node in 0..2 {
            cluster[node].restart();
            assert_eq!(other().await, Ok(()));
        }
        assert_eq!(lock(builder(&cluster, &[0, 1, 2])).await, Ok(()));
    }
}

#[tokio::test]
async fn a_laptop_that_is_first_on_a_restarted_node_does_not_lock_out_the_others() {
    let cluster = Cluster::start(3);
    assert_eq!(lock(builder(&cluster, &[0, 1, 2])).await, Ok(()));
    let seconds = || cluster[0].query::<(u64, u64)>(&["TIME"]).0;
    let registered = seconds();
    eventually("the nodes can tell the order", async || seconds() > registered + 2).await;
    cluster[0].restart();
    assert_eq!(lock(builder(&cluster, &[0])).await, Ok(()), "it cannot know");
    for _ in 0..2 {
        assert_eq!(lock(builder(&cluster, &[0, 1, 2])).await, Ok(()));
        assert!(matches!(lock(builder(&cluster, &[0])).await, Err(Error::OtherNodes { .. })));
    }
}

#[tokio::test]
async fn settings_of_the_first_release_count_for_an_hour_but_not_against_those_at_work() {
    const MONTH: u64 = 30 * 24 * 3_600;
    let cluster = Cluster::start(3);
    let laptop = |age: u64| {
        let old = "id=abc nodes=1 ids=abc restart_guard_ms=0";
        cluster[0].command(&["SET", KEY, old, "EX", &(MONTH - age).to_string()]);
        lock(builder(&cluster, &[0, 1, 2]))
    };
    assert!(matches!(laptop(600).await, Err(Error::OtherNodes { nodes: 1, .. })));
    assert_eq!(laptop(7_200).await, Ok(()));
    assert_eq!(laptop(0).await, Ok(()));
}

#[tokio::test]
async fn the_doctor_says_when_the_next_step_of_a_move_is_safe() {
    let cluster = Cluster::start(5);
    let steps: [&[usize]; 5] = [&[0, 1, 2], &[0, 1, 2, 3], &[1, 2, 3], &[1, 2, 3, 4], &[2, 3, 4]];
    let is_safe = async |nodes| {
        let report = client(builder(&cluster, nodes)).await.check_health(endless()).await;
        report.expect("a report").diagnostics.iter().all(|it| it.problem.kind() != "other_nodes")
    };
    let holders = AtomicUsize::new(0);
    let work = async |nodes| {
        let redlatch = client(builder(&cluster, nodes)).await;
        for _ in 0..5 {
            let turn = redlatch.using("job", endless().wait(6 * PATIENCE), async |_| {
                assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                tokio::task::yield_now().await;
                holders.fetch_sub(1, Ordering::SeqCst);
            });
            turn.await.expect("a lock");
        }
    };
    for (step, pair) in steps.windows(2).enumerate() {
        assert!(is_safe(pair[1]).await, "step {step}");
        join_all([pair[0], pair[0], pair[1], pair[1]].map(&work)).await;
        // From three nodes to three others. Two lists of four always meet in their three.
        if step % 2 == 0 {
            assert!(!is_safe(steps[step + 2]).await, "the old list still counts");
        }
        // The old clients have stopped, and their list expires.
        for server in cluster.iter().filter(|server| !settings(server).is_empty()) {
            let expired = settings(server).replace(&format!("list={}/", pair[0].len()), "list=0/");
            server.command(&["SET", KEY, &expired, "KEEPTTL"]);
        }
    }
}

/// The core and the real script, with the time as an argument. Each of three clients has other
/// names for the nodes, whose clocks are a day apart. A minority is down, loses its data, or is
/// restored from a backup.
#[test]
fn a_week_of_moves_raises_no_false_alarm() {
    let server = RedisServer::start();
    let mut redis =
        redis::Client::open(server.url()).and_then(|it| it.get_connection()).expect("up");
    let mut random = fastrand::Rng::with_seed(31);
    let mut schedules = [Schedule::default(); 3];
    let mut backup = (0, None::<String>);
    for minute in (0..7 * 24 * 60_u64).step_by(2) {
        // A step every three hours, which reaches one client every ten minutes.
        let list = |client: u64| {
            let step = minute.saturating_sub(10 * client) / 180;
            step / 2..step / 2 + 3 + step % 2
        };
        let node = random.u64(list(0));
        let key = format!("n{node}");
        match (minute % 20, random.u8(..3)) {
            (0, 0) => drop(server.command(&["DEL", &key])),
            (0, 1) => backup = (node, server.query(&["GET", &key])),
            (0, _) => {
                if let (node, Some(text)) = &backup {
                    server.command(&["SET", &format!("n{node}"), text, "EX", "999"]);
                }
            }
            _ => {}
        }
        let down = (random.u8(..10) == 0).then_some(node);
        let mut conflicts = |client: u64, nodes: std::ops::Range<u64>, keep: Duration| {
            let names: Vec<_> = nodes.clone().map(|node| format!("{client}.{node}")).collect();
            let quorum = Quorum::of(names.len()).expect("a few");
            let mut comparison =
                Comparison::new(quorum, names.iter().map(String::as_bytes), minute);
            let own = Registration { restart_guard_ms: 0, client: b"", keep };
            [None, Some(&own)].into_iter().any(|registration| {
                let ask = |(id, node): (_, u64)| {
                    let mut args = Vec::new();
                    let mut push =
                        |arg: &[u8]| args.push(String::from_utf8_lossy(arg).into_owned());
                    comparison.encode(format!("n{node}").as_bytes(), id, registration, &mut push);
                    args[1] = args[1]
                        .replace("redis.call('TIME')[1]", "table.remove(ARGV)")
                        .replace("redis.pcall('INFO', 'server')", &format!("'run_id:{node}'"));
                    let command =
                        redis::Cmd::new().arg(args).arg(node * 86_400 + minute * 60).clone();
                    if down == Some(node) {
                        String::new()
                    } else {
                        command.query(&mut redis).expect("a text")
                    }
                };
                let answers: Vec<String> =
                    quorum.nodes().iter().zip(nodes.clone()).map(ask).collect();
                comparison.judge(&answers).is_some()
            })
        };
        for (client, schedule) in (0..).zip(&mut schedules) {
            let now = Instant::from_duration(Duration::from_secs(minute * 60));
            if let Some(keep) = schedule.poll(now, Duration::from_secs(30)) {
                assert!(!conflicts(client, list(client), keep), "minute {minute}, c{client}");
                schedule.finish(true);
            }
        }
        let laptop = list(0).start..list(0).start + 1;
        assert!(down.is_some() || conflicts(9, laptop, Duration::ZERO), "minute {minute}");
    }
}
