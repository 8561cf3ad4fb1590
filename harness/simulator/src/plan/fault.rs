//! Faults: what can go wrong, and which tier can inject it.
//!
//! All tiers share these descriptions, and each has its own code to inject them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::plan::PlanError;

/// A fault with its target and its time. It ends at the latest at `Shape::horizon_ms`, when all
/// faults end. A fault whose target does not exist does nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// The start of the fault, in microseconds of true time.
    pub at_us: u64,
    /// The duration of the fault, in microseconds. An instantaneous fault ignores it.
    pub for_us: u64,
    /// The target.
    #[serde(alias = "who")]
    pub target: Target,
    /// The kind.
    pub kind: FaultKind,
}

/// The target of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The node, or all its links.
    Node(u8),
    /// The client, or all its links.
    Client(u8),
    /// The link between a client and a node. Faults of processes and clocks ignore this target.
    Link(u8, u8),
    /// Every node, client and link.
    All,
}

impl Target {
    /// Returns whether the fault targets this node itself.
    #[must_use]
    pub fn is_node(self, node: usize) -> bool {
        match self {
            Self::Node(target) => usize::from(target) == node,
            Self::All => true,
            Self::Client(_) | Self::Link(..) => false,
        }
    }

    /// Returns whether the fault targets this client itself.
    #[must_use]
    pub fn is_client(self, client: usize) -> bool {
        match self {
            Self::Client(target) => usize::from(target) == client,
            Self::All => true,
            Self::Node(_) | Self::Link(..) => false,
        }
    }

    /// Returns whether the fault affects the link between `client` and `node`.
    #[must_use]
    pub fn is_link(self, client: usize, node: usize) -> bool {
        match self {
            Self::Link(from, to) => usize::from(from) == client && usize::from(to) == node,
            Self::Node(_) | Self::Client(_) | Self::All => {
                self.is_node(node) || self.is_client(client)
            }
        }
    }
}

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FaultKind {
    /// The process crashes, and restarts when the fault ends. A client loses all its state.
    Crash {
        /// The data that a node still has when it is started again.
        keep: Keep,
    },
    /// The process does not run. Its clock keeps running, and messages to it are queued.
    Pause,
    /// The machine sleeps, and the clock that measures leases stops during the sleep.
    Suspend,
    /// Messages are blocked; some are lost, and the others arrive when the fault ends.
    Cut {
        /// The direction of the blocked messages.
        direction: Direction,
    },
    /// The network splits in two, and clients reach only the nodes on their side. Bit i of a mask
    /// stands for node or client i.
    Split {
        /// A bit mask of the nodes on one side.
        nodes: u8,
        /// A bit mask of the clients on the same side.
        clients: u8,
    },
    /// Like `Split`, but clients on both sides reach one common node.
    Bridge {
        /// A bit mask of the nodes on one side.
        nodes: u8,
        /// A bit mask of the clients on the same side.
        clients: u8,
        /// The node that all clients can reach.
        node: u8,
    },
    /// Each client reaches a different majority: client c's majority begins at node c + `first`.
    MajoritiesRing {
        /// The first node of client 0's majority.
        first: u8,
    },
    /// Each message is delayed.
    Slow {
        /// The extra delay, in microseconds.
        by_us: u32,
    },
    /// Messages are lost.
    Loss {
        /// The share of messages that are lost, in thousandths.
        permille: u16,
    },
    /// Messages arrive twice.
    Duplicate {
        /// The share of messages that arrive twice, in thousandths.
        permille: u16,
    },
    /// Each message gets a random extra delay, so messages can overtake each other.
    Reorder {
        /// The maximum extra delay, in microseconds.
        by_us: u32,
    },
    /// The clock runs at another rate.
    Rate {
        /// The drift in parts per million; negative if the clock is slow.
        ppm: i32,
    },
    /// The clock jumps, once.
    Jump {
        /// The size of the jump in microseconds; negative for a jump back.
        by_us: i64,
    },
    /// The clock stops, but the process keeps running.
    Freeze,
    /// A client's wall clock, from which it derives its proposed fence, is off. For a real client,
    /// the offset lasts for the whole run.
    WallSkew {
        /// The offset in microseconds; negative if the clock is behind.
        by_us: i64,
    },
    /// The node evicts its lock keys, once.
    Evict,
    /// The node loses all data, once, and keeps running.
    Flush,
    /// The node is replaced by a replica that stopped replicating when the fault began.
    Failover,
    /// Scripts stop half-way.
    HalfScripts {
        /// The share of scripts that stop half-way, in thousandths.
        permille: u16,
    },
    /// The node's script cache is flushed repeatedly.
    #[serde(alias = "scripts_forgotten")]
    ForgetScripts,
    /// The node becomes a replica: it keeps its data, and replies to each write with an error.
    ReadOnly,
    /// Connections are reset, and new connections are refused. In the simulator, the node denies
    /// access: it replies to each command with an error.
    #[serde(alias = "refused")]
    Refuse,
    /// The next command that names a lock's key is held back until the fault ends.
    HoldRequest {
        /// Whether the connection is reset, so that the client's next command overtakes it.
        reset: bool,
    },
    /// The node runs the next command that names a lock's key, but the client gets no reply on this
    /// connection any more.
    #[serde(alias = "reply_lost")]
    DropReply,
    /// The node runs the next command that names a lock's key, and then the connection is reset.
    #[serde(alias = "reset_after")]
    ResetReply,
    /// Another program holds the first resource's key on this node, until client 0 has been granted
    /// the lock by other nodes.
    #[serde(alias = "occupied")]
    OccupyKey,
}

/// Where a fault can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// The simulator, in virtual time.
    Simulator,
    /// Embedded nodes, which the demo uses.
    Embedded,
    /// Real servers behind a proxy.
    Live,
}

impl Tier {
    /// Checks that this tier can inject a fault of `kind`.
    ///
    /// # Errors
    /// [`PlanError`] if it cannot.
    pub fn check(self, kind: FaultKind) -> Result<(), PlanError> {
        if kind.tiers().contains(&self) {
            return Ok(());
        }

        let tier = match self {
            Self::Simulator => "the simulator",
            Self::Embedded => "an embedded node",
            Self::Live => "the live harness",
        };
        Err(PlanError::new(format!("{tier} cannot inject this fault: {kind}")))
    }
}

/// The effect of a fault on its target while it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The target is paused, and resumes where it was when the fault ends.
    Stops,
    /// The fault is instantaneous.
    Moment,
    /// The target stays affected until the fault ends: a link stays slow, or a crashed process
    /// stays down.
    Lasts,
}

/// The data that survives the crash of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keep {
    /// Every write that the node acknowledged.
    All,
    /// The data of the node's last sync to disk.
    Synced,
    /// Nothing.
    Nothing,
}

/// The direction of the messages that a cut blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Requests and replies.
    Both,
    /// Messages to the node.
    Requests,
    /// Messages from the node.
    Replies,
}

impl FaultKind {
    /// Returns the tiers that can inject this fault.
    const fn tiers(&self) -> &'static [Tier] {
        use Tier::{Embedded, Live, Simulator};
        match self {
            Self::Crash { .. }
            | Self::Pause
            | Self::Cut { .. }
            | Self::Slow { .. }
            | Self::Rate { .. }
            | Self::Jump { .. }
            | Self::Evict
            | Self::Flush => &[Simulator, Embedded, Live],
            Self::Duplicate { .. } | Self::Failover | Self::Refuse | Self::WallSkew { .. } => {
                &[Simulator, Live]
            }
            Self::Suspend
            | Self::Split { .. }
            | Self::Bridge { .. }
            | Self::MajoritiesRing { .. }
            | Self::Loss { .. }
            | Self::Reorder { .. }
            | Self::Freeze
            | Self::HalfScripts { .. } => &[Simulator],
            Self::ForgetScripts
            | Self::ReadOnly
            | Self::HoldRequest { .. }
            | Self::DropReply
            | Self::ResetReply
            | Self::OccupyKey => &[Live],
        }
    }

    /// Returns the fault's name, without any numbers.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Crash { keep: Keep::All } => "crash",
            Self::Crash { keep: Keep::Synced } => "crash, back to the last sync",
            Self::Crash { keep: Keep::Nothing } => "crash, all lost",
            Self::Pause => "pause",
            Self::Suspend => "suspend, clock and all",
            Self::Cut { direction: Direction::Both } => "cut off",
            Self::Cut { direction: Direction::Requests } => "requests cut off",
            Self::Cut { direction: Direction::Replies } => "replies cut off",
            Self::Split { .. } => "split",
            Self::Bridge { .. } => "split, with a bridge",
            Self::MajoritiesRing { .. } => "ring of majorities",
            Self::Slow { .. } => "slow",
            Self::Loss { .. } => "messages lost",
            Self::Duplicate { .. } => "messages arrive twice",
            Self::Reorder { .. } => "messages reordered",
            Self::Rate { .. } => "clock too fast or too slow",
            Self::Jump { .. } => "clock jumps",
            Self::Freeze => "clock stands still",
            Self::WallSkew { .. } => "wall clock off",
            Self::Evict => "keys evicted",
            Self::Flush => "flushed",
            Self::Failover => "replaced by a replica that lagged",
            Self::HalfScripts { .. } => "scripts stop half-way",
            Self::ForgetScripts => "scripts forgotten",
            Self::ReadOnly => "read-only",
            Self::Refuse => "connections refused",
            Self::HoldRequest { reset: true } => "a command is overtaken",
            Self::HoldRequest { reset: false } => "a command is late",
            Self::DropReply => "a reply is lost",
            Self::ResetReply => "connection reset after a request",
            Self::OccupyKey => "key held by another program",
        }
    }

    /// Returns the fault's effect on its target.
    pub(crate) const fn effect(&self) -> Effect {
        if matches!(self, Self::Pause | Self::Suspend) {
            Effect::Stops
        } else if matches!(self, Self::Jump { .. } | Self::Evict | Self::Flush) {
            Effect::Moment
        } else {
            Effect::Lasts
        }
    }

    /// Returns whether the fault is instantaneous, so that its duration is ignored.
    #[must_use]
    pub fn is_instant(&self) -> bool {
        self.effect() == Effect::Moment
    }

    /// Returns whether the fault acts on links between clients and nodes.
    #[must_use]
    pub const fn affects_links(&self) -> bool {
        matches!(
            self,
            Self::Cut { .. }
                | Self::Split { .. }
                | Self::Bridge { .. }
                | Self::MajoritiesRing { .. }
                | Self::Slow { .. }
                | Self::Loss { .. }
                | Self::Duplicate { .. }
                | Self::Reorder { .. }
        )
    }

    /// Returns whether the fault makes a node lose data that it has acknowledged.
    pub(crate) const fn loses_data(&self) -> bool {
        matches!(
            self,
            Self::Crash { keep: Keep::Synced | Keep::Nothing }
                | Self::Evict
                | Self::Flush
                | Self::Failover
        )
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "n{node}"),
            Self::Client(client) => write!(f, "c{client}"),
            Self::Link(client, node) => write!(f, "c{client}–n{node}"),
            Self::All => f.write_str("all"),
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: i64| us as f64 / 1e3;
        match *self {
            Self::Split { nodes, clients } => {
                write!(f, "split, nodes {nodes:#b} with clients {clients:#b}")
            }
            Self::Bridge { nodes, clients, node } => {
                write!(f, "split, nodes {nodes:#b} with clients {clients:#b}, bridged by n{node}")
            }
            Self::MajoritiesRing { first } => write!(f, "ring of majorities from n{first}"),
            Self::Slow { by_us } => write!(f, "slow by {} ms", ms(by_us.into())),
            Self::Loss { permille } => write!(f, "{permille}‰ lost"),
            Self::Duplicate { permille: 1_000 } => f.write_str("everything arrives twice"),
            Self::Duplicate { permille } => write!(f, "{permille}‰ twice"),
            Self::Reorder { by_us } => write!(f, "reordered by up to {} ms", ms(by_us.into())),
            Self::Rate { ppm } => write!(f, "clock {:+} %", f64::from(ppm) / 1e4),
            Self::Jump { by_us } => write!(f, "clock jumps by {:+} ms", ms(by_us)),
            Self::WallSkew { by_us } => write!(f, "wall clock off by {:+} ms", ms(by_us)),
            Self::HalfScripts { permille } => write!(f, "{permille}‰ of scripts stop half-way"),
            Self::Crash { .. }
            | Self::Pause
            | Self::Suspend
            | Self::Cut { .. }
            | Self::Freeze
            | Self::Evict
            | Self::Flush
            | Self::Failover
            | Self::ForgetScripts
            | Self::ReadOnly
            | Self::Refuse
            | Self::HoldRequest { .. }
            | Self::DropReply
            | Self::ResetReply
            | Self::OccupyKey => f.write_str(self.name()),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: u64| format!("{}.{:03}", us / 1_000, us % 1_000);

        write!(f, "{:>10} ms  {}: {}", ms(self.at_us), self.target, self.kind)?;
        if !self.kind.is_instant() {
            write!(f, " for {} ms", ms(self.for_us))?;
        }
        Ok(())
    }
}
