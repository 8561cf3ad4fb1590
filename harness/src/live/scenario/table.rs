//! The list of all scenarios. Each names a fault, and the guarantees that a client must keep under
//! it.
//!
//! To add a scenario, write an entry here and a function in `faults` that draws its faults. An
//! entry lists only what differs from `CALM`. `Scenario` documents all fields; these are the main
//! ones:
//!
//! - `fault`, `holds` and `notice` are text for users: what happens, which guarantees must hold,
//!   and the symptom of a client that fails.
//! - `canary` proves that the scenario can fail. It names a bug that is planted in the client
//!   `toy`, and the problem that the scenario must then report.
//! - `needs_progress` says whether locks must still be granted during the fault.
//! - `breaks` names the assumption of locks that the fault breaks, which waives some guarantees.
//! - `needs` lists what the harness must be able to do to the nodes.
//! - `targeted_client` makes client 0 hold its lock long enough for a fault to hit it: for most of
//!   its lease (`Slow`), or beyond it (`Careless`).

use super::{Breaks, Focus, Group, NodeCount, Scenario, Timing, faults};
use crate::live::finding::Problem;
use crate::live::node::Ability;
use crate::live::plan::First as Behavior;

/// A run without faults, in which all guarantees hold. It supplies the defaults for all entries.
const CALM: Scenario = Scenario {
    name: "calm",
    canary: ("overwrite", Problem::UNSAFE),
    group: Group::None,
    fault: "no fault",
    holds: "everything",
    notice: "two clients hold the lock at once, without any fault",
    breaks: Breaks::Nothing,
    needs: &[],
    nodes: NodeCount::AtLeast(1),
    needs_progress: true,
    is_outage: false,
    breaks_fences: false,
    needs_exclusion: false,
    focus: Focus::Faults,
    timing: Timing::Usual,
    targeted_client: Behavior::Alike,
    draw_faults: faults::none,
};

/// Random plans name this scenario, and bring their own faults.
pub(in crate::live) const RANDOM: Scenario =
    Scenario { name: "random", fault: "several faults at once", focus: Focus::Mixture, ..CALM };

/// Every scenario.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        holds: "everything, and no command would do harm if it were late",
        focus: Focus::Commands,
        ..CALM
    },
    Scenario {
        name: "node-down",
        canary: ("all-nodes", &[Problem::NoLock]),
        group: Group::Node,
        fault: "one node is killed and restarts with its data",
        holds: "everything, and locks are still granted",
        notice: "every acquire fails, or takes as long as a timeout, while one node is down",
        needs: &[Ability::Process],
        timing: Timing::ShortHolds,
        nodes: NodeCount::OneOrAtLeast(3),
        draw_faults: faults::node_down,
        ..CALM
    },
    Scenario {
        name: "node-hung",
        canary: ("no-timeout", &[Problem::Hang]),
        group: Group::Node,
        fault: "one node hangs: it accepts connections, but does not answer",
        holds: "everything, and locks are still granted",
        notice: "calls wait for the hung node, forever if there is no timeout",
        needs: &[Ability::Pause],
        timing: Timing::HungNodes,
        nodes: NodeCount::OneOrAtLeast(3),
        draw_faults: faults::node_hung,
        ..CALM
    },
    Scenario {
        name: "two-hung",
        canary: ("one-vote-too-many", &[Problem::NoLock]),
        group: Group::Node,
        fault: "two of five nodes hang",
        holds: "everything, and locks are still granted",
        notice: "timeouts add up: when a lock is granted, most of its ttl has passed",
        needs: &[Ability::Pause],
        timing: Timing::HungNodes,
        nodes: NodeCount::AtLeast(5),
        draw_faults: faults::two_hung,
        ..CALM
    },
    Scenario {
        name: "node-read-only",
        canary: ("all-nodes", &[Problem::NoLock]),
        group: Group::Node,
        fault: "one node becomes a replica, as after a failover: it answers each write with an error",
        holds: "everything, and locks are still granted",
        notice: "every acquire fails, because the client gives up at the first error",
        // Require `Process`, so that this runs only on servers that the harness owns. If the
        // harness were killed during the fault, a user's own server would stay a replica.
        needs: &[Ability::Process, Ability::Command],
        timing: Timing::ShortHolds,
        nodes: NodeCount::OneOrAtLeast(3),
        draw_faults: faults::node_read_only,
        ..CALM
    },
    Scenario {
        name: "partition-minority",
        canary: ("blind-extension", Problem::UNSAFE),
        group: Group::Network,
        fault: "a client that holds a lock can only reach a minority of nodes",
        holds: "everything: the client learns in time that the lock is lost, and other clients get it after the ttl",
        notice: "a job continues although another client has the lock",
        targeted_client: Behavior::Careless,
        nodes: NodeCount::OneOrAtLeast(3),
        draw_faults: faults::partition_minority,
        ..CALM
    },
    Scenario {
        name: "partition-majority",
        canary: ("majority-of-answers", Problem::UNSAFE),
        group: Group::Network,
        fault: "no client can reach a majority of nodes",
        holds: "everything: calls end with an error that names the outage",
        notice: "the error says that the lock is taken, or calls hang",
        needs_progress: false,
        is_outage: true,
        draw_faults: faults::partition_majority,
        ..CALM
    },
    Scenario {
        name: "partition-at-start",
        canary: ("majority-at-start", Problem::UNSAFE),
        group: Group::Network,
        fault: "each client starts while it can reach only a minority of nodes; then all are back",
        notice: "two clients hold the lock at once, because each counts only the nodes that it found",
        nodes: NodeCount::OneOrAtLeast(3),
        focus: Focus::Start,
        ..CALM
    },
    Scenario {
        name: "slow-link",
        canary: ("validity-from-reply", Problem::UNSAFE),
        group: Group::Network,
        fault: "messages to and from a majority of nodes are slow, but arrive within the node timeout",
        holds: "everything",
        focus: Focus::Validity,
        timing: Timing::SlowNodes,
        notice: "the validity of a lock does not account for the time that it took to acquire it",
        draw_faults: faults::slow_link,
        ..CALM
    },
    Scenario {
        name: "late-set",
        canary: ("no-reconnect", &[Problem::NoLock]),
        group: Group::Network,
        fault: "the client's connections break, and its commands reach a majority of nodes only after it has cleaned up",
        holds: "everything: keys that are left expire after the ttl",
        notice: "a free lock cannot be acquired",
        targeted_client: Behavior::Slow,
        draw_faults: faults::late_set,
        ..CALM
    },
    Scenario {
        name: "late-reply",
        canary: ("drop-late-replies", &[Problem::KeyLeft]),
        group: Group::Network,
        fault: "a majority of nodes grants the lock only after the client has given up",
        holds: "everything: the client removes these keys when it gets the late replies",
        notice: "a free lock cannot be acquired until the ttl has passed",
        timing: Timing::ShortWait,
        targeted_client: Behavior::Slow,
        draw_faults: faults::late_reply,
        ..CALM
    },
    Scenario {
        name: "duplicate-acquire",
        canary: ("toggle", Problem::UNSAFE),
        group: Group::Network,
        fault: "every command for a lock arrives twice",
        holds: "everything",
        notice: "the second copy of a command breaks what the first one did",
        draw_faults: faults::duplicate_acquire,
        ..CALM
    },
    Scenario {
        name: "reply-lost",
        canary: ("no-cleanup", &[Problem::KeyLeft]),
        group: Group::Network,
        fault: "a majority of nodes grants the lock, but the replies are lost",
        holds: "everything: the client removes the keys of the failed attempt",
        notice: "a free lock cannot be acquired until the ttl has passed",
        timing: Timing::ShortWait,
        targeted_client: Behavior::Slow,
        draw_faults: faults::reply_lost,
        ..CALM
    },
    Scenario {
        name: "reset-after-request",
        canary: ("no-reconnect", &[Problem::NoLock]),
        group: Group::Network,
        fault: "a majority of nodes grants the lock, but the connections break before the reply",
        holds: "everything: the client removes the keys of the failed attempt, and connects again",
        notice: "a free lock cannot be acquired, or the client never connects again",
        targeted_client: Behavior::Slow,
        draw_faults: faults::reset_after_request,
        ..CALM
    },
    Scenario {
        name: "even-split",
        canary: ("half", Problem::UNSAFE),
        group: Group::Network,
        fault: "each client can reach only half of an even number of nodes",
        holds: "everything: calls end with an error that names the outage",
        notice: "both halves grant the lock, or calls hang",
        nodes: NodeCount::Even,
        needs_progress: false,
        is_outage: true,
        draw_faults: faults::even_split,
        ..CALM
    },
    Scenario {
        name: "restart-with-data",
        canary: ("delete-on-connect", Problem::UNSAFE),
        group: Group::Data,
        fault: "nodes that store a lock are killed and restart with their data",
        holds: "everything",
        notice: "two clients hold the lock at once",
        needs: &[Ability::Process],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        timing: Timing::Restart,
        draw_faults: faults::restart_with_data,
        ..CALM
    },
    Scenario {
        name: "restart-without-data",
        canary: ("no-guard", Problem::UNSAFE),
        group: Group::Data,
        fault: "a node that the holder's majority depends on is killed and restarts empty",
        holds: "everything if the client has a restart guard; with --no-restart-guard, exclusion on three or more nodes",
        notice: "two clients hold the lock at once",
        breaks: Breaks::Memory,
        needs: &[Ability::Process, Ability::Wipe],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::restart_without_data,
        ..CALM
    },
    Scenario {
        name: "restart-everysec",
        canary: ("no-guard", Problem::UNSAFE),
        group: Group::Data,
        fault: "the same, but the node restarts with the data of its last write to disk, which does not include the lock",
        holds: "everything if the client has a restart guard; otherwise exclusion cannot be guaranteed",
        notice: "two clients hold the lock at once, although the append-only file is on",
        breaks: Breaks::Memory,
        needs: &[Ability::Process, Ability::PowerLoss],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::restart_everysec,
        ..CALM
    },
    Scenario {
        name: "flush",
        canary: ("no-guard", Problem::UNSAFE),
        group: Group::Data,
        fault: "a node that the holder's majority depends on is flushed",
        holds: "everything if the client has a restart guard; otherwise exclusion cannot be guaranteed",
        notice: "two clients hold the lock at once",
        breaks: Breaks::Memory,
        needs: &[Ability::Command],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::flush,
        ..CALM
    },
    Scenario {
        name: "eviction",
        canary: ("own-fences", Problem::UNSAFE),
        group: Group::Data,
        fault: "a node that the holder's majority depends on runs out of memory and evicts the lock",
        holds: "fencing: the resource rejects late writes. No client can notice the loss of a single key",
        notice: "two clients hold the lock at once; without fencing tokens, updates are lost",
        breaks: Breaks::Keys,
        needs: &[Ability::Command],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::eviction,
        ..CALM
    },
    Scenario {
        name: "failover",
        canary: ("no-guard", Problem::UNSAFE),
        group: Group::Data,
        fault: "a node that the holder's majority depends on dies, and a replica that lags behind replaces it",
        holds: "everything if the client has a restart guard; otherwise exclusion cannot be guaranteed",
        notice: "two clients hold the lock at once",
        breaks: Breaks::Memory,
        needs: &[Ability::Process, Ability::Command],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::failover,
        ..CALM
    },
    Scenario {
        name: "scripts-flushed",
        canary: ("no-retry-on-noscript", &[Problem::NoLock]),
        group: Group::Data,
        fault: "all nodes lose their cached scripts, again and again",
        holds: "everything, and locks are still granted",
        notice: "acquire and release fail until the program is restarted",
        needs: &[Ability::Command],
        draw_faults: faults::scripts_flushed,
        ..CALM
    },
    Scenario {
        name: "clock-drift",
        canary: ("no-drift-margin", Problem::UNSAFE),
        group: Group::Clock,
        fault: "node clocks run 0.45 % fast and client clocks 0.45 % slow. Lock clients usually allow for 1 %",
        holds: "everything",
        notice: "a client relies on its lock after the key has expired",
        needs: &[Ability::ClockRate],
        focus: Focus::Validity,
        timing: Timing::LongLocks,
        draw_faults: faults::clock_drift,
        ..CALM
    },
    Scenario {
        name: "clock-fast",
        canary: ("fence-from-node-clock", Problem::UNSAFE),
        group: Group::Clock,
        fault: "the clocks of a majority of nodes run twice as fast",
        holds: "fencing: the resource rejects late writes",
        notice: "two clients hold the lock at once; without fencing tokens, updates are lost",
        breaks: Breaks::Keys,
        needs: &[Ability::ClockRate],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::clock_fast,
        ..CALM
    },
    Scenario {
        name: "clock-slow",
        canary: ("fence-from-node-clock", Problem::UNSAFE),
        group: Group::Clock,
        fault: "the clocks of a majority of nodes run at half speed",
        holds: "everything; locks of crashed clients last longer",
        notice: "fencing tokens that depend on the nodes' clocks are out of order",
        needs: &[Ability::ClockRate],
        needs_progress: false,
        draw_faults: faults::clock_slow,
        ..CALM
    },
    Scenario {
        name: "clock-jump",
        canary: ("own-fences", Problem::UNSAFE),
        group: Group::Clock,
        fault: "the clocks of a majority of nodes jump ahead by more than the ttl",
        holds: "fencing: the resource rejects late writes",
        notice: "two clients hold the lock at once; without fencing tokens, updates are lost",
        breaks: Breaks::Keys,
        needs: &[Ability::Command],
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::clock_jump,
        ..CALM
    },
    Scenario {
        name: "clock-skew",
        canary: ("takeover-by-wall-clock", Problem::UNSAFE),
        group: Group::Clock,
        fault: "one client's wall clock is behind and another's ahead, by far more than the ttl",
        holds: "exclusion, and fencing",
        notice: "two clients hold the lock at once if the clock of one host is wrong",
        timing: Timing::NoWait,
        targeted_client: Behavior::Slow,
        needs_progress: false,
        draw_faults: faults::clock_skew,
        ..CALM
    },
    Scenario {
        name: "client-paused",
        canary: ("own-fences", Problem::UNSAFE),
        group: Group::Client,
        fault: "a client is paused while it holds a lock, and writes after the lock has expired",
        holds: "everything: the resource rejects the late write by its fencing token",
        notice: "without fencing tokens, updates are lost",
        targeted_client: Behavior::Slow,
        draw_faults: faults::client_paused,
        ..CALM
    },
    Scenario {
        name: "client-killed",
        canary: ("no-ttl", &[Problem::KeyBeyondTtl]),
        group: Group::Client,
        fault: "a client is killed while it holds a lock",
        holds: "everything: its keys expire after the ttl, and other clients get the lock",
        notice: "the lock stays locked",
        targeted_client: Behavior::Slow,
        draw_faults: faults::client_killed,
        ..CALM
    },
];
