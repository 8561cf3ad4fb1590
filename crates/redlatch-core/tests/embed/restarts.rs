//! R23 on byte streams, with a driver that has no duty for it.

use std::time::Duration;

use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId};
use redlatch_core::internal::wire::{ACQUIRE, EXTEND};
use redlatch_core::{Config, Instant, Loss, Renewal, Retry, Ttl};

use super::{GRANT, NOW, WALL, after, config};

#[derive(Clone, Copy, PartialEq)]
enum Server {
    /// A Redis with this `run_id`. Only the first has the keys.
    Up(u32),
    Down,
    /// Replies with an error to `INFO`.
    Refuses,
    /// Has a user who may not read `INFO`. The number is as for `Up`.
    Denies(u32),
    /// Closes the connection on `INFO`.
    Closes,
    WrongPassword,
}

struct World {
    endpoint: Endpoint,
    server: Server,
    now: Instant,
    open: Vec<ConnectionId>,
    connections: usize,
    infos: usize,
}

impl World {
    fn of(server: Server, endpoint: Endpoint) -> Self {
        Self { endpoint, server, now: NOW, open: Vec::new(), connections: 0, infos: 0 }
    }

    fn new(server: Server) -> Self {
        Self::of(server, Endpoint::new(&["redis://:sesame@a"]).expect("a node"))
    }

    fn acquire(&mut self, name: &str, config: Config) -> LockId {
        let random = u128::from(self.now.as_nanos()).to_be_bytes();
        let lock = self.endpoint.acquire(self.now, name, config, random, WALL).expect("a name");
        self.serve();
        lock
    }

    fn hold(&mut self) -> LockId {
        let lock = self.acquire("held", config(1).with_renewal(Renewal::up_to(Duration::MAX)));
        assert!(self.is_granted(lock));
        lock
    }

    fn is_granted(&self, lock: LockId) -> bool {
        matches!(self.endpoint.outcome(lock), Some(Ok(_)))
    }

    fn change_to(&mut self, server: Server) {
        self.server = server;
        for id in std::mem::take(&mut self.open) {
            self.endpoint.handle_closed(self.now, id, "reset");
        }
    }

    fn run_until(&mut self, millis: u64) {
        self.serve();
        while let Some(at) = self.endpoint.poll_timeout().filter(|at| *at <= after(millis)) {
            self.now = self.now.max(at);
            self.endpoint.handle_timeout(self.now);
            self.serve();
        }
        self.now = after(millis);
    }

    fn serve(&mut self) {
        while let Some(action) = self.endpoint.poll_action() {
            match action {
                Action::Connect(id, _) => {
                    self.connections += 1;
                    if self.server == Server::Down {
                        self.endpoint.handle_closed(self.now, id, "refused");
                    } else {
                        self.open.push(id);
                    }
                }
                Action::Send(id, bytes) if self.open.contains(&id) => self.reply(id, &bytes),
                Action::Send(..) => {}
                Action::Close(id) => self.open.retain(|it| *it != id),
            }
        }
    }

    fn reply(&mut self, id: ConnectionId, bytes: &[u8]) {
        let text = format!("\r\n{}", String::from_utf8_lossy(bytes));
        for command in text.split("\r\n*").skip(1) {
            let is_info = command.contains("INFO");
            self.infos += usize::from(is_info);

            let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len()).into_bytes();
            let reply = match self.server {
                Server::WrongPassword => b"-WRONGPASS no\r\n".into(),
                _ if command.contains("AUTH") => b"+OK\r\n".into(),
                Server::Closes if is_info => {
                    self.open.retain(|it| *it != id);
                    return self.endpoint.handle_closed(self.now, id, "closed");
                }
                Server::Refuses if is_info => b"-ERR unknown command\r\n".into(),
                Server::Denies(_) if is_info => b"-NOPERM no permissions for 'info'\r\n".into(),
                Server::Up(_) if command.contains("persistence") => {
                    bulk("aof_enabled:0 rdb_last_load_keys_loaded:0")
                }
                Server::Up(run) if is_info => {
                    bulk(&format!("redis_mode:standalone run_id:{run:040} uptime_in_seconds:1"))
                }
                _ if command.contains(ACQUIRE.sha1) => GRANT.into(),
                Server::Up(2..) | Server::Denies(2..) if command.contains(EXTEND.sha1) => {
                    b"*1\r\n:0\r\n".into()
                }
                Server::Up(_)
                | Server::Denies(_)
                | Server::Down
                | Server::Refuses
                | Server::Closes => b"*1\r\n:1\r\n".to_vec(),
            };
            self.endpoint.handle_bytes(self.now, id, &reply);
        }
    }
}

#[test]
fn a_holder_loses_its_lock_within_the_grace_of_a_call_that_does_not_wait() {
    for server in [Server::Up, Server::Denies] {
        let mut world = World::new(server(1));
        let held = world.hold();

        // The connection has been idle for longer than it may be used.
        world.run_until(2_000);
        world.change_to(Server::Down);
        world.run_until(2_600);
        world.server = server(2);
        world.run_until(2_850);
        assert_eq!(world.endpoint.loss(held), Some(Loss::Rejected));

        let next = world.acquire("other", config(1));
        world.run_until(8_849);
        assert_eq!(world.endpoint.outcome(next), None);
        world.run_until(8_850);
        assert!(world.is_granted(next));
    }
}

#[test]
fn a_closed_connection_costs_a_user_without_info_no_delay() {
    let mut world = World::new(Server::Denies(1));
    let held = world.hold();
    world.change_to(Server::Denies(1));
    world.run_until(500);

    let next = world.acquire("other", config(1));
    assert!(world.is_granted(next) && world.endpoint.loss(held).is_none());
}

#[test]
fn the_grace_does_not_count_against_the_wait_of_twenty_calls_for_one_lock() {
    let mut world = World::new(Server::Up(1));
    world.hold();
    world.change_to(Server::Up(2));

    let config = config(1).with_retry(Retry::within(Duration::from_secs(3)));
    let calls = [(); 20].map(|()| {
        world.now = world.now.saturating_add(Duration::from_micros(1));
        world.acquire("other", config)
    });
    for (turn, lock) in (0..).zip(calls) {
        world.run_until(6_100 + 100 * turn);
        assert!(world.is_granted(lock), "{turn}: {:?}", world.endpoint.outcome(lock));
        world.endpoint.release(world.now, lock);
    }
}

#[test]
fn a_holder_reconnects_with_a_backoff_and_stops_at_a_refusal_or_at_its_release() {
    for (server, is_released, connections) in [
        (Server::Down, false, 12..30),
        (Server::Up(1), false, 1..2),
        (Server::WrongPassword, false, 1..2),
        (Server::Down, true, 0..1),
    ] {
        let mut world = World::new(Server::Up(1));
        let held = world.hold();
        if is_released {
            world.endpoint.release(world.now, held);
            world.serve();
        }

        world.change_to(server);
        world.connections = 0;
        world.run_until(3_000);
        assert!(connections.contains(&world.connections), "{}", world.connections);
        assert_eq!((world.endpoint.loss(held), world.endpoint.is_over()), (None, is_released));
    }
}

#[test]
fn a_proxy_that_refuses_info_or_closes_the_connection_is_asked_once_and_fails_no_call() {
    for (server, infos) in [(Server::Refuses, 2), (Server::Closes, 1)] {
        let mut world = World::new(server);
        for call in 1..10 {
            let lock = world.acquire("job", config(1));
            assert!(world.is_granted(lock));
            world.endpoint.release(world.now, lock);
            world.run_until(call * 2_000);
        }
        assert_eq!(world.infos, infos);
    }
}

#[test]
fn a_server_that_was_down_at_first_is_asked_once_it_is_up() {
    let mut world = World::of(Server::Down, Endpoint::new(&["a:1"]).expect("a node"));
    let failed = world.acquire("job", config(1));
    assert!(matches!(world.endpoint.outcome(failed), Some(Err(_))));

    world.server = Server::Up(1);
    world.run_until(100);
    world.hold();
    assert_eq!(world.infos, 2);
}

#[test]
fn under_the_restart_guard_no_connection_reads_info() {
    let guard = Ttl::from_millis(60_000).expect("a ttl");
    let endpoint = Endpoint::new(&["a:1"]).expect("a node").with_restart_guard(guard);
    let mut world = World::of(Server::Up(1), endpoint);
    world.hold();
    world.run_until(2_000);
    assert_eq!((world.infos, world.open.len()), (0, 0));
}
