//! R21: transient failures of one real server, in virtual time. `blips.test.js` of the npm package
//! has the same table for `connect`, ioredis and the CLI.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::{join, join_all};
use redis::aio::ConnectionManager;
use redlatch::{Credentials, Error, Options, Redlatch};
use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId};
use redlatch_core::internal::wire::{ACQUIRE, EXTEND, MARK, RELEASE};
use redlatch_core::wire::Script;
use redlatch_core::{Config, Event, Instant, Released, Renewal, Retry, Ttl};
use redlatch_tests::{
    Command, Connections, Fault, FaultProxy, Match, Owner, RedisServer, Rule, Then, client_builder,
    in_virtual_time, new_client,
};
use tokio::time::sleep;

use crate::support::{FOREVER, PASSWORD, connections, count, ms, ready, runs};

/// The duration of a transient failure, slightly shorter than the node timeout.
const BLIP: Duration = ms(450);
const IDLE: Duration = ms(1_500);
/// A stall so long that the client replaces the connection, and releases overtake their acquires.
const STALL: Duration = ms(1_500);
/// The time between two calls under steady load.
const PACE: Duration = ms(50);

#[derive(Clone, Copy, Debug)]
enum Blip {
    Refusal,
    ForgottenConnection,
    Loading,
    ReadOnly,
    PausedWrites,
}

/// The way in which a client connects. redis-rs connections keep their default response timeout of
/// 500 ms.
#[derive(Clone, Copy, Debug)]
enum Way {
    Address,
    Client,
    Connector,
    ManagedConnector,
    Connection,
}

#[test]
fn a_call_outlasts_each_blip_at_each_moment() {
    use Blip::{ForgottenConnection, Loading, PausedWrites, ReadOnly, Refusal};
    for blip in [Refusal, ForgottenConnection, Loading, ReadOnly, PausedWrites] {
        in_virtual_time(async {
            let scene = Scene::start();
            for (run, moment) in [ACQUIRE, EXTEND, RELEASE, MARK].into_iter().enumerate() {
                let redlatch = ready(client_builder().node(scene.proxy.url())).await;
                let is_clean = scene.disturb(scene.call(&redlatch, moment), blip, moment).await;
                assert!(matches!(is_clean, Ok(true)), "{blip:?}, moment {run}: {is_clean:?}");
            }

            for (run, moment) in [ACQUIRE, EXTEND, RELEASE].into_iter().enumerate() {
                let is_clean = scene.disturb(scene.call_endpoint(moment), blip, moment).await;
                assert!(is_clean, "an endpoint, {blip:?}, moment {run}");
            }
        });
    }
}

/// R6.
#[test]
fn no_lock_stays_after_a_stall_under_steady_load() {
    let rows: [(Way, &[Duration]); 6] = [
        (Way::Address, &[STALL]),
        (Way::Client, &[STALL]),
        (Way::Connection, &[STALL]),
        (Way::Connector, &[STALL]),
        (Way::ManagedConnector, &[STALL]),
        // The replacement stalls too, and recovers long before the first connection.
        (Way::Connector, &[3 * STALL, STALL]),
    ];
    for (way, stalls) in rows {
        in_virtual_time(async {
            let scene = Scene::start();
            let redlatch = scene.connect(way).await;
            let faults = stalls.iter().zip(1..).map(async |(length, second)| {
                sleep(ms(1_000) * second).await;
                scene.stall(*length).await;
            });

            // Each lock is held for a while, so that the stall also hits releases.
            let calls = (0..70).map(async |order| {
                sleep(PACE * order).await;
                let wait = if order % 4 == 0 { STALL } else { Duration::ZERO };
                let options = Options::new(FOREVER).wait(wait);
                let guard = redlatch.acquire(format!("order-{order}"), options).await?;
                sleep(2 * PACE).await;
                guard.release().await
            });
            let (results, _) = join(join_all(calls), join_all(faults)).await;
            sleep(ms(1_000)).await;

            let row = format!("{way:?}, {stalls:?}");
            assert_eq!(scene.server.query::<Vec<String>>(&["KEYS", "order-*"]), [""; 0], "{row}");
            assert!(!results.iter().any(|it| matches!(it, Err(Error::Lost { .. }))), "{row}");
            assert!(matches!(results.last(), Some(Ok(()))), "{row}");

            assert_eq!(connections(&scene.server), 1, "{row}");
            assert!(scene.last_connection() <= 1 + 2 * stalls.len(), "{row}");
        });
    }
}

#[test]
fn an_acquire_outlasts_a_stall_that_is_shorter_than_its_node_timeout() {
    for way in [Way::Address, Way::Connector] {
        in_virtual_time(async {
            let scene = Scene::start();
            let redlatch = scene.connect(way).await;
            let options = Options::new(FOREVER).node_timeout(2 * STALL);

            let (guard, ()) = join(redlatch.try_acquire("job", options), scene.stall(STALL)).await;
            guard.unwrap().release().await.unwrap();
            assert_eq!(scene.server.owner_of("job"), Owner::Nobody, "{way:?}");
        });
    }
}

#[test]
fn a_connectors_dead_connection_gets_few_commands_and_is_closed_after_the_ttl() {
    in_virtual_time(async {
        let scene = Scene::start();
        let redlatch = scene.connect(Way::Connector).await;
        scene.proxy.inject(scene.open_connections(), Fault::DropRequest(Then::Hang));

        let options = Options::new(ms(2_000)).node_timeout(ms(500));
        let calls = (0..20).map(|order| redlatch.try_acquire(format!("order-{order}"), &options));
        assert!(join_all(calls).await.iter().all(Result::is_err));
        sleep(ms(2_500)).await;

        assert!((1..=5).contains(&scene.proxy.count("PTTL")));
        assert_eq!(connections(&scene.server), 1);
    });
}

#[test]
fn a_lock_is_free_within_2_s_after_a_long_outage() {
    for is_silent in [false, true] {
        in_virtual_time(async {
            let Scene { server, proxy } = &Scene::start();
            let redlatch = new_client([proxy.url()]);
            let guard = redlatch.acquire("job", FOREVER).await.unwrap();
            if is_silent {
                proxy.inject(Match::any(), Fault::DropRequest(Then::Hang));
            } else {
                proxy.cut();
            }

            let (released, ()) = join(guard.release(), sleep(ms(8_600))).await;
            assert!(matches!(released, Err(Error::Unconfirmed { .. })));
            proxy.heal();
            sleep(ms(2_000)).await;
            assert_eq!(server.owner_of("job"), Owner::Nobody, "{is_silent}");
        });
    }
}

#[test]
fn an_endpoint_frees_its_lock_within_2_s_after_a_long_outage() {
    for is_silent in [false, true] {
        in_virtual_time(async {
            let Scene { server, proxy } = &Scene::start();
            let mut driver = Driver::new(proxy);
            let lock = driver.acquire(driver.config(FOREVER)).await;
            if is_silent {
                proxy.inject(Match::any(), Fault::DropRequest(Then::Hang));
            } else {
                proxy.cut();
            }

            assert!(!driver.release(lock).await);
            driver.run_for(ms(8_000)).await;
            proxy.heal();
            driver.run_for(ms(2_000)).await;
            assert_eq!(server.owner_of("job"), Owner::Nobody, "{is_silent}");
        });
    }
}

#[test]
fn a_repeated_release_reports_a_loss_unless_an_earlier_one_may_have_run() {
    for may_have_run in [false, true] {
        in_virtual_time(async {
            let Scene { server, proxy } = &Scene::start();
            let redlatch = new_client([proxy.url()]);
            let guard = redlatch.acquire("job", FOREVER).await.unwrap();

            proxy.connections(Connections::Refuse);
            if may_have_run {
                proxy.inject(runs(RELEASE), Fault::DropReply(Then::Reset));
            } else {
                proxy.reset_all();
                server.command(&["FLUSHALL"]);
                sleep(ms(50)).await;
            }

            let heal = async {
                sleep(BLIP).await;
                proxy.heal();
            };
            let (released, ()) = join(guard.release(), heal).await;
            let is_lost = matches!(released, Err(Error::Lost { .. }));
            assert!(if may_have_run { released.is_ok() } else { is_lost }, "{released:?}");
        });
    }
}

#[test]
fn a_call_that_does_not_wait_gets_a_free_lock_on_a_closed_or_dead_connection() {
    in_virtual_time(async {
        let server = RedisServer::builder().password(PASSWORD).start();
        let proxy = FaultProxy::start(&server);
        let slowly = |_: &str| async {
            sleep(ms(700)).await;
            Ok::<_, Error>(Credentials::password(PASSWORD))
        };
        let redlatch = ready(client_builder().node(proxy.url()).credentials(slowly)).await;

        // In the second case, the first attempt leaves a key, which looks like a winner's key.
        for (run, is_closed) in [true, false].into_iter().enumerate() {
            sleep(IDLE).await;
            if is_closed {
                proxy.reset_all();
            } else {
                proxy.inject(runs(ACQUIRE).nth(1), Fault::DropReply(Then::Hang));
                proxy.inject(runs(RELEASE).nth(1), Fault::DropRequest(Then::Hang));
            }

            proxy.clear_log();
            let keep = Options::new(ms(3_000)).wait(Duration::ZERO);
            let ran = redlatch.once("job", run, keep, async |_| Ok::<_, Error>(())).await;
            assert_eq!(ran.unwrap(), Some(()));
            assert!(count(&proxy, ACQUIRE) <= 2);
        }
    });
}

#[test]
fn a_dead_connection_is_outlasted_with_a_short_node_timeout_and_with_a_long_one() {
    for node_timeout in [ms(100), ms(2_000), ms(5_000)] {
        in_virtual_time(async {
            let Scene { server, proxy } = &Scene::start();
            let redlatch = ready(client_builder().node(proxy.url())).await;
            let options = Options::new(FOREVER).node_timeout(node_timeout);
            let forget_connections = async || {
                sleep(IDLE).await;
                let last = proxy.log().last().unwrap().connection();
                let old = Match::any().when(move |command| command.connection() <= last);
                proxy.inject(old, Fault::DropRequest(Then::Hang));
            };

            forget_connections().await;
            let guard = redlatch.try_acquire("job", options).await.unwrap();
            forget_connections().await;
            guard.release().await.unwrap();
            assert_eq!(server.owner_of("job"), Owner::Nobody, "{node_timeout:?}");

            let mut driver = Driver::new(proxy);
            let config = driver.config(FOREVER).with_node_timeout(node_timeout).unwrap();
            let first = driver.acquire(config).await;
            forget_connections().await;
            assert!(driver.release(first).await, "{node_timeout:?}");
            forget_connections().await;
            driver.acquire(config).await;
        });
    }
}

#[test]
fn a_large_value_fails_only_the_commands_that_read_it() {
    in_virtual_time(async {
        let server = RedisServer::start();
        server.command(&["SETRANGE", "large", "600000", "x"]);
        let redlatch = ready(client_builder().node(server.url())).await;

        let looks = join_all([redlatch.inspect("large"), redlatch.inspect("large")]);
        let (_, guard) = join(looks, redlatch.try_acquire("job", FOREVER)).await;
        guard.unwrap().release().await.unwrap();
    });
}

#[test]
fn a_primary_that_has_lost_its_replicas_gets_a_new_connection() {
    in_virtual_time(async {
        let Scene { server, proxy } = &Scene::start();
        let redlatch = ready(client_builder().node(proxy.url())).await;
        server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);

        redlatch.acquire("job", Options::new(FOREVER).wait(ms(500))).await.unwrap_err();
        assert_eq!(proxy.log().last().unwrap().connection(), 2);
    });
}

struct Scene {
    server: RedisServer,
    proxy: FaultProxy,
}

impl Scene {
    fn start() -> Self {
        let args = "--enable-debug-command yes --rdbcompression no \
                    --loading-process-events-interval-bytes 1024";
        let server = RedisServer::builder().args(&Vec::from_iter(args.split(' '))).start();
        Self { proxy: FaultProxy::start(&server), server }
    }

    async fn connect(&self, way: Way) -> Redlatch {
        let client = redis::Client::open(self.proxy.url()).expect("a URL");
        let builder = client_builder();
        let builder = match way {
            Way::Address => builder.node(self.proxy.url()),
            Way::Client => builder.client(client),
            Way::Connector => builder.connector("mine", move || {
                let client = client.clone();
                async move { client.get_multiplexed_async_connection().await }
            }),
            Way::ManagedConnector => {
                builder.connector("mine", move || ConnectionManager::new(client.clone()))
            }
            Way::Connection => {
                let connection = ConnectionManager::new(client).await.expect("a connection");
                builder.connection("mine", connection)
            }
        };
        ready(builder).await
    }

    /// Matches the commands on all connections so far, but not on new ones.
    fn open_connections(&self) -> Match {
        let last = self.last_connection();
        Match::any().when(move |command| command.connection() <= last)
    }

    fn last_connection(&self) -> usize {
        self.proxy.log().iter().map(Command::connection).max().expect("a command")
    }

    /// Delays the commands on the open connections, from this call on. New connections work.
    fn stall(&self, length: Duration) -> impl Future<Output = ()> {
        let rule = self.proxy.inject(self.open_connections(), Fault::HoldRequest);
        async move {
            sleep(length).await;
            assert!(rule.struck() > 0);
            rule.release();
        }
    }

    /// Makes a call that sends the script `moment`. Returns whether the program could exit right
    /// after the call.
    async fn call(&self, redlatch: &Redlatch, moment: Script) -> Result<bool, Error> {
        let ttl = ms(6_000);
        let work = async |_| {
            sleep(if moment == EXTEND { ttl } else { IDLE }).await;
            Ok::<_, Error>(())
        };

        if moment == MARK {
            redlatch.once("job", 1, FOREVER, work).await?;
            return redlatch.is_done("job", 1).await;
        }
        redlatch.using("job", ttl, work).await??;
        Ok(self.server.owner_of("job") == Owner::Nobody)
    }

    /// Like `call`, for a program that exits when its endpoint is quiet.
    async fn call_endpoint(&self, moment: Script) -> bool {
        let ttl = ms(6_000);
        let mut driver = Driver::new(&self.proxy);
        let config = driver.config(ttl).with_renewal(Renewal::up_to(FOREVER));

        let lock = driver.acquire(config.with_retry(Retry::within(ttl))).await;
        if moment != ACQUIRE {
            driver.run_for(if moment == EXTEND { ttl } else { IDLE }).await;
        }
        driver.release(lock).await && self.server.owner_of("job") == Owner::Nobody
    }

    /// Awaits `call`, and starts the blip just before the call first runs the script `moment`.
    async fn disturb<T>(&self, call: impl Future<Output = T>, blip: Blip, moment: Script) -> T {
        let fault = match blip {
            Blip::Refusal | Blip::ForgottenConnection => Fault::DropRequest(Then::Hang),
            Blip::Loading | Blip::ReadOnly | Blip::PausedWrites => Fault::HoldRequest,
        };
        // The rule comes first, because an endpoint sends as soon as its call is polled.
        let rule = self.proxy.inject(runs(moment).nth(1), fault);
        join(call, self.play(blip, rule)).await.0
    }

    async fn play(&self, blip: Blip, rule: Rule) {
        let Self { server, proxy } = self;
        rule.wait_struck(1).await;

        match blip {
            Blip::Refusal => proxy.cut(),
            Blip::ForgottenConnection => {}
            Blip::Loading => self.begin_loading(),
            Blip::ReadOnly => _ = server.command(&["REPLICAOF", "127.0.0.1", "0"]),
            Blip::PausedWrites => _ = server.command(&["CLIENT", "PAUSE", "600000", "WRITE"]),
        }
        rule.release();
        sleep(BLIP).await;

        server.command(&["CONFIG", "SET", "key-load-delay", "0"]);
        self.block_until_loading(false);
        server.command(&["CLIENT", "UNPAUSE"]);
        server.command(&["REPLICAOF", "NO", "ONE"]);
        proxy.connections(Connections::Pass);
    }

    fn begin_loading(&self) {
        self.server.command(&["DEBUG", "POPULATE", "20000", "filler", "1000"]);
        self.server.command(&["CONFIG", "SET", "key-load-delay", "500"]);

        let mut connection = TcpStream::connect(self.server.addr()).expect("the server runs");
        connection.write_all(b"DEBUG RELOAD\r\n").expect("the server runs");
        self.block_until_loading(true);
    }

    /// Blocks until the server's loading state is `is_loading`. Virtual time does not advance
    /// meanwhile.
    fn block_until_loading(&self, is_loading: bool) {
        let info = || self.server.query::<String>(&["INFO", "persistence"]);
        while info().contains("\nloading:1") != is_loading {}
    }
}

/// Drives an endpoint in virtual time, which the example drivers cannot read.
struct Driver {
    endpoint: Endpoint,
    sockets: BTreeMap<ConnectionId, TcpStream>,
    began: tokio::time::Instant,
}

impl Driver {
    fn new(proxy: &FaultProxy) -> Self {
        let endpoint = Endpoint::new(&[proxy.url()]).expect("a node").with_max_idle(FOREVER);
        Self { endpoint, sockets: BTreeMap::new(), began: tokio::time::Instant::now() }
    }

    fn config(&self, ttl: Duration) -> Config {
        let config = Config::new(self.endpoint.quorum(), Ttl::new(ttl).expect("a ttl"));
        config.expect("a config").with_retry(Retry::never())
    }

    async fn acquire(&mut self, config: Config) -> LockId {
        let random = fastrand::u128(..).to_be_bytes();
        let wall = UNIX_EPOCH.elapsed().expect("a clock");
        let lock = self.endpoint.acquire(self.now(), "job", config, random, wall).expect("a name");

        self.run_until(|it| it.endpoint.outcome(lock).is_some()).await;
        self.endpoint.outcome(lock).expect("an outcome").expect("a free lock");
        lock
    }

    /// Runs until the endpoint is quiet. Returns whether the release was confirmed without a loss.
    async fn release(&mut self, lock: LockId) -> bool {
        self.endpoint.release(self.now(), lock);
        self.run_until(|it| it.endpoint.is_quiet()).await;

        let last = std::iter::from_fn(|| self.endpoint.poll_event()).last();
        last == Some((lock, Event::Released(Released::Confirmed)))
            && !self.endpoint.was_lost_before_release(lock)
    }

    async fn run_for(&mut self, time: Duration) {
        let end = self.now().saturating_add(time);
        self.run_until(|it| it.now() >= end).await;
    }

    async fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            while let Some(action) = self.endpoint.poll_action() {
                let (Action::Connect(id, _) | Action::Send(id, _) | Action::Close(id)) = action;
                if let Err(error) = self.carry_out(action) {
                    self.endpoint.handle_closed(self.now(), id, &error.to_string());
                }
            }

            sleep(ms(5)).await;
            self.receive();
            self.endpoint.handle_timeout(self.now());
        }
    }

    fn carry_out(&mut self, action: Action) -> io::Result<()> {
        match action {
            Action::Connect(id, address) => {
                let socket = TcpStream::connect(address)?;
                socket.set_nodelay(true)?;
                socket.set_nonblocking(true)?;
                self.sockets.insert(id, socket);
            }
            Action::Send(id, bytes) => {
                self.sockets.get(&id).ok_or(ErrorKind::NotConnected)?.write_all(&bytes)?;
            }
            Action::Close(id) => drop(self.sockets.remove(&id)),
        }
        Ok(())
    }

    fn receive(&mut self) {
        let now = self.now();
        let mut buffer = [0; 4_096];
        for (id, socket) in &mut self.sockets {
            match socket.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => self.endpoint.handle_closed(now, *id, "connection closed"),
                Ok(length) => self.endpoint.handle_bytes(now, *id, &buffer[..length]),
            }
        }
    }

    fn now(&self) -> Instant {
        Instant::from_duration(self.began.elapsed())
    }
}
