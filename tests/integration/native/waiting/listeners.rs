//! Waiters queue on the nodes, which notify them (R18).
//!
//! In tests of notifications, waiters retry only once an hour, so no retry can get them the lock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use redlatch::{Credentials, Guard, Options, Redlatch};
use redlatch_tests::{
    ClientAuth, Cluster, Fault, FaultProxy, Match, PATIENCE, RedisServer, Then, client_builder,
    connect, eventually, in_virtual_time, new_client, without_timeouts,
};

use crate::support::{
    FOREVER, HOUR, PASSWORD, Waiting, calls_of, channels, client, connections, contended, patient,
    settled, start, turn_of, wait,
};

/// The nonce of a fake waiter.
const NONCE: &str = "00112233445566778899aabbccddeeff";

/// Returns options that wait for an hour between two attempts.
fn hourly() -> Options {
    let options = patient().wait(10 * HOUR);
    options.retry_delay(HOUR, HOUR)
}

/// Returns options that retry within 20 ms.
fn often() -> Options {
    hourly().retry_delay(Duration::from_millis(1), Duration::from_millis(20))
}

/// Cancels a waiter, and waits until its future is dropped.
async fn give_up(waiting: Waiting) {
    waiting.abort();
    assert!(waiting.await.is_err_and(|error| error.is_cancelled()));
}

/// Makes `redlatch` subscribe on every node. A client subscribes only when it first waits, and
/// polls until then.
async fn listening<'a>(redlatch: &Redlatch, nodes: impl IntoIterator<Item = &'a RedisServer>) {
    let nodes: Vec<_> = nodes.into_iter().collect();
    for node in &nodes {
        node.command(&["SET", "warm", "a stranger"]);
    }
    let waiting = wait(redlatch, "warm", often());
    queued(nodes.iter().copied(), "warm", 1).await;
    give_up(waiting).await;
    queued(nodes, "warm", 0).await;
}

async fn listener(cluster: &Cluster) -> Redlatch {
    let redlatch = client(cluster);
    listening(&redlatch, cluster).await;
    redlatch
}

fn queue_of(resource: &str) -> String {
    format!("redlatch:queue:{{{resource}}}")
}

/// Returns the waiters, without the marks (`!`) of clients that have unused reservations.
fn queue(node: &RedisServer, resource: &str) -> Vec<String> {
    let members: Vec<String> = node.query(&["ZRANGE", &queue_of(resource), "0", "-1"]);
    members.into_iter().filter(|member| !member.starts_with('!')).collect()
}

/// Waits until each node's queue has this number of waiters.
async fn queued<'a>(
    nodes: impl IntoIterator<Item = &'a RedisServer>,
    resource: &str,
    waiters: usize,
) {
    let nodes: Vec<_> = nodes.into_iter().collect();
    let what = format!("{waiters} wait for {resource}");
    let all = || nodes.iter().all(|node| queue(node, resource).len() == waiters);
    eventually(&what, async || all()).await;
}

async fn queued_by_majority(cluster: &Cluster, resource: &str) {
    let queues = || cluster.iter().filter(|node| !queue(node, resource).is_empty()).count();
    eventually("a majority has somebody in the queue", async || queues() > cluster.len() / 2).await;
}

/// Lets `holder` take the lock on all nodes, and `waiter` join all queues.
async fn contend(
    cluster: &Cluster,
    holder: &Redlatch,
    waiter: &Redlatch,
    options: Options,
) -> (Guard, Waiting) {
    let guard = cluster.granted(holder.acquire("job", patient())).await;
    let waiting = wait(waiter, "job", options);
    queued(cluster, "job", 1).await;
    (guard, waiting)
}

/// Releases a lock, and returns the waiter's guard once the waiter has the lock.
async fn pass_on(guard: Guard, waiting: Waiting) -> Guard {
    guard.release().await.expect("a release");
    turn_of(waiting).await
}

// Notifications.

/// R18.
#[tokio::test]
async fn who_waits_is_called_when_the_lock_is_released() {
    let cluster = Cluster::start(3);
    let (ours, theirs) = (client(&cluster), listener(&cluster).await);
    let (guard, waiting) = contend(&cluster, &ours, &theirs, hourly()).await;
    let next = pass_on(guard, waiting).await;
    assert!(next.is_valid());
    drop(next);
    queued(&cluster, "job", 0).await;
}

/// The client opens its subscriptions while its first waiter polls.
#[tokio::test]
async fn who_waits_at_the_first_time_is_called_as_well() {
    let cluster = Cluster::start(3);
    let (ours, theirs) = (client(&cluster), client(&cluster));
    let guard = cluster.granted(ours.acquire("job", patient())).await;
    let waiting = wait(&theirs, "job", hourly());
    queued_by_majority(&cluster, "job").await;
    drop(pass_on(guard, waiting).await);
}

#[tokio::test]
async fn a_waiter_of_the_holders_own_client_is_called() {
    let cluster = Cluster::start(3);
    let redlatch = listener(&cluster).await;
    let (guard, waiting) = contend(&cluster, &redlatch, &redlatch, hourly()).await;
    drop(guard);
    drop(turn_of(waiting).await);
}

/// R18: a majority is enough.
#[tokio::test]
async fn a_node_that_is_down_calls_nobody_and_delays_nobody() {
    let cluster = Cluster::start(3);
    let (ours, theirs) = (client(&cluster), listener(&cluster).await);
    cluster[2].kill();
    let guard = cluster.granted(ours.acquire("job", patient())).await;
    let waiting = wait(&theirs, "job", hourly());
    queued(cluster.iter().take(2), "job", 1).await;
    drop(pass_on(guard, waiting).await);
}

/// Clients estimate the nodes' clocks, so waiters that arrive within a round trip have any order.
#[test]
fn waiters_of_many_clients_are_called_in_the_order_of_the_queue() {
    in_virtual_time(async {
        const WAITERS: usize = 6;
        let cluster = Cluster::start(3);
        let guard = cluster.granted(client(&cluster).acquire("job", patient())).await;
        let clients =
            [listener(&cluster).await, listener(&cluster).await, listener(&cluster).await];
        let order = Arc::new(Mutex::new(Vec::new()));
        let (mut turns, mut expected) = (Vec::new(), Vec::new());
        for turn in 0..WAITERS {
            let before = queue(&cluster[0], "job");
            let waiting = wait(&clients[turn % clients.len()], "job", hourly());
            queued(&cluster, "job", turn + 1).await;
            let place = queue(&cluster[0], "job").iter().position(|it| !before.contains(it));
            expected.insert(place.expect("a new waiter"), turn);
            let order = order.clone();
            turns.push(tokio::spawn(async move {
                let guard = turn_of(waiting).await;
                order.lock().expect("no panic").push(turn);
                guard.release().await.expect("a release");
            }));
        }
        guard.release().await.expect("a release");
        for turn in turns {
            turn.await.expect("its turn");
        }
        assert_eq!(*order.lock().expect("no panic"), expected);
    });
}

/// A killed client has no subscription.
#[tokio::test]
async fn a_waiter_whose_client_is_gone_is_passed_over() {
    let cluster = Cluster::start(3);
    let (ours, theirs) = (client(&cluster), listener(&cluster).await);
    let guard = cluster.granted(ours.acquire("job", patient())).await;
    cluster.command(&["ZADD", &queue_of("job"), "1", NONCE]);
    let waiting = wait(&theirs, "job", hourly());
    queued(&cluster, "job", 2).await;
    drop(pass_on(guard, waiting).await);
    queued(&cluster, "job", 0).await;
}

/// R18: an unused reservation expires.
#[test]
fn a_key_is_not_kept_for_long_for_a_waiter_that_does_not_come() {
    in_virtual_time(async {
        let server = RedisServer::start();
        let redlatch = new_client([server.url()]);
        let guard = redlatch.acquire("job", patient()).await.expect("a free lock");
        let subscriber = redis::Client::open(server.url()).expect("a client");
        let mut subscriber = subscriber.get_async_pubsub().await.expect("a connection");
        let channel = format!("redlatch:notify:{}", &NONCE[..16]);
        subscriber.subscribe(&channel).await.expect("a subscription");
        server.command(&["ZADD", &queue_of("job"), "1", NONCE]);
        guard.release().await.expect("a release");
        let called = subscriber.on_message().next().await.expect("a call");
        assert_eq!(called.get_payload::<String>().expect("text"), NONCE);
        let guard = turn_of(wait(&redlatch, "job", often())).await;
        assert!(guard.is_valid());
    });
}

#[test]
fn messages_that_are_no_calls_are_ignored() {
    in_virtual_time(async {
        let cluster = Cluster::start(1);
        let redlatch = listener(&cluster).await;
        let (guard, waiting) = contend(&cluster, &redlatch, &redlatch, hourly()).await;
        let [channel] = &*channels(&cluster[0]) else { panic!("one client listens") };
        let client = channel.strip_prefix("redlatch:notify:").expect("the prefix");
        let asked = calls_of(&cluster[0], "evalsha");
        for message in
            ["", "nonsense", NONCE, &format!("{client}0000000000000000"), &"z".repeat(32)]
        {
            let heard: u32 = cluster[0].query(&["PUBLISH", channel, message]);
            assert_eq!(heard, 1);
        }
        let _guard = pass_on(guard, waiting).await;
        // The real notification came last, and the others triggered no attempt: the node ran one
        // release and one acquire.
        assert_eq!(calls_of(&cluster[0], "evalsha"), asked + 2);
    });
}

// Lost notifications.

#[tokio::test]
async fn a_client_that_was_cut_off_listens_again() {
    let cluster = Cluster::start(3);
    let (ours, theirs) = (client(&cluster), listener(&cluster).await);
    let (guard, waiting) = contend(&cluster, &ours, &theirs, hourly()).await;
    for node in &cluster {
        assert_eq!(node.query::<u32>(&["CLIENT", "KILL", "TYPE", "pubsub"]), 1);
        eventually("it listens again", async || channels(node).len() == 1).await;
    }
    drop(pass_on(guard, waiting).await);
}

/// The subscription may reconnect before the connection for commands, which reconnects on demand.
#[tokio::test]
async fn a_node_that_was_away_queues_waiters_again() {
    let server = RedisServer::start();
    let proxy = FaultProxy::start(&server);
    let ours = new_client([server.url()]);
    let theirs = new_client([proxy.url()]);
    listening(&theirs, [&server]).await;
    let guard = ours.acquire("job", patient()).await.expect("a free lock");
    let early = wait(&theirs, "job", hourly());
    queued([&server], "job", 1).await;
    proxy.cut();
    let inspection = theirs.inspect("job").await.expect("a good name");
    assert!(inspection.nodes[0].state.is_err(), "it is known to be away");
    eventually("nothing listens", async || channels(&server).is_empty()).await;
    proxy.heal();
    eventually("it listens again", async || channels(&server).len() == 1).await;
    let late = wait(&theirs, "job", often());
    queued([&server], "job", 2).await;
    pass_on(guard, early).await.release().await.expect("a release");
    drop(turn_of(late).await);
}

/// The failure of one subscription must not be attributed to the next.
#[tokio::test]
async fn a_connection_that_breaks_while_it_is_made_does_not_end_the_next() {
    let server = RedisServer::start();
    let proxy = FaultProxy::start(&server);
    let redlatch = new_client([proxy.url()]);
    let first = Match::command("SUBSCRIBE").nth(1);
    let broken = proxy.inject(first, Fault::DropRequest(Then::Reset));
    listening(&redlatch, [&server]).await;
    redlatch.shutdown().await;
    let subscribes = proxy.log().into_iter().filter(|command| command.is("SUBSCRIBE"));
    let mut connections: Vec<_> = subscribes.map(|command| command.connection()).collect();
    connections.dedup();
    assert_eq!((broken.struck(), connections.len()), (1, 2));
}

/// The user loses its ACL permission for channels, so Redis closes its subscriptions.
#[tokio::test]
async fn who_misses_its_call_polls() {
    let cluster = Cluster::start_with(3, |_, builder| {
        builder.user("locker", PASSWORD, &["~*", "&*", "+@all"])
    });
    let ours = client(&cluster);
    let theirs = new_client(cluster.iter().map(|node| node.url_as("locker")));
    listening(&theirs, &cluster).await;
    let (guard, waiting) = contend(&cluster, &ours, &theirs, often()).await;
    for node in &cluster {
        node.command(&["ACL", "SETUSER", "locker", "resetchannels"]);
        eventually("its connection is closed", async || channels(node).is_empty()).await;
    }
    drop(pass_on(guard, waiting).await);
}

#[tokio::test]
async fn who_may_use_no_channel_locks_waits_and_releases_all_the_same() {
    let cluster = Cluster::start_with(3, |_, builder| {
        builder.user("locker", PASSWORD, &["~*", "resetchannels", "+@all"])
    });
    let locker = new_client(cluster.iter().map(|node| node.url_as("locker")));
    // The holder has a waiter, but no ACL permission to notify it.
    let other = listener(&cluster).await;
    let (guard, waiting) = contend(&cluster, &locker, &other, often()).await;
    let guard = pass_on(guard, waiting).await;
    let waiting = wait(&locker, "job", often());
    let asked: Vec<_> = cluster.iter().map(|node| calls_of(node, "evalsha")).collect();
    let polled = || cluster.iter().zip(&asked).all(|(it, asked)| calls_of(it, "evalsha") > *asked);
    eventually("it asks", async || polled()).await;
    pass_on(guard, waiting).await.release().await.expect("a release");
    assert!(cluster.iter().all(|node| queue(node, "job").is_empty()));
}

// Kinds of connection.

/// Checks that `server` notifies a waiter of this client.
async fn assert_notified(redlatch: &Redlatch, server: &RedisServer) {
    listening(redlatch, [server]).await;
    let guard = redlatch.acquire("job", patient()).await.expect("a free lock");
    let waiting = wait(redlatch, "job", hourly());
    queued([server], "job", 1).await;
    pass_on(guard, waiting).await.release().await.expect("a release");
    redlatch.shutdown().await;
    eventually("nothing listens after a shutdown", async || channels(server).is_empty()).await;
}

#[tokio::test]
async fn calls_come_by_both_versions_of_the_protocol() {
    let server = RedisServer::start();
    for protocol in ["resp2", "resp3"] {
        let url = format!("{}?protocol={protocol}", server.url());
        assert_notified(&new_client([url]), &server).await;
    }
}

#[tokio::test]
async fn calls_come_over_a_unix_socket() {
    let server = RedisServer::builder().password(PASSWORD).unix_only().start();
    assert_notified(&new_client([server.unix_url()]), &server).await;
}

#[tokio::test]
async fn calls_come_over_tls() {
    let server = RedisServer::builder().password(PASSWORD).tls(ClientAuth::Optional).start();
    let root_cert = Some(std::fs::read(server.certificates().ca()).expect("a certificate"));
    let certificates = redis::TlsCertificates { client_tls: None, root_cert };
    let client = redis::Client::build_with_tls(server.tls_url(), certificates).expect("a client");
    let redlatch = client_builder().client(client).build().expect("a client");
    assert_notified(&redlatch, &server).await;
}

#[tokio::test]
async fn calls_come_to_whoever_the_credentials_name() {
    let server = RedisServer::builder()
        .user("locker", PASSWORD, &["~*", "&redlatch:notify:*", "+@all"])
        .without_default_user()
        .start();
    let redlatch = client_builder()
        .node(format!("redis://{}", server.addr()))
        .credentials(|_: &str| async { Ok::<_, String>(Credentials::new("locker", PASSWORD)) })
        .build();
    assert_notified(&redlatch.expect("a client"), &server).await;
}

/// The client cannot subscribe on connections that the application provides.
#[tokio::test]
async fn connections_of_the_application_are_polled() {
    let server = RedisServer::start();
    let url = server.url();
    let connect = move || connect(url.clone());
    let redlatch = client_builder().connector("mine", connect).build().expect("a client");
    let guard = redlatch.acquire("job", patient()).await.expect("a free lock");
    let waiting = wait(&redlatch, "job", often());
    let asked = calls_of(&server, "evalsha");
    eventually("it polls", async || calls_of(&server, "evalsha") > asked + 20).await;
    assert_eq!(channels(&server).len(), 0);
    assert_eq!(redlatch.inspect("job").await.expect("a name").waiters.len(), 1);
    drop(pass_on(guard, waiting).await);
}

#[tokio::test]
async fn who_waits_for_several_resources_polls() {
    let cluster = Cluster::start(3);
    let redlatch = listener(&cluster).await;
    let before: Vec<_> = cluster.iter().map(|node| calls_of(node, "zadd")).collect();
    let guard = cluster.granted(redlatch.acquire("{a}:1", patient())).await;
    let both = {
        let redlatch = redlatch.clone();
        tokio::spawn(async move { redlatch.acquire(["{a}:1", "{a}:2"], often()).await })
    };
    let asked = calls_of(&cluster[0], "evalsha");
    eventually("it polls", async || calls_of(&cluster[0], "evalsha") > asked + 20).await;
    let after: Vec<_> = cluster.iter().map(|node| calls_of(node, "zadd")).collect();
    assert_eq!(before, after);
    drop(pass_on(guard, both).await);
}

/// A lock on several resources does not queue, but its release still notifies waiters.
#[tokio::test]
async fn whoever_released_several_resources_calls_those_who_wait_for_one() {
    let cluster = Cluster::start(3);
    let redlatch = listener(&cluster).await;
    let guard = cluster.granted(redlatch.acquire(["{a}:1", "{a}:2"], often())).await;
    let waiting = ["{a}:1", "{a}:2"].map(|resource| wait(&redlatch, resource, hourly()));
    // The queue's key reuses the hash tag of the name.
    for queue in ["redlatch:queue:{a}:1", "redlatch:queue:{a}:2"] {
        cluster.all("both wait", |node| node.query::<usize>(&["ZCARD", queue]) == 1).await;
    }
    guard.release().await.expect("a release");
    for waiting in waiting {
        drop(turn_of(waiting).await);
    }
}

// Foreign clients.

#[tokio::test]
async fn others_get_the_lock_from_us_and_we_from_them() {
    let cluster = Cluster::start(3);
    let redlatch = listener(&cluster).await;
    let mut theirs = rslock::LockManager::new(cluster.urls());
    // rslock 0.7 waits between attempts on tokio's clock, which `without_timeouts` stops.
    theirs.set_retry(1, Duration::from_millis(1));
    let lock = without_timeouts(theirs.lock("job", FOREVER)).await.expect("a free lock");
    // rslock sends no notifications, so our waiter polls.
    let waiting = wait(&redlatch, "job", often());
    queued_by_majority(&cluster, "job").await;
    without_timeouts(theirs.unlock(&lock)).await;
    let guard = turn_of(waiting).await;
    let them = tokio::spawn(async move {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        let lock = loop {
            if let Ok(lock) = without_timeouts(theirs.lock("job", FOREVER)).await {
                break lock;
            }
            assert!(tokio::time::Instant::now() < deadline, "rslock has not got the lock");
            tokio::time::sleep(Duration::from_millis(2)).await;
        };
        without_timeouts(theirs.unlock(&lock)).await;
    });
    let another = wait(&redlatch, "job", often());
    queued_by_majority(&cluster, "job").await;
    pass_on(guard, another).await.release().await.expect("a release");
    them.await.expect("theirs got it as well");
}

// Cleanup.

#[tokio::test]
async fn who_gives_up_leaves_the_queues() {
    let cluster = Cluster::start(3);
    let redlatch = listener(&cluster).await;
    let (guard, waiting) = contend(&cluster, &redlatch, &redlatch, hourly()).await;
    give_up(waiting).await;
    queued(&cluster, "job", 0).await;
    assert!(guard.is_valid());
}

#[test]
fn whose_wait_has_passed_leaves_the_queues() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let redlatch = listener(&cluster).await;
        let before: Vec<_> = cluster.iter().map(|node| calls_of(node, "zadd")).collect();
        let _guard = cluster.granted(redlatch.acquire("job", patient())).await;
        let few = often().max_attempts(3.try_into().expect("not zero"));
        contended(redlatch.acquire("job", few).await);
        queued(&cluster, "job", 0).await;
        let after =
            || cluster.iter().zip(&before).all(|(node, before)| calls_of(node, "zadd") > *before);
        assert!(after(), "it was in the queues");
    });
}

#[tokio::test]
async fn a_shutdown_leaves_neither_places_nor_connections() {
    let cluster = Cluster::start(3);
    let redlatch = listener(&cluster).await;
    let (guard, waiting) = contend(&cluster, &redlatch, &redlatch, hourly()).await;
    give_up(waiting).await;
    drop(guard);
    settled(&redlatch).await;
    assert!(cluster.iter().all(|node| queue(node, "job").is_empty()));
    assert!(cluster.is_free("job"));
    cluster.all("nothing listens any more", |node| channels(node).is_empty()).await;
    drop(redlatch);
    cluster.all("no connection is left", |node| connections(node) == 0).await;
}

#[tokio::test]
async fn a_client_that_is_dropped_while_it_waits_leaves_nothing() {
    let cluster = Cluster::start(3);
    let ours = client(&cluster);
    let theirs = listener(&cluster).await;
    let (guard, waiting) = contend(&cluster, &ours, &theirs, hourly()).await;
    drop(theirs);
    give_up(waiting).await;
    queued(&cluster, "job", 0).await;
    cluster.all("nothing listens any more", |node| channels(node).is_empty()).await;
    guard.release().await.expect("a release");
}

/// A client that never waits has only one connection to each node.
#[tokio::test]
async fn who_does_not_wait_is_not_listened_for() {
    let (cluster, redlatch) = start(3);
    let guard = cluster.granted(redlatch.acquire("job", patient())).await;
    for _ in 0..20 {
        redlatch.try_acquire("job", often()).await.expect_err("it is taken");
    }
    guard.release().await.expect("a release");
    redlatch.shutdown().await;
    for node in &cluster {
        assert_eq!((connections(node), calls_of(node, "subscribe")), (1, 0));
        assert_eq!(calls_of(node, "zadd"), 0);
    }
}
