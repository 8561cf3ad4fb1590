//! Determines who held which lock in a program that `redlatch-harness rehearse` has run.
//!
//! The program reports nothing, so the inputs are the sightings, which show when each node had a
//! token, and the log of commands, which shows who sent the token. A *worker* is a part of the
//! program that takes locks, such as a thread. The harness identifies it by its connection.
//!
//! A worker holds a lock from when a majority has its token, until it releases the lock or the ttl
//! ends. The results are the events for the report, and any two workers that held a lock at once.
//! In the events, names replace the tokens, which are secret.

mod blind_spots;

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use super::guess::{is_script, operation};
use crate::history::{Event, Process, TokenName, What};
use crate::live::inject::is_reading;
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::{Command, LoggedCommand};
use crate::live::record::{client_of, history_index, nanos};

/// Once there are this many workers, a new connection is attributed to an idle worker, to keep the
/// report small.
const MAX_WORKERS: usize = 12;

/// In an event, the expiry of a key that is missing or has no ttl.
const NO_EXPIRY: u64 = 0;

/// In an event, the fence of a grant whose fencing token is unknown.
const NO_FENCE: u64 = 0;

/// The workers of a run, and the locks that they held.
#[derive(Default)]
pub(super) struct Holders<'a> {
    pub(super) events: Vec<Event>,
    holds: Vec<Hold<'a>>,
    /// The tokens that were seen on a node, but that cannot be shown to have held the lock.
    tokens_without_hold: Vec<Token<'a>>,
    workers: Vec<Worker>,
}

/// Two workers that held a lock at once.
pub(super) struct Overlap {
    pub(super) description: String,
    /// Whether only the lock's own code can be the cause.
    pub(super) is_lock_bug: bool,
}

/// The reason why two workers held a lock at once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Fault,
    RemovalOnPurpose,
    LockBug,
}

impl Overlap {
    fn new(key: &str, earlier: &Hold<'_>, later: &Hold<'_>, cause: Cause) -> Self {
        let explanation = match cause {
            Cause::Fault => "The fault may have destroyed the lock",
            Cause::RemovalOnPurpose => "The tests may have removed the lock on purpose",
            Cause::LockBug => "Only the lock's own commands touched it",
        };
        let description = format!(
            "Two holders: c{} got {key:?} at {} ms, before c{} had released it. {explanation}.",
            later.worker,
            later.time.start.as_millis(),
            earlier.worker
        );
        Self { description, is_lock_bug: cause == Cause::LockBug }
    }
}

/// The time for which a worker held a lock.
struct Hold<'a> {
    worker: usize,
    time: Range<Duration>,
    /// When the hold would have ended without a release.
    expiry: Duration,
    token: Token<'a>,
}

#[derive(Default)]
struct Worker {
    /// The connection that identifies the worker, if known.
    connection: Option<Connection>,
    /// How many acquires the worker has begun.
    acquires: u32,
    /// When the worker's latest hold ended.
    busy_until: Duration,
}

impl<'a> Holders<'a> {
    /// Infers the holders of `keys` in a run that lasted until `run_end`.
    ///
    /// The field `key` of a sighting is an index into `keys`.
    pub(super) fn infer(
        keys: &[String],
        sightings: &'a [Sighting],
        log: &'a [LoggedCommand],
        majority: usize,
        run_end: Duration,
    ) -> Self {
        let mut holders = Self::default();
        let mut names = HashMap::new();
        for token in collect_tokens(keys, sightings, log) {
            let worker = holders.idle_worker(token.connection(), token.first_seen());
            // Name every token, even one that never held the lock: `add_key_events` shows it as the
            // owner of the keys in which it was seen.
            let name = holders.next_token_name(worker);
            names.insert((token.stored.key_index, token.stored.value), name);

            // A lock without a ttl can last until the end of the run.
            let expiry = token.majority_expiry(majority).unwrap_or(run_end);
            if let Some(time) = token.hold_time(majority, expiry) {
                let hold = Hold { worker, time, expiry, token };
                holders.add_hold_events(&hold, name);
                holders.workers[worker].busy_until = hold.time.end;
                holders.holds.push(hold);
            } else {
                holders.tokens_without_hold.push(token);
            }
        }

        holders.add_key_events(sightings, &names);
        holders
    }

    /// Returns how many workers the report shows, which is at least one.
    pub(super) fn worker_count(&self) -> usize {
        self.workers.len().max(1)
    }

    /// Returns the first overlap that proves a bug in the lock, or else the first of any kind.
    ///
    /// `excused_since` is the time from which a fault may have destroyed the lock, or `None` if no
    /// such fault was injected. An overlap that begins at or after that time is blamed on the
    /// fault. Any other overlap is blamed on the lock, unless the program may have removed the key
    /// on purpose.
    pub(super) fn find_overlap(
        &self,
        keys: &[String],
        log: &[LoggedCommand],
        excused_since: Option<Duration>,
    ) -> Option<Overlap> {
        let mut first_excused = None;
        for later in &self.holds {
            let Some(earlier) = self.holds.iter().find(|hold| hold.conflicts_with(later)) else {
                continue;
            };
            let key = &keys[later.token.stored.key_index];
            let at = later.time.start;
            let cause = if excused_since.is_some_and(|since| since <= at) {
                Cause::Fault
            } else if earlier.token.may_be_revoked(key, log, at) {
                Cause::RemovalOnPurpose
            } else {
                Cause::LockBug
            };

            let overlap = Overlap::new(key, earlier, later, cause);
            if overlap.is_lock_bug {
                return Some(overlap);
            }
            first_excused.get_or_insert(overlap);
        }
        first_excused
    }

    /// Adds an event for each change of a key. `names` maps a key's index and a value of that key
    /// to the token's name in the report.
    fn add_key_events(
        &mut self,
        sightings: &[Sighting],
        names: &HashMap<(usize, &[u8]), TokenName>,
    ) {
        for sighting in sightings {
            // Date the change at the arrival of the poll's reply.
            let at = sighting.until;
            let resource = history_index(sighting.key);
            let what = match &sighting.seen {
                Seen::Value { value, remaining } => What::Key {
                    resource,
                    owner: names.get(&(sighting.key, value.as_slice())).copied(),
                    until: remaining.map_or(NO_EXPIRY, |remaining| nanos(at + remaining)),
                },
                Seen::Nobody => What::Key { resource, owner: None, until: NO_EXPIRY },
                // The poll did not reveal the content.
                Seen::Withheld | Seen::Unreachable => continue,
            };
            self.add_event(at, Process::Node(history_index(sighting.node)), what);
        }
    }

    /// Adds the events of `hold`: the acquire, the grant and, unless the lock expired first, the
    /// release.
    fn add_hold_events(&mut self, hold: &Hold<'_>, name: TokenName) {
        let client = client_of(hold.worker);
        let resource = history_index(hold.token.stored.key_index);

        let acquire = What::Acquire { resource, acquire: name.acquire };
        self.add_event(hold.token.first_seen(), client, acquire);

        let granted = What::Granted { token: name, fence: NO_FENCE, until: nanos(hold.expiry) };
        self.add_event(hold.time.start, client, granted);

        if hold.time.end < hold.expiry {
            self.add_event(hold.time.end, client, What::Release);
        }
    }

    /// Counts another acquire of a worker, and returns the name for its token.
    fn next_token_name(&mut self, worker: usize) -> TokenName {
        self.workers[worker].acquires += 1;
        let acquire = self.workers[worker].acquires;
        // Retries are indistinguishable from new acquires, so each token counts as a first attempt.
        TokenName { client: history_index(worker), acquire, attempt: 1 }
    }

    /// Chooses the worker for a token that `connection` sent, and returns its index. The worker
    /// must be idle, which means that it holds no lock at the time `at`.
    ///
    /// An idle worker with the same connection is preferred. Failing that, a new worker is added.
    /// Once there are `MAX_WORKERS`, any idle worker is reused before another is added.
    fn idle_worker(&mut self, connection: Option<Connection>, at: Duration) -> usize {
        let is_idle = |worker: &Worker| worker.busy_until <= at;
        let same_connection = self
            .workers
            .iter()
            .position(|worker| is_idle(worker) && worker.connection == connection);
        if let Some(index) = same_connection {
            return index;
        }

        if self.workers.len() >= MAX_WORKERS
            && let Some(index) = self.workers.iter().position(is_idle)
        {
            return index;
        }

        self.workers.push(Worker { connection, ..Worker::default() });
        self.workers.len() - 1
    }

    fn add_event(&mut self, at: Duration, process: Process, what: What) {
        self.events.push(Event { time: nanos(at), process, what });
    }
}

impl Hold<'_> {
    /// Returns `true` if `later` began during this hold, although the two exclude each other.
    ///
    /// Two holds may overlap if the later value still contains this hold's token, as with readers
    /// that share a lock. Every value contains its own token, so a hold never conflicts with
    /// itself.
    fn conflicts_with(&self, later: &Self) -> bool {
        self.token.stored.key_index == later.token.stored.key_index
            && self.time.contains(&later.time.start)
            && !later.token.includes(&self.token)
    }
}

/// A value in the key of a lock, with the commands that have used it.
struct Token<'a> {
    /// The value, and when the nodes had it.
    stored: StoredValue<'a>,
    /// The part of the value that appears in commands. For a Redis hash, that is the first field.
    argument: &'a [u8],
    /// The commands that contain both the token and its key.
    commands: Vec<&'a LoggedCommand>,
}

/// A connection of the program to a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Connection {
    node: usize,
    number: usize,
}

/// Returns all tokens that were seen in `keys`, in the order in which they appeared.
fn collect_tokens<'a>(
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
    for stored in stored_values(sightings) {
        // If no command contains the whole value, it is probably a Redis hash with the token as a
        // field, so take its first field.
        let argument = if commands_by_argument.contains_key(stored.value) {
            stored.value
        } else {
            hash_entries(stored.value).next().unwrap_or_default()
        };

        // Keep only the commands that name this key. The token may be a job id, which also appears
        // in commands for other keys.
        let key = &keys[stored.key_index];
        let mut commands = commands_by_argument.get(argument).cloned().unwrap_or_default();
        commands.retain(|logged| names_key(&logged.command, key));

        tokens.push(Token { stored, argument, commands });
    }
    tokens
}

impl Token<'_> {
    /// Returns when the token was first seen on any node. Every stored value has appeared at least
    /// once.
    fn first_seen(&self) -> Duration {
        self.stored.appearances[0].at
    }

    /// Returns the connection that identifies the token's sender, or `None` if no command contains
    /// the token. A client sends it to several nodes, so take the lowest node and connection
    /// number, which are the same for all tokens of one client.
    fn connection(&self) -> Option<Connection> {
        let commands = self.commands.iter();
        commands.map(|logged| Connection { node: logged.node, number: logged.connection }).min()
    }

    /// Returns `true` if this value still contains the `earlier` token. That is so for readers that
    /// share a hash, and after a reentrant acquire.
    fn includes(&self, earlier: &Self) -> bool {
        self.stored.value == earlier.stored.value
            || hash_entries(self.stored.value).any(|entry| entry == earlier.argument)
    }

    /// Returns when the token stops having a majority because its keys expire. Returns `None` if it
    /// has a ttl on fewer than `majority` nodes.
    ///
    /// A single node that got the acquire late does not prolong the lock. For example, if the keys
    /// on three nodes expire at 10, 11 and 50 s, the result is 11 s.
    fn majority_expiry(&self, majority: usize) -> Option<Duration> {
        let mut expiries: Vec<_> = self.stored.expiries.values().copied().collect();
        expiries.sort_unstable();
        expiries.into_iter().nth_back(majority - 1)
    }

    /// Returns when the lock was held with this token, or `None` if it never certainly was.
    ///
    /// A hold begins when a majority has the token. Its end has to be guessed, since a release can
    /// be any script. To avoid blaming a correct program for two holders, the hold ends at the
    /// earliest of these events:
    ///
    /// - The token expires.
    /// - The holder sends a command, during which the token vanishes from a node.
    /// - The holder sends its last command with the token. If none follows the grant, the first
    ///   removal from a node counts instead.
    fn hold_time(&self, majority: usize, expiry: Duration) -> Option<Range<Duration>> {
        // The appearances on the nodes are sorted by time, so this one completes the majority.
        let granted_at = self.stored.appearances.get(majority - 1)?.at;
        // Report no hold if no command contains the token, or if several acquires share it: the
        // release cannot be identified then.
        if self.is_reused(majority) || self.commands.is_empty() {
            return None;
        }

        let removing_command_at = self.removing_command_at();
        let last_use_at = self.last_command_after(granted_at).or_else(|| self.first_removal_at());
        let end = [Some(expiry), removing_command_at, last_use_at].into_iter().flatten().min()?;

        if granted_at < end { Some(granted_at..end) } else { None }
    }

    /// Returns when the holder sent its likely release: the first command, other than the acquire,
    /// during which the token vanished from a node.
    ///
    /// This finds a release even if it is not the holder's last command. For example, an `EVAL`
    /// with the script's source may follow, for a node that has not cached the script.
    fn removing_command_at(&self) -> Option<Duration> {
        let mut possible_releases =
            self.commands.iter().filter(|logged| !self.is_acquire(&logged.command));
        let removing = possible_releases.find(|logged| self.vanished_during(logged))?;
        Some(removing.seen)
    }

    /// Returns when the holder sent its last command with this token. Returns `None` if that
    /// command is the acquire, or was not sent after `granted_at`.
    fn last_command_after(&self, granted_at: Duration) -> Option<Duration> {
        let last = &self.commands.last()?.command;
        if self.is_acquire(last) {
            return None;
        }

        // Use the time of the first copy: a client sends the command to each node, and may repeat
        // it.
        let first_copy =
            self.commands.iter().find(|logged| logged.command.args() == last.args())?;
        if first_copy.seen > granted_at { Some(first_copy.seen) } else { None }
    }

    /// Returns the earliest time at which the token may have vanished from a node, or `None` if no
    /// poll found it gone.
    fn first_removal_at(&self) -> Option<Duration> {
        self.stored.removals.first().map(|removal| removal.between.start)
    }

    /// Returns `true` if the program uses this value for several acquires. That is assumed if the
    /// value reappeared on a node after its removal, unless `is_repair` explains it.
    fn is_reused(&self, majority: usize) -> bool {
        self.stored.removals.iter().any(|removal| {
            let returned_at = self.stored.returned_at(removal);
            returned_at.is_some_and(|at| !self.is_repair(removal, at, majority))
        })
    }

    /// Returns `true` if a *repair* explains why the token reappeared at `returned_at`, after
    /// `removal`. In a repair, a holder that still has a majority writes its token again on a node
    /// that has lost it.
    ///
    /// A delayed repair can arrive after the release, when the majority is gone. So this checks the
    /// majority at the time when the holder noticed the loss. That is its first command to the node
    /// after the removal: the renewal that the node rejects.
    fn is_repair(&self, removal: &Removal, returned_at: Duration, majority: usize) -> bool {
        let to_node = self.commands.iter().filter(|logged| logged.node == removal.node);
        let next_command_at =
            to_node.map(|logged| logged.seen).find(|at| *at >= removal.between.end);
        let noticed_at = next_command_at.unwrap_or(returned_at).min(returned_at);

        self.stored.count_other_nodes(removal.node, noticed_at) >= majority
    }

    /// Returns how many nodes have had this value.
    fn node_count(&self) -> usize {
        let nodes: HashSet<_> =
            self.stored.appearances.iter().map(|appearance| appearance.node).collect();
        nodes.len()
    }

    /// Returns `true` if a command is a copy of the acquire, which is the first command with this
    /// token.
    fn is_acquire(&self, command: &Command) -> bool {
        self.commands.first().is_some_and(|first| first.command.args() == command.args())
    }

    /// Returns `true` if the token vanished from a node just when that node ran this command.
    fn vanished_during(&self, logged: &LoggedCommand) -> bool {
        let mut removals = self.stored.removals.iter();
        removals.any(|removal| removal.node == logged.node && may_run_in(logged, &removal.between))
    }

    /// Returns `true` if anything other than normal lock commands may have removed the token before
    /// `by`.
    ///
    /// `log` has all commands of the program, and `self.commands` those that contain this token.
    ///
    /// `redlatch-harness rehearse` often runs a test suite, and tests delete keys to clean up or to
    /// simulate a loss. Two holders after that are not a bug in the lock.
    ///
    /// The commands that contain the token show what the lock's normal commands look like. Any
    /// other write may have revoked the lock.
    fn may_be_revoked(&self, key: &str, log: &[LoggedCommand], by: Duration) -> bool {
        // Assume a revocation if the key has no ttl: the library may end the lease at a time that
        // the harness cannot see.
        if self.stored.expiries.is_empty() {
            return true;
        }

        let acquired_at = self.commands.first().map_or(Duration::ZERO, |first| first.seen);
        log.iter().any(|logged| {
            may_run_in(logged, &(acquired_at..by))
                && may_write(&logged.command, key)
                && !self.is_normal_lock_command(&logged.command)
        })
    }

    /// Returns `true` if the holder of this token has sent a command of the same form.
    fn is_normal_lock_command(&self, command: &Command) -> bool {
        self.commands.iter().any(|logged| self.has_same_form(&logged.command, command))
    }

    /// Returns `true` if `other` differs from `ours`, a command with this token, only in tokens and
    /// times.
    ///
    /// `SET k a NX PX 500` has the form of `SET k b NX PX 900`, but not of `SET k b XX PX 500`.
    fn has_same_form(&self, ours: &Command, other: &Command) -> bool {
        if ours.args().len() != other.args().len() || operation(ours) != operation(other) {
            return false;
        }

        // Compare the options, skipping the command's name and its first argument (the key or the
        // script). `operation` has already compared scripts by their SHA, so that `EVAL text`
        // matches `EVALSHA hash`.
        let pairs = ours.args().iter().zip(other.args()).skip(2);
        let mut options = pairs.filter(|(our_argument, _)| self.is_option(our_argument));
        options.all(|(our_option, other_option)| our_option == other_option)
    }

    /// Returns `true` if an argument is an option, such as `XX` or `1`, rather than this token or a
    /// time.
    fn is_option(&self, argument: &[u8]) -> bool {
        let looks_like_option = argument.len() <= 1 || argument.iter().all(u8::is_ascii_alphabetic);
        looks_like_option && argument != self.argument
    }
}

/// Splits a Redis hash, which polls record as its fields and values with spaces between them.
fn hash_entries(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b' ')
}

fn names_key(command: &Command, key: &str) -> bool {
    command.args().iter().any(|argument| argument == key.as_bytes())
}

/// Returns `true` if the node may have run this command within `time`. The node ran it at some
/// point between `logged.seen` and `logged.replied_at`.
fn may_run_in(logged: &LoggedCommand, time: &Range<Duration>) -> bool {
    logged.seen <= time.end && logged.replied_at.is_none_or(|at| at >= time.start)
}

/// One value of one key, on all nodes.
#[derive(Default)]
struct StoredValue<'a> {
    key_index: usize,
    /// The key's value. For a hash, this is its fields and their values, separated by spaces.
    value: &'a [u8],
    /// When nodes got the value, in order. It is never empty.
    appearances: Vec<Appearance>,
    /// When the value expires, by node. Nodes on which the key has no ttl are left out.
    expiries: HashMap<usize, Duration>,
    removals: Vec<Removal>,
}

impl StoredValue<'_> {
    /// Returns when the value was next seen on the node from which it was removed.
    fn returned_at(&self, removal: &Removal) -> Option<Duration> {
        let on_node = self.appearances.iter().filter(|it| it.node == removal.node);
        on_node.map(|it| it.at).find(|at| *at > removal.between.end)
    }

    /// Counts the nodes other than `node` that had the value at the time `at`, according to their
    /// latest poll.
    fn count_other_nodes(&self, node: usize, at: Duration) -> usize {
        let gained = self.appearances.iter().filter(|it| it.node != node && it.at <= at);
        let lost = self.removals.iter().filter(|it| it.node != node && it.between.end <= at);
        gained.count().saturating_sub(lost.count())
    }
}

struct Appearance {
    node: usize,
    at: Duration,
}

struct Removal {
    node: usize,
    /// From the last poll that found the value to the first that did not.
    between: Range<Duration>,
}

/// Returns all values that were seen, in the order in which they appeared.
///
/// A sighting dates a change between two times: the key certainly had its old value until
/// `Sighting::since`, and had its new value by `Sighting::until`.
fn stored_values(sightings: &[Sighting]) -> Vec<StoredValue<'_>> {
    let mut replay = Replay::default();
    for sighting in sightings {
        match &sighting.seen {
            Seen::Value { value, remaining } => replay.record_value(sighting, value, *remaining),
            // The key does not exist.
            Seen::Nobody => replay.record_content(sighting, None),
            // The poll did not reveal the content.
            Seen::Withheld | Seen::Unreachable => {
                replay.key_state(sighting).unknown_since.get_or_insert(sighting.since);
            }
        }
    }
    replay.values
}

/// Replays the sightings in order, to reconstruct when each value appeared on each node and when it
/// was removed.
#[derive(Default)]
struct Replay<'a> {
    values: Vec<StoredValue<'a>>,
    /// Indexes into `values`.
    index_by_key_and_value: HashMap<(usize, &'a [u8]), usize>,
    state_by_node_and_key: HashMap<(usize, usize), KeyState>,
}

/// The state of one key on one node.
#[derive(Default)]
struct KeyState {
    /// The key's current value, as an index into `Replay::values`. `None` if the key does not
    /// exist, or has not been read yet.
    content: Option<usize>,
    /// When the key was last read, if all polls since then have failed. `None` if the latest poll
    /// succeeded.
    unknown_since: Option<Duration>,
}

impl<'a> Replay<'a> {
    /// Records that a key has this value, and the earliest time at which it can expire.
    fn record_value(&mut self, sighting: &Sighting, value: &'a [u8], ttl: Option<Duration>) {
        let index = self.find_or_add(sighting.key, value);
        if let Some(ttl) = ttl {
            self.values[index].expiries.insert(sighting.node, sighting.at + ttl);
        }
        self.record_content(sighting, Some(index));
    }

    /// Updates the state of the key in `sighting`. `content` is the key's value as an index into
    /// `self.values`, or `None` if the key does not exist.
    ///
    /// If the value has changed, records the removal of the old value and the appearance of the new
    /// one.
    fn record_content(&mut self, sighting: &Sighting, content: Option<usize>) {
        let state = self.key_state(sighting);
        // After failed polls, the old value is certain only up to the last poll that succeeded.
        let last_read_at = state.unknown_since.take().unwrap_or(sighting.since);
        let previous = std::mem::replace(&mut state.content, content);
        // Ignore a sighting with the same value, such as an extension, which changes only the ttl.
        if previous == content {
            return;
        }

        let node = sighting.node;
        if let Some(old) = previous {
            self.values[old].removals.push(Removal { node, between: last_read_at..sighting.until });
        }
        if let Some(new) = content {
            self.values[new].appearances.push(Appearance { node, at: sighting.until });
        }
    }

    /// Returns the index of this key's `value` in `self.values`, and adds an entry if it is new.
    fn find_or_add(&mut self, key_index: usize, value: &'a [u8]) -> usize {
        *self.index_by_key_and_value.entry((key_index, value)).or_insert_with(|| {
            self.values.push(StoredValue { key_index, value, ..StoredValue::default() });
            self.values.len() - 1
        })
    }

    fn key_state(&mut self, sighting: &Sighting) -> &mut KeyState {
        self.state_by_node_and_key.entry((sighting.node, sighting.key)).or_default()
    }
}

/// Returns `true` if a command may change `key`, even without naming it.
fn may_write(command: &Command, key: &str) -> bool {
    let writes_key = names_key(command, key) && !is_reading(command);
    writes_key || command.name().starts_with("FLUSH") || may_search_for_keys(command)
}

/// Returns `true` if a command is a script that may look up keys by itself, as a test's cleanup
/// does. Such a script declares no keys, or gets a pattern that ends in `*`.
fn may_search_for_keys(command: &Command) -> bool {
    // EVAL script numkeys ...
    let declares_no_keys = command.arg(2) == "0";
    let has_pattern = command.args().iter().any(|argument| argument.ends_with(b"*"));
    is_script(command) && (declares_no_keys || has_pattern)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `history` proves a lock bug, or `None` if it has no overlap. Its commands
    /// are 10 ms apart, and the text after `>` is the key's new value.
    fn is_lock_bug(history: &str, excused_since: Option<Duration>) -> Option<bool> {
        let ms = Duration::from_millis;
        let keys = ["k".to_owned()];
        let mut log = Vec::new();
        let mut sightings = Vec::new();

        for (step, text) in (1..).zip(history.split("; ")) {
            let at = ms(10 * step);
            let mut parts = text.split(" > ");
            log.push(LoggedCommand::passed(at, parts.next()?));
            if let Some(value) = parts.next() {
                let seen = Seen::Value { value: value.into(), remaining: Some(ms(35)) };
                sightings.push(Sighting { node: 0, key: 0, at, until: at, since: at, seen });
            }
        }
        let holders = Holders::infer(&keys, &sightings, &log, 1, ms(99));
        holders.find_overlap(&keys, &log, excused_since).map(|overlap| overlap.is_lock_bug)
    }

    #[test]
    fn two_holders_are_blamed_on_the_lock_only_if_nothing_else_explains_them() {
        for (history, expected) in [
            ("SET k a > a; GET k; SET k b > b", Some(true)),
            ("SET k a NX > a; EVAL free 1 k old > -; SET k b NX > b", Some(true)),
            ("SET k a NX > a; DEL k > -; SET k b NX > b", Some(false)),
            ("SET k a NX > a; FLUSHDB > -; SET k b NX > b", Some(false)),
            ("SET k a NX > a; EVAL revoke 1 k > -; SET k b NX > b", Some(false)),
            ("SET k a NX > a; SET k b XX > b", Some(false)),
            ("SET k a NX > a; EVALSHA hash 1 k a > -; SET k b NX > b", None),
            ("SET k a NX > a; PING; PING; PING; SET k b NX > b", None),
            ("EVAL read 1 k a > a 1; EVAL read 1 k b > b 1 a 1", None),
        ] {
            let history = format!("{history}; EVAL free 1 k a");
            assert_eq!(is_lock_bug(&history, None), expected, "{history}");
            assert_eq!(is_lock_bug(&history, Some(Duration::ZERO)), expected.and(Some(false)));
        }
    }
}
