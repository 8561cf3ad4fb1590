//! Turns a scenario and a seed into a `Plan`: its timeouts, its workload and its faults.
//!
//! Most times are fractions of the ttl, so that a plan keeps its proportions on slower servers.

use fastrand::Rng;

use super::builder::FaultBuilder;
use super::{HUNG_TTL_MS, MIN_HOLD_MS, NodeCount, Scenario, Sizes, Timing};
use crate::live::node::Ability;
use crate::live::plan::{First, Plan, Shape, VERSION, Work};

/// The shortest ttl with `Timing::Restart`.
const RESTART_TTL_MS: u32 = 1_500;
/// The shortest ttl with `Timing::LongLocks`.
const LONG_TTL_MS: u32 = 3_000;
/// The ttl for a restart without a guard. A hold must outlast `RESTART_PAUSE` by several acquires.
const UNGUARDED_TTL_MS: u32 = 9_000;

/// The number of locks in a run. With only two, the clients contend for them. And while the first
/// is reserved for client 0, the other clients can still use the second.
const RESOURCES: u8 = 2;

/// How many locks in 1,000 are held until they expire, in scenarios that let locks expire.
const LAPSE_PERMILLE: u16 = 60;
/// How many locks in 1,000 are usually extended.
const EXTEND_PERMILLE: u16 = 300;
/// How many locks in 1,000 are extended if a node fails. To tell whether extensions still work, the
/// judge needs several of them during the fault.
const EXTEND_OFTEN_PERMILLE: u16 = 600;

/// The multiplier of the FNV-1a hash.
const FNV_PRIME: u64 = 0x0100_0000_01B3;

impl Scenario {
    /// Generates the plan for this seed.
    #[must_use]
    pub fn plan(&self, seed: u64, sizes: Sizes) -> Plan {
        // Mix the name into the seed, so that each scenario gets independent random numbers.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        let mut rng = Rng::with_seed(self.name.bytes().fold(seed, mix));

        let shape = self.shape(sizes);
        let builder = FaultBuilder { shape };
        let work = self.workload(shape.ttl_ms, builder.default_duration_ms());
        let faults = (self.draw_faults)(&builder, &mut rng);

        let scenario = self.name.to_owned();
        Plan { version: VERSION, scenario, seed, shape, work, faults, is_unguarded: false }
    }

    /// Generates the plan for this seed, for clients that run without a restart guard.
    #[must_use]
    pub fn unguarded_plan(&self, seed: u64, sizes: Sizes) -> Plan {
        let mut plan = Plan { is_unguarded: true, ..self.plan(seed, sizes) };
        if !self.needs.contains(&Ability::Wipe) {
            return plan;
        }

        // A client may pause after a restart, as Redlatch does for 6 s. The usual
        // ttl would end in that pause, so the client would pass although longer locks are unsafe.
        plan.shape.ttl_ms = UNGUARDED_TTL_MS;
        // Each client has its own proxies, and so its own list of addresses. Redlatch distrusts a
        // holder with another list until they have met on enough nodes (R20), which can keep a
        // rival out by luck. So let the clients contend for a while first.
        plan.work.before_ms = LONG_TTL_MS / 2;
        // The rivals have to hear the nodes that still have the key, even on a busy machine.
        plan.shape.node_timeout_ms = LONG_TTL_MS / 6;
        // Let the rivals make several acquires, up to the end of the hold that the restart hits.
        plan.shape.wait_ms = LONG_TTL_MS / 8;
        plan.work.after_ms = UNGUARDED_TTL_MS;
        plan.work.lapse_permille = 0;
        // A failed extension would end that hold early.
        plan.work.extend_permille = 0;
        plan
    }

    /// Chooses the numbers of nodes, clients and resources, and the timeouts. The variants of
    /// `Timing` explain why some scenarios differ from the usual values.
    fn shape(&self, sizes: Sizes) -> Shape {
        let nodes = match self.nodes {
            NodeCount::AtLeast(_) | NodeCount::OneOrAtLeast(_) => sizes.nodes,
            NodeCount::Even => sizes.nodes - sizes.nodes % 2,
        };

        let ttl_ms = sizes.pace.ttl_ms();
        let node_timeout_ms = sizes.pace.node_timeout_ms();
        let usual = Shape {
            nodes,
            clients: sizes.clients,
            resources: RESOURCES,
            ttl_ms,
            // An acquire waits for longer than several usual holds, but not until an abandoned key
            // expires.
            wait_ms: ttl_ms * 3 / 4,
            node_timeout_ms,
        };

        match self.timing {
            Timing::Usual | Timing::ShortHolds => usual,
            Timing::SlowNodes => Shape { node_timeout_ms: node_timeout_ms * 2, ..usual },
            // This wait is at most one node timeout, so the acquire does not retry after an attempt
            // has timed out.
            Timing::ShortWait => Shape { wait_ms: ttl_ms / 8, ..usual },
            Timing::NoWait => Shape { wait_ms: 0, ..usual },
            Timing::Restart => Shape { ttl_ms: ttl_ms.max(RESTART_TTL_MS), ..usual },
            // Shorten the acquire's wait. The node has to hang for longer than any call may take,
            // so a long wait would prolong the run.
            Timing::HungNodes => {
                Shape { ttl_ms: ttl_ms.max(HUNG_TTL_MS), wait_ms: ttl_ms / 2, ..usual }
            }
            Timing::LongLocks => Shape { ttl_ms: ttl_ms.max(LONG_TTL_MS), ..usual },
        }
    }

    /// Chooses how the clients use their locks, and how long each phase of the run lasts.
    fn workload(&self, ttl_ms: u32, fault_duration_ms: u32) -> Work {
        // Holds are short and pauses shorter, so that locks are contended and often change hands.
        let max_hold_ms = ttl_ms / 8;
        let short_pause_ms = ttl_ms / 20;
        let long_pause_ms = ttl_ms / 10;
        let rest_ms = if self.timing == Timing::ShortWait {
            (short_pause_ms, long_pause_ms)
        } else {
            (1, short_pause_ms)
        };

        // Make each phase long enough for a few holds.
        let before_ms = ttl_ms / 4;
        // `during_ms` is only a minimum: the fault phase lasts until all faults have ended. If
        // client 0 is `Slow` or `Careless`, the faults aim at just one of its locks, so half a ttl
        // is enough.
        let during_ms = match self.targeted_client {
            First::Alike => fault_duration_ms,
            First::Slow | First::Careless => ttl_ms / 2,
        };
        let after_ms = ttl_ms / 2;

        // These two timings belong to the scenarios in which a node is down, read-only or hung.
        let fails_node = matches!(self.timing, Timing::ShortHolds | Timing::HungNodes);
        let lets_locks_expire = matches!(self.timing, Timing::Usual | Timing::ShortWait);
        Work {
            hold_ms: (MIN_HOLD_MS, max_hold_ms),
            rest_ms,
            extend_permille: if fails_node { EXTEND_OFTEN_PERMILLE } else { EXTEND_PERMILLE },
            lapse_permille: if lets_locks_expire { LAPSE_PERMILLE } else { 0 },
            first: self.targeted_client,
            before_ms,
            during_ms,
            after_ms,
        }
    }
}
