//! Many locks at once on two endpoints: the first has byte streams, and the second requests.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId, RequestId};
use redlatch_core::{Config, Event, Instant, Lease, Renewal, Retry, Ttl};
use redlatch_node::{Node, Value, no_listener, resp};

use crate::kernel::{Due, EPOCH_MS, Kernel, MS};
use crate::seed::first_seed;

/// The first node has its fault during this time.
const FAULT: std::ops::Range<u64> = 1_000 * MS..8_000 * MS;
/// The default for the ttl of these locks.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);
const STEADY: Load = Load {
    nodes: 3,
    trip: MS,
    calls: 2_000,
    gap: 10 * MS,
    names: 2_000,
    taken: 0,
    start: 0,
    hold: MS,
    fault: None,
    wait: 0,
    retry: None,
    side: |call| call as usize % 2,
    send_time: 0,
};
const BURST: Load = Load { calls: 300, names: 300, gap: 0, wait: 10, ..STEADY };

#[derive(Clone, Copy, Debug)]
struct Load {
    nodes: usize,
    trip: u64,
    calls: u64,
    /// The time between two calls.
    gap: u64,
    /// With fewer names than calls, these compete and wait.
    names: u64,
    /// Another client holds so many of the names, with keys on only the first two nodes.
    taken: u64,
    /// The time of the first call.
    start: u64,
    hold: u64,
    fault: Option<Fault>,
    /// The wait of calls that do not compete, in seconds.
    wait: u64,
    /// Replaces the wait of all calls.
    retry: Option<Retry>,
    /// The endpoint of each call.
    side: fn(u64) -> usize,
    /// How long the transport needs for each command, one after the other.
    send_time: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Hang,
    Down,
    /// Requests vanish, and a connection that has lost one is dead for good.
    Partition,
    /// The planted bug, at all times: answers on a connection overtake each other.
    WrongLock,
}

#[test]
fn no_fault_of_one_node_fails_or_slows_a_lock() {
    for fault in [None, Some(Fault::Hang), Some(Fault::Down), Some(Fault::Partition)] {
        for (nodes, trip) in [(3, MS), (5, 80 * MS)] {
            let load = Load { nodes, trip, fault, ..STEADY };
            let run = World::run(load);
            assert_eq!((run.failed.len(), run.unbacked), (0, 0), "{load:?}");
            assert!(run.slowest < 4 * trip + MS, "{load:?}: {}", run.slowest);
            assert!(run.most_connections <= nodes + 2 * usize::from(fault.is_some()), "{load:?}");
            let run =
                World::run(Load { names: 50, gap: 40 * MS, calls: 500, hold: 500 * MS, ..load });
            assert_eq!((run.failed.len(), run.unbacked), (0, 0), "{load:?}");
        }
    }
}

#[test]
fn an_answer_that_reaches_the_wrong_lock_is_found() {
    let load = Load { nodes: 1, trip: 80 * MS, calls: 300, names: 50, hold: 200 * MS, ..STEADY };
    assert_eq!(World::run(load).unbacked, 0);
    assert_ne!(World::run(Load { fault: Some(Fault::WrongLock), ..load }).unbacked, 0);
}

#[test]
fn a_single_node_serves_again_soon_after_its_fault() {
    // A node that wakes up first runs the 1,024 commands that each endpoint has let pile up.
    for (fault, within) in [(Fault::Hang, 200), (Fault::Down, 10), (Fault::Partition, 2_600)] {
        let run = World::run(Load { nodes: 1, fault: Some(fault), ..STEADY });
        let last = run.failed.last().expect("calls fail meanwhile");
        assert!(*last < FAULT.end + within * MS, "{fault:?}: {last}");
    }
}

#[test]
fn ten_thousand_calls_at_once_are_granted_and_renewed() {
    let load = Load { calls: 10_000, names: 10_000, gap: 0, hold: 11_000 * MS, ..STEADY };
    let run = World::run(Load { fault: Some(Fault::Hang), ..load });
    assert_eq!((run.failed.len(), run.unbacked), (0, 0));
}

#[test]
fn waiters_for_one_name_are_served_about_as_fast_as_one_after_the_other() {
    for side in [|_| 0, |_| 1] {
        for (nodes, trip, fault) in
            [(1, MS, None), (3, 4 * MS, Some(Fault::Hang)), (5, 40 * MS, None)]
        {
            let load = Load { names: 1, hold: 2 * MS, nodes, trip, fault, side, ..BURST };
            let run = World::run(load);
            assert_eq!((run.failed.len(), run.unbacked), (0, 0), "{load:?}");

            let one_after_the_other = load.calls * (2 * trip + load.hold);
            println!("{load:?}: {} %", 100 * run.slowest / one_after_the_other);
            assert!(run.slowest < 3 * one_after_the_other, "{load:?}: {}", run.slowest);
        }
    }
}

#[test]
fn a_line_lets_another_client_in_when_its_turn_has_come() {
    let load = Load { names: 1, gap: 5 * MS, hold: 20 * MS, ..BURST };
    let run = World::run(Load { side: |call| usize::from(call == 100), ..load });
    let place = run.served.iter().position(|at| *at == 100 * load.gap).expect("a grant");
    assert!((95..=105).contains(&place), "{place}");
}

#[test]
fn a_burst_on_a_slow_transport_gets_slower_and_does_not_fail() {
    for (calls, wait) in [(300, 10), (3_000, 0)] {
        for (nodes, fault) in [(1, None), (3, None), (3, Some(Fault::Hang)), (5, None)] {
            let send_time = MS;
            let load = Load { nodes, fault, calls, names: calls, wait, send_time, ..BURST };
            let run = World::run(Load { side: |_| 1, ..load });
            assert_eq!((run.failed.len(), run.unbacked), (0, 0), "{load:?}");

            let of_work = calls * 2 * nodes as u64 * send_time;
            println!("{load:?}: {} %", 100 * run.slowest / of_work);
            assert!(run.slowest < 3 * of_work, "{load:?}: {}", run.slowest);
        }
    }
}

/// At 200 requests a second, some attempts time out before the window has shrunk.
/// So this is a rate.
#[test]
fn a_transport_that_is_too_slow_for_the_usual_window_does_not_collapse() {
    let load = Load { calls: 1_000, names: 1_000, wait: 60, side: |_| 1, ..BURST };
    for (nodes, fault) in [(1, None), (3, None), (3, Some(Fault::Hang)), (5, None)] {
        let run = World::run(Load { nodes, fault, send_time: 5 * MS, ..load });
        assert!(run.failed.len() < 100 && run.unbacked == 0, "{nodes}: {}", run.failed.len());
    }

    // The canary: no window helps if one round takes longer than the node timeout.
    assert!(World::run(Load { send_time: 300 * MS, ..load }).failed.len() > 900);
}

/// Answers to requests take half a trip to a trip and a half.
#[test]
fn answers_that_scatter_do_not_keep_the_window_small() {
    for fault in [None, Some(Fault::Hang)] {
        let run = World::run(Load { trip: 300 * MS, wait: 10, fault, side: |_| 1, ..STEADY });
        assert!(run.failed.is_empty() && run.slowest < 10_000 * MS, "{fault:?}: {}", run.slowest);
    }
}

#[test]
fn waiters_for_many_names_do_not_swamp_a_slow_transport() {
    let load = Load { calls: 1_200, names: 800, hold: 2_000 * MS, send_time: MS, ..BURST };
    let run = World::run(Load { side: |_| 1, ..load });
    assert_eq!((run.failed.len(), run.unbacked), (0, 0));
}

#[test]
fn waiters_that_count_their_attempts_do_not_swamp_a_slow_transport() {
    let load = Load { nodes: 1, calls: 600, names: 600, taken: 500, gap: 5 * MS, ..STEADY };
    let counted = Retry::attempts(NonZeroU32::new(30).expect("not zero"));
    for retry in [counted, Retry::within(Duration::from_secs(5)).exactly()] {
        let run = World::run(Load { retry: Some(retry), send_time: MS, side: |_| 1, ..load });
        assert_eq!((run.served.len(), run.unbacked), (100, 0), "{retry:?}");
    }
}

#[test]
fn an_outage_fails_only_the_calls_whose_wait_it_outlasts() {
    for fault in [Fault::Hang, Fault::Down, Fault::Partition].map(Some) {
        let load = Load { nodes: 1, gap: MS, fault, ..STEADY };
        assert_eq!(World::run(Load { wait: 20, ..load }).failed.len(), 0, "{fault:?}");

        let run = World::run(Load { wait: 2, ..load });
        assert!(run.failed.len() > 900 && run.slowest < 3_500 * MS, "{fault:?}: {}", run.slowest);
    }
}

#[test]
fn each_form_of_retry_keeps_its_bounds_under_load_and_in_an_outage() {
    let (wait, three) = (Duration::from_secs(1), NonZeroU32::new(3).expect("not zero"));
    let of_attempts = 3 * (NODE_TIMEOUT + Retry::MAX_DELAY);
    // Each with the time that its attempts may take, and whether that counts from the call.
    let forms = [
        (Retry::never(), NODE_TIMEOUT, false),
        (Retry::attempts(three), of_attempts, false),
        (Retry::attempts(three).exactly(), of_attempts, false),
        (Retry::attempts(three).with_free_attempts(0), of_attempts, false),
        (Retry::within(wait), wait, false),
        (Retry::within(wait).exactly(), wait, false),
        (Retry::within(wait).with_delays(wait / 4, wait / 2), wait, false),
        (Retry::within(60 * wait).with_max_attempts(three), of_attempts, false),
        (Retry::within(wait).ending_in_time(), wait, true),
        (Retry::within(wait / 50).ending_in_time(), wait / 50, true),
        (Retry::within(wait).with_max_attempts(three).ending_in_time(), wait, true),
    ];
    let steady = Load { nodes: 1, calls: 400, names: 400, gap: 20 * MS, ..STEADY };
    let burst = Load { calls: 1_500, names: 1_500, gap: 0, send_time: MS, side: |_| 1, ..steady };
    let rivals = Load { names: 20, hold: 500 * MS, ..steady };

    for (retry, allowed, is_final) in forms {
        for (load, fault) in [steady, burst, rivals].into_iter().flat_map(with_and_without_outage) {
            let load = Load { retry: Some(retry), fault, ..load };
            let run = World::run(load);

            // A burst holds calls back. So does an outage, until two attempts have confirmed it and
            // it has used up their time.
            let backlog = Duration::from_nanos(3 * load.calls * load.send_time);
            let outage = if fault.is_some() { allowed + 2 * NODE_TIMEOUT } else { Duration::ZERO };
            let limit = if is_final { allowed } else { allowed + backlog + outage };
            let slowest = Duration::from_nanos(run.slowest_outcome);
            assert!(slowest <= limit + Duration::from_millis(5), "{load:?}: {slowest:?}");

            // One node splits no vote, so no attempt is free.
            assert!(run.retries.values().all(|it| *it < retry.max_attempts()), "{load:?}");
            let may_fail = fault.is_some() || load.names < load.calls || is_final && load.gap == 0;
            assert_eq!((!run.failed.is_empty(), run.unbacked), (may_fail, 0), "{load:?}");
        }
    }
}

fn with_and_without_outage(load: Load) -> [(Load, Option<Fault>); 3] {
    [None, Some(Fault::Hang), Some(Fault::Down)].map(|fault| (load, fault))
}

/// For the names that are taken, the hung node has the deciding vote.
#[test]
fn attempts_that_wait_for_a_hung_node_do_not_hold_up_a_free_lock() {
    for (gap, retry) in [(0, Retry::never()), (MS, Retry::within(Duration::from_secs(1)))] {
        for side in [|_| 0, |_| 1] {
            let load = Load { calls: 100, names: 100, taken: 75, gap, side, ..STEADY };
            let load = Load { start: FAULT.start, retry: Some(retry), ..load };
            let run = World::run(Load { fault: Some(Fault::Hang), ..load });
            assert_eq!((run.served.len(), run.unbacked), (25, 0), "{load:?}");
            // A new endpoint gives the last node 25 ms (R20).
            assert!(run.slowest_grant < 100 * MS, "{load:?}: {}", run.slowest_grant);
        }
    }
}

#[derive(Clone, Copy)]
enum Route {
    Stream(ConnectionId),
    Request(RequestId),
}

/// Each event has the number of its endpoint.
enum Own {
    Call(u64),
    Release(LockId, Lease),
    Command(Route, usize, Vec<Vec<u8>>),
    /// `None` if the node is down.
    Answer(Route, Option<Value>),
}

#[derive(Default)]
struct Run {
    /// When a lock was refused or lost.
    failed: Vec<u64>,
    /// How often a lock was held although no majority had its token.
    unbacked: usize,
    /// The longest time from a call to the end of its release.
    slowest: u64,
    /// The longest time from a call to its grant or failure.
    slowest_outcome: u64,
    /// The same for grants alone.
    slowest_grant: u64,
    /// How often each lock has tried again.
    retries: BTreeMap<LockId, u32>,
    most_connections: usize,
    /// The time of each granted call, in the order of the grants.
    served: Vec<u64>,
}

struct World {
    load: Load,
    kernel: Kernel<Own>,
    endpoints: [Endpoint; 2],
    /// Each node with the time until which it is busy.
    nodes: Vec<(Node, u64)>,
    /// Whether each open connection is dead.
    connections: BTreeMap<ConnectionId, bool>,
    /// The resource of each lock, and the time of its call.
    locks: BTreeMap<LockId, (String, u64)>,
    /// Until when the transport of each endpoint is busy.
    sending: [u64; 2],
    run: Run,
}

impl World {
    fn run(load: Load) -> Run {
        let urls: Vec<_> = (0..load.nodes).map(|it| format!("n{it}:1")).collect();
        let mut world = Self {
            load,
            kernel: Kernel::new(first_seed()),
            endpoints: [(); 2].map(|()| Endpoint::new(&urls).expect("nodes")),
            nodes: urls.iter().map(|_| (Node::new(1), 0)).collect(),
            connections: BTreeMap::new(),
            locks: BTreeMap::new(),
            sending: [0; 2],
            run: Run::default(),
        };
        for name in 0..load.taken {
            let command = format!("SET {name} {} NX PX 600000", "a".repeat(40));
            let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            for (node, _) in world.nodes.iter_mut().take(2) {
                node.execute(world.kernel.wall(), &args, &mut no_listener);
            }
        }
        for call in (0..load.calls).rev() {
            world.kernel.at(load.start + call * load.gap, (load.side)(call), Own::Call(call));
        }
        while let Some((side, due)) = world.kernel.advance() {
            world.handle(side, due);
            world.drain(side);
        }
        assert!(world.connections.is_empty() && world.endpoints.iter().all(Endpoint::is_over));
        world.run
    }

    fn handle(&mut self, side: usize, due: Due<Own>) {
        let (at, endpoint) = (self.kernel.now(), &mut self.endpoints[side]);
        let (now, Load { calls, names, .. }) = (Instant::from_nanos(at), self.load);
        // Only timers are not events of this world.
        let Due::Own(event) = due else { return endpoint.handle_timeout(now) };
        match event {
            Own::Call(call) => {
                let (name, wait) = if names < calls {
                    (self.kernel.dice.next() % names, 60)
                } else {
                    (call, self.load.wait)
                };
                let config = Config::new(endpoint.quorum(), Ttl::from_millis(10_000).expect("ttl"));
                let config = config.expect("legal").with_renewal(Renewal::up_to(Duration::MAX));
                let retry = self.load.retry.unwrap_or(Retry::within(Duration::from_secs(wait)));
                let config = config.with_retry(retry);
                let (name, time) = (name.to_string(), Duration::from_nanos(EPOCH_MS * MS + at));
                let random = [(); 16].map(|()| self.kernel.dice.next() as u8);
                let lock = endpoint.acquire(now, &name, config, random, time).expect("a name");
                self.locks.insert(lock, (name, at));
            }
            Own::Release(lock, lease) => {
                let name = self.locks[&lock].0.as_bytes();
                let keys = self.nodes.iter().filter_map(|it| it.0.key(self.kernel.wall(), name));
                let votes = keys.filter(|key| key.token == lease.token).count();
                let is_held = !endpoint.remaining(now, lock).is_zero();
                self.run.unbacked += usize::from(is_held && votes < endpoint.quorum().majority());
                endpoint.release(now, lock);
            }
            Own::Command(route, node, args) => {
                let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
                let value = self.nodes[node].0.execute(self.kernel.wall(), &args, &mut no_listener);
                let is_ordered = side == 0 && self.load.fault != Some(Fault::WrongLock);
                let trip = self.load.trip;
                let delay = if is_ordered { trip / 2 } else { self.kernel.dice.between(0, trip) };
                self.kernel.at(at + delay, side, Own::Answer(route, Some(value)));
            }
            Own::Answer(Route::Stream(id), None) => endpoint.handle_closed(now, id, "refused"),
            Own::Answer(Route::Stream(id), Some(it)) => {
                endpoint.handle_bytes(now, id, &it.encode())
            }
            Own::Answer(Route::Request(id), Some(Value::Array(items))) => {
                let integer = |item| if let Value::Int(it) = item { it } else { panic!() };
                endpoint.handle_reply(now, id, &items.into_iter().map(integer).collect::<Vec<_>>());
            }
            Own::Answer(Route::Request(id), _) => endpoint.handle_error(now, id, "refused"),
        }
    }

    fn drain(&mut self, side: usize) {
        let at = self.kernel.now();
        while let Some((lock, event)) = self.endpoints[side].poll_event() {
            if let Event::Granted(_) | Event::Failed { .. } = event {
                self.run.slowest_outcome = self.run.slowest_outcome.max(at - self.locks[&lock].1);
            } else if let Event::Retrying { .. } = event {
                *self.run.retries.entry(lock).or_default() += 1;
            }

            if let Event::Granted(lease) = event {
                self.kernel.at(at + self.load.hold, side, Own::Release(lock, lease));
                self.run.slowest_grant = self.run.slowest_grant.max(at - self.locks[&lock].1);
                self.run.served.push(self.locks[&lock].1);
            } else if let Event::Failed { .. } | Event::Lost { .. } = event {
                self.run.failed.push(at);
                self.endpoints[side].release(Instant::from_nanos(at), lock);
            }
            self.run.slowest = self.run.slowest.max(at - self.locks[&lock].1);
        }
        while let Some(request) = self.endpoints[1].poll_request() {
            self.send(1, Route::Request(request.id), request.node, request.args);
        }
        while let Some(action) = self.endpoints[0].poll_action() {
            match action {
                Action::Connect(id, _) => assert_eq!(self.connections.insert(id, false), None),
                Action::Close(id) => assert_ne!(self.connections.remove(&id), None),
                Action::Send(id, bytes) => {
                    let args = resp::arguments(&bytes).expect("a command").into_iter();
                    self.send(0, Route::Stream(id), id.node(), args.map(Vec::from).collect());
                }
            }
        }
        self.run.most_connections = self.run.most_connections.max(self.connections.len());
        self.kernel.set_timer(side, self.endpoints[side].poll_timeout());
    }

    fn send(&mut self, side: usize, route: Route, node: usize, args: Vec<Vec<u8>>) {
        self.sending[side] = self.sending[side].max(self.kernel.now()) + self.load.send_time;
        let at = self.sending[side] + self.load.trip / 2;
        let fault = self.load.fault.filter(|_| node == 0 && FAULT.contains(&at));
        let mut is_lost = fault == Some(Fault::Partition);
        if let Route::Stream(id) = route {
            is_lost |= self.connections[&id];
            self.connections.insert(id, is_lost);
        }
        if fault == Some(Fault::Down) {
            self.kernel.at(at + self.load.trip / 2, side, Own::Answer(route, None));
        } else if !is_lost {
            // A node runs 15,000 commands a second.
            let (busy, hangs) = (&mut self.nodes[node].1, fault == Some(Fault::Hang));
            *busy = if hangs { FAULT.end } else { at }.max(*busy) + MS / 15;
            self.kernel.at(*busy, side, Own::Command(route, node, args));
        }
    }
}
