//! The node lists that clients register on their nodes, for `redlatch doctor` and for diagnostics.
//!
//! A driver [queries](Comparison::encode) all nodes for their ids and
//! [evaluates](Comparison::judge) the replies. A second round then registers its list. [`Schedule`]
//! decides when to do this.
//!
//! A conflict with a registered list must not make a driver refuse or delay a lock, because it may
//! be a false alarm. A client cannot tell "two of my three servers restarted empty" from "two of my
//! three servers are not the ones that other clients use".

use core::time::Duration;

use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum};
use crate::time::Instant;
use crate::wire::fingerprint;
use crate::wire::script::LISTS;

/// How long a driver waits for a majority to reply.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a driver waits for the remaining nodes once a majority has replied. A remaining node
/// may be the only one that our list shares with another list, and so the only one of our nodes on
/// which that list is registered.
pub const GRACE: Duration = Duration::from_millis(200);

/// How long a list stays registered after its client's last lock ends: at most `MARGIN.0`, and at
/// least `MARGIN.1`.
const MARGIN: (Duration, Duration) = (Duration::from_mins(2), Duration::from_mins(1));
/// The cap on the ttl from which a registration's lifetime is computed.
///
/// A client's node list stays registered for its lock's ttl plus `MARGIN`. If the ttl were not
/// capped, the doctor could report a list long after its client has gone.
const MAX_TTL: Duration = Duration::from_hours(24);
/// The tolerance when a node id's age is compared with a list's age. Nodes report whole seconds,
/// and a client's two rounds may be several seconds apart.
const SLACK_MS: u64 = 5_000;
/// A `run_id` counts as a server id only if it has more digits than this.
///
/// AWS ElastiCache Serverless 7.1 reports `run_id:0`. Two such nodes would look like one server
/// that is listed twice, and no lock would be granted. See its `INFO` in
/// `elasticache-serverless/serverless-redis-cluster/README.md` of ksmin23/my-aws-cdk-examples,
/// commit 8bca725.
const MIN_ID_DIGITS: usize = 8;

/// When a client registers its list.
#[derive(Clone, Copy, Debug, Default)]
pub struct Schedule {
    /// The current registration is enough for locks that end by this time. A lock that ends later
    /// needs a new registration. `Instant::ZERO` if the list is not registered.
    covers: Instant,
}

impl Schedule {
    /// Records that a lock is being acquired or extended. If a comparison is due, returns how long
    /// the list should stay registered.
    pub fn poll(&mut self, now: Instant, ttl: Duration) -> Option<Duration> {
        let ttl = ttl.min(MAX_TTL);
        (now.saturating_add(ttl) > self.covers).then(|| {
            self.covers = now.saturating_add(ttl.saturating_add(MARGIN.1));
            ttl.saturating_add(MARGIN.0)
        })
    }

    /// Records the end of a comparison. If the list was not registered, because most nodes missed
    /// the comparison, the next lock retries it.
    pub const fn finish(&mut self, is_registered: bool) {
        if !is_registered {
            self.covers = Instant::ZERO;
        }
    }
}

/// A problem with a client's list of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict<'a> {
    /// These two nodes are the same server.
    SameServer(NodeId, NodeId),
    /// Another client's list and ours allow disjoint majorities.
    OtherList {
        /// The other client's name, with `_` for spaces; empty if unknown.
        client: &'a [u8],
        /// The number of nodes in the other list.
        nodes: usize,
        /// The nodes that both lists contain.
        common: NodeSet,
        /// How long the other list stays registered unless it is renewed.
        remaining: Duration,
    },
}

/// The settings that a client registers.
#[derive(Clone, Copy, Debug)]
pub struct Registration<'a> {
    /// The client's restart guard; 0 if it has none.
    pub restart_guard_ms: u64,
    /// The client's name.
    pub client: &'a [u8],
    /// How long the list stays registered, from [`Schedule::poll`].
    pub keep: Duration,
}

/// One comparison of a client's list with the lists registered on its nodes.
///
/// Clients may have different names for a node, and its `run_id` changes with each restart. So each
/// node stores an id: a hash of the name by which its first client knew it.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    quorum: Quorum,
    random: u64,
    /// The ids that this client would give to its nodes.
    proposed: [u64; MAX_NODES],
    /// The id of each node that has replied.
    ids: [Option<u64>; MAX_NODES],
    /// How long each node has had its id, in milliseconds.
    ages: [u64; MAX_NODES],
    /// A hash of this client's names for all its nodes. It does not depend on their order.
    names: u64,
}

impl Comparison {
    /// Begins a comparison for nodes with these addresses. A node with an empty address gets an id
    /// derived from `random`. To keep that id stable, a client should pass the same `random` to all
    /// its comparisons.
    pub fn new<'a>(quorum: Quorum, names: impl Iterator<Item = &'a [u8]>, random: u64) -> Self {
        let mut proposed = [0; MAX_NODES];
        for ((id, name), index) in proposed.iter_mut().zip(names).zip(0..) {
            *id = if name.is_empty() { random ^ index } else { fingerprint(name) };
        }
        // Sum the ids, so that their order does not matter. Hash each id again first, or lists of
        // similar names could have the same sum.
        let names =
            proposed.iter().fold(0, |all, id| fingerprint(&id.to_le_bytes()).wrapping_add(all));
        let (ids, ages) = ([None; MAX_NODES], [0; MAX_NODES]);
        Self { quorum, random, proposed, ids, ages, names }
    }

    /// Calls `arg` with each argument of a read-only query. `key` is `redlatch:settings`, followed
    /// by a colon and the key prefix if there is one.
    pub fn encode_read(&self, key: &[u8], node: NodeId, arg: &mut dyn FnMut(&[u8])) {
        self.encode_head(key, node, arg);
        arg(b"");
    }

    /// Calls `arg` with each argument of the command for a client that takes locks. `registration`
    /// is `None` in the first round.
    pub fn encode(
        &self,
        key: &[u8],
        node: NodeId,
        registration: Option<&Registration<'_>>,
        arg: &mut dyn FnMut(&[u8]),
    ) {
        self.encode_head(key, node, arg);
        digits(self.proposed[node.index()], 16, arg);
        let Some(Registration { restart_guard_ms, client, keep }) = registration.copied() else {
            return;
        };
        digits(restart_guard_ms, 10, arg);
        arg(client);
        let nodes = self.quorum.nodes();
        for number in [keep.as_secs() * 1_000, nodes.len() as u64, self.has_named(nodes).into()] {
            digits(number, 10, arg);
        }
        [self.names].iter().chain(self.ids.iter().flatten()).for_each(|id| digits(*id, 16, arg));
    }

    fn encode_head(&self, key: &[u8], node: NodeId, arg: &mut dyn FnMut(&[u8])) {
        [b"EVAL", LISTS.text.as_bytes(), b"1", key].into_iter().for_each(&mut *arg);
        // Set the top bit, so that the random number has more than `MIN_ID_DIGITS` digits and can
        // count as a server id.
        digits(self.random | 1 << 63, 16, arg);
        digits(node.index() as u64, 10, arg);
    }

    /// Checks the replies of a round, in node order, for a conflict. Pass an empty slice for a
    /// missing reply.
    pub fn judge<'a>(&mut self, replies: &'a [impl AsRef<[u8]>]) -> Option<Conflict<'a>> {
        self.note_ids(replies);
        match same_server(replies) {
            Some((one, other)) => Some(Conflict::SameServer(one, other)),
            None => replies.iter().find_map(|reply| self.other_list(reply.as_ref())),
        }
    }

    /// Records the node ids from the replies of a round. The ids are enough to register the list.
    pub fn note_ids(&mut self, replies: &[impl AsRef<[u8]>]) {
        for (node, reply) in self.quorum.nodes().iter().zip(replies.iter().map(AsRef::as_ref)) {
            let Some(id) = field(reply, b"id=") else { continue };
            let index = node.index();
            self.ids[index] =
                Some(if id.is_empty() { self.proposed[index] } else { number(id, 16) });
            self.ages[index] = decimal(reply, b"now=").saturating_sub(decimal(reply, b"born="));
        }
    }

    /// Searches a node's reply for a list whose majorities can be disjoint from ours.
    fn other_list<'a>(&self, reply: &'a [u8]) -> Option<Conflict<'a>> {
        let own = List::all(reply).find(|list| list.names == self.names && list.missing() == 0);
        List::all(reply).find_map(|list| {
            let theirs = Quorum::of(list.nodes).ok()?;
            let (common, at_most) = self.common(&list);
            let is_same = theirs == self.quorum
                && (list.names == self.names || own.as_ref().is_some_and(|it| it.ids == list.ids));
            let List { client, nodes, remaining, .. } = list;
            let client = client.get(1..).unwrap_or_default();
            (!is_same && !self.quorum.meets(theirs, at_most)).then_some(Conflict::OtherList {
                client,
                nodes,
                common,
                remaining,
            })
        })
    }

    /// Returns our nodes that are known to be in `list`, and an upper bound on the number of shared
    /// nodes.
    fn common(&self, list: &List<'_>) -> (NodeSet, usize) {
        let nodes = self.quorum.nodes();
        let (mut common, mut unknown, mut young) = (NodeSet::EMPTY, 0, 0);
        let ids = list.ids.split(|byte| *byte == b',').map(|id| number(id, 16));
        for node in nodes {
            let Some(id) = self.ids[node.index()] else {
                unknown += 1;
                continue;
            };
            // A node is *young* if it got its id after `list` was written. Such a node may have
            // lost its data, and `list` may still have its former id. An id is a hash of a client's
            // name for the node, so also look for the hash of this client's name for it.
            let is_young = self.ages[node.index()] <= list.age.saturating_add(SLACK_MS);
            let former = if is_young { self.proposed[node.index()] } else { id };
            if ids.clone().any(|theirs| theirs == id || theirs == former) {
                common.insert(node);
            } else if is_young {
                young += 1;
            }
        }
        // `young` counts the young nodes that were not found in `list`. Treat them as possibly
        // shared, because they may have changed their ids by losing their data. There are two
        // exceptions. If both clients use the same names, the loop above has already found every
        // shared young node. And if a majority of the nodes is young and not found, do not assume
        // that they all lost their data.
        let has_same_names = list.is_by_names && self.has_named(common);
        if !has_same_names && young < self.quorum.majority() {
            unknown += young;
        }
        if !(has_same_names && list.nodes == nodes.len()) {
            unknown += list.missing();
        }
        let at_most = common.len() + unknown;
        (common, at_most.min(nodes.len()).min(list.nodes))
    }

    /// Returns `true` if each of `nodes` has the id that this client proposed for it, or has not
    /// reported an id.
    fn has_named(&self, nodes: NodeSet) -> bool {
        nodes
            .iter()
            .all(|node| self.ids[node.index()].is_none_or(|id| id == self.proposed[node.index()]))
    }
}

/// Finds two nodes that are the same server. Pass the replies to a [`Comparison`] or to
/// `INFO server` in node order, with an empty slice for a missing reply.
#[must_use]
pub fn same_server(replies: &[impl AsRef<[u8]>]) -> Option<(NodeId, NodeId)> {
    let ids = replies.iter().map(|reply| server_id(reply.as_ref())).enumerate();
    ids.clone().find_map(|(other, id)| {
        let one = ids.clone().take(other).position(|(_, it)| id.is_some() && it == id)?;
        NodeId::new(one).zip(NodeId::new(other))
    })
}

/// Returns a server's id from its reply to a [`Comparison`] or to `INFO server`, if that id
/// distinguishes it from other servers.
#[must_use]
pub fn server_id(reply: &[u8]) -> Option<&[u8]> {
    let id = field(reply, b"server=").or_else(|| field(reply, b"run_id:"))?;
    (id.len() > MIN_ID_DIGITS && id.iter().any(|digit| *digit != b'0')).then_some(id)
}

/// Returns the restart guard of the client that last registered its list on the node that sent
/// `reply`. It is zero if that client had none, and `None` if the reply names no guard.
#[must_use]
pub fn restart_guard(reply: &[u8]) -> Option<Duration> {
    let millis = field(reply, b"guard=").filter(|millis| !millis.is_empty())?;
    Some(Duration::from_millis(number(millis, 10)))
}

/// A list that a client has registered.
struct List<'a> {
    nodes: usize,
    names: u64,
    is_by_names: bool,
    ids: &'a [u8],
    /// Milliseconds since the list was renewed.
    age: u64,
    remaining: Duration,
    /// `_` followed by the client's name. Empty in a list that commit 45a02a2 has stored.
    client: &'a [u8],
}

impl<'a> List<'a> {
    fn all(reply: &'a [u8]) -> impl Iterator<Item = Self> {
        let now = decimal(reply, b"now=");
        fields(reply, b"list=").map(move |list| Self::parse(list, now))
    }

    /// Returns how many of the list's nodes did not reply to the client that registered it.
    fn missing(&self) -> usize {
        self.nodes.saturating_sub(self.ids.split(|byte| *byte == b',').count())
    }

    fn parse(text: &'a [u8], now: u64) -> Self {
        let mut parts = text.split(|byte| *byte == b'/');
        let mut next = || parts.next().unwrap_or_default();
        Self {
            nodes: number(next(), 10) as usize,
            names: number(next(), 16),
            is_by_names: next() == b"1",
            ids: next(),
            age: now.saturating_sub(number(next(), 10)),
            remaining: Duration::from_millis(number(next(), 10).saturating_sub(now)),
            client: next(),
        }
    }
}

fn fields<'a>(reply: &'a [u8], name: &'static [u8]) -> impl Iterator<Item = &'a [u8]> {
    reply.split(u8::is_ascii_whitespace).filter_map(move |word| word.strip_prefix(name))
}

pub(crate) fn field<'a>(reply: &'a [u8], name: &'static [u8]) -> Option<&'a [u8]> {
    fields(reply, name).next()
}

fn decimal(reply: &[u8], name: &'static [u8]) -> u64 {
    number(field(reply, name).unwrap_or_default(), 10)
}

fn number(digits: &[u8], radix: u64) -> u64 {
    let digits = digits.iter().filter_map(|digit| char::from(*digit).to_digit(16));
    digits.fold(0, |number, digit| number.wrapping_mul(radix).wrapping_add(digit.into()))
}

/// Calls `arg` with a number as text. Avoids `core::fmt`, whose code is large for edge workers.
fn digits(mut number: u64, radix: u64, arg: &mut dyn FnMut(&[u8])) {
    let (mut text, mut at) = ([0; 20], 20);
    while number > 0 || at == text.len() {
        at -= 1;
        text[at] = b"0123456789abcdef"[(number % radix) as usize];
        number /= radix;
    }
    arg(&text[at..]);
}
