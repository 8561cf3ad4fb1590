//! Works out who held which lock in a program that `redlatch-harness rehearse` has run.
//!
//! The program reports nothing, so the inputs are the log of its Redis commands and the
//! *sightings*, the changes of its keys that polling has found. A *token* is the unique value that
//! a holder stores in a key. A *worker* is a part of the program, identified by its connection.
//!
//! A worker holds a lock from when a majority has its token, until it releases the lock or the ttl
//! ends. The results are the events for the report, and any two workers that held a lock at once.
//! In the events, names replace the tokens, which are secret.

mod revocation;
mod tokens;
mod values;

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use self::tokens::{Connection, Token};
use crate::history::{Event, Process, TokenName, What};
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::LoggedCommand;
use crate::live::record::{client_of, history_index, nanos};

/// From this many workers on, a new connection counts as an idle worker, to keep the report small.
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
    workers: Vec<Worker>,
}

/// Two workers that held a lock at once.
pub(super) struct Overlap {
    pub(super) description: String,
    /// Whether only the lock's own code can be the cause.
    pub(super) is_lock_bug: bool,
}

/// What explains that two workers held a lock at once.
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
    /// How many acquires it has begun.
    acquires: u32,
    /// When its latest hold ended.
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
        for token in tokens::collect(keys, sightings, log) {
            let worker = holders.idle_worker(token.connection(), token.first_seen());
            // Even a token that never held the lock needs a name, for the events of its keys.
            let name = holders.next_token_name(worker);
            names.insert((token.stored.key_index, token.stored.value), name);

            // A lock without a ttl can last until the end of the run.
            let expiry = token.majority_expiry(majority).unwrap_or(run_end);
            if let Some(time) = token.hold_time(majority, expiry) {
                let hold = Hold { worker, time, expiry, token };
                holders.add_hold_events(&hold, name);
                holders.workers[worker].busy_until = hold.time.end;
                holders.holds.push(hold);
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
    /// From the time `excused_since` on, a fault may have destroyed locks.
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

    /// Adds an event for each change of a key. `names` has the tokens by key index and value.
    fn add_key_events(
        &mut self,
        sightings: &[Sighting],
        names: &HashMap<(usize, &[u8]), TokenName>,
    ) {
        for sighting in sightings {
            // A change counts from when the reply to the poll arrived.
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

    /// Adds the acquire, the grant and, unless the lock has expired, the release.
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
        // Retries cannot be told from new acquires, so each token counts as a first attempt.
        TokenName { client: history_index(worker), acquire, attempt: 1 }
    }

    /// Returns the index of a worker that holds no lock at that time. It prefers a worker with this
    /// connection. Otherwise it adds one, or from `MAX_WORKERS` on, takes any that is idle.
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
    /// Whether `later` began during this hold, although the two exclude each other.
    ///
    /// They do not if the later value includes this token, as with readers that share a lock. For
    /// the same reason, a hold never conflicts with itself.
    fn conflicts_with(&self, later: &Self) -> bool {
        self.token.stored.key_index == later.token.stored.key_index
            && self.time.contains(&later.time.start)
            && !later.token.includes(&self.token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges commands that are 10 ms apart. The text after `>` is the key's new value.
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
