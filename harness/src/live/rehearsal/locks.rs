//! Finds the locks of a user's program, which `redlatch-harness rehearse` sees only from outside.
//!
//! - `Traffic` follows the program's Redis commands, and collects the keys that may be locks.
//! - `find_held_lock` asks the nodes which of them is held, so that a fault can hit it.
//! - `KeyObserver` polls some of them for the *timeline*, the report's picture of who held what.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::roles::Roles;
use super::{ONLY_CLIENT, Rehearsal};
use crate::live::node::Node;
use crate::live::observe::{Guard, Sighting, Watch};
use crate::live::proxy::{Command, Fault, Match};
use crate::plan::Target;

/// How many of the latest locks are searched for a holder.
const MAX_LATEST_LOCKS: usize = 6;

// The timeline has limited room. The more a key matters, the longer it is still admitted.
/// The number of keys in the timeline at which it stops admitting keys that only may be locks.
const TIMELINE_LIMIT_FOR_CANDIDATES: usize = 6;
/// The number at which it stops admitting locks.
const TIMELINE_LIMIT_FOR_LOCKS: usize = 24;
/// The number at which it stops admitting even the targets of faults.
const TIMELINE_LIMIT: usize = 30;

/// The reply of `PTTL` for a key that never expires.
const NO_TTL: i64 = -1;

/// Returns the time that a key has left, and a digest of its value, whatever its type.
const READ_TTL_AND_DIGEST: &str =
    "return {redis.call('PTTL', KEYS[1]), redis.sha1hex(redis.call('DUMP', KEYS[1]) or '')}";
/// Deletes a key if its value still has the given digest.
const DELETE_IF_SAME: &str = "if redis.sha1hex(redis.call('DUMP', KEYS[1]) or '') == ARGV[1] then \
                              redis.call('DEL', KEYS[1]) end";

/// A key that may be a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) database: u32,
    pub(super) name: String,
}

/// A summary of the commands that the proxies have seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Traffic {
    /// For each node, whether it got a command.
    used_nodes: Vec<bool>,
    /// The keys in the timeline: the first possible locks, and the first targets of faults.
    timeline_keys: Vec<Key>,
    /// The keys of the latest locks, the latest first.
    latest_locks: VecDeque<Key>,
    /// Decides which keys are locks. All clones share it.
    roles: Arc<Mutex<Roles>>,
}

impl Traffic {
    /// Follows all commands from now on.
    pub(super) fn tap(cluster: &Rehearsal, patterns: &[String]) -> watch::Sender<Self> {
        let used_nodes = vec![false; cluster.nodes.len()];
        let roles = Arc::new(Mutex::new(Roles::new(patterns)));
        let traffic = watch::Sender::new(Self { used_nodes, roles, ..Self::default() });

        for (node, link) in cluster.network.links().enumerate() {
            let sender = traffic.clone();
            // The database that each connection has selected.
            let databases = Mutex::new(HashMap::new());

            // The proxy calls the predicate of a fault for each command. This one always returns
            // `false`, so the kind of the fault does not matter.
            let record = move |command: &Command| {
                let mut databases = databases.lock().unwrap_or_else(PoisonError::into_inner);
                if command.is("SELECT") {
                    databases.insert(command.connection(), command.arg(1).parse().unwrap_or(0));
                }

                let database = databases.get(&command.connection()).copied().unwrap_or(0);
                sender.send_modify(|traffic| traffic.record(node, database, command));
                false
            };
            link.inject(Match::any().when(record), Fault::Duplicate);
        }
        traffic
    }

    pub(super) fn roles(&self) -> MutexGuard<'_, Roles> {
        self.roles.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_any_command(&self) -> bool {
        self.used_nodes.contains(&true)
    }

    pub(super) fn has_lock_command(&self) -> bool {
        !self.latest_locks.is_empty()
    }

    /// Whether the program has sent a command to a node that a fault with this target affects.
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
        let is_new = self.timeline_keys.len() < TIMELINE_LIMIT && !self.timeline_keys.contains(key);
        if is_new {
            self.timeline_keys.push(key.clone());
        }
        is_new
    }

    fn record(&mut self, node: usize, database: u32, command: &Command) {
        self.used_nodes[node] = true;
        let Some(name) = self.roles().record(command) else { return };
        let is_lock = self.roles().locks.contains(&name);
        let key = Key { database, name };

        // Mere candidates are watched too, because a lock that overwrites its key looks like a
        // cache until its first release.
        let limit = if is_lock { TIMELINE_LIMIT_FOR_LOCKS } else { TIMELINE_LIMIT_FOR_CANDIDATES };
        if self.timeline_keys.len() < limit {
            self.add_to_timeline(&key);
        }

        if is_lock {
            self.latest_locks.retain(|other| *other != key);
            self.latest_locks.push_front(key);
            self.latest_locks.truncate(MAX_LATEST_LOCKS);
        }
    }
}

/// A lock whose key is on a majority of the nodes.
pub(super) struct HeldLock {
    pub(super) key: Key,
    /// The time that the key has left on the first node. `None` if it never expires.
    pub(super) ttl: Option<Duration>,
}

/// The content of a key on one node.
struct StoredValue {
    ttl: Option<Duration>,
    digest: String,
}

/// Finds a held lock that is stored on the first node, which is the one that faults hit.
///
/// If all other nodes have the lock, this deletes it from the `spare_nodes`, so that the holder
/// needs each remaining vote. With `needs_ttl`, keys that never expire are ignored.
pub(super) fn find_held_lock(
    nodes: &[Arc<dyn Node>],
    traffic: &Traffic,
    spare_nodes: &[usize],
    needs_ttl: bool,
) -> Option<HeldLock> {
    let first_node = nodes.first()?;
    for key in &traffic.latest_locks {
        // The key may have turned out to be a counter.
        if !traffic.roles().locks.contains(&key.name) {
            continue;
        }

        let Some(value) = read_key(first_node, key, needs_ttl) else { continue };
        let values: Vec<_> = nodes.iter().map(|node| read_key(node, key, needs_ttl)).collect();
        if values.iter().flatten().count() < traffic.majority() {
            continue;
        }

        let can_spare_votes = is_on_all_but(spare_nodes, &values, &value.digest);
        if can_spare_votes && !delete_votes(nodes, spare_nodes, key, &value.digest) {
            continue;
        }
        return Some(HeldLock { key: key.clone(), ttl: value.ttl });
    }
    None
}

/// Returns `None` if the node does not answer, or the key is missing or lacks a needed ttl.
fn read_key(node: &Arc<dyn Node>, key: &Key, needs_ttl: bool) -> Option<StoredValue> {
    let (ttl_ms, digest): (i64, String) =
        node.query_in(key.database, &["EVAL", READ_TTL_AND_DIGEST, "1", &key.name]).ok()?;

    let ttl = match u64::try_from(ttl_ms) {
        Ok(ttl_ms) => Some(Duration::from_millis(ttl_ms)),
        Err(_) if ttl_ms == NO_TTL && !needs_ttl => None,
        Err(_) => return None,
    };
    Some(StoredValue { ttl, digest })
}

/// Whether each node, apart from the spare ones, has the value with this digest.
fn is_on_all_but(spare_nodes: &[usize], values: &[Option<StoredValue>], digest: &str) -> bool {
    values.iter().enumerate().all(|(node, value)| {
        spare_nodes.contains(&node) || value.as_ref().is_some_and(|value| value.digest == digest)
    })
}

/// Deletes the value with this digest from the spare nodes. Returns `false` if one of them fails.
fn delete_votes(nodes: &[Arc<dyn Node>], spare_nodes: &[usize], key: &Key, digest: &str) -> bool {
    let delete = ["EVAL", DELETE_IF_SAME, "1", &key.name, digest];
    spare_nodes.iter().all(|node| nodes[*node].query_in::<()>(key.database, &delete).is_ok())
}

/// Polls the keys of the timeline on all servers, and records each change as a `Sighting`.
pub(super) struct KeyObserver<'a> {
    servers: &'a [Arc<dyn Node>],
    /// Times are counted from here.
    origin: Instant,
    traffic: &'a watch::Sender<Traffic>,
    /// The watched keys. A sighting names its key by an index into this list.
    names: Vec<String>,
    watch: Option<Watch>,
    /// The results of earlier watches.
    sightings: Vec<Sighting>,
}

impl<'a> KeyObserver<'a> {
    pub(super) fn new(
        servers: &'a [Arc<dyn Node>],
        origin: Instant,
        traffic: &'a watch::Sender<Traffic>,
    ) -> Self {
        Self { servers, origin, traffic, names: Vec::new(), watch: None, sightings: Vec::new() }
    }

    /// Begins to watch the keys that were added to the timeline since the last call.
    pub(super) fn watch_new_keys(&mut self) -> io::Result<()> {
        // Work on a copy, so that the proxies need not wait.
        let keys = self.traffic.borrow().timeline_keys.clone();
        if keys.len() <= self.names.len() {
            return Ok(());
        }

        // The keys of a watch are fixed, so replace it. The new one starts first, to leave no gap.
        let databases: Vec<_> = keys.iter().map(|key| key.database).collect();
        self.names = keys.into_iter().map(|key| key.name).collect();
        let watch =
            Watch::start_in(self.servers, &databases, &self.names, self.origin, Guard::Off)?;
        if let Some(previous) = self.watch.replace(watch) {
            self.sightings.extend(previous.stop());
        }
        Ok(())
    }

    /// Returns the keys that have turned out to be locks, and their changes.
    pub(super) fn stop(mut self, roles: &Roles) -> (Vec<String>, Vec<Sighting>) {
        if let Some(watch) = self.watch {
            self.sightings.extend(watch.stop());
        }

        let is_lock = |name: &String| roles.locks.contains(name);
        self.sightings.retain(|sighting| is_lock(&self.names[sighting.key]));
        // Renumber the keys, to close the gaps that the others leave.
        for sighting in &mut self.sightings {
            sighting.key = self.names[..sighting.key].iter().filter(|name| is_lock(name)).count();
        }

        self.names.retain(is_lock);
        (self.names, self.sightings)
    }
}
