//! Follows the Redis commands of a user's program while `redlatch-harness rehearse` runs it.
//!
//! The harness sees the program only through the proxies in front of the nodes. From its commands,
//! it learns which nodes the program uses, which locks a fault could hit, and which keys belong in
//! the timeline.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::roles::Roles;
use super::{ONLY_CLIENT, Rehearsal};
use crate::live::proxy::{Command, Fault, Match};
use crate::plan::Target;

/// The maximum length of `Activity::latest_locks`. Faults look for a held lock only among these
/// most recently used locks.
const MAX_LATEST_LOCKS: usize = 6;

// The timeline has limited room, so more important kinds of key have higher limits.
/// A key that is only a possible lock is added to the timeline only while the timeline has fewer
/// keys than this.
const TIMELINE_LIMIT_FOR_CANDIDATES: usize = 6;
/// A lock is added to the timeline only while the timeline has fewer keys than this.
const TIMELINE_LIMIT_FOR_LOCKS: usize = 24;
/// The maximum number of keys in the timeline, including the targets of faults.
const TIMELINE_LIMIT: usize = 30;

/// A key that may be a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) database: u32,
    pub(super) name: String,
}

/// A summary of the commands that the proxies have seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    /// For each node, whether it got a command.
    used_nodes: Vec<bool>,
    /// The keys that the report's timeline shows: the first locks and possible locks that the
    /// program used, and the first locks that faults were aimed at.
    pub(super) timeline_keys: Vec<Key>,
    /// The keys of the latest locks, the latest first.
    pub(super) latest_locks: VecDeque<Key>,
    /// Decides which keys are locks. All clones share it.
    roles: Arc<Mutex<Roles>>,
}

impl Activity {
    /// Follows all commands from now on, and returns a channel that has the latest summary.
    ///
    /// `patterns` match the keys of locks. Without patterns, locks are detected from the commands.
    pub(super) fn follow(cluster: &Rehearsal, patterns: &[String]) -> watch::Sender<Self> {
        let used_nodes = vec![false; cluster.nodes.len()];
        let roles = Arc::new(Mutex::new(Roles::new(patterns)));
        let activity = watch::Sender::new(Self { used_nodes, roles, ..Self::default() });

        // The program counts as one client, so there is one link, or proxy, for each node.
        for (node, link) in cluster.network.links().enumerate() {
            let sender = activity.clone();
            // The database that each connection has selected.
            let databases = Mutex::new(HashMap::new());

            // To see each command, add a fault that never fires: the proxy calls its predicate,
            // which records the command and returns `false`. The kind of fault does not matter.
            let record = move |command: &Command| {
                let mut databases = databases.lock().unwrap_or_else(PoisonError::into_inner);
                if command.is("SELECT") {
                    databases.insert(command.connection(), command.arg(1).parse().unwrap_or(0));
                }

                let database = databases.get(&command.connection()).copied().unwrap_or(0);
                sender.send_modify(|activity| activity.record(node, database, command));
                false
            };
            link.inject(Match::any().when(record), Fault::Duplicate);
        }
        activity
    }

    /// Returns the classification of the keys. All clones of `Activity` share it, so it is up to
    /// date even in an old clone.
    pub(super) fn roles(&self) -> MutexGuard<'_, Roles> {
        self.roles.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_any_command(&self) -> bool {
        self.used_nodes.contains(&true)
    }

    pub(super) fn has_lock_command(&self) -> bool {
        !self.latest_locks.is_empty()
    }

    /// Returns `true` if the program has sent a command to any node that `target` covers.
    pub(super) fn has_used(&self, target: Target) -> bool {
        self.used_nodes
            .iter()
            .enumerate()
            .any(|(node, is_used)| *is_used && target.is_link(ONLY_CLIENT, node))
    }

    /// Returns the size of a majority of the nodes that the client has actually used.
    pub(super) fn majority(&self) -> usize {
        self.used_nodes.iter().filter(|is_used| **is_used).count() / 2 + 1
    }

    /// Adds a key to the timeline. Returns `false` if it is there already, or there is no room.
    pub(super) fn add_to_timeline(&mut self, key: &Key) -> bool {
        if self.timeline_keys.len() >= TIMELINE_LIMIT || self.timeline_keys.contains(key) {
            return false;
        }
        self.timeline_keys.push(key.clone());
        true
    }

    /// Records that the program has used `node`. If `command` writes a lock or a possible lock,
    /// also records that key.
    fn record(&mut self, node: usize, database: u32, command: &Command) {
        self.used_nodes[node] = true;

        let possible_lock = self.roles().record(command);
        let Some(name) = possible_lock else { return };
        let key = Key { database, name };

        if self.roles().is_lock(&key.name) {
            self.record_lock(key);
        } else if self.timeline_keys.len() < TIMELINE_LIMIT_FOR_CANDIDATES {
            // Add the key to the timeline, although it is not yet known to be a lock. A lock that
            // is acquired by overwriting its key looks like a cache until its first release.
            self.add_to_timeline(&key);
        }
    }

    /// Makes `key` the latest lock, and shows it in the timeline if there is room.
    fn record_lock(&mut self, key: Key) {
        if self.timeline_keys.len() < TIMELINE_LIMIT_FOR_LOCKS {
            self.add_to_timeline(&key);
        }

        self.latest_locks.retain(|other| *other != key);
        self.latest_locks.push_front(key);
        self.latest_locks.truncate(MAX_LATEST_LOCKS);
    }
}
