//! Finds the locks of a program that tells the harness nothing.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Rehearsal;
use crate::history::{Event, Process, TokenName, What};
use crate::live::node::Node;
use crate::live::observe::{Guard, Seen, Sighting, Watch};
use crate::live::proxy::{Command, Fault, Match};
use crate::live::record::{nanos, small};
use crate::plan::Target;

/// How many keys a timeline shows, and how many are searched for a holder.
const MAX_KEYS: usize = 6;

/// Returns the time that a key has left, and a digest of its value, whatever its type.
const LOOK: &str =
    "return {redis.call('PTTL', KEYS[1]), redis.sha1hex(redis.call('DUMP', KEYS[1]) or '')}";
const DELETE_IF_SAME: &str = "if redis.sha1hex(redis.call('DUMP', KEYS[1]) or '') == ARGV[1] then \
                              redis.call('DEL', KEYS[1]) end";

/// What the proxies have seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Traffic {
    /// For each node, whether it got a command.
    used: Vec<bool>,
    /// The keys of the first locks.
    first: Vec<String>,
    /// The keys of the latest locks, the latest first.
    latest: VecDeque<String>,
}

impl Traffic {
    /// Follows all commands from now on.
    pub(super) fn tap(cluster: &Rehearsal) -> watch::Receiver<Self> {
        let used = vec![false; cluster.nodes.len()];
        let (sender, traffic) = watch::channel(Self { used, ..Self::default() });
        for (node, link) in cluster.network.links().enumerate() {
            let sender = sender.clone();
            // A rule that looks at each command, and strikes none.
            let note = move |command: &Command| {
                sender.send_modify(|traffic| traffic.note(node, command));
                false
            };
            link.inject(Match::any().when(note), Fault::Duplicate);
        }
        traffic
    }

    pub(super) fn is_used(&self) -> bool {
        self.used.contains(&true)
    }

    pub(super) fn has_used(&self, target: Target) -> bool {
        self.used.iter().enumerate().any(|(node, is_used)| *is_used && target.is_link(0, node))
    }

    fn note(&mut self, node: usize, command: &Command) {
        self.used[node] = true;
        let Some(key) = lock_key(command) else { return };
        if self.first.len() < MAX_KEYS && !self.first.contains(&key) {
            self.first.push(key.clone());
        }
        self.latest.retain(|other| *other != key);
        self.latest.push_front(key);
        self.latest.truncate(MAX_KEYS);
    }
}

/// Returns the key of a command that may take a lock: `SET NX`, or the first key of a script.
fn lock_key(command: &Command) -> Option<String> {
    let has_nx = command.args().iter().skip(3).any(|arg| arg.eq_ignore_ascii_case(b"NX"));
    let key = match command.name().as_str() {
        "SET" if has_nx => command.arg(1),
        "SETNX" => command.arg(1),
        "EVAL" | "EVALSHA" | "FCALL" if command.arg(2) != "0" => command.arg(3),
        _ => return None,
    };
    // Redlatch keeps its records there.
    (!key.is_empty() && !key.starts_with("redlatch:")).then(|| key.into_owned())
}

/// Returns the key of a lock that is held with the vote of the first node, and how long it lasts.
/// Removes it from the `spare` nodes, as if they had never granted it, if all others have it.
pub(super) fn find_held(
    nodes: &[Arc<dyn Node>],
    traffic: &Traffic,
    spare: &[usize],
) -> Option<(String, Duration)> {
    // A client of one node is judged by that one.
    let used = traffic.used.iter().filter(|is_used| **is_used).count();
    traffic.latest.iter().find_map(|key| {
        let look = |node: &Arc<dyn Node>| {
            let (left_ms, digest): (i64, String) = node.query(&["EVAL", LOOK, "1", key]).ok()?;
            Some((Duration::from_millis(left_ms.try_into().ok()?), digest))
        };
        let (left, digest) = look(nodes.first()?)?;
        let seen: Vec<_> = nodes.iter().map(look).collect();
        if 2 * seen.iter().flatten().count() <= used {
            return None;
        }
        let is_same = |node: usize| seen[node].as_ref().is_some_and(|it| it.1 == digest);
        if (0..nodes.len()).all(|node| spare.contains(&node) || is_same(node)) {
            for node in spare {
                nodes[*node].command(&["EVAL", DELETE_IF_SAME, "1", key, &digest]).ok()?;
            }
        }
        Some((key.clone(), left))
    })
}

/// Watches the keys of the first locks, for the timeline.
#[derive(Default)]
pub(super) struct Keys {
    keys: Vec<String>,
    watch: Option<Watch>,
    sightings: Vec<Sighting>,
}

impl Keys {
    /// Begins to watch the keys that are new.
    pub(super) fn watch(&mut self, cluster: &Rehearsal, traffic: &Traffic) -> io::Result<()> {
        if traffic.first.len() > self.keys.len() {
            self.keys.clone_from(&traffic.first);
            let all = Watch::start(&cluster.nodes, self.keys.clone(), cluster.origin, Guard::Off)?;
            self.sightings.extend(self.watch.replace(all).into_iter().flat_map(Watch::stop));
        }
        Ok(())
    }

    /// Returns the keys, and their changes. Holders are numbered, because a token is a secret.
    pub(super) fn stop(mut self) -> (Vec<String>, Vec<Event>) {
        self.sightings.extend(self.watch.into_iter().flat_map(Watch::stop));
        let mut holders = HashMap::new();
        let event = |sighting: Sighting| {
            let (owner, until) = match sighting.seen {
                Seen::Value { value, remaining } => {
                    let next = u32::try_from(holders.len() + 1).unwrap_or(u32::MAX);
                    let acquire = *holders.entry(value).or_insert(next);
                    let until = remaining.map_or(0, |left| nanos(sighting.until + left));
                    (Some(TokenName { client: 0, acquire, attempt: 1 }), until)
                }
                Seen::Nobody => (None, 0),
                Seen::Withheld | Seen::Unreachable => return None,
            };
            let what = What::Key { resource: small(sighting.key), owner, until };
            let process = Process::Node(small(sighting.node));
            Some(Event { time: nanos(sighting.until), process, what })
        };
        (self.keys, self.sightings.into_iter().filter_map(event).collect())
    }
}
