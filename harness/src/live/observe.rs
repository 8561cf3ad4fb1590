//! Observes the keys of each node over time.
//!
//! A client may believe that it holds a lock whose keys are gone. To find that out, a [`Watch`]
//! polls the nodes directly during a run, and records each change of a key as a [`Sighting`].
//!
//! A sighting has three times, since polling cannot tell exactly when the key changed:
//!
//! ```text
//!               previous poll sent    this poll sent    its reply arrives
//!               `since`               `at`              `until`
//! == old state =|---------------------|-----------------|= new state ==>
//! ```

mod commands;
mod poller;

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use self::commands::{auth_command, poll_command};
use self::poller::{Poller, WatchedKey};
use super::host::Host;
use super::node::Node;

/// How much two readings of the same expiry may differ, since Redis counts whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// Whether the clients use Redlatch's restart guard, which can stop a reachable node from voting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// A node that may have lost its data grants no lock until its waiting time has passed.
    On,
    /// Any node that does not have the key grants the lock.
    Off,
}

/// Polls keys on all nodes, over direct connections, about every millisecond.
///
/// It runs on a separate thread, and a hung node does not delay the polls of other nodes. For what
/// happened between two polls, see the command log of the [`Network`](super::network::Network).
#[derive(Debug)]
pub struct Watch {
    sightings: Arc<Mutex<Vec<Sighting>>>,
    /// For each node, the send times of the polls that it answered.
    looks: Arc<Mutex<Vec<Vec<Duration>>>>,
    /// The thread that runs the polls. Dropping it stops the polling.
    host: Arc<Host>,
}

impl Watch {
    /// Starts polling `keys`. Times are counted from `origin`.
    ///
    /// # Errors
    ///
    /// If the thread cannot be started.
    pub fn start(
        nodes: &[Arc<dyn Node>],
        keys: Vec<String>,
        origin: Instant,
        guard: Guard,
    ) -> io::Result<Self> {
        Self::start_in(nodes, &[], &keys, origin, guard)
    }

    /// Like `start`, but reads each key from the database with the same index in `databases`. If
    /// that is empty, all keys are in the default database.
    pub(super) fn start_in(
        nodes: &[Arc<dyn Node>],
        databases: &[u32],
        keys: &[String],
        origin: Instant,
        guard: Guard,
    ) -> io::Result<Self> {
        let host = Host::start("watch")?;
        let sightings = Arc::default();
        let poll_times = Arc::new(Mutex::new(vec![Vec::new(); nodes.len()]));

        for (index, node) in nodes.iter().enumerate() {
            let poller = Poller {
                node: index,
                addr: node.addr(),
                auth_command: auth_command(&node.url()),
                poll_command: poll_command(databases, keys),
                guard,
                origin,
                keys: vec![WatchedKey::default(); keys.len()],
                sightings: Arc::clone(&sightings),
                poll_times: Arc::clone(&poll_times),
            };
            host.spawn(poller.run());
        }
        Ok(Self { sightings, looks: poll_times, host })
    }

    /// Returns the changes so far, in the order in which they were seen.
    #[must_use]
    pub fn sightings(&self) -> Vec<Sighting> {
        let mut sightings = self.sightings.lock().unwrap_or_else(PoisonError::into_inner).clone();
        sightings.sort_by_key(|sighting| sighting.until);
        sightings
    }

    /// Returns the send times of the polls that each node answered. A change that is undone between
    /// two polls leaves no sighting.
    #[must_use]
    pub fn looks(&self) -> Vec<Vec<Duration>> {
        self.looks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops polling, and returns the changes in the order in which they were seen.
    #[must_use]
    pub fn stop(self) -> Vec<Sighting> {
        let Self { sightings, host, .. } = self;
        // This ends the polls.
        drop(host);
        let mut sightings =
            std::mem::take(&mut *sightings.lock().unwrap_or_else(PoisonError::into_inner));
        sightings.sort_by_key(|sighting| sighting.until);
        sightings
    }
}

/// An observed change of one key on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// The index of the node.
    pub node: usize,
    /// The index of the key.
    pub key: usize,
    /// When the poll was sent. The node read the key between this time and `until`.
    pub at: Duration,
    /// When the reply arrived, or the node was found unreachable.
    pub until: Duration,
    /// When the previous poll was sent. The previous observation held at least until then.
    pub since: Duration,
    /// The observation.
    pub seen: Seen,
}

/// The state of a key on a node.
#[derive(Clone, PartialEq, Eq)]
pub enum Seen {
    /// The key does not exist, so any client can lock it.
    Nobody,
    /// Redlatch's restart guard keeps the node from voting, whatever the key holds.
    Withheld,
    /// A value: the token of the holder.
    Value {
        /// The token, cut off after 256 bytes.
        value: Vec<u8>,
        /// The key's remaining ttl. `None` if it never expires.
        remaining: Option<Duration>,
    },
    /// The node did not answer.
    Unreachable,
}

impl Seen {
    pub(super) fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Value { value, .. } => Some(value),
            Self::Nobody | Self::Withheld | Self::Unreachable => None,
        }
    }
}

/// Omits the token, which is secret.
impl fmt::Debug for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nobody => f.write_str("Nobody"),
            Self::Withheld => f.write_str("Withheld"),
            Self::Value { value, remaining } => {
                write!(f, "Value({} bytes, {remaining:?} left)", value.len())
            }
            Self::Unreachable => f.write_str("Unreachable"),
        }
    }
}

impl Sighting {
    /// Returns whether `later` shows the same state with the same expiry. A remaining ttl that just
    /// counts down is not a change, but an extension is.
    fn is_same_as(&self, later: &Self) -> bool {
        // Unless both keys have a ttl, no countdown has to be allowed for.
        let (Some(expiry), Some(later_expiry)) = (self.expiry(), later.expiry()) else {
            return self.seen == later.seen;
        };

        // Each expiry is known only as a range, so the two may be equal if the ranges overlap.
        let may_be_same_expiry =
            later_expiry.start <= expiry.end && expiry.start <= later_expiry.end;
        self.seen.value() == later.seen.value() && may_be_same_expiry
    }

    /// Returns the earliest and the latest time at which the key may expire, if it has a ttl.
    fn expiry(&self) -> Option<Range<Duration>> {
        let Seen::Value { remaining: Some(remaining), .. } = self.seen else { return None };
        Some(self.at + remaining..self.until + remaining + ROUNDING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_is_a_change_but_a_ttl_that_counts_down_is_not() {
        let ms = Duration::from_millis;
        let seen = |at: u64, left: u64, token: &str| Sighting {
            node: 0,
            key: 0,
            at: ms(at),
            until: ms(at + 1),
            since: ms(at - 1),
            seen: Seen::Value { value: token.into(), remaining: Some(ms(left)) },
        };
        let first = seen(100, 1_000, "a");
        for (later, is_change) in [
            (seen(200, 900, "a"), false),
            (seen(200, 897, "a"), false),
            (seen(200, 903, "a"), false),
            (seen(200, 904, "a"), true),
            (seen(200, 896, "a"), true),
            (seen(200, 950, "a"), true),
            (seen(200, 800, "a"), true),
            (seen(200, 900, "b"), true),
            (Sighting { seen: Seen::Nobody, ..seen(200, 0, "") }, true),
        ] {
            assert_eq!(!first.is_same_as(&later), is_change, "{later:?}");
        }
    }
}
