//! Notices that redlatch runs below another one that holds the same lock, and so waits for itself.

use std::env;
use std::ffi::OsString;

use redlatch::{LockState, NodeState, Redlatch, Resources};

use crate::config::{FENCE_VARIABLE, RESOURCE_VARIABLE};
use crate::exit::{Exit, Failure};

/// The locks above the nearest redlatch, one on each line: the fence, a space, and the resource.
const OUTER_LOCKS_VARIABLE: &str = "REDLATCH_OUTER_LOCKS";

/// Fails if a lock that the nodes have called taken is held by a redlatch above this one.
pub(crate) async fn check(redlatch: &Redlatch, resources: &[String]) -> Result<(), Failure> {
    for line in outer_locks().lines() {
        let Some((fence, resource)) = line.split_once(' ') else { continue };
        let is_wanted = resources.iter().any(|it| it == resource);

        if is_wanted && !has_other_fence(redlatch, resource, fence.parse().ok()).await {
            let lock: Resources = resources.iter().collect();
            let message = format!(
                "lock {lock} is taken, and this command runs under it; locks are not re-entrant"
            );
            return Err(Failure::new(Exit::Contended, message));
        }
    }
    Ok(())
}

/// Returns the variable that passes the locks above this redlatch on to its command.
pub(crate) fn variable() -> (&'static str, Option<OsString>) {
    (OUTER_LOCKS_VARIABLE, Some(outer_locks().into()).filter(|it: &OsString| !it.is_empty()))
}

fn outer_locks() -> String {
    let read = |name| env::var(name).unwrap_or_default();
    let fence = read(FENCE_VARIABLE);

    let mut locks = read(OUTER_LOCKS_VARIABLE);
    for resource in read(RESOURCE_VARIABLE).lines() {
        locks.extend([&fence, " ", resource, "\n"]);
    }
    locks
}

/// Whether the holder is certainly another client. The same name is another lock under another key
/// prefix, or on other nodes.
async fn has_other_fence(redlatch: &Redlatch, resource: &str, ours: Option<u64>) -> bool {
    let Some(ours) = ours else { return false };
    let Ok(inspection) = redlatch.inspect(resource).await else { return false };

    // A majority has the holder's fence. That of a reader can be lower than those of the nodes.
    let has_ours = |state| matches!(state, NodeState::Held { fence: Some(it), .. } if it == ours);
    let mut states = inspection.nodes.into_iter().filter_map(|node| node.state.ok());
    matches!(inspection.state, LockState::Held { .. }) && !states.any(has_ours)
}
