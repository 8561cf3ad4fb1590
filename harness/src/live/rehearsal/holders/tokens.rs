//! Reconstructs the life of each lock token in a program that `redlatch-harness rehearse` has run.
//!
//! A *token* is the unique value that a holder stores in the key of its lock. The *sightings*, the
//! changes of keys that polling has found, show when each node had it. The log of Redis commands
//! shows who sent it, and when it was released.
//!
//! When in doubt, a lock counts as held for the shorter time, so that no correct program is blamed
//! for two holders.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use crate::live::inject::is_reading;
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::{Command, LoggedCommand};
use crate::live::rehearsal::roles::{is_script, operation};

/// A value in the key of a lock.
#[derive(Default)]
pub(super) struct Token<'a> {
    /// The index of the key.
    pub(super) resource: usize,
    /// The key's value. That of a hash is its fields and their values, separated by spaces.
    pub(super) value: &'a [u8],
    /// The part of `value` that appears in commands. For a hash, that is the first field.
    argument: &'a [u8],
    /// When nodes got the token, in order. It is never empty.
    appearances: Vec<Appearance>,
    /// When the token expires, by node. Nodes on which the key has no ttl are left out.
    expiries: HashMap<usize, Duration>,
    removals: Vec<Removal>,
    /// The commands that contain both the token and its key.
    commands: Vec<&'a LoggedCommand>,
}

struct Appearance {
    node: usize,
    at: Duration,
}

struct Removal {
    node: usize,
    /// From the last poll that found the token to the first that did not.
    between: Range<Duration>,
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

    let mut tokens = from_sightings(sightings);
    for token in &mut tokens {
        token.argument = if commands_by_argument.contains_key(token.value) {
            token.value
        } else {
            hash_entries(token.value).next().unwrap_or_default()
        };

        // A token may be the id of a job, which commands for other keys have too.
        let key = &keys[token.resource];
        token.commands = commands_by_argument.get(token.argument).cloned().unwrap_or_default();
        token.commands.retain(|logged| names_key(&logged.command, key));
    }
    tokens
}

impl Token<'_> {
    pub(super) fn first_seen(&self) -> Duration {
        self.appearances[0].at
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
        self.value == earlier.value
            || hash_entries(self.value).any(|entry| entry == earlier.argument)
    }

    /// Returns when expiry leaves the token without a majority. A single node that got the acquire
    /// late does not prolong the lock.
    pub(super) fn majority_expiry(&self, majority: usize) -> Option<Duration> {
        let mut expiries: Vec<_> = self.expiries.values().copied().collect();
        expiries.sort_unstable();
        expiries.into_iter().nth_back(majority - 1)
    }

    /// Returns when the lock was held with this token, or `None` if it never certainly was.
    pub(super) fn hold_time(&self, majority: usize, expiry: Duration) -> Option<Range<Duration>> {
        let granted_at = self.appearances.get(majority - 1)?.at;
        if self.is_reused() || self.commands.is_empty() {
            return None;
        }

        let mut end = expiry;
        if let Some(release) = self.release()
            && release.seen > granted_at
        {
            end = end.min(release.seen);
        } else if let Some(removal) = self.removals.first() {
            end = end.min(removal.between.start);
        }

        // The real release may be an earlier command. More can follow it, such as the script's text
        // for a node that has forgotten the script.
        if let Some(removing) = self.commands.iter().find(|logged| self.may_be_removed_by(logged)) {
            end = end.min(removing.seen);
        }

        if granted_at < end { Some(granted_at..end) } else { None }
    }

    /// Whether the program uses this value for more than one acquire.
    fn is_reused(&self) -> bool {
        let nodes: HashSet<_> = self.appearances.iter().map(|appearance| appearance.node).collect();
        nodes.len() < self.appearances.len()
    }

    /// Whether a command equals the first one with this token.
    fn is_acquire(&self, command: &Command) -> bool {
        self.commands.first().is_some_and(|first| first.command.args() == command.args())
    }

    /// Guesses that the last command is the release, and returns its first copy. A client sends it
    /// to each node, and may repeat it.
    fn release(&self) -> Option<&LoggedCommand> {
        let last = &self.commands.last()?.command;
        if self.is_acquire(last) {
            return None;
        }
        self.commands.iter().copied().find(|logged| logged.command.args() == last.args())
    }

    /// Whether the token vanished from a node just when that node ran this command.
    fn may_be_removed_by(&self, logged: &LoggedCommand) -> bool {
        let mut removals = self.removals.iter().filter(|removal| removal.node == logged.node);
        !self.is_acquire(&logged.command)
            && removals.any(|removal| may_run_in(logged, &removal.between))
    }

    /// Whether anything other than normal lock commands may have removed the token before `by`.
    pub(super) fn may_be_revoked(&self, key: &str, log: &[LoggedCommand], by: Duration) -> bool {
        // Without a ttl, the lease may end at a time that only the library knows.
        if self.expiries.is_empty() {
            return true;
        }

        let acquired_at = self.commands.first().map_or(Duration::ZERO, |first| first.seen);
        log.iter().any(|logged| {
            may_run_in(logged, &(acquired_at..by))
                && may_write(&logged.command, key)
                && !self.is_normal_lock_command(&logged.command)
        })
    }

    /// Whether the holder of this token has sent a command of the same form.
    fn is_normal_lock_command(&self, command: &Command) -> bool {
        self.commands.iter().any(|logged| self.has_same_form(&logged.command, command))
    }

    /// Whether `other` differs from `ours`, a command with this token, only in tokens and times.
    fn has_same_form(&self, ours: &Command, other: &Command) -> bool {
        if ours.args().len() != other.args().len() || operation(ours) != operation(other) {
            return false;
        }

        // Skip the name and the key or script, since `EVAL` and `EVALSHA` may call the same one.
        let mut pairs = ours.args().iter().zip(other.args()).skip(2);
        pairs.all(|(ours, other)| ours == other || ours == self.argument || !is_option(ours))
    }
}

/// The state of one key on one node, while the sightings are replayed.
#[derive(Default)]
struct KeyState {
    /// The index of the token that the key has.
    token: Option<usize>,
    /// When the key was last read, if the polls since then have failed.
    unknown_since: Option<Duration>,
}

/// Returns the tokens with their appearances, expiries and removals, but without their commands.
fn from_sightings(sightings: &[Sighting]) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut index_by_key_and_value = HashMap::new();
    let mut states: HashMap<_, KeyState> = HashMap::new();

    for sighting in sightings {
        let Sighting { node, key, .. } = *sighting;
        let state = states.entry((node, key)).or_default();
        let last_read_at = state.unknown_since.take().unwrap_or(sighting.since);

        let current = match &sighting.seen {
            Seen::Value { value, remaining } => {
                let index = *index_by_key_and_value.entry((key, value)).or_insert_with(|| {
                    tokens.push(Token { resource: key, value, ..Token::default() });
                    tokens.len() - 1
                });
                if let Some(remaining) = *remaining {
                    tokens[index].expiries.insert(node, sighting.at + remaining);
                }
                Some(index)
            }
            Seen::Nobody => None,
            Seen::Withheld | Seen::Unreachable => {
                state.unknown_since = Some(last_read_at);
                continue;
            }
        };
        if state.token == current {
            continue;
        }

        if let Some(old) = state.token {
            tokens[old].removals.push(Removal { node, between: last_read_at..sighting.until });
        }
        if let Some(new) = current {
            tokens[new].appearances.push(Appearance { node, at: sighting.until });
        }
        state.token = current;
    }
    tokens
}

fn hash_entries(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b' ')
}

/// Whether an argument looks like an option, such as `XX` or `1`, rather than a token or a time.
fn is_option(argument: &[u8]) -> bool {
    argument.len() <= 1 || argument.iter().all(u8::is_ascii_alphabetic)
}

/// Whether a command may change `key`, even without naming it.
fn may_write(command: &Command, key: &str) -> bool {
    let writes_key = names_key(command, key) && !is_reading(command);
    writes_key || command.name().starts_with("FLUSH") || may_search_for_keys(command)
}

/// Whether a command is a script that may find its keys itself, as the cleanup of a test does.
fn may_search_for_keys(command: &Command) -> bool {
    let declares_no_keys = command.arg(2) == "0";
    let has_pattern = command.args().iter().any(|argument| argument.ends_with(b"*"));
    is_script(command) && (declares_no_keys || has_pattern)
}

fn names_key(command: &Command, key: &str) -> bool {
    command.args().iter().any(|argument| argument == key.as_bytes())
}

/// Whether the node may have run this command within `time`.
fn may_run_in(logged: &LoggedCommand, time: &Range<Duration>) -> bool {
    logged.seen <= time.end && logged.answered.is_none_or(|answered| answered >= time.start)
}
