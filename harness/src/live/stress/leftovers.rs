//! Checks that nothing has leaked after all clients of the stress test have ended.
//!
//! Their process must have no more threads and file descriptors than at first, and the nodes must
//! have no connections or lock keys left. Cleanup runs in the background, so the checks wait for
//! it.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::Finding;
use super::process::ClientProcess;
use crate::live::node::Node;
use crate::live::run::RunError;
use crate::live::{POLL_INTERVAL, count};

/// How long threads, files and connections may outlive the clients before they count as leaked.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

/// The process's numbers of file descriptors and threads before the clients started.
pub(super) struct Baseline {
    descriptors: usize,
    threads: usize,
}

impl Baseline {
    pub(super) fn measure(clients: &ClientProcess) -> Result<Self, RunError> {
        Ok(Self { descriptors: clients.descriptors()?, threads: clients.threads()? })
    }

    /// Returns the leaks, after the clients have had time to end.
    pub(super) fn find_leaks(
        &self,
        clients: &ClientProcess,
        leaked_tasks: usize,
        nodes: &[Arc<dyn Node>],
        resources: &[String],
        ttl: Duration,
    ) -> Result<Vec<Finding>, RunError> {
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        let mut findings = Vec::new();
        if leaked_tasks > 0 {
            findings.push(Finding::new(
                "task",
                &format!("{} did not end", count(leaked_tasks, "task")),
            ));
        }
        findings.extend(self.find_process_leaks(clients, deadline)?);

        // Wait one ttl, so that keys that could not be released expire.
        thread::sleep(ttl);
        for node in nodes {
            findings.extend(find_node_leaks(node.as_ref(), resources, deadline)?);
        }
        Ok(findings)
    }

    /// Reports threads and file descriptors beyond the baseline.
    fn find_process_leaks(
        &self,
        clients: &ClientProcess,
        deadline: Instant,
    ) -> Result<Vec<Finding>, RunError> {
        let mut findings = Vec::new();

        let threads = wait_for_decline(deadline, self.threads, || clients.threads())?;
        if threads > self.threads {
            let before = count(self.threads, "thread");
            let message = format!("the process had {before}, and now has {threads}");
            findings.push(Finding::new("thread", &message));
        }

        let descriptors = wait_for_decline(deadline, self.descriptors, || clients.descriptors())?;
        if descriptors > self.descriptors {
            let before = self.descriptors;
            let message = format!(
                "the process had {before} open files and sockets, and now has {descriptors}"
            );
            findings.push(Finding::new("descriptor", &message));
        }
        Ok(findings)
    }
}

/// Reports the connections and lock keys that remain on a node.
fn find_node_leaks(
    node: &dyn Node,
    resources: &[String],
    deadline: Instant,
) -> Result<Vec<Finding>, RunError> {
    let mut findings = Vec::new();

    let connections = wait_for_decline(deadline, 0, || count_connections(node))?;
    if connections > 0 {
        let message = format!("{} still has {}", node.name(), count(connections, "connection"));
        findings.push(Finding::new("connection", &message));
    }

    let keys = count_keys(node, resources)?;
    if keys > 0 {
        let message = format!("{} still has {}", node.name(), count(keys, "lock key"));
        findings.push(Finding::new("key", &message));
    }
    Ok(findings)
}

/// Polls `measure` until it is at most `target` or the deadline passes. Returns its last value.
fn wait_for_decline(
    deadline: Instant,
    target: usize,
    measure: impl Fn() -> Result<usize, RunError>,
) -> Result<usize, RunError> {
    loop {
        let value = measure()?;
        if value <= target || Instant::now() > deadline {
            return Ok(value);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the number of connections to a node, excluding the connection that sends this query.
fn count_connections(node: &dyn Node) -> Result<usize, RunError> {
    let list: String = node.query(&["CLIENT", "LIST"])?;
    Ok(list.lines().count().saturating_sub(1))
}

/// Returns how many of these lock keys a node has.
fn count_keys(node: &dyn Node, resources: &[String]) -> Result<usize, RunError> {
    let names = resources.iter().map(String::as_str);
    let mut command = vec!["EXISTS"];
    command.extend(names);
    Ok(node.query(&command)?)
}
