//! Detects a self-deadlock: redlatch runs under an outer redlatch that holds the same lock.

use std::{env, fmt};

use redlatch::{Guard, LockState, NodeState, Redlatch};

use crate::config::{Settings, hash};
use crate::exit::{Exit, Failure};

/// The environment variable that lists this process's [`OuterLock`]s, separated by commas.
///
/// The value contains no shell metacharacters, because scripts may save their environment without
/// quoting it.
pub(crate) const OUTER_LOCKS_VARIABLE: &str = "REDLATCH_OUTER_LOCKS";

/// The namespace of this process's locks. Under a different key prefix or on different nodes, the
/// same name refers to a different lock.
pub(crate) struct Namespace {
    nodes: u64,
    databases: u64,
    key_prefix: String,
}

/// A resource that an outer redlatch process has locked. All fields but the fence are hashes.
struct OuterLock {
    fence: Option<u64>,
    nodes: u64,
    key: u64,
    /// A hash of the databases and of the guard's resource names. It tells apart locks that have
    /// the same `key` and `nodes`, but can be held concurrently: locks in different databases, and
    /// the permits of a semaphore.
    variant: u64,
}

impl Namespace {
    pub(crate) fn of(settings: &Settings) -> Self {
        Self {
            nodes: settings.hash_of_nodes(),
            databases: settings.hash_of_databases(),
            key_prefix: settings.key_prefix.clone().unwrap_or_default(),
        }
    }

    /// Returns the value of [`OUTER_LOCKS_VARIABLE`] for the command: the entries that this process
    /// inherited, plus one for each of `resources`, which `guard` holds.
    pub(crate) fn outer_locks_with(&self, resources: &[String], guard: &Guard) -> String {
        let variant = hash((self.databases, guard.resources().to_string()));
        let mut locks = OuterLock::inherited();

        for resource in resources {
            let (nodes, key) = (self.nodes, self.key_of(resource));
            // Replace any inherited entry for the same lock. Otherwise the list would grow with
            // each run of a job that starts its own next run.
            locks.retain(|it| (it.nodes, it.key, it.variant) != (nodes, key, variant));
            locks.push(OuterLock { fence: guard.fence(), nodes, key, variant });
        }
        locks.iter().map(OuterLock::to_string).collect::<Vec<_>>().join(",")
    }

    /// Calls [`Self::check`] if `failure` means that the lock is held. `Ok` means only that no
    /// self-deadlock was found, so the caller still has to handle `failure`.
    pub(crate) async fn check_failure(
        &self,
        redlatch: &Redlatch,
        resources: &[String],
        failure: &Failure,
    ) -> Result<(), Failure> {
        if failure.exit == Exit::Contended { self.check(redlatch, resources).await } else { Ok(()) }
    }

    /// Fails if an outer redlatch holds one of `resources`. The failure is certain only after the
    /// nodes have reported the lock as contended.
    pub(crate) async fn check(
        &self,
        redlatch: &Redlatch,
        resources: &[String],
    ) -> Result<(), Failure> {
        for outer in OuterLock::inherited() {
            let Some(name) = resources.iter().find(|it| self.key_of(it) == outer.key) else {
                continue;
            };

            // The outer redlatch is the holder if its fence matches the fence on the nodes. If the
            // fences cannot be compared, check instead whether it uses the same node addresses as
            // this process. That is less reliable: different addresses may lead to the same server,
            // and the lock may have a new holder by now.
            if has_fence(redlatch, name, outer.fence).await.unwrap_or(outer.nodes == self.nodes) {
                let message = format!(
                    "lock {name} is taken, and this command runs under it; locks are not re-entrant"
                );
                return Err(Failure::new(Exit::Contended, message));
            }
        }
        Ok(())
    }

    fn key_of(&self, resource: &str) -> u64 {
        hash(format!("{}{resource}", self.key_prefix))
    }
}

impl OuterLock {
    /// Reads the outer locks from the environment. Skips entries in an unknown format, which
    /// another version may have written.
    fn inherited() -> Vec<Self> {
        let text = env::var(OUTER_LOCKS_VARIABLE).unwrap_or_default();
        text.split(',').filter_map(Self::parse).collect()
    }

    fn parse(text: &str) -> Option<Self> {
        let fields: Vec<_> = text.split(':').map(|it| u64::from_str_radix(it, 16).ok()).collect();
        let [fence, nodes, key, variant] = fields[..] else { return None };
        Some(Self { fence, nodes: nodes?, key: key?, variant: variant? })
    }
}

impl fmt::Display for OuterLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fence, nodes, key, variant } = self;
        let fence = fence.map_or("-".to_owned(), |fence| format!("{fence:x}"));
        write!(f, "{fence}:{nodes:x}:{key:x}:{variant:x}")
    }
}

/// Returns whether the lock's holder has this fence, or `None` if that cannot be determined.
async fn has_fence(redlatch: &Redlatch, resource: &str, fence: Option<u64>) -> Option<bool> {
    let fence = fence?;
    let inspection = redlatch.inspect(resource).await.ok()?;

    // Compare fences only for an exclusive lock, whose fence is stored on a majority of the nodes.
    // A reader's fence can be lower than the fences on the nodes.
    if !matches!(inspection.state, LockState::Held { .. }) {
        return None;
    }

    // The nodes have forgotten the fence of a lock that is older than the fence retention.
    let stored = inspection.nodes.into_iter().filter_map(|node| {
        let Ok(NodeState::Held { fence, .. }) = node.state else { return None };
        fence
    });
    let stored: Vec<u64> = stored.collect();
    (!stored.is_empty()).then(|| stored.contains(&fence))
}
