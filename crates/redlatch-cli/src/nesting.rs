//! Notices that redlatch runs below another one that holds the same lock, and so waits for itself.

use std::env;

use redlatch::{LockState, NodeState, Redlatch};

use crate::config::Settings;
use crate::exit::{Exit, Failure};

/// The locks of the redlatch processes above this one, one on each line: the fence, the
/// [hash of the nodes](Settings::hash_of_nodes) and the key, with spaces between them.
pub(crate) const OUTER_LOCKS_VARIABLE: &str = "REDLATCH_OUTER_LOCKS";

/// Where this process locks. The same name is another lock under another prefix, or on other nodes.
pub(crate) struct Place {
    nodes: String,
    key_prefix: String,
}

impl Place {
    pub(crate) fn of(settings: &Settings) -> Self {
        let key_prefix = settings.key_prefix.clone().unwrap_or_default();
        Self { nodes: settings.hash_of_nodes().to_string(), key_prefix }
    }

    /// Returns [`OUTER_LOCKS_VARIABLE`] for a command that runs under this lock.
    pub(crate) fn outer_locks_with(&self, resources: &[String], fence: Option<u64>) -> String {
        let Self { nodes, key_prefix } = self;
        let fence = fence.map(|fence| fence.to_string()).unwrap_or_default();

        let mut locks = env::var(OUTER_LOCKS_VARIABLE).unwrap_or_default();
        for resource in resources {
            locks.extend([&fence, " ", nodes, " ", key_prefix, resource, "\n"]);
        }
        locks
    }

    /// Fails if nesting has caused this `failure` of an acquire.
    pub(crate) async fn check_failure(
        &self,
        redlatch: &Redlatch,
        resources: &[String],
        failure: &Failure,
    ) -> Result<(), Failure> {
        if failure.exit == Exit::Contended { self.check(redlatch, resources).await } else { Ok(()) }
    }

    /// Fails if a lock that the nodes have called taken is held by a redlatch above this one.
    pub(crate) async fn check(
        &self,
        redlatch: &Redlatch,
        resources: &[String],
    ) -> Result<(), Failure> {
        for line in env::var(OUTER_LOCKS_VARIABLE).unwrap_or_default().lines() {
            let [fence, nodes, key] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { continue };
            let Some(name) = key.strip_prefix(&self.key_prefix) else { continue };
            if !resources.iter().any(|it| it == name) {
                continue;
            }

            // Only a fence shows that two addresses lead to one server, or that the holder is new.
            if has_fence(redlatch, name, fence).await.unwrap_or(nodes == self.nodes) {
                let message = format!(
                    "lock {name} is taken, and this command runs under it; locks are not re-entrant"
                );
                return Err(Failure::new(Exit::Contended, message));
            }
        }
        Ok(())
    }
}

/// Whether the holder of a lock has this fence, if that can be known.
async fn has_fence(redlatch: &Redlatch, resource: &str, fence: &str) -> Option<bool> {
    let fence: u64 = fence.parse().ok()?;
    let inspection = redlatch.inspect(resource).await.ok()?;

    // A majority has the holder's fence. That of a reader can be lower than those of the nodes.
    let has_it = |state| matches!(state, NodeState::Held { fence: Some(it), .. } if it == fence);
    let mut states = inspection.nodes.into_iter().filter_map(|node| node.state.ok());
    matches!(inspection.state, LockState::Held { .. }).then(|| states.any(has_it))
}
