//! Runs the load map and its oracle (`tests/simulation/load_map`) against an `Endpoint` with byte
//! streams. An endpoint has no jobs, so a job is a lock with its heartbeats here.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId};
use redlatch_core::{Config, Event, Instant, Renewal, Retry, Ttl};
use redlatch_node::internal::resp;
use redlatch_node::{Node, Value, no_listener};

use crate::kernel::{Due, EPOCH_MS, Kernel};
use crate::load_map::{self, Call, Caller, Network, Outcome, Plan};
use crate::seed::first_seed;

#[test]
fn an_endpoint_passes_the_load_map() {
    load_map::check_map(first_seed() + 2, World::run);
}

#[test]
fn an_endpoint_fails_no_more_calls_than_the_oracles_reference() {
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
    node_timeout: Option<Duration>,
    stalls: Vec<Range<Duration>>,
    /// The number of each call that has not ended yet.
    running: BTreeMap<LockId, usize>,
    granted: BTreeSet<LockId>,
    outcomes: Vec<Outcome>,
}

impl World {
    fn run(plan: Plan) -> Vec<Outcome> {
        let node_timeout = plan.node_timeout();
        let Plan { network, calls, wait, deadline, end, .. } = plan;
        let urls: Vec<_> = (0..network.nodes()).map(|node| format!("redis://n{node}:1")).collect();
        let mut world = Self {
            kernel: Kernel::new(first_seed()),
            endpoint: Endpoint::new(&urls).expect("nodes").with_max_idle(Caller::Patient.ttl()),
            nodes: (1..=urls.len() as u64).map(Node::new).collect(),
            stalls: network.client_stalls(end),
            network,
            opened_at: BTreeMap::new(),
            outcomes: vec![Outcome::default(); calls.len()],
            calls,
            wait,
            deadline,
            end,
            node_timeout,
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
        let leaves_at = match caller {
            Caller::Patient
            | Caller::Hurried
            | Caller::NotWaiting
            | Caller::ShortJob
            | Caller::BriefJob => None,
            Caller::Impatient => Some(at + self.deadline),
            Caller::Holder | Caller::LongJob => Some(self.end),
        };
        let wait = caller.wait(self.wait, self.deadline);
        let retry = if wait.is_zero() { Retry::never() } else { Retry::within(wait) };
        let config = Config::new(self.endpoint.quorum(), Ttl::new(caller.ttl()).expect("a ttl"));
        let config = config.expect("legal").with_renewal(Renewal::up_to(Duration::MAX));
        let node_timeout = self.node_timeout.unwrap_or(config.node_timeout());
        let config = config.with_node_timeout(node_timeout).expect("legal");

        let name = format!("order:{name}");
        let random = [(); 16].map(|()| self.kernel.dice.next() as u8);
        let wall = Duration::from_millis(EPOCH_MS) + at;
        let config = if is_shared { config.shared() } else { config }.with_retry(retry);
        let now = self.kernel.instant();
        let lock = if caller.is_job() {
            self.endpoint.compete(now, &name, config, caller.ttl(), random, wall)
        } else {
            self.endpoint.acquire(now, &name, config, random, wall)
        };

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
        self.endpoint.finish(lock);
        self.endpoint.release(self.kernel.instant(), lock);
    }

    fn drain(&mut self) {
        while let Some((lock, event)) = self.endpoint.poll_event() {
            let Some(&call) = self.running.get(&lock) else { continue };
            match event {
                Event::Granted(_) => {
                    self.granted.insert(lock);
                    self.outcomes[call].decided_at = self.now();
                    if !self.calls[call].caller.stays() {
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
        let timer = self.endpoint.poll_timeout().map(|at| Duration::from_nanos(at.as_nanos()));
        self.kernel.set_timer(0, timer.map(|at| Instant::from_duration(self.after_stall(at))));
    }

    /// Runs the command now, instead of when it reaches its node at `transit.runs_at`. The result
    /// is the same, because the link keeps commands in order and there is no other client.
    fn send(&mut self, id: ConnectionId, args: &[&[u8]]) {
        let transit = self.network.send(self.now(), id.node(), Some(self.opened_at[&id]), args);
        let wall = EPOCH_MS + transit.runs_at.as_millis() as u64;
        if let Some(run_id) = transit.run_id {
            self.nodes[id.node()].restart_at(wall, run_id, Duration::ZERO);
        }

        let reply = match transit.error {
            Some(load_map::REFUSED) => None,
            Some(error) => Some(Value::Error(error.into())),
            None => Some(self.nodes[id.node()].execute(wall, args, &mut no_listener)),
        };
        self.schedule(transit.replies_at, Own::Reply(id, reply));
    }

    fn schedule(&mut self, at: Duration, event: Own) {
        self.kernel.at(self.after_stall(at).as_nanos() as u64, 0, event);
    }

    /// Returns `at`, or the end of the client's stall in which it lies.
    fn after_stall(&self, at: Duration) -> Duration {
        let begun = &self.stalls[..self.stalls.partition_point(|stall| stall.start <= at)];
        begun.last().map_or(at, |stall| stall.end.max(at))
    }

    const fn now(&self) -> Duration {
        Duration::from_nanos(self.kernel.now())
    }
}
