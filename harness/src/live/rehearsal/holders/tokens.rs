//! Reconstructs the life of each lock token in a program that `redlatch-harness rehearse` has run.
//!
//! A *token* is the unique value that a holder stores in the key of its lock. The *sightings*, the
//! changes of keys that polling has found, show when each node had it. The log of Redis commands
//! shows who sent it, and when it was released.
//!
//! A hold begins when a majority has the token. Its end has to be guessed, since a release can be
//! any script. So that no correct program is blamed for two holders, the earliest of these counts:
//!
//! - The token expires.
//! - The holder sends a command, during which the token vanishes from a node.
//! - The holder sends its last command with the token. If none follows the grant, the first removal
//!   from a node counts instead.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use super::values::{self, StoredValue};
use crate::live::observe::Sighting;
use crate::live::proxy::{Command, LoggedCommand};

/// A value in the key of a lock, with the commands that have used it.
pub(super) struct Token<'a> {
    /// The value, and when the nodes had it.
    pub(super) stored: StoredValue<'a>,
    /// The part of the value that appears in commands. For a Redis hash, that is the first field.
    pub(super) argument: &'a [u8],
    /// The commands that contain both the token and its key.
    pub(super) commands: Vec<&'a LoggedCommand>,
}

/// A connection of the program to a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Connection {
    node: usize,
    number: usize,
}

/// Returns all tokens that were seen in `keys`, in the order in which they appeared.
pub(super) fn collect<'a>(
    keys: &[String],
    sightings: &'a [Sighting],
    log: &'a [LoggedCommand],
) -> Vec<Token<'a>> {
    let mut commands_by_argument: HashMap<&[u8], Vec<&LoggedCommand>> = HashMap::new();
    for logged in log {
        for argument in logged.command.args() {
            commands_by_argument.entry(argument).or_default().push(logged);
        }
    }

    let mut tokens = Vec::new();
    for stored in values::from_sightings(sightings) {
        // A value that no command contains is probably a Redis hash with the token as a field.
        let argument = if commands_by_argument.contains_key(stored.value) {
            stored.value
        } else {
            hash_entries(stored.value).next().unwrap_or_default()
        };

        // A token may be the id of a job, which commands for other keys have too.
        let key = &keys[stored.key_index];
        let mut commands = commands_by_argument.get(argument).cloned().unwrap_or_default();
        commands.retain(|logged| names_key(&logged.command, key));

        tokens.push(Token { stored, argument, commands });
    }
    tokens
}

impl Token<'_> {
    /// Returns when the first node had the token. Every stored value has appeared at least once.
    pub(super) fn first_seen(&self) -> Duration {
        self.stored.appearances[0].at
    }

    /// Returns a connection that sent the token. Choosing the lowest gives the same one for all
    /// tokens of a client.
    pub(super) fn connection(&self) -> Option<Connection> {
        let commands = self.commands.iter();
        commands.map(|logged| Connection { node: logged.node, number: logged.connection }).min()
    }

    /// Whether this value still contains the `earlier` token. That is so for readers that share a
    /// hash, and after a reentrant acquire.
    pub(super) fn includes(&self, earlier: &Self) -> bool {
        self.stored.value == earlier.stored.value
            || hash_entries(self.stored.value).any(|entry| entry == earlier.argument)
    }

    /// Returns when expiry leaves the token without a majority. A single node that got the acquire
    /// late does not prolong the lock: keys that expire at 10, 11 and 50 s yield 11 s.
    pub(super) fn majority_expiry(&self, majority: usize) -> Option<Duration> {
        let mut expiries: Vec<_> = self.stored.expiries.values().copied().collect();
        expiries.sort_unstable();
        expiries.into_iter().nth_back(majority - 1)
    }

    /// Returns when the lock was held with this token, or `None` if it never certainly was.
    pub(super) fn hold_time(&self, majority: usize, expiry: Duration) -> Option<Range<Duration>> {
        // The appearances on the nodes are sorted by time, so this one completes the majority.
        let granted_at = self.stored.appearances.get(majority - 1)?.at;
        // The release cannot be found without commands, or if several acquires share the value.
        if self.is_reused() || self.commands.is_empty() {
            return None;
        }

        let removing_command_at = self.removing_command_at();
        let last_use_at = self.last_command_after(granted_at).or_else(|| self.first_removal_at());
        let end = [Some(expiry), removing_command_at, last_use_at].into_iter().flatten().min()?;

        if granted_at < end { Some(granted_at..end) } else { None }
    }

    /// Returns when the holder first sent a command during which the token vanished from a node.
    ///
    /// This finds a release that more commands follow, such as the script's text for a node that
    /// has forgotten the script.
    fn removing_command_at(&self) -> Option<Duration> {
        let mut possible_releases =
            self.commands.iter().filter(|logged| !self.is_acquire(&logged.command));
        let removing = possible_releases.find(|logged| self.vanished_during(logged))?;
        Some(removing.seen)
    }

    /// Returns when the holder sent its last command, provided that it followed the grant.
    fn last_command_after(&self, granted_at: Duration) -> Option<Duration> {
        let last = &self.commands.last()?.command;
        if self.is_acquire(last) {
            return None;
        }

        // A client sends a copy to each node, and may repeat it.
        let first_copy =
            self.commands.iter().find(|logged| logged.command.args() == last.args())?;
        if first_copy.seen > granted_at { Some(first_copy.seen) } else { None }
    }

    /// Returns the earliest time at which the first removal from a node can have happened.
    fn first_removal_at(&self) -> Option<Duration> {
        self.stored.removals.first().map(|removal| removal.between.start)
    }

    /// Whether the program uses this value for several acquires: it appeared twice on some node.
    fn is_reused(&self) -> bool {
        let nodes: HashSet<_> =
            self.stored.appearances.iter().map(|appearance| appearance.node).collect();
        nodes.len() < self.stored.appearances.len()
    }

    /// Whether a command is a copy of the acquire, which is the first command with this token.
    fn is_acquire(&self, command: &Command) -> bool {
        self.commands.first().is_some_and(|first| first.command.args() == command.args())
    }

    /// Whether the token vanished from a node just when that node ran this command.
    fn vanished_during(&self, logged: &LoggedCommand) -> bool {
        let mut removals = self.stored.removals.iter();
        removals.any(|removal| removal.node == logged.node && may_run_in(logged, &removal.between))
    }
}

/// Splits a Redis hash, which polls record as its fields and values with spaces between them.
fn hash_entries(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b' ')
}

pub(super) fn names_key(command: &Command, key: &str) -> bool {
    command.args().iter().any(|argument| argument == key.as_bytes())
}

/// Whether the node may have run this command within `time`. It did so after the proxy had `seen`
/// the command, and before it was `answered`.
pub(super) fn may_run_in(logged: &LoggedCommand, time: &Range<Duration>) -> bool {
    logged.seen <= time.end && logged.answered.is_none_or(|answered| answered >= time.start)
}
