//! Settings that all clients of an application must share: the nodes and the restart guard.
//!
//! When a client takes its first lock, and then once an hour, it writes its settings to all nodes,
//! and compares them with those of the previous client.
//!
//! Machines may have different names for a node, and its `run_id` changes with each restart. So the
//! settings on a node also have an id of the node, which all clients keep: a hash of the name that
//! the first client had for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use redlatch_core::{Instant, Quorum};

use super::Node;
use super::lookup::{ask, ask_all};
use crate::diagnostic::Problem;

/// How long a node keeps the settings of a client.
const RETENTION: Duration = Duration::from_secs(30 * 24 * 3_600);
/// How often a client writes its settings.
const INTERVAL: Duration = Duration::from_secs(3_600);

pub(crate) struct SharedSettings {
    key: Vec<u8>,
    /// Zero if there is none.
    restart_guard: Duration,
    /// When they were last written, in nanoseconds of our clock; zero if never.
    written_at: AtomicU64,
}

impl SharedSettings {
    pub(crate) fn new(key_prefix: &[u8], restart_guard: Option<Duration>) -> Self {
        let mut key = b"redlatch:settings".to_vec();
        if !key_prefix.is_empty() {
            key.push(b':');
            key.extend(key_prefix);
        }
        let restart_guard = restart_guard.unwrap_or_default();
        Self { key, restart_guard, written_at: AtomicU64::new(0) }
    }

    pub(crate) const fn has_restart_guard(&self) -> bool {
        !self.restart_guard.is_zero()
    }

    /// Returns `true` once an hour, beginning with the first call.
    pub(crate) fn must_write(&self, now: Instant) -> bool {
        let (last, now) = (self.written_at.load(Ordering::Relaxed), now.as_nanos().max(1));
        let is_due = last == 0 || u128::from(now.saturating_sub(last)) >= INTERVAL.as_nanos();
        // Another thread may be faster.
        let swap =
            || self.written_at.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed);
        is_due && swap().is_ok()
    }

    /// Writes the settings to all nodes, and reports how they differ from those of the previous
    /// client.
    pub(crate) async fn write(&self, nodes: &[Arc<Node>]) {
        let ids = ids(nodes, &self.read(nodes).await);
        let known: Vec<_> = ids.iter().flatten().map(|id| format!("{id:x}")).collect();
        let (count, known, guard) = (nodes.len(), known.join(","), self.restart_guard.as_millis());
        let replace = async |node: &Arc<Node>, id: Option<u64>| {
            let id = id?;
            let mut command = redis::cmd("SET");
            command.arg(&self.key);
            command.arg(format!("id={id:x} nodes={count} ids={known} restart_guard_ms={guard}"));
            command.arg("EX").arg(RETENTION.as_secs()).arg("GET");
            ask(node, command).await
        };
        let previous = join_all(nodes.iter().zip(&ids).map(|(node, id)| replace(node, *id))).await;
        for (index, problem) in self.differences(&ids, &previous) {
            nodes[index].report(problem);
        }
    }

    /// Returns how the settings differ from those of the previous client, with the index of a node
    /// that it used.
    pub(crate) async fn compare(&self, nodes: &[Arc<Node>]) -> Vec<(usize, Problem)> {
        let previous = self.read(nodes).await;
        self.differences(&ids(nodes, &previous), &previous)
    }

    /// Returns the settings on each node: empty if there are none, `None` without an answer.
    async fn read(&self, nodes: &[Arc<Node>]) -> Vec<Option<String>> {
        let mut command = redis::cmd("GET");
        command.arg(&self.key);
        ask_all(nodes, &command).await
    }

    fn differences(
        &self,
        ids: &[Option<u64>],
        previous: &[Option<String>],
    ) -> Vec<(usize, Problem)> {
        let find = |difference: &dyn Fn(&str) -> Option<Problem>| {
            let mut settings = previous.iter().enumerate();
            settings.find_map(|(index, settings)| Some((index, difference(settings.as_deref()?)?)))
        };
        let differences =
            [find(&|settings| other_nodes(ids, settings)), find(&|it| self.other_guard(it))];
        differences.into_iter().flatten().collect()
    }

    fn other_guard(&self, settings: &str) -> Option<Problem> {
        let ours = self.restart_guard;
        let theirs = Duration::from_millis(value(settings, "restart_guard_ms=")?.parse().ok()?);
        (ours != theirs).then_some(Problem::OtherRestartGuard { ours, theirs })
    }
}

/// Compares our nodes with those of another client. Nodes with unknown ids count as the same.
fn other_nodes(ids: &[Option<u64>], settings: &str) -> Option<Problem> {
    let (ours, theirs) = (ids.len(), value(settings, "nodes=")?.parse::<usize>().ok()?);
    let their_ids: Vec<_> = value(settings, "ids=")?.split(',').map(parse_id).collect();
    let known = ids.iter().flatten().filter(|id| their_ids.contains(&Some(**id))).count();
    let unknown =
        ids.iter().filter(|id| id.is_none()).count() + theirs.saturating_sub(their_ids.len());
    let common = (known + unknown).min(ours).min(theirs);
    let is_safe = Quorum::of(ours).ok()?.meets(Quorum::of(theirs).ok()?, common);
    (!is_safe).then_some(Problem::OtherNodes { ours, theirs, common })
}

/// Returns the id of each node that has answered.
fn ids(nodes: &[Arc<Node>], settings: &[Option<String>]) -> Vec<Option<u64>> {
    let id = |(node, settings): (&Arc<Node>, &Option<String>)| {
        let id = value(settings.as_ref()?, "id=").and_then(parse_id);
        Some(id.unwrap_or_else(|| hash(node.name())))
    };
    nodes.iter().zip(settings).map(id).collect()
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// FNV-1a, because all versions of the client must agree.
fn hash(name: &str) -> u64 {
    let add = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    name.bytes().fold(0xcbf2_9ce4_8422_2325, add)
}

fn value<'a>(settings: &'a str, name: &str) -> Option<&'a str> {
    settings.split(' ').find_map(|setting| setting.strip_prefix(name))
}
