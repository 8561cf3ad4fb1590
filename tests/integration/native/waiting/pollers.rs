//! R18, R19: waiters that get no notifications have positions in the same queue.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use redlatch::{Builder, Options, Redlatch};
use redlatch_core::internal::wire::{ACQUIRE, RELEASE};
use redlatch_tests::{Cluster, RedisServer, client_builder, connect, in_virtual_time};
use tokio::task::JoinHandle;

use crate::support::{FOREVER, builder, endless, ends, ready};

const QUEUE: &str = "redlatch:queue:{db}";

/// Creates a client with connections from the application, on which it cannot subscribe.
async fn poller(cluster: &Cluster) -> Redlatch {
    let mut builder = client_builder();
    for server in cluster {
        let connection = connect(server.url()).await.expect("a connection");
        builder = builder.connection(server.addr().to_string(), connection);
    }
    ready(builder).await
}

async fn listener(cluster: &Cluster) -> Redlatch {
    ready(builder(cluster)).await
}

fn user(cluster: &Cluster, rights: &str) -> Builder {
    for server in cluster {
        let head = ["ACL", "SETUSER", "user", "reset", "on", ">password"];
        server.command(&head.into_iter().chain(rights.split(' ')).collect::<Vec<_>>());
    }
    let urls = cluster.iter().map(|server| format!("redis://user:password@{}", server.addr()));
    urls.fold(client_builder(), Builder::node)
}

/// Counts the listeners and pollers in a server's queue.
fn waiters(server: &RedisServer) -> usize {
    let members: Vec<String> = server.query(&["ZRANGE", QUEUE, "0", "-1"]);
    members.iter().filter(|member| member.len() == 32 || member.starts_with('.')).count()
}

/// Starts waiters one after the other, and records the order of their turns.
#[derive(Default)]
struct Line {
    turns: Arc<Mutex<Vec<usize>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Line {
    async fn join(&mut self, cluster: &Cluster, redlatch: &Redlatch, options: Options) {
        let (redlatch, turns, number) = (redlatch.clone(), self.turns.clone(), self.tasks.len());
        self.tasks.push(tokio::spawn(async move {
            let work = async |_| turns.lock().expect("a list").push(number);
            redlatch.using("db", options.wait(FOREVER), work).await.expect("its turn");
        }));
        cluster.all("it has a place", |it| waiters(it) > number).await;
        // Clients know the nodes' time only to within a round trip.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    async fn turns(self) -> Vec<usize> {
        assert!(ends(join_all(self.tasks)).await.iter().all(Result::is_ok));
        self.turns.lock().expect("a list").clone()
    }
}

#[test]
fn pollers_and_listeners_take_turns_in_the_order_in_which_they_came() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let (poller, listener) = (poller(&cluster).await, listener(&cluster).await);
        let held = listener.acquire("db", endless()).await.expect("a free lock");
        let mut line = Line::default();
        for client in [&poller, &listener, &poller, &poller, &listener] {
            line.join(&cluster, client, endless()).await;
        }
        assert_eq!(listener.inspect("db").await.expect("a name").waiters.len(), 5);
        held.release().await.expect("a release");
        assert_eq!(line.turns().await, [0, 1, 2, 3, 4]);
        cluster.all("no place is left", |it| waiters(it) == 0).await;
    });
}

#[test]
fn a_client_that_notifications_do_not_reach_keeps_its_turn() {
    in_virtual_time(async {
        for lacking in ["-subscribe", "-publish", "-pubsub", "resetchannels"] {
            let cluster = Cluster::start(1);
            let limited = ready(user(&cluster, &format!("~* &* +@all {lacking}"))).await;
            let other = listener(&cluster).await;
            let held = other.acquire("db", endless()).await.expect("a free lock");
            let mut line = Line::default();
            for client in [&limited, &other] {
                // With this retry delay, the waiter gets the lock only through its queue position.
                line.join(&cluster, client, endless().retry_delay(FOREVER / 2, FOREVER / 2)).await;
            }
            let first: Vec<String> =
                cluster[0].query(&["ZRANGE", QUEUE, "2e15", "3e15", "BYSCORE"]);
            assert!(!first.is_empty(), "{lacking}: it polls");
            held.release().await.expect("a release");
            assert_eq!(line.turns().await, [0, 1], "{lacking}");
        }
    });
}

#[test]
fn readers_and_writers_share_one_order() {
    in_virtual_time(async {
        let cluster = Cluster::start(1);
        let (poller, listener) = (poller(&cluster).await, listener(&cluster).await);
        let held = listener.acquire("db", endless()).await.expect("a free lock");
        let mut line = Line::default();
        let shared = || endless().shared();
        let waiters = [
            (&poller, shared()),
            (&listener, endless()),
            (&listener, shared()),
            (&poller, endless()),
        ];
        for (client, options) in waiters {
            line.join(&cluster, client, options).await;
        }
        held.release().await.expect("a release");
        assert_eq!(line.turns().await, [0, 1, 2, 3]);
    });
}

#[test]
fn only_writers_that_still_wait_keep_readers_out() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let (patient, other) = (poller(&cluster).await, listener(&cluster).await);
        let read = async || other.try_acquire("db", endless().shared()).await;
        let first = read().await.expect("a free lock");
        // One node is free, so a writer that tries only once repeats its attempt.
        cluster.taken("db").await;
        cluster[0].command(&["FLUSHALL"]);
        assert!(other.try_acquire("db", endless()).await.expect_err("a reader").is_contended());
        read().await.expect("no writer waits").release().await.expect("a release");

        let mut line = Line::default();
        line.join(&cluster, &patient, endless()).await;
        let impatient = endless().wait(std::time::Duration::from_millis(200));
        other.acquire("db", impatient).await.expect_err("a reader");
        assert!(read().await.expect_err("the patient writer").is_contended());
        first.release().await.expect("a release");
        assert_eq!(line.turns().await, [0]);
    });
}

#[tokio::test]
async fn readers_share_a_fence_between_those_of_writers() {
    let cluster = Cluster::start(3);
    let redlatch = listener(&cluster).await;
    let write =
        async || redlatch.using("db", endless(), async |it| it.fence()).await.expect("free");
    let read = async || redlatch.acquire("db", endless().shared()).await.expect("no writer");
    let before = write().await;
    let first = read().await;
    cluster.taken("db").await;
    let second = read().await;
    let fence = first.fence();
    assert!(before < fence && second.fence() == fence);
    for reader in [first, second] {
        reader.release().await.expect("a release");
    }
    assert!(write().await > fence);
}

#[tokio::test]
async fn a_writer_whose_clock_is_behind_gets_a_higher_fence_than_readers_and_a_lower_one_than_the_next()
 {
    let cluster = Cluster::start(1);
    let redlatch = listener(&cluster).await;
    let read = async || {
        let fence = redlatch.using("db", endless().shared(), async |it| it.fence()).await;
        fence.expect("no writer").expect("a fence")
    };
    // Ahead of the clock, so that only the stored number decides.
    cluster[0].command(&["SET", "redlatch:fence:{db}", "4000000000000000"]);
    let before = read().await;
    let acquire = ACQUIRE.text;
    let args = ["db", "redlatch:fence:{db}", &"a".repeat(40), "60000", "1", "1", "3600000", "0"];
    let answer: Vec<u64> = cluster[0].query(&[&["EVAL", acquire, "2"], &args[..]].concat());
    cluster[0].command(&["DEL", "db"]);
    assert_eq!([answer[1], read().await], [before + 1, before + 2]);
}

#[tokio::test]
async fn a_release_succeeds_with_the_least_rights_whoever_waits() {
    const PLAIN: &str =
        "~db ~redlatch:queue:{db} +set +evalsha +get +pttl +pexpire +del +zrem +zrange";
    const QUEUES: &str = "&redlatch:notify:* +subscribe +publish +pubsub|numsub +zadd";
    let cluster = Cluster::start(1);
    for rights in [PLAIN.to_owned(), format!("{PLAIN} {QUEUES}")] {
        let holder = user(&cluster, &rights).plain().build().expect("a client");
        for waiter in [poller(&cluster).await, listener(&cluster).await] {
            for options in [endless(), endless().shared()] {
                let held = holder.acquire("db", endless()).await.expect("a free lock");
                let mut line = Line::default();
                line.join(&cluster, &waiter, options).await;
                assert_eq!(held.release().await, Ok(()), "{rights}");
                assert_eq!(line.turns().await, [0]);
            }
        }
    }
}

#[test]
fn a_hand_over_runs_as_many_commands_with_a_thousand_waiters_as_with_a_hundred() {
    let server = RedisServer::start();
    let release = |token: &str, wait: &str| {
        server.command(&["EVALSHA", RELEASE.sha1, "2", "db", QUEUE, token, wait]);
    };
    let commands = [100, 1_000].map(|pollers| {
        let holder = "a".repeat(40);
        server.command(&["FLUSHALL"]);
        server.command(&["SET", "db", &holder]);
        let mut members = vec!["ZADD".to_owned(), QUEUE.to_owned()];
        for poller in 1..=pollers {
            members.extend([format!("2{poller:015}"), format!(".{poller:032x}")]);
            members.extend(["3900000000000000".to_owned(), format!("~{poller:032x}")]);
        }
        server.command(&members.iter().map(String::as_str).collect::<Vec<_>>());
        server.command(&["CONFIG", "RESETSTAT"]);
        release(&holder, "1");
        let stats: String = server.query(&["INFO", "commandstats"]);
        assert_eq!(server.query::<String>(&["GET", "db"]), format!("{:032x}00000000", 1));
        let calls = stats.lines().filter(|line| line.starts_with("cmdstat_z"));
        let mut calls: Vec<_> =
            calls.filter_map(|line| Some(line.split_once(',')?.0.to_owned())).collect();
        calls.sort();
        calls
    });
    assert_eq!(commands[0], commands[1]);
}

#[test]
fn a_hand_over_leaves_no_mark_of_a_client_that_has_ended() {
    let server = RedisServer::start();
    let (holder, waiter) = ("a".repeat(40), "b".repeat(32));
    let [ended, stopped] = ["c", "d"].map(|digit| format!("!{}", digit.repeat(16)));
    let client = redis::Client::open(server.url()).expect("a URL");
    let mut connection = client.get_connection().expect("a connection");
    let mut subscription = connection.as_pubsub();
    subscription.subscribe(stopped.replace('!', "redlatch:notify:")).expect("a subscription");
    server.command(&["SET", "db", &holder]);
    server.command(&["ZADD", QUEUE, "1", &waiter, "inf", &ended, "inf", &stopped]);
    server.command(&["EVAL", RELEASE.text, "2", "db", QUEUE, &holder, "1"]);
    assert_eq!(server.query::<Vec<String>>(&["ZRANGE", QUEUE, "0", "-1"]), [stopped]);
}
