//! Runs the load map and its oracle (`tests/simulation/load_map`) against an `Endpoint` with byte
//! streams.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId};
use redlatch_core::{Config, Event, Renewal, Retry, Ttl};
use redlatch_node::internal::resp;
use redlatch_node::{Node, Value, no_listener};

use crate::kernel::{Due, EPOCH_MS, Kernel};
use crate::load_map::{self, CALL_TTL, Call, Caller, HOLDER_TTL, Network, Outcome, Plan};
use crate::seed::first_seed;

#[test]
fn an_endpoint_passes_the_load_map() {
    load_map::check_map(first_seed() + 2, World::run);
}

#[test]
fn an_endpoint_fails_no_more_calls_than_with_a_fixed_window() {
    load_map::check_oracle(first_seed() + 2, World::run);
}

enum Own {
    Call(usize),
    /// The caller's deadline, or the end of a holder's work.
    Leave(LockId),
    /// `None` if the connection is broken.
    Reply(ConnectionId, Option<Value>),
}

struct World {
    kernel: Kernel<Own>,
    endpoint: Endpoint,
    network: Network,
    nodes: Vec<Node>,
    opened_at: BTreeMap<ConnectionId, Duration>,
    calls: Vec<Call>,
    wait: Duration,
    deadline: Duration,
    end: Duration,
    /// The number of each call that has not ended yet.
    running: BTreeMap<LockId, usize>,
    granted: BTreeSet<LockId>,
    outcomes: Vec<Outcome>,
}

impl World {
    fn run(Plan { network, calls, wait, deadline, end, .. }: Plan) -> Vec<Outcome> {
        let urls: Vec<_> = (0..network.nodes()).map(|node| format!("redis://n{node}:1")).collect();
        let mut world = Self {
            kernel: Kernel::new(first_seed()),
            endpoint: Endpoint::new(&urls).expect("nodes").with_max_idle(CALL_TTL),
            nodes: (1..=urls.len() as u64).map(Node::new).collect(),
            network,
            opened_at: BTreeMap::new(),
            outcomes: vec![Outcome::default(); calls.len()],
            calls,
            wait,
            deadline,
            end,
            running: BTreeMap::new(),
            granted: BTreeSet::new(),
        };

        world.schedule(world.calls[0].at, Own::Call(0));
        while let Some((_, due)) = world.kernel.advance() {
            world.handle(due);
            world.drain();
        }
        world.outcomes
    }

    fn handle(&mut self, due: Due<Own>) {
        let now = self.kernel.instant();
        let Due::Own(event) = due else { return self.endpoint.handle_timeout(now) };
        match event {
            Own::Call(call) => {
                self.call(call);
                if let Some(next) = self.calls.get(call + 1) {
                    self.schedule(next.at, Own::Call(call + 1));
                }
            }
            Own::Leave(lock) => {
                let is_held = !self.endpoint.remaining(now, lock).is_zero();
                self.end_call(lock, is_held);
            }
            Own::Reply(id, Some(reply)) => self.endpoint.handle_bytes(now, id, &reply.encode()),
            Own::Reply(id, None) => self.endpoint.handle_closed(now, id, load_map::REFUSED),
        }
    }

    fn call(&mut self, call: usize) {
        let Call { at, caller, name, is_shared } = self.calls[call];
        let (ttl, leaves_at) = match caller {
            Caller::Patient | Caller::Hurried | Caller::NotWaiting => (CALL_TTL, None),
            Caller::Impatient => (CALL_TTL, Some(at + self.deadline)),
            Caller::Holder => (HOLDER_TTL, Some(self.end)),
        };
        let wait = caller.wait(self.wait, self.deadline);
        let retry = if wait.is_zero() { Retry::never() } else { Retry::within(wait) };
        let config = Config::new(self.endpoint.quorum(), Ttl::new(ttl).expect("a ttl"));
        let config = config.expect("legal").with_renewal(Renewal::up_to(Duration::MAX));

        let name = format!("order:{name}");
        let random = [(); 16].map(|()| self.kernel.dice.next() as u8);
        let wall = Duration::from_millis(EPOCH_MS) + at;
        let config = if is_shared { config.shared() } else { config }.with_retry(retry);
        let lock = self.endpoint.acquire(self.kernel.instant(), &name, config, random, wall);

        let lock = lock.expect("a valid name");
        self.running.insert(lock, call);
        if let Some(at) = leaves_at {
            self.schedule(at, Own::Leave(lock));
        }
    }

    fn end_call(&mut self, lock: LockId, is_ok: bool) {
        let Some(call) = self.running.remove(&lock) else { return };
        if !self.granted.remove(&lock) {
            self.outcomes[call].decided_at = self.now();
        }
        self.outcomes[call].is_ok = is_ok;
        self.endpoint.release(self.kernel.instant(), lock);
    }

    fn drain(&mut self) {
        while let Some((lock, event)) = self.endpoint.poll_event() {
            let Some(&call) = self.running.get(&lock) else { continue };
            match event {
                Event::Granted(_) => {
                    self.granted.insert(lock);
                    self.outcomes[call].decided_at = self.now();
                    if self.calls[call].caller != Caller::Holder {
                        self.end_call(lock, true);
                    }
                }
                Event::Failed { .. } | Event::Lost { .. } => self.end_call(lock, false),
                Event::Retrying { .. }
                | Event::Extended(_)
                | Event::AtRisk { .. }
                | Event::Released(_) => {}
            }
        }

        while let Some(action) = self.endpoint.poll_action() {
            match action {
                Action::Connect(id, _) => drop(self.opened_at.insert(id, self.now())),
                Action::Close(id) => drop(self.opened_at.remove(&id)),
                Action::Send(id, bytes) => {
                    let mut bytes = bytes.as_slice();
                    while let Some(frame) = resp::frame(&mut bytes).expect("commands") {
                        self.send(id, &resp::arguments(frame).expect("a command"));
                    }
                }
            }
        }
        self.kernel.set_timer(0, self.endpoint.poll_timeout());
    }

    /// Runs the command now, instead of when it reaches its node at `transit.runs_at`. The result
    /// is the same, because the link keeps commands in order and there is no other client.
    fn send(&mut self, id: ConnectionId, args: &[&[u8]]) {
        let transit = self.network.send(self.now(), id.node(), Some(self.opened_at[&id]), args);
        let wall = EPOCH_MS + transit.runs_at.as_millis() as u64;
        let reply = match transit.error {
            Some(load_map::REFUSED) => None,
            Some(error) => Some(Value::Error(error.into())),
            None => Some(self.nodes[id.node()].execute(wall, args, &mut no_listener)),
        };
        self.schedule(transit.replies_at, Own::Reply(id, reply));
    }

    fn schedule(&mut self, at: Duration, event: Own) {
        self.kernel.at(at.as_nanos() as u64, 0, event);
    }

    const fn now(&self) -> Duration {
        Duration::from_nanos(self.kernel.now())
    }
}
