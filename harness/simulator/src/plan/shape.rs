//! The parameters of a simulated world.
//!
//! A [`Shape`] is the part of a plan that is constant for a whole run; the plan's faults are
//! applied on top of the shape.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::{Config, Drift, Quorum, Renewal, Retry, Ttl};
use serde::{Deserialize, Serialize};

use crate::plan::{Plan, PlanError, Profile, draw};

/// The maximum number of nodes. More nodes would expose no more bugs, because safety rests on the
/// one node that two majorities share.
pub(crate) const MAX_NODES: usize = 7;
/// The maximum number of clients.
pub(crate) const MAX_CLIENTS: usize = 5;
/// The maximum number of resources. They share only the nodes.
pub(crate) const MAX_RESOURCES: usize = 2;
/// The maximum number of faults in a plan.
pub const MAX_FAULTS: usize = 10_000;
/// The maximum of `horizon_ms`, the length of the period with faults: one day.
const MAX_HORIZON_MS: usize = 86_400_000;
/// The largest drift of a clock without faults: 50%.
const MAX_RATE_PPM: u32 = 500_000;

/// The size of a world, its conditions, and the lock's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shape {
    /// The number of Redis nodes, 1 to 7.
    pub nodes: u8,
    /// The number of clients, 1 to 5; each has one lock and one worker.
    pub clients: u8,
    /// The number of resources, 1 or 2; client `c` locks resource `c % resources`.
    pub resources: u8,
    /// The length of the period with faults, in milliseconds. After it, all faults end.
    pub horizon_ms: u32,
    /// The lock's time to live.
    pub ttl_ms: u32,
    /// How long a node may take to reply.
    pub node_timeout_ms: u32,
    /// The lock's allowance for drift, in parts per million of the ttl.
    pub drift_ppm: u32,
    /// The lock's retry policy.
    pub retries: Retries,
    /// Whether clients queue on the nodes and get notifications (R18 in `docs/protocol.md`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub queues: bool,
    /// The maximum hold time, if locks are renewed automatically.
    pub renewal_ms: Option<u32>,
    /// Whether the workers request fences.
    pub fenced: bool,
    /// The longest ttl that the restart guard allows for, in milliseconds: a node that may have
    /// lost keys does not vote until they would have expired. `None` if nodes have no guard.
    pub restart_guard_ms: Option<u32>,
    /// The interval at which nodes write to disk, for crashes that keep only synced data.
    pub sync_ms: u32,
    /// The accesses whose fences the resource checks.
    pub resource: ResourceMode,
    /// The drift and skew of clocks.
    pub clocks: Clocks,
    /// The properties of the network.
    pub network: Network,
    /// The workload.
    pub work: Work,
    /// The old settings, which odd-numbered clients still use while a new release is rolled out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub older: Option<Older>,
}

/// The settings of an older release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Older {
    /// The number of nodes that the older release uses, starting from node 0.
    pub nodes: u8,
    /// The ttl of the older release's locks, in milliseconds.
    pub ttl_ms: u32,
}

/// Optionally fixes the numbers of nodes and clients, which are otherwise drawn at random.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    nodes: Option<u8>,
    clients: Option<u8>,
}

impl Sizes {
    /// Both numbers are drawn.
    pub const DRAWN: Self = Self { nodes: None, clients: None };

    /// Fixes the numbers of nodes and clients. A number that is `None` is drawn.
    ///
    /// # Errors
    /// [`PlanError`] if a number is 0, or exceeds `MAX_NODES` or `MAX_CLIENTS` respectively.
    pub fn new(nodes: Option<u8>, clients: Option<u8>) -> Result<Self, PlanError> {
        if let Some(nodes) = nodes {
            check_range("nodes", nodes.into(), MAX_NODES)?;
        }
        if let Some(clients) = clients {
            check_range("clients", clients.into(), MAX_CLIENTS)?;
        }
        Ok(Self { nodes, clients })
    }

    /// Draws the plan of `seed`, with these numbers.
    #[must_use]
    pub fn draw(self, seed: u64, profile: Profile) -> Plan {
        draw::draw(seed, profile, self)
    }

    pub(super) fn nodes_or(self, drawn: u8) -> u8 {
        self.nodes.unwrap_or(drawn)
    }

    pub(super) fn clients_or(self, drawn: u8) -> u8 {
        self.clients.unwrap_or(drawn)
    }
}

/// Checks that `value` is in `1..=max`.
fn check_range(name: &str, value: usize, max: usize) -> Result<(), PlanError> {
    if value == 0 || value > max {
        return Err(PlanError::new(format!("{name} is {value}; it may be 1 to {max}")));
    }
    Ok(())
}

/// The lock's retry policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retries {
    /// The maximum number of attempts per acquire, at least 1. The lock may make a few more that do
    /// not count, for example after a split vote.
    #[serde(alias = "attempts_max")]
    pub max_attempts: u32,
    /// How long an acquire keeps retrying; `None` if only `max_attempts` limits it.
    pub wait_ms: Option<u32>,
    /// The shortest delay between two attempts.
    pub delay_min_ms: u32,
    /// The longest delay between two attempts.
    pub delay_max_ms: u32,
}

/// The accesses whose fences the resource checks.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum ResourceMode {
    /// The resource checks no fences: the last write wins.
    #[default]
    Unfenced,
    /// The resource checks the fences of writes only.
    FencedWrites,
    /// The resource checks the fences of reads and writes.
    FencedReadsAndWrites,
}

/// The drift and skew of clocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Clocks {
    /// The maximum drift of a clock without faults, in either direction. Most clocks drift by
    /// exactly this much.
    pub rate_ppm: u32,
    /// Each wall clock, of a node or a client, is off by up to this much.
    pub wall_skew_ms: u32,
}

/// The properties of the network without faults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// The average one-way latency. Each message takes 50% to 150% of it.
    pub latency_us: u32,
    /// The share of messages with an extra delay of up to `tail_ms`, in thousandths.
    pub tail_permille: u16,
    /// The maximum extra delay of the messages that `tail_permille` selects.
    pub tail_ms: u32,
    /// The share of messages that are lost, in thousandths.
    pub loss_permille: u16,
    /// The share of messages that arrive twice, in thousandths.
    pub duplicate_permille: u16,
    /// Whether messages of one client to one node keep their order, as on one connection.
    pub ordered: bool,
}

/// The workload, as steps that workers take one after the other: wait, acquire, hold, release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Work {
    /// The longest pause between two acquires.
    pub think_ms: u32,
    /// The longest time for which a worker holds the lock, in milliseconds.
    pub hold_ms: u32,
    /// The share of a holder's steps that extend the lock, in thousandths.
    pub extend_permille: u16,
    /// The share of a holder's other steps that read and write the resource, in thousandths.
    pub access_permille: u16,
    /// The share of locks that workers let expire instead of releasing them, in thousandths.
    pub lapse_permille: u16,
    /// The share of acquires that are cancelled, in thousandths.
    pub cancel_permille: u16,
    /// Whether all workers pause between a read and its write, and then write without checking
    /// their lock. Otherwise they write immediately, only sometimes skip the check, and some
    /// accesses are delayed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub careless: bool,
}

impl Shape {
    /// Creates a shape with three nodes, two clients, a ttl of 100 ms, and a reliable network.
    #[must_use]
    pub fn calm() -> Self {
        Self {
            nodes: 3,
            clients: 2,
            resources: 1,
            horizon_ms: 1_000,
            ttl_ms: 100,
            node_timeout_ms: 20,
            drift_ppm: 10_000,
            retries: Retries { max_attempts: 5, wait_ms: None, delay_min_ms: 2, delay_max_ms: 20 },
            queues: false,
            renewal_ms: None,
            fenced: true,
            restart_guard_ms: None,
            sync_ms: 1_000,
            resource: ResourceMode::FencedReadsAndWrites,
            clocks: Clocks { rate_ppm: 0, wall_skew_ms: 0 },
            network: Network {
                latency_us: 500,
                tail_permille: 0,
                tail_ms: 0,
                loss_permille: 0,
                duplicate_permille: 0,
                ordered: true,
            },
            work: Work {
                think_ms: 20,
                hold_ms: 80,
                extend_permille: 0,
                access_permille: 500,
                lapse_permille: 0,
                cancel_permille: 0,
                careless: false,
            },
            older: None,
        }
    }

    /// Returns the shape as `client` sees it, which differs if the client has the older settings.
    pub(crate) fn of_client(&self, client: usize) -> Self {
        let is_odd = client % 2 == 1;
        match self.older {
            Some(Older { nodes, ttl_ms }) if is_odd => Self { nodes, ttl_ms, ..self.clone() },
            Some(_) | None => self.clone(),
        }
    }

    /// Returns the lock's configuration.
    pub(crate) fn config(&self) -> Result<Config, PlanError> {
        let quorum = Quorum::of(self.nodes.into()).map_err(illegal_shape)?;
        let ttl = Ttl::from_millis(self.ttl_ms.into()).map_err(illegal_shape)?;
        let drift =
            Drift::from_ppm(self.drift_ppm).ok_or_else(|| illegal_shape("drift above one half"))?;

        let mut config = Config::new(quorum, ttl)
            .and_then(|config| config.with_drift(drift))
            .and_then(|config| config.with_node_timeout(millis(self.node_timeout_ms)))
            .map_err(illegal_shape)?;
        if let Some(max_hold) = self.renewal_ms {
            config = config.with_renewal(Renewal::up_to(millis(max_hold)));
        }

        let retry = self.retries.policy().ok_or_else(|| illegal_shape("no attempt at all"))?;
        Ok(config.with_retry(retry))
    }

    /// Checks that the simulator can run this shape.
    pub(crate) fn validate(&self) -> Result<(), PlanError> {
        check_range("nodes", self.nodes.into(), MAX_NODES)?;
        check_range("clients", self.clients.into(), MAX_CLIENTS)?;
        check_range("resources", self.resources.into(), MAX_RESOURCES)?;
        check_range("horizon_ms", self.horizon_ms as usize, MAX_HORIZON_MS)?;
        if self.clocks.rate_ppm > MAX_RATE_PPM {
            return Err(PlanError::new(format!("rate_ppm is above {MAX_RATE_PPM}")));
        }
        if let Some(older) = self.older {
            check_range("older.nodes", older.nodes.into(), self.nodes.into())?;
        }

        // Check both the current settings and any older settings. Client 1 has the older ones, if
        // they exist.
        self.config()?;
        self.of_client(1).config()?;
        Ok(())
    }

    /// Returns ⌊n/2⌋ + 1, computed independently of the code under test.
    pub(crate) const fn majority(&self) -> usize {
        self.nodes as usize / 2 + 1
    }
}

impl Retries {
    /// Converts to the core's retry policy. Returns `None` if `max_attempts` is 0.
    fn policy(&self) -> Option<Retry> {
        let attempts = NonZeroU32::new(self.max_attempts)?;
        let policy = match self.wait_ms {
            Some(wait) => Retry::within(millis(wait)).with_max_attempts(attempts),
            None => Retry::attempts(attempts),
        };
        Some(policy.with_delays(millis(self.delay_min_ms), millis(self.delay_max_ms)))
    }
}

fn illegal_shape(reason: impl fmt::Display) -> PlanError {
    PlanError::new(format!("the shape is illegal: {reason}"))
}

fn millis(millis: u32) -> Duration {
    Duration::from_millis(millis.into())
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, clients, resources, horizon_ms, ttl_ms, node_timeout_ms, .. } = self;
        write!(f, "n{nodes} k{clients} r{resources}, ttl {ttl_ms} ms, node timeout ")?;
        write!(f, "{node_timeout_ms} ms, drift {} ppm", self.drift_ppm)?;
        write!(f, ", clocks ±{} ppm ±{} ms", self.clocks.rate_ppm, self.clocks.wall_skew_ms)?;

        let Network { latency_us, tail_permille, tail_ms, .. } = self.network;
        write!(f, ", latency {latency_us} µs")?;
        if tail_permille > 0 {
            write!(f, " ({tail_permille}‰ up to {tail_ms} ms)")?;
        }
        write!(f, ", loss {}‰", self.network.loss_permille)?;
        write!(f, ", twice {}‰", self.network.duplicate_permille)?;
        f.write_str(if self.network.ordered { ", ordered" } else { ", unordered" })?;

        f.write_str(if self.fenced { ", fenced" } else { ", no fence" })?;
        f.write_str(if self.queues { ", queues" } else { "" })?;
        if let Some(max_hold) = self.renewal_ms {
            write!(f, ", renewal up to {max_hold} ms")?;
        }
        if let Some(max_ttl) = self.restart_guard_ms {
            write!(f, ", restart guard {max_ttl} ms")?;
        }
        if let Some(Older { nodes, ttl_ms }) = self.older {
            write!(f, ", older clients know n{nodes} and ttl {ttl_ms} ms")?;
        }

        write!(f, ", {horizon_ms} ms")
    }
}

impl ResourceMode {
    /// Returns `true` if the resource checks the fence of a write (if `is_write`) or of a read.
    pub(crate) const fn checks_fence(self, is_write: bool) -> bool {
        match self {
            Self::Unfenced => false,
            Self::FencedWrites => is_write,
            Self::FencedReadsAndWrites => true,
        }
    }
}
