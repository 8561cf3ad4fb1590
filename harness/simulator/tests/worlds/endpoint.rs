//! Simulates many concurrent locks on two endpoints: the first sends over byte streams, and the
//! second sends individual requests.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId, RequestId};
use redlatch_core::internal::wire::{ACQUIRE, RELEASE};
use redlatch_core::{Config, Event, Instant, Lease, Renewal, Retry, Ttl};
use redlatch_node::internal::resp;
use redlatch_node::{Node, Value, no_listener};

use crate::kernel::{Due, EPOCH_MS, Kernel, MS};
use crate::seed::{first_seed, seeds};

/// The period during which `Load::fault` affects the first node.
const FAULT: std::ops::Range<u64> = 1_000 * MS..8_000 * MS;
/// Random faults and their load end at this time.
const RANDOM_END: u64 = 60_000 * MS;
/// After a hang, each connection resumes within this time, when TCP next retransmits.
const MAX_RETRANSMIT: u64 = 500 * MS;
/// The default node timeout for a ttl of 10 s.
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
    first_hold: None,
    fault: None,
    wait: 0,
    retry: None,
    side: |call| call as usize % 2,
    send_time: 0,
    ttl_ms: 10_000,
    max_idle: Duration::from_secs(1),
    database: 0,
    random_faults: None,
    count_keys_at: None,
};
const BURST: Load = Load { calls: 300, names: 300, gap: 0, wait: 10, ..STEADY };

#[derive(Clone, Copy, Debug)]
struct Load {
    nodes: usize,
    trip: u64,
    calls: u64,
    /// The time between two calls.
    gap: u64,
    /// The number of distinct lock names. With fewer names than calls, the calls contend and wait.
    names: u64,
    /// The number of names that another client holds, with keys on only the first two nodes.
    taken: u64,
    /// The time of the first call.
    start: u64,
    hold: u64,
    /// Overrides `hold` for the first grant.
    first_hold: Option<u64>,
    fault: Option<Fault>,
    /// How long a call may wait, in seconds. If there are fewer `names` than `calls`, this is
    /// ignored, and a call may wait for 60 s.
    wait: u64,
    /// Overrides the retry policy of all calls.
    retry: Option<Retry>,
    /// Maps a call's number to the index of the endpoint that makes the call.
    side: fn(u64) -> usize,
    /// How long the transport needs to send each command. It sends commands sequentially.
    send_time: u64,
    ttl_ms: u64,
    max_idle: Duration,
    /// The database number. With any database but 0, each connection begins with a handshake.
    database: u64,
    /// If set, the first endpoint's connections suffer random faults. Each fault affects some of
    /// the nodes.
    random_faults: Option<Order>,
    count_keys_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    OneAfterAnother,
    /// Further faults begin while a stall is still in progress. A stall can last longer than the
    /// endpoint waits for late replies.
    DuringStalls,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Hang,
    Down,
    /// Requests are dropped, and a connection that has lost a request is dead permanently.
    Partition,
    /// A planted bug that is active at all times: replies on a connection are reordered.
    WrongLock,
    /// Another planted bug: a release on a stalled connection deletes nothing.
    IdleRelease,
}

/// A fault of the connections to one node.
#[derive(Clone, Copy, Debug, PartialEq)]
enum LinkFault {
    /// Open connections are reset.
    Cut,
    /// Like `Cut`, and new connections are reset too until the fault ends.
    Refused,
    /// Open connections become unresponsive permanently, as if a load balancer had dropped their
    /// state.
    Forgotten,
    /// Like `Forgotten`, and it also affects connections that are opened before the fault ends.
    Partition,
    /// Open connections deliver their bytes only when the fault ends.
    Stall,
    /// Like `Stall`, and new connections stall too.
    Hang,
    /// Open and new connections lead to a read-only replica. They keep doing so after the fault has
    /// ended.
    ReadOnly,
}

impl LinkFault {
    const ALL: [Self; 7] = [
        Self::Cut,
        Self::Refused,
        Self::Forgotten,
        Self::Partition,
        Self::Stall,
        Self::Hang,
        Self::ReadOnly,
    ];

    const fn affects_new_connections(self) -> bool {
        match self {
            Self::Cut | Self::Forgotten | Self::Stall => false,
            Self::Refused | Self::Partition | Self::Hang | Self::ReadOnly => true,
        }
    }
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
    // Allow extra time after a hang: the node first has to run its backlog of 1,024 commands from
    // each endpoint.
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

/// Tolerates a few failures: at 200 requests a second, some attempts time out before the endpoint's
/// admission window has shrunk.
#[test]
fn a_transport_that_is_too_slow_for_the_usual_window_does_not_collapse() {
    let load = Load { calls: 1_000, names: 1_000, wait: 60, side: |_| 1, ..BURST };
    for (nodes, fault) in [(1, None), (3, None), (3, Some(Fault::Hang)), (5, None)] {
        let run = World::run(Load { nodes, fault, send_time: 5 * MS, ..load });
        assert!(run.failed.len() < 100 && run.unbacked == 0, "{nodes}: {}", run.failed.len());
    }

    // Check that the test can fail. If sending one round of commands takes longer than the node
    // timeout, calls fail however small the admission window gets.
    assert!(World::run(Load { send_time: 300 * MS, ..load }).failed.len() > 900);
}

/// Replies to requests arrive after 0.5 to 1.5 round trips. The endpoint shrinks its admission
/// window when commands queue in the transport, and must not mistake this jitter for queueing.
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

/// The first call holds its lock for 30 s, so that lock has to be renewed throughout the test.
#[test]
fn a_busy_endpoint_comes_back_with_its_node() {
    let load = Load { nodes: 1, wait: 10, ttl_ms: 15_000, send_time: MS / 7, ..STEADY };
    let load = Load { first_hold: Some(30_000 * MS), count_keys_at: Some(13_000 * MS), ..load };
    let steady = Load { calls: 10_000, names: 10_000, gap: MS, ..load };
    let burst = Load { calls: 8_000, names: 8_000, gap: 0, start: FAULT.start - 200 * MS, ..load };

    for (load, side) in [steady, burst].into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        for fault in [Fault::Hang, Fault::Down].map(Some) {
            let load = Load { fault, side: [|_| 0, |_| 1][side], ..load };
            let run = World::run(load);
            // By the time of the count, the backlog is gone, and only the first lock is held.
            assert_eq!((run.failed.len(), run.unbacked, run.stayed), (0, 0, 1), "{load:?}");
            assert!(run.last_grant_at < 12_000 * MS, "{load:?}: {}", run.last_grant_at);
        }
    }
}

#[test]
fn each_form_of_retry_keeps_its_bounds_under_load_and_in_an_outage() {
    let (wait, three) = (Duration::from_secs(1), NonZeroU32::new(3).expect("not zero"));
    let of_attempts = 3 * (NODE_TIMEOUT + Retry::MAX_DELAY);
    // Columns: the retry policy, the time that its attempts may take, and whether that time counts
    // from the call, and so includes time spent queued in the endpoint.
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

            // Allow for the time that a call is queued in the endpoint. In a burst, it waits for
            // the `backlog` of other calls. In an outage, it waits until two attempts have
            // confirmed the outage, and until the outage has lasted for the call's `allowed` time.
            let backlog = Duration::from_nanos(3 * load.calls * load.send_time);
            let outage = if fault.is_some() { allowed + 2 * NODE_TIMEOUT } else { Duration::ZERO };
            let limit = if is_final { allowed } else { allowed + backlog + outage };
            let slowest = Duration::from_nanos(run.slowest_outcome);
            assert!(slowest <= limit + Duration::from_millis(5), "{load:?}: {slowest:?}");

            // An attempt that splits the vote does not count towards `max_attempts`. But a single
            // node cannot split the vote, so the limit is exact here.
            assert!(run.retries.values().all(|it| *it < retry.max_attempts()), "{load:?}");
            let may_fail = fault.is_some() || load.names < load.calls || is_final && load.gap == 0;
            assert_eq!((!run.failed.is_empty(), run.unbacked), (may_fail, 0), "{load:?}");
        }
    }
}

fn with_and_without_outage(load: Load) -> [(Load, Option<Fault>); 3] {
    [None, Some(Fault::Hang), Some(Fault::Down)].map(|fault| (load, fault))
}

/// Another client holds 75 of the names, on the first two nodes. One of those nodes hangs, so
/// attempts on these names cannot be decided without its vote.
#[test]
fn attempts_that_wait_for_a_hung_node_do_not_hold_up_a_free_lock() {
    for (gap, retry) in [(0, Retry::never()), (MS, Retry::within(Duration::from_secs(1)))] {
        for side in [|_| 0, |_| 1] {
            let load = Load { calls: 100, names: 100, taken: 75, gap, side, ..STEADY };
            let load = Load { start: FAULT.start, retry: Some(retry), ..load };
            let run = World::run(Load { fault: Some(Fault::Hang), ..load });
            assert_eq!((run.served.len(), run.unbacked), (25, 0), "{load:?}");
            // Allow for the 25 ms that a new endpoint waits for the last node before a grant (R20).
            assert!(run.slowest_grant < 100 * MS, "{load:?}: {}", run.slowest_grant);
        }
    }
}

#[test]
fn faults_in_a_random_order_leave_no_lock_and_need_few_connections() {
    for (seed, load) in random_loads(Order::OneAfterAnother) {
        let run = World::run_with_seed(load, seed);
        assert_eq!((run.stayed, run.unbacked), (0, 0), "seed {seed}: {load:?}");
        assert!(run.most_connections_to_a_node <= 3, "seed {seed}: {load:?}");
    }
}

/// Tests a known limitation, in which a late acquire leaves its key behind:
///
/// 1. A connection stalls with an acquire in flight.
/// 2. The release runs on another connection, and finds no key.
/// 3. The stalled connection delivers the acquire, which sets the key.
/// 4. That connection breaks or turns read-only before it delivers the release too.
///
/// Only the node could prevent that key from being set. The client cannot, so this test allows the
/// case, and asserts that it is rare.
#[test]
fn a_lock_stays_only_if_a_stalled_connection_breaks_between_its_acquire_and_its_release() {
    let (mut calls, mut stayed) = (0, 0);
    for (seed, load) in random_loads(Order::DuringStalls) {
        let run = World::run_with_seed(load, seed);
        assert_eq!((run.stayed, run.unbacked), (run.late_acquires, 0), "seed {seed}: {load:?}");
        assert!(run.most_connections_to_a_node <= 3, "seed {seed}: {load:?}");
        calls += load.calls as usize;
        stayed += run.stayed;
    }

    println!("{stayed} of {calls} calls have left their lock");
    assert!(stayed < calls / 100, "{stayed} of {calls}");
}

#[test]
fn a_release_that_does_not_follow_its_acquire_is_found() {
    for order in [Order::OneAfterAnother, Order::DuringStalls] {
        let fault = Some(Fault::IdleRelease);
        let run = |(seed, load)| World::run_with_seed(Load { fault, ..load }, seed);
        assert!(random_loads(order).map(run).any(|it| it.stayed > it.late_acquires), "{order:?}");
    }
}

/// Returns seeds, each with a load of 20 calls a second. The ttl is so long that no key expires.
fn random_loads(order: Order) -> impl Iterator<Item = (u64, Load)> {
    let (gap, hold) = (50 * MS, 300 * MS);
    let calls = RANDOM_END / gap;
    let load = Load { calls, names: calls, gap, hold, ttl_ms: 600_000, side: |_| 0, ..STEADY };

    // Count the leftover keys only after twice the fault period. A failed attempt retries its
    // releases with exponential backoff (R21), so the last delay can be as long as the faults
    // lasted.
    let load = Load { count_keys_at: Some(2 * RANDOM_END + 5_000 * MS), ..load };

    seeds(16).map(move |seed| {
        let nodes = [1, 3][seed as usize % 2];
        let wait = [0, 2][seed as usize / 2 % 2];
        let max_idle = Duration::from_secs([1, 30][seed as usize / 4 % 2]);
        let trip = [MS, 40 * MS][seed as usize / 8 % 2];
        let load = Load { nodes, wait, max_idle, trip, database: seed % 3, ..load };
        (seed, Load { random_faults: Some(order), ..load })
    })
}

#[derive(Clone, Copy)]
enum Route {
    Stream(ConnectionId),
    Request(RequestId),
}

/// An event of this world. The number that the kernel stores with the event is the index of an
/// endpoint.
enum Own {
    Call(u64),
    Release(LockId, Lease),
    Command(Route, usize, Vec<Vec<u8>>),
    /// A node's reply, or `None` if the node is down.
    Answer(Route, Option<Value>),
    /// A fault begins on this node, and lasts until this time.
    Fault(LinkFault, usize, u64),
    CountKeys,
}

/// The network's side of a connection. As with TCP, it delivers written bytes even after the
/// endpoint has closed the connection.
#[derive(Default)]
struct Link {
    is_dead: bool,
    is_read_only: bool,
    stalled_until: u64,
    /// When each acquire was written during a stall, and its resource.
    stalled_acquires: Vec<(u64, Vec<u8>)>,
}

#[derive(Default)]
struct Run {
    /// The times at which an acquire failed or a lock was lost.
    failed: Vec<u64>,
    /// How many locks were still valid at their release, although their token was not on a majority
    /// of the nodes.
    unbacked: usize,
    /// The longest time from a call to the end of its release.
    slowest: u64,
    /// The longest time from a call to its grant or failure.
    slowest_outcome: u64,
    /// The longest time from a call to its grant.
    slowest_grant: u64,
    last_grant_at: u64,
    /// The number of retries of each lock.
    retries: BTreeMap<LockId, u32>,
    most_connections: usize,
    most_connections_to_a_node: usize,
    /// How many connections were opened.
    opened: usize,
    /// How many resources still had a key on a majority of the nodes at `Load::count_keys_at`.
    stayed: usize,
    /// How many of the resources in `stayed` are due to the known limitation: they would be free
    /// without the late acquires in `World::cut_off`.
    late_acquires: usize,
    /// When each granted call was made, in the order of the grants.
    served: Vec<u64>,
}

struct World {
    load: Load,
    kernel: Kernel<Own>,
    endpoints: [Endpoint; 2],
    /// Each node with the time until which it is busy.
    nodes: Vec<(Node, u64)>,
    /// The open connections.
    connections: BTreeSet<ConnectionId>,
    links: BTreeMap<ConnectionId, Link>,
    /// The latest random fault of each node, and its end.
    faults: BTreeMap<usize, (LinkFault, u64)>,
    /// The node and resource of each stalled acquire that could not be released on its own
    /// connection.
    ///
    /// Either the connection broke before the release was due, or it led to a replica, which
    /// rejected the release.
    cut_off: BTreeSet<(usize, Vec<u8>)>,
    /// The resource of each lock, and the time of its call.
    locks: BTreeMap<LockId, (String, u64)>,
    /// Until when the transport of each endpoint is busy.
    sending: [u64; 2],
    run: Run,
}

impl World {
    fn run(load: Load) -> Run {
        Self::run_with_seed(load, first_seed())
    }

    fn run_with_seed(load: Load, seed: u64) -> Run {
        let urls: Vec<_> =
            (0..load.nodes).map(|it| format!("redis://n{it}:1/{}", load.database)).collect();
        let mut world = Self {
            load,
            kernel: Kernel::new(seed),
            endpoints: [(); 2]
                .map(|()| Endpoint::new(&urls).expect("nodes").with_max_idle(load.max_idle)),
            nodes: (1..=load.nodes as u64).map(|run_id| (Node::new(run_id), 0)).collect(),
            connections: BTreeSet::new(),
            links: BTreeMap::new(),
            faults: BTreeMap::new(),
            cut_off: BTreeSet::new(),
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
        if let Some(order) = load.random_faults {
            world.plan_faults(order);
        }
        if let Some(at) = load.count_keys_at {
            world.kernel.at(at, 0, Own::CountKeys);
        }

        while let Some((side, due)) = world.kernel.advance() {
            world.handle(side, due);
            world.drain(side);
        }
        assert!(world.connections.is_empty() && world.endpoints.iter().all(Endpoint::is_over));
        world.run
    }

    /// Draws all faults at the start, so that they do not depend on what the endpoint does.
    fn plan_faults(&mut self, order: Order) {
        let mut at = 0;
        loop {
            let dice = &mut self.kernel.dice;
            let fault = dice.pick(&LinkFault::ALL);
            let overlaps = fault == LinkFault::Stall && order == Order::DuringStalls;
            let max_length = dice.pick(&[1_500, if overlaps { 40_000 } else { 6_000 }]) * MS;
            let start = at + dice.between(0, 2_000 * MS);
            let end = RANDOM_END.min(start + dice.between(100 * MS, max_length));
            let nodes = dice.between(1, (1 << self.load.nodes) - 1);
            if start >= RANDOM_END {
                break;
            }

            for node in (0..self.load.nodes).filter(|node| nodes >> node & 1 == 1) {
                self.kernel.at(start, 0, Own::Fault(fault, node, end));
            }
            at = match fault {
                LinkFault::Cut | LinkFault::Forgotten => start,
                LinkFault::Stall if overlaps => start,
                LinkFault::Stall | LinkFault::Hang => end + MAX_RETRANSMIT,
                LinkFault::Refused | LinkFault::Partition | LinkFault::ReadOnly => end,
            };
        }
    }

    fn handle(&mut self, side: usize, due: Due<Own>) {
        let (at, endpoint) = (self.kernel.now(), &mut self.endpoints[side]);
        let (now, Load { calls, names, .. }) = (Instant::from_nanos(at), self.load);
        // Treat every event other than `Due::Own` as a timer.
        let Due::Own(event) = due else { return endpoint.handle_timeout(now) };
        match event {
            Own::Call(call) => {
                let (name, wait) = if names < calls {
                    (self.kernel.dice.next() % names, 60)
                } else {
                    (call, self.load.wait)
                };
                let ttl = Ttl::from_millis(self.load.ttl_ms).expect("ttl");
                let config = Config::new(endpoint.quorum(), ttl).expect("legal");
                let config = config.with_node_timeout(NODE_TIMEOUT);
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
                let link = if let Route::Stream(id) = route { self.links.get(&id) } else { None };
                let is_write = !matches!(args[0], b"SELECT" | b"INFO");
                let replica = link.filter(|it| it.is_read_only && is_write);
                let value = if let Some(link) = replica {
                    if link.stalled_acquires.iter().any(|(_, name)| name == args[3]) {
                        self.cut_off.insert((node, args[3].into()));
                    }
                    Value::Error("READONLY You can't write against a read only replica.".into())
                } else {
                    self.nodes[node].0.execute(self.kernel.wall(), &args, &mut no_listener)
                };

                let is_ordered = side == 0 && self.load.fault != Some(Fault::WrongLock);
                let trip = self.load.trip;
                let delay = if is_ordered { trip / 2 } else { self.kernel.dice.between(0, trip) };
                let arrival = link.map_or(0, |it| it.stalled_until).max(at + delay);
                self.kernel.at(arrival, side, Own::Answer(route, Some(value)));
            }
            Own::Answer(Route::Stream(id), Some(_)) if self.links[&id].is_dead => {}
            Own::Answer(Route::Stream(id), None) => endpoint.handle_closed(now, id, "refused"),
            Own::Answer(Route::Stream(id), Some(it)) => {
                endpoint.handle_bytes(now, id, &it.encode())
            }
            Own::Answer(Route::Request(id), Some(Value::Array(items))) => {
                let integer = |item| if let Value::Int(it) = item { it } else { panic!() };
                endpoint.handle_reply(now, id, &items.into_iter().map(integer).collect::<Vec<_>>());
            }
            Own::Answer(Route::Request(id), _) => endpoint.handle_error(now, id, "refused"),
            Own::Fault(fault, node, end) => {
                self.faults.insert(node, (fault, end));
                for id in self.connections.clone().into_iter().filter(|id| id.node() == node) {
                    self.apply_fault(id, fault, end);
                }
            }
            Own::CountKeys => self.count_keys(),
        }
    }

    fn apply_fault(&mut self, id: ConnectionId, fault: LinkFault, end: u64) {
        let link = self.links.get_mut(&id).expect("it was opened");
        match fault {
            LinkFault::Cut | LinkFault::Refused => {
                self.kill(id);
                self.kernel.after(self.load.trip, 0, Own::Answer(Route::Stream(id), None));
            }
            LinkFault::Forgotten | LinkFault::Partition => self.kill(id),
            LinkFault::Stall | LinkFault::Hang => {
                let resumes_at = end + self.kernel.dice.between(0, MAX_RETRANSMIT);
                link.stalled_until = link.stalled_until.max(resumes_at);
            }
            LinkFault::ReadOnly => link.is_read_only = true,
        }
    }

    /// Makes a connection drop all replies, and all commands that are written from now on.
    fn kill(&mut self, id: ConnectionId) {
        let (now, link) = (self.kernel.now(), self.links.get_mut(&id).expect("it was opened"));
        link.is_dead = true;

        // Compute how soon after an acquire its release is due. Within this time, the attempt has
        // failed, or its holder has released the lock.
        let release_within = NODE_TIMEOUT.as_nanos() as u64 + self.load.hold;
        for (written_at, name) in &link.stalled_acquires {
            if now < link.stalled_until && now <= written_at + release_within {
                self.cut_off.insert((id.node(), name.clone()));
            }
        }
    }

    fn count_keys(&mut self) {
        let majority = self.endpoints[0].quorum().majority();
        for (name, _) in self.locks.values() {
            let name = name.as_bytes();
            let has_key =
                |node: &usize| self.nodes[*node].0.key(self.kernel.wall(), name).is_some();
            let keys = (0..self.load.nodes).filter(has_key);
            let avoidable = keys.clone().filter(|it| !self.cut_off.contains(&(*it, name.into())));

            if keys.count() >= majority {
                self.run.stayed += 1;
                self.run.late_acquires += usize::from(avoidable.count() < majority);
            }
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
                let first_hold = self.load.first_hold.filter(|_| self.run.served.is_empty());
                let hold = first_hold.unwrap_or(self.load.hold);
                self.kernel.at(at + hold, side, Own::Release(lock, lease));
                self.run.last_grant_at = at;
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
                Action::Connect(id, _) => self.connect(id),
                Action::Close(id) => assert!(self.connections.remove(&id)),
                Action::Send(id, bytes) => {
                    assert!(self.connections.contains(&id));
                    let mut bytes = bytes.as_slice();
                    while let Some(frame) = resp::frame(&mut bytes).expect("commands") {
                        let args = resp::arguments(frame).expect("a command").into_iter();
                        self.send(0, Route::Stream(id), id.node(), args.map(Vec::from).collect());
                    }
                }
            }
        }
        self.run.most_connections = self.run.most_connections.max(self.connections.len());
        for node in 0..self.load.nodes {
            let open = self.connections.iter().filter(|id| id.node() == node).count();
            self.run.most_connections_to_a_node = self.run.most_connections_to_a_node.max(open);
        }
        self.kernel.set_timer(side, self.endpoints[side].poll_timeout());
    }

    fn connect(&mut self, id: ConnectionId) {
        assert!(self.links.insert(id, Link::default()).is_none());
        self.connections.insert(id);
        self.run.opened += 1;

        if let Some(&(fault, end)) = self.faults.get(&id.node())
            && fault.affects_new_connections()
            && self.kernel.now() < end
        {
            self.apply_fault(id, fault, end);
        }
    }

    fn send(&mut self, side: usize, route: Route, node: usize, mut args: Vec<Vec<u8>>) {
        self.sending[side] = self.sending[side].max(self.kernel.now()) + self.load.send_time;
        let at = self.sending[side] + self.load.trip / 2;
        let fault = self.load.fault.filter(|_| node == 0 && FAULT.contains(&at));
        let mut is_lost = fault == Some(Fault::Partition);
        let mut stalled_until = 0;
        if let Route::Stream(id) = route {
            let link = self.links.get_mut(&id).expect("it was opened");
            is_lost |= link.is_dead;
            link.is_dead = is_lost;
            stalled_until = link.stalled_until;
            if !is_lost && at < stalled_until && args[1] == ACQUIRE.sha1.as_bytes() {
                link.stalled_acquires.push((self.kernel.now(), args[3].clone()));
            }
        }

        let is_stalled_release = at < stalled_until && args[1] == RELEASE.sha1.as_bytes();
        if is_stalled_release && self.load.fault == Some(Fault::IdleRelease) {
            args[3] = b"another resource".into();
        }

        if fault == Some(Fault::Down) {
            self.kernel.at(at + self.load.trip / 2, side, Own::Answer(route, None));
        } else if !is_lost {
            // A node runs 15,000 commands a second.
            let (busy, hangs) = (&mut self.nodes[node].1, fault == Some(Fault::Hang));
            *busy = if hangs { FAULT.end } else { at }.max(*busy) + MS / 15;
            self.kernel.at(stalled_until.max(*busy), side, Own::Command(route, node, args));
        }
    }
}
