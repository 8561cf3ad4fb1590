//! The input of the model checker: how large a model is, and which invariants are checked in it.
//!
//! The search is exhaustive, so everything needs a bound: nodes, clients, calls and each kind of
//! fault. `presets` has the bounds that the project itself explores.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::{Config, ConfigError, Drift, Quorum, QuorumError, Retry, Ttl, TtlError};

use crate::check::{Invariant, Situation};

/// The maximum number of nodes in a model.
pub(crate) const MAX_NODES: usize = 5;
/// The maximum number of clients in a model.
pub(crate) const MAX_CLIENTS: usize = 3;

/// The value of `Bounds::quarantine_ticks` for a quarantine that never ends.
pub(crate) const FOREVER: u8 = u8::MAX;
/// The maximum number of grants whose fences a model remembers.
pub(crate) const MAX_GRANTS: usize = 6;

/// A tick is a millisecond, the resolution of Redis's clock.
pub(crate) const TICK_MS: u64 = 1;
pub(crate) const TICK_NANOS: u64 = TICK_MS * 1_000_000;
/// The protocol's fixed margin for drift; the model has no proportional margin. A key's ttl exceeds
/// the lease's validity by this much, and the model lets keys expire this much too early.
pub(crate) const MARGIN_MS: u64 = 2;

/// The size of a model. The search tries every order of the steps that these bounds allow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The number of nodes, 1 to 5.
    pub nodes: usize,
    /// The number of clients, 1 to 3.
    pub clients: usize,
    /// How often each client may call `acquire`.
    pub acquires: [u8; MAX_CLIENTS],
    /// The maximum number of attempts per `acquire`, for each client.
    pub tries: [u8; MAX_CLIENTS],
    /// How often each client may call `extend`.
    pub extensions: u8,
    /// The validity of a lease in ticks. In a timed model, a key lasts at least as long, unless it
    /// is released or lost in a crash.
    pub validity_ticks: u8,
    /// Whether clocks stay within their bounds, and whether timers may fire late.
    pub time: Time,
    /// The initial fence numbers and the proposals, if clients request fences.
    pub fences: Option<Fences>,
    /// The maximum number of node crashes. The same node may crash more than once.
    pub crashes: u8,
    /// The data that survives a crash.
    pub keep: Keep,
    /// For how many ticks a node does not vote after a crash. The protocol needs `validity_ticks`;
    /// `u8::MAX` means forever. An untimed model ignores this, and has no quarantine.
    pub quarantine_ticks: u8,
    /// How many requests may be delivered twice.
    pub requests_twice: u8,
    /// How many replies may be delivered twice.
    pub replies_twice: u8,
    /// How many errors the clients may get, in total, for commands that can still arrive.
    pub unknowns: u8,
    /// Whether waiters queue on the nodes, and can be notified at any time (R18 in
    /// `docs/protocol.md`).
    ///
    /// Every client starts in every queue, and a release reserves a free key for any waiter, or for
    /// no waiter. A client with several attempts may either listen for notifications or poll; both
    /// are explored.
    pub queues: bool,
    /// Whether a client may cancel a running `acquire`.
    pub cancels: bool,
    /// The state-space reductions to use. They do not change the verdict on Redlatch's lock, but
    /// some are unsound for planted bugs.
    pub reductions: Reductions,
    /// The invariants to check. A model can check I1 to I5 and I9 to I11.
    pub invariants: Vec<Invariant>,
}

/// The timing assumption of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// Clocks stay within their bounds: a key lives for `validity_ticks`, and may expire at any
    /// time after that. Timers fire on their tick, but a retry may begin at any time.
    Timed,
    /// Like `Timed`, but timers may fire arbitrarily late.
    TimedLate,
    /// No timing is assumed: any key may expire and any timer may fire at any moment.
    Untimed,
}

/// The initial fence numbers of nodes, and the fences that clients propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fences {
    /// The proposal of each client.
    pub proposals: [u64; MAX_CLIENTS],
    /// The initial fence number of each node.
    pub initial: [u64; MAX_NODES],
}

/// The data that survives the crash of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Keep {
    /// Everything. The node is still quarantined, as after any crash.
    All,
    /// The fence numbers, but not the keys.
    Fences,
    /// Nothing.
    Nothing,
}

/// Ways to shrink the state space by merging equivalent states and steps. Each can be switched off,
/// to check that it changes no verdict, or because it is unsound for a planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reductions {
    /// Nodes are interchangeable. This is unsound for planted bugs that depend on the order of
    /// nodes.
    pub nodes: bool,
    /// Clients are interchangeable.
    pub clients: bool,
    /// Replies without a visible effect get no step of their own. They are delivered together with
    /// the next reply that has a visible effect.
    pub lazy: bool,
    /// The model discards the state of a client that has no acquires left and no lease. Only its
    /// pending requests remain.
    pub retire: bool,
    /// The model drops no-op requests, which can change neither a node nor, through their reply, a
    /// client. It also drops rejections that the lock ignores.
    pub dead: bool,
}

impl Reductions {
    /// All reductions. Redlatch's lock is explored with these.
    pub const ALL: Self = Self { nodes: true, clients: true, lazy: true, retire: true, dead: true };
    /// No reductions.
    pub const NONE: Self =
        Self { nodes: false, clients: false, lazy: false, retire: false, dead: false };
    /// The reductions that are sound for any lock and any node.
    pub const CAUTIOUS: Self = Self { lazy: true, ..Self::NONE };
}

/// The invariants that the model can check. Only the simulator checks the remaining invariants,
/// which concern the lock's clock, its events, or the resource.
const MODELLED: [Invariant; 8] = [
    Invariant::Witness,
    Invariant::Mutex,
    Invariant::FenceUnique,
    Invariant::FenceOrder,
    Invariant::HoldOrder,
    Invariant::NoGhost,
    // The model checks only the untimed part of `Progress`: nodes never reject a client that has no
    // rivals.
    Invariant::Progress,
    Invariant::Termination,
];
/// The invariants about exclusion, which need clocks within bounds.
const EXCLUSION: [Invariant; 3] = [Invariant::Witness, Invariant::Mutex, Invariant::HoldOrder];
/// The invariants about fences, which need no clocks.
const FENCES: [Invariant; 2] = [Invariant::FenceUnique, Invariant::FenceOrder];

/// The error for invalid bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BoundsError {
    /// Too many or too few nodes or clients, or too many calls.
    Size,
    /// The validity or the number of attempts is zero, or a proposal is invalid.
    Empty,
    /// The model cannot check this invariant.
    Invariant(Invariant),
    /// The core rejected the configuration.
    Config(ConfigError),
}

impl fmt::Display for BoundsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Size => {
                write!(
                    f,
                    "a model has 1 to {MAX_NODES} nodes, 1 to {MAX_CLIENTS} clients and at most \
                     {MAX_GRANTS} calls of acquire"
                )
            }
            Self::Empty => f.write_str("a model needs a tick of validity and an attempt each"),
            Self::Invariant(invariant) => {
                write!(f, "{invariant} cannot be seen in a model; the simulator checks it")
            }
            Self::Config(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for BoundsError {}

impl From<ConfigError> for BoundsError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl From<QuorumError> for BoundsError {
    fn from(_: QuorumError) -> Self {
        Self::Size
    }
}

impl From<TtlError> for BoundsError {
    fn from(_: TtlError) -> Self {
        Self::Empty
    }
}

impl Bounds {
    /// Creates a timed model that checks exclusion. Each client has one attempt and two ticks of
    /// validity. The only fault is that messages may be arbitrarily late.
    #[must_use]
    pub fn exclusion(nodes: usize, clients: usize) -> Self {
        Self {
            nodes,
            clients,
            acquires: [1; MAX_CLIENTS],
            tries: [1; MAX_CLIENTS],
            extensions: 0,
            validity_ticks: 2,
            time: Time::Timed,
            fences: None,
            crashes: 0,
            keep: Keep::Fences,
            quarantine_ticks: 2,
            requests_twice: 0,
            replies_twice: 0,
            unknowns: 0,
            queues: false,
            cancels: true,
            reductions: Reductions::ALL,
            invariants: EXCLUSION.to_vec(),
        }
    }

    /// Creates an untimed model that checks fences, whatever clocks do. Each client has one
    /// attempt.
    #[must_use]
    pub fn fencing(nodes: usize, clients: usize) -> Self {
        Self {
            time: Time::Untimed,
            fences: Some(Fences::COUNTED),
            cancels: false,
            invariants: FENCES.to_vec(),
            ..Self::exclusion(nodes, clients)
        }
    }

    /// Returns the number of nodes that form a majority.
    pub(crate) const fn majority(&self) -> usize {
        self.nodes / 2 + 1
    }

    /// Returns the configuration of a client's lock. Also fails if the bounds include an invariant
    /// that a model cannot check.
    pub(crate) fn config(&self, client: usize) -> Result<Config, BoundsError> {
        if let Some(unsupported) =
            self.invariants.iter().find(|invariant| !MODELLED.contains(invariant))
        {
            return Err(BoundsError::Invariant(*unsupported));
        }

        let tries = NonZeroU32::new(self.tries[client].into()).ok_or(BoundsError::Empty)?;
        // Set drift and retry delays to zero: the search itself varies the clocks and the start of
        // a retry.
        let drift = Drift::from_ppm(0).ok_or(BoundsError::Empty)?;
        let retry = Retry::attempts(tries)
            .with_free_attempts(0)
            .with_delays(Duration::ZERO, Duration::ZERO);
        let validity_ms = u64::from(self.validity_ticks) * TICK_MS;
        let quorum = Quorum::of(self.nodes)?;
        let ttl = Ttl::from_millis(validity_ms + MARGIN_MS)?;

        let config = Config::new(quorum, ttl)?
            .with_drift(drift)?
            .with_node_timeout(Duration::from_millis(validity_ms))?
            .with_retry(retry);
        Ok(config)
    }

    pub(crate) fn has_valid_size(&self) -> bool {
        let acquires: usize = self.acquires.into_iter().take(self.clients).map(usize::from).sum();

        (1..=MAX_NODES).contains(&self.nodes)
            && (1..=MAX_CLIENTS).contains(&self.clients)
            && acquires <= MAX_GRANTS
    }

    /// Returns the situations that a search within these bounds must reach.
    pub(crate) fn expected_situations(&self) -> impl Iterator<Item = Situation> {
        let has_rivals = self.clients > 1;
        [
            (Situation::Granted, true),
            // Contention needs a writer. In models with readers, only the first client writes, so
            // expect contention only if that client may call `acquire`.
            (Situation::Contended, has_rivals && self.acquires[0] > 0),
            (Situation::Retried, self.tries[..self.clients].iter().any(|&tries| tries > 1)),
            // Rivals leave different fence numbers on the nodes. An acquire then needs a *seal*, a
            // second round that raises the nodes to one number.
            (Situation::Sealed, self.fences.is_some() && has_rivals),
            (Situation::Extended, self.extensions > 0),
            (Situation::Expired, self.time != Time::Untimed),
            (Situation::Reserved, self.queues),
            (Situation::NodeCrashed, self.crashes > 0),
            (Situation::Duplicated, self.requests_twice + self.replies_twice > 0),
        ]
        .into_iter()
        .filter_map(|(situation, is_expected)| is_expected.then_some(situation))
    }

    /// Describes the bounds in a few words, for a line of a report.
    #[must_use]
    pub fn name(&self) -> String {
        let mut parts = vec![format!("N{} K{}", self.nodes, self.clients)];

        let clients = ..self.clients;
        if self.acquires[clients].iter().any(|&acquires| acquires != 1) {
            parts.push(format!("acquires {:?}", &self.acquires[clients]));
        }
        if self.tries[clients].iter().any(|&tries| tries != 1) {
            parts.push(format!("attempts {:?}", &self.tries[clients]));
        }
        if self.queues {
            parts.push("queues".to_owned());
        }

        match self.time {
            Time::Timed => parts.push(format!("validity {}", self.validity_ticks)),
            Time::TimedLate => parts.push(format!("validity {}, late", self.validity_ticks)),
            Time::Untimed => parts.push("untimed".to_owned()),
        }
        if let Some(fences) = &self.fences {
            let initial = &fences.initial[..self.nodes];
            match initial.iter().all(|number| *number == 0) {
                true => parts.push("fence".to_owned()),
                false => parts.push(format!("fence from {initial:?}")),
            }
        }

        if self.crashes > 0 && self.keep != Keep::Fences {
            parts.push(format!("keep {:?}", self.keep).to_lowercase());
        }
        let counts = [
            (self.extensions, "ext"),
            (self.crashes, "crash"),
            (self.requests_twice, "dup"),
            (self.replies_twice, "dup reply"),
            (self.unknowns, "unknown"),
        ];
        for (count, name) in counts {
            if count > 0 {
                parts.push(format!("{name} {count}"));
            }
        }

        parts.join(", ")
    }
}

impl Fences {
    /// All nodes start without a fence number and all clients propose 1, so fences count up from 1.
    pub const COUNTED: Self = Self { proposals: [1; MAX_CLIENTS], initial: [0; MAX_NODES] };
}
