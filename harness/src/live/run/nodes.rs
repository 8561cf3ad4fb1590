//! Starts the Redis nodes for a run, with the clocks, persistence and replica that its faults need.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::{POLL_INTERVAL, RunError};
use crate::live::node::{Ability, Backend, Fsync, Node, NodeError};
use crate::live::plan::Plan;
use crate::plan::{FaultKind, Keep};

/// The timeout of a replica's initial sync.
const MAX_INITIAL_SYNC: Duration = Duration::from_secs(5);

/// Starts and configures the nodes for a plan. For a failover, appends a replica of the first node.
pub(in crate::live) fn start(
    backend: &dyn Backend,
    plan: &Plan,
) -> Result<Vec<Arc<dyn Node>>, RunError> {
    let is_failover = plan.has(FaultKind::Failover);
    let count = usize::from(plan.shape.nodes) + usize::from(is_failover);
    let needs_clocks = plan
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, FaultKind::Rate { .. } | FaultKind::Jump { .. }));

    // Adjustable clocks slow the nodes down, so use them only if a fault needs them.
    let nodes =
        if needs_clocks { backend.start(count)? } else { backend.start_with_true_clocks(count)? };

    keep_on_disk(&nodes, plan)?;
    if is_failover && let [first, .., replica] = nodes.as_slice() {
        start_replication(&**replica, &**first)?;
    }
    Ok(nodes)
}

/// Enables the append-only file if a crash in `plan` has to keep data: with `everysec` for a power
/// loss, or else with `always`.
pub(in crate::live) fn keep_on_disk(nodes: &[Arc<dyn Node>], plan: &Plan) -> Result<(), NodeError> {
    let fsync = if plan.has(FaultKind::Crash { keep: Keep::Synced }) {
        Fsync::EverySecond
    } else if plan.has(FaultKind::Crash { keep: Keep::All }) {
        Fsync::Always
    } else {
        return Ok(());
    };

    // The harness can only crash the nodes whose process it controls.
    let mut crashable = nodes.iter().filter(|node| node.can(Ability::Process));
    crashable.try_for_each(|node| node.set_fsync(fsync))
}

/// Makes `replica` replicate `primary`, and waits until the replication link is up.
fn start_replication(replica: &dyn Node, primary: &dyn Node) -> Result<(), RunError> {
    // Start the sync immediately. By default, Redis first waits 5 s for more replicas.
    primary.command(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;

    let address = primary.addr_among_nodes()?;
    let host = address.ip().to_string();
    let port = address.port().to_string();
    replica.command(&["REPLICAOF", &host, &port])?;

    let deadline = Instant::now() + MAX_INITIAL_SYNC;
    while Instant::now() < deadline {
        let info: String = replica.query(&["INFO", "replication"])?;
        if info.contains("master_link_status:up") {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(RunError::Plan(format!("{} did not follow {}", replica.name(), primary.name())))
}
