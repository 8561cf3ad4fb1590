//! The record of a run, for [`judge`](super::judge).
//!
//! A record says what the clients did (`Acquire`, and `Hold` if they got the lock), what the nodes
//! stored meanwhile (`KeyState`), and when the faults were active (`FaultRecord`). Runs on real
//! servers and in the simulator produce the same kind of record, so one judge serves both.
//!
//! All times are measured on one clock, from the start of the run, which is called its *origin*.
//! The times of one lock usually come in this order:
//!
//! | field | event |
//! | --- | --- |
//! | `Acquire::requested_at` | the client starts to acquire the lock |
//! | `Hold::majority_at` | a majority of nodes has replied |
//! | `Hold::at` | the harness reads the client's report of the grant |
//! | `Hold::release_requested_at` | the client starts to release the lock |
//! | `Hold::released` | the release has returned |
//! | `Hold::until` | the lock would have expired |

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::adapter::{Ability, FailureKind};
use crate::history::{Event, Process, What};

/// The record of one run, on real servers or in the simulator.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// How many nodes the clients used.
    pub nodes: usize,
    /// How many clients there were.
    pub clients: usize,
    /// The time to live of a lock.
    pub ttl: Duration,
    /// The maximum lifetime of a key. It exceeds the ttl if a node's clock is slow.
    pub max_key_lifetime: Duration,
    /// The interval in which a healthy majority had to grant locks. `None` if no grants were
    /// required.
    pub progress_window: Option<Range<Duration>>,
    /// The interval in which no client could reach a majority. `None` if there was no outage.
    pub outage: Option<Range<Duration>>,
    /// The interval in which node 0 restarted empty, if the clients had to keep exclusion across
    /// that restart without a restart guard.
    pub restart: Option<Range<Duration>>,
    /// The abilities that the client claims beyond acquire and release, and uses in this run.
    pub caps: Vec<Ability>,
    /// All acquires, ordered by client and then by start time.
    pub acquires: Vec<Acquire>,
    /// The intervals in which the state of a key is certain. Outside them, it is unknown.
    pub kept: Vec<KeyState>,
    /// The nodes on which a deleted key may reappear, because they restore old data or run a
    /// delayed command.
    pub restored: Vec<usize>,
    /// The events of clients, resources and faults, in order of time.
    pub events: Vec<Event>,
    /// The faults, in the order of the plan.
    pub faults: Vec<FaultRecord>,
    /// The pauses of clients, each as the client's index and the interval.
    pub pauses: Vec<(usize, Range<Duration>)>,
    /// The intervals in which the harness was not scheduled, and so read replies late.
    pub stalls: Vec<Range<Duration>>,
    /// The final acquires after all faults had ended, each of which had to be granted.
    pub demands: Vec<Demand>,
    /// When the run ended.
    pub ended: Duration,
}

impl Record {
    /// Returns how many nodes are a majority.
    #[must_use]
    pub const fn majority(&self) -> usize {
        self.nodes / 2 + 1
    }

    /// Returns whether the client claims `ability`.
    #[must_use]
    pub fn can(&self, ability: Ability) -> bool {
        self.caps.contains(&ability)
    }

    /// Returns when the client's process died, whether a fault killed it or it crashed.
    #[must_use]
    pub fn killed(&self, client: usize) -> Option<Duration> {
        let is_crash =
            |event: &&Event| event.process == client_of(client) && event.what == What::Crashed;
        self.events.iter().find(is_crash).map(|event| Duration::from_nanos(event.time))
    }

    /// Returns the interval in which a healthy majority had to grant locks, if there is one.
    pub(super) const fn progress_window(&self) -> Option<&Range<Duration>> {
        self.progress_window.as_ref()
    }

    /// Drops the requirement that locks are granted during the faults.
    pub(super) const fn waive_progress(&mut self) {
        self.progress_window = None;
    }

    /// Returns when the last fault ended, or zero if there was none.
    pub(super) fn faults_ended_at(&self) -> Duration {
        self.faults.iter().filter_map(|fault| fault.ended).max().unwrap_or_default()
    }

    /// Returns the acquires that were granted, each with its hold.
    pub(super) fn holds(&self) -> impl Iterator<Item = (&Acquire, &Hold)> {
        self.acquires.iter().filter_map(|acquire| {
            let End::Granted(hold) = &acquire.end else { return None };
            Some((acquire, hold))
        })
    }

    /// Returns the observed states of all keys on `node`.
    pub(super) fn key_states(&self, node: usize) -> impl Iterator<Item = &KeyState> + Clone {
        self.kept.iter().filter(move |state| state.node == node)
    }

    /// Counts the nodes on which some observed state of a key satisfies `predicate`.
    pub(super) fn count_nodes_with(&self, predicate: impl Fn(&KeyState) -> bool) -> usize {
        (0..self.nodes).filter(|node| self.key_states(*node).any(&predicate)).count()
    }

    /// Returns the intervals in which a fault paused `client`.
    pub(super) fn pauses_of(&self, client: usize) -> impl Iterator<Item = &Range<Duration>> {
        self.pauses.iter().filter(move |(paused, _)| *paused == client).map(|(_, pause)| pause)
    }
}

/// An acquire, and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Acquire {
    /// The client.
    pub client: usize,
    /// The acquire's sequence number within its client, starting at 1.
    pub number: u32,
    /// The resource.
    pub resource: usize,
    /// When the acquire started.
    pub requested_at: Duration,
    /// The outcome.
    pub end: End,
}

impl Acquire {
    /// Returns when the call ended, whatever its outcome.
    pub(super) const fn ended_at(&self) -> Duration {
        match &self.end {
            End::Granted(hold) => hold.at,
            End::Rejected { at, .. } | End::Hung(at) | End::Killed(at) => *at,
        }
    }
}

/// The outcome of an acquire.
#[derive(Clone, Debug, PartialEq)]
pub enum End {
    /// The lock was granted.
    Granted(Hold),
    /// The lock was not granted.
    Rejected {
        /// When the client reported the failure.
        at: Duration,
        /// The kind of the failure.
        kind: FailureKind,
        /// The client's error message.
        text: String,
    },
    /// The acquire was still pending at this deadline.
    Hung(Duration),
    /// The client was killed at this time, during the acquire.
    Killed(Duration),
}

/// A lock that a client held.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hold {
    /// When the harness read the client's report of the grant.
    pub at: Duration,
    /// The end of the validity that the client reported with the grant, counted from `at`.
    pub until: Duration,
    /// When a majority had replied, if known. The client cannot have reported the grant earlier.
    pub majority_at: Option<Duration>,
    /// The lock's fencing token, if any.
    pub fence: Option<u64>,
    /// The extensions that were requested.
    pub extensions: Vec<Extension>,
    /// When the client reported the lock as lost. `None` if it never did.
    pub lost: Option<Duration>,
    /// When the release started, if it did. From then on, the client does not rely on the lock.
    pub release_requested_at: Option<Duration>,
    /// When the release ended, and whether the client reported success.
    pub released: Option<(Duration, bool)>,
    /// An operation that did not end by its deadline: its name and the deadline.
    pub hung: Option<(&'static str, Duration)>,
}

impl Hold {
    /// Returns the latest end of the validity, including extensions and ignoring any release.
    #[must_use]
    pub fn max_until(&self) -> Duration {
        let extended = self.extensions.iter().filter_map(|extension| extension.until);
        extended.fold(self.until, Duration::max)
    }

    /// Returns when the lock expired or its release started, whichever came first.
    pub(super) fn held_until(&self) -> Duration {
        self.max_until().min(self.release_requested_at.unwrap_or(Duration::MAX))
    }
}

/// An extension of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extension {
    /// When the extension started.
    pub requested_at: Duration,
    /// When the harness read the client's report of the result.
    pub at: Duration,
    /// The new end of the validity. `None` if the extension failed.
    pub until: Option<Duration>,
    /// When a majority had replied, if known. See [`Hold::majority_at`].
    pub majority_at: Option<Duration>,
}

impl Extension {
    pub(super) const fn has_succeeded(&self) -> bool {
        self.until.is_some()
    }
}

/// An interval in which the lock key of one resource on one node certainly had the same content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// The node.
    pub node: usize,
    /// The resource.
    pub resource: usize,
    /// The interval in which the key certainly had this content.
    pub during: Range<Duration>,
    /// The key's content.
    pub content: Content,
}

impl KeyState {
    /// Whether this acquire has set the key, as opposed to another client or an earlier acquire.
    pub(super) const fn is_key_of(&self, owner: &Acquire) -> bool {
        let Content::Key { client, acquire, .. } = self.content else { return false };
        client == owner.client && acquire == owner.number
    }
}

/// The content of a node's key for a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// No key: the next client can lock it.
    Free,
    /// The restart guard keeps the node from granting any lock, regardless of its keys.
    Withheld,
    /// The key of an acquire.
    Key {
        /// The client.
        client: usize,
        /// The number of the client's acquire.
        acquire: u32,
        /// When the node had run the last command with this key's token.
        last: Duration,
    },
    /// A key that keeps a released lock for the next waiter (rule R18 of the protocol).
    Reserved {
        /// The waiting client for which the lock is reserved.
        client: usize,
    },
    /// The key of another program.
    Foreign,
}

/// A fault, as it was injected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultRecord {
    /// When the fault began. `None` if it was never triggered.
    pub began: Option<Duration>,
    /// When the fault ended. `None` if it was never triggered.
    pub ended: Option<Duration>,
    /// A description of the fault's effect. `None` if no effect was observed.
    pub evidence: Option<String>,
    /// The error, if injecting the fault failed.
    pub error: Option<String>,
}

/// One of the final acquires of a run. It must be granted by its deadline, because all faults have
/// ended and no client holds the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The client that requested the lock.
    pub client: usize,
    /// The resource.
    pub resource: usize,
    /// When the client started to acquire the lock.
    pub requested_at: Duration,
    /// The deadline for the grant.
    pub due: Duration,
    /// When the lock was granted. `None` if it never was.
    pub granted: Option<Duration>,
    /// The client's last error message. Empty if no acquire failed.
    pub last: String,
}

/// Collects the events of a run as they happen, from all threads.
#[derive(Debug)]
pub(super) struct Recorder {
    origin: Instant,
    events: Mutex<Vec<Event>>,
}

impl Recorder {
    pub(super) const fn new(origin: Instant) -> Self {
        Self { origin, events: Mutex::new(Vec::new()) }
    }

    /// Returns the time since the run's origin.
    pub(super) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Returns `at` as a time since the run's origin.
    pub(super) fn since(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.origin)
    }

    /// Converts a time since the run's origin to an `Instant`.
    pub(super) fn instant(&self, at: Duration) -> Instant {
        self.origin + at
    }

    /// Records that `what` happened to a client, node or resource at the time `at`.
    pub(super) fn note(&self, at: Duration, process: Process, what: What) {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        events.push(Event { time: nanos(at), process, what });
    }

    /// Returns all events recorded so far, in order of time.
    pub(super) fn events(&self) -> Vec<Event> {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner).clone();
        events.sort_by_key(|event| event.time);
        events
    }
}

/// Converts a time to nanoseconds, the unit of histories.
pub(super) fn nanos(at: Duration) -> u64 {
    u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts the index of a client, node or resource to the type that histories use.
pub(super) fn history_index(index: usize) -> u8 {
    u8::try_from(index).unwrap_or(u8::MAX)
}

/// Returns the process by which events refer to this client.
pub(super) fn client_of(index: usize) -> Process {
    Process::Client(history_index(index))
}
