//! A client's node list, and what it has seen of other clients' lists (R20).

use core::time::Duration;

use crate::clock::NodeClock;
use crate::command::{CommandId, Hints};
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum};
use crate::restarts::{Restarts, ServerStart};
use crate::time::{Instant, nanos};
use crate::wire::fingerprint;

/// A client's node list, and the other lists that it has seen in the tokens of lock holders (R20).
///
/// Two clients with different lists can each get a majority. So a token begins with a digest of its
/// client's list, and a rejection reports the holder's digest. An attempt fails, even with a
/// majority, if one node has the key of a client whose majorities may be disjoint from ours.
///
/// This check is best-effort. It misses the other list in three cases: the holder has no key on any
/// node that both lists share, the shared node replies late when the two clients first contend, or
/// the holder is a reader.
///
/// A driver keeps one `NodeList` for all its locks, and passes it to [`Session::acquire_on`] and
/// [`Session::handle_answer`].
///
/// [`Session::acquire_on`]: crate::Session::acquire_on
/// [`Session::handle_answer`]: crate::Session::handle_answer
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NodeList {
    quorum: Quorum,
    /// This list's digest, or `None` if the client neither marks its tokens nor checks other
    /// clients' tokens.
    own: Option<Digest>,
    order: Order,
    /// How long the client's first acquire waits for the remaining nodes once it has a majority. It
    /// is set to 0, for no wait, as soon as any node has replied to an acquire.
    first_wait_nanos: u64,
    others: [Other; MAX_OTHERS],
    warning: Option<OtherList>,
    has_warned: bool,
    servers: Servers,
    /// The offsets of the nodes' wall clocks from this client's monotonic clock. Queue positions
    /// use the median of the nodes' clocks. The offsets are kept across calls, so all clients
    /// compute the median over the same nodes, even if only some nodes have replied to a waiter's
    /// current acquire.
    pub(crate) clock: NodeClock,
    pub(crate) restarts: Restarts,
}

/// Another client's list, whose majorities may be disjoint from ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct OtherList {
    /// The number of nodes in the other list.
    pub nodes: usize,
    /// Our nodes on which the other client's keys were seen.
    pub common: NodeSet,
}

/// How many other lists a client remembers. A further list evicts the least recently seen.
const MAX_OTHERS: usize = 4;
/// How long another client's list is remembered. During that time, grants wait for the nodes that
/// reported the list, even if they are distant.
const MEMORY_NANOS: u64 = nanos(Duration::from_hours(1));

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Other {
    digest: Digest,
    seen_on: NodeSet,
    forget_at: Instant,
}

/// An order of the nodes on which all clients with the same addresses agree, however each of them
/// lists the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Order {
    /// The hash in the list's digest, or 0 without addresses.
    hash: u16,
    ranks: [u8; MAX_NODES],
}

impl Order {
    /// The order of a client that lacks an address.
    const AS_LISTED: Self =
        Self { hash: 0, ranks: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15] };

    /// Ranks the nodes by the hashes of their addresses.
    fn of(Digest(digest): Digest, hashes: &[u64]) -> Self {
        let mut ranks = [0; MAX_NODES];
        for (rank, hash) in ranks.iter_mut().zip(hashes) {
            *rank = hashes.iter().filter(|other| *other < hash).count() as u8;
        }
        Self { hash: digest as u16, ranks }
    }

    const fn bit(&self, node: NodeId) -> u32 {
        1 << self.ranks[node.index()]
    }
}

/// Whether the nodes are different servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Servers {
    Unchecked,
    Suspect,
    Independent,
}

impl NodeList {
    /// The default for [`with_first_wait`](Self::with_first_wait).
    pub const FIRST_WAIT: Duration = Duration::from_millis(25);

    /// Creates the list of the nodes at these addresses, in any order.
    ///
    /// An address is `HOST:PORT`, followed by `/DATABASE` unless the database is 0. If an address
    /// is missing or empty, the client neither marks its tokens nor checks other clients' tokens.
    ///
    /// Clients may use different addresses for the same server. Their lists then look different, so
    /// an attempt can fail until the client has seen the other list on enough of its nodes (R20).
    pub fn new<'a>(quorum: Quorum, addresses: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut hashes = [0; MAX_NODES];
        let mut count = 0;
        for (hash, address) in hashes.iter_mut().zip(addresses.filter(|it| !it.is_empty())) {
            // Hash each address twice, because single hashes of similar addresses have similar
            // sums.
            *hash = fingerprint(&fingerprint(address).to_le_bytes());
            count += 1;
        }

        let hashes = &hashes[..count];
        let own = (count == quorum.nodes().len()).then(|| Digest::of_list(hashes));
        Self {
            own,
            order: own.map_or(Order::AS_LISTED, |digest| Order::of(digest, hashes)),
            first_wait_nanos: nanos(Self::FIRST_WAIT),
            servers: Servers::Unchecked,
            ..Self::unchecked(quorum)
        }
    }

    /// Creates a list for a client that accepts any other list, and does not check its servers.
    #[must_use]
    pub const fn unchecked(quorum: Quorum) -> Self {
        let none = Other { digest: Digest(0), seen_on: NodeSet::EMPTY, forget_at: Instant::ZERO };
        Self {
            quorum,
            own: None,
            order: Order::AS_LISTED,
            first_wait_nanos: 0,
            others: [none; MAX_OTHERS],
            warning: None,
            has_warned: false,
            servers: Servers::Independent,
            clock: NodeClock::new(quorum),
            restarts: Restarts::NONE,
        }
    }

    /// Like [`unchecked`](Self::unchecked), but keeps the addresses, by which a lease names the
    /// nodes on probation.
    #[must_use]
    pub const fn without_checks(self) -> Self {
        Self { order: self.order, ..Self::unchecked(self.quorum) }
    }

    /// Sets the minimum time that the client's first acquire waits for the remaining nodes once it
    /// has a majority. If reaching the majority took longer than `wait`, the acquire waits for that
    /// duration instead. Use zero for clients that take only one lock and must be quick, such as
    /// clients that use HTTP.
    #[must_use]
    pub const fn with_first_wait(self, wait: Duration) -> Self {
        let is_checked = self.first_wait_nanos > 0;
        Self { first_wait_nanos: if is_checked { nanos(wait) } else { 0 }, ..self }
    }

    /// Overwrites the first four of these random bytes with this list's digest. `bytes` is a nonce,
    /// or the client id with which the client's nonces begin.
    pub fn mark(&self, bytes: &mut [u8]) {
        if let (Some(Digest(digest)), Some(head)) = (self.own, bytes.first_chunk_mut()) {
            *head = digest.to_be_bytes();
        }
    }

    /// Records the server behind a new connection to `node` (R23). Call this before you pass on any
    /// reply from that connection, and only if the client has no restart guard.
    ///
    /// Returns `true` if the server may have restarted. Then call
    /// [`handle_restart`](crate::Session::handle_restart) on each session.
    pub fn note_server(&mut self, now: Instant, node: NodeId, start: ServerStart) -> bool {
        self.restarts.note(now, node, start)
    }

    /// Returns by how much a grace postpones a call that has waited for `elapsed` by `now`, outside
    /// a session: for example, behind the client's other calls for its lock. That time does not
    /// count against the call's wait (R23). It includes the rest of a grace that is still running.
    #[doc(hidden)]
    #[must_use]
    pub fn postponement(&self, now: Instant, elapsed: Duration) -> Duration {
        self.restarts.postponed_since(now.saturating_sub(elapsed))
    }

    /// Returns a conflicting list to warn the application about, at most once per client.
    pub const fn poll_warning(&mut self) -> Option<OtherList> {
        self.warning.take()
    }

    /// Returns `true` if two of the nodes may be the same server.
    ///
    /// Call this before and after each acquire. If it returns `true`,
    /// [compare the server ids](crate::lists::same_server), and call
    /// [`set_same_server`](Self::set_same_server).
    #[must_use]
    pub const fn needs_server_check(&self) -> bool {
        matches!(self.servers, Servers::Suspect)
    }

    /// Records whether two of the nodes are the same server. If so, the driver refuses the lock,
    /// and checks again before the next lock: an address may lead to another server by then.
    pub const fn set_same_server(&mut self, is_same: bool) {
        self.servers = if is_same { Servers::Suspect } else { Servers::Independent };
    }

    pub(crate) const fn first_wait_nanos(&self) -> u64 {
        self.first_wait_nanos
    }

    /// Encodes the nodes on probation for a lease (R22): 0 for no node, or else the hash of this
    /// list above a mask of their ranks.
    pub(crate) fn encode_probation(&self, nodes: NodeSet) -> u32 {
        let mask = nodes.iter().fold(0, |mask, node| mask | self.order.bit(node));
        if mask == 0 { 0 } else { u32::from(self.order.hash) << MAX_NODES | mask }
    }

    /// Decodes the nodes on probation. Returns all nodes if another list has encoded them, because
    /// any node may then be meant.
    pub(crate) fn decode_probation(&self, probation: u32) -> NodeSet {
        let all = self.quorum.nodes();
        let nodes = all.iter().filter(|node| probation & self.order.bit(*node) != 0).collect();
        if self.encode_probation(nodes) == probation { nodes } else { all }
    }

    /// Records the reply to an acquire. Returns the digest of the holder's list if that list may
    /// conflict with ours.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        id: &CommandId,
        hints: &Hints,
    ) -> Option<Digest> {
        if let Some(millis) = hints.node_millis {
            self.clock.narrow(id.node, id.sent.as_nanos() / 1_000, now.as_nanos() / 1_000, millis);
        }
        self.first_wait_nanos = 0;
        // If the key already had our token, request a check of the server ids: two nodes may be the
        // same server, which has then received this acquire twice. The token does not prove that,
        // because a proxy that replays a command has the same effect.
        if hints.may_have_had_token && self.servers == Servers::Unchecked {
            self.servers = Servers::Suspect;
        }
        let own = self.own?;
        let digest = Digest::of_token(hints.holder?).filter(|digest| *digest != own)?;
        let place = |other: &&mut Other| (other.digest != digest, other.forget_at);
        let other = self.others.iter_mut().min_by_key(place)?;
        if other.digest != digest || now >= other.forget_at {
            (other.digest, other.seen_on) = (digest, NodeSet::EMPTY);
        }
        other.seen_on.insert(id.node);
        other.forget_at = now.plus_nanos(MEMORY_NANOS);
        other.is_suspect(self.quorum).then_some(digest)
    }

    /// Returns the nodes that have reported a list that may conflict with ours.
    pub(crate) fn suspect_nodes(&self, now: Instant) -> NodeSet {
        let suspects =
            self.others.iter().filter(|it| now < it.forget_at && it.is_suspect(self.quorum));
        suspects.fold(NodeSet::EMPTY, |nodes, other| nodes.union(other.seen_on))
    }

    pub(crate) fn warn_of(&mut self, digest: Digest) {
        let suspect =
            self.others.iter().find(|it| it.digest == digest && it.is_suspect(self.quorum));
        if let Some(other) = suspect.filter(|_| !self.has_warned) {
            self.warning = Some(OtherList { nodes: digest.nodes(), common: other.seen_on });
            self.has_warned = true;
        }
    }
}

impl Other {
    /// Returns `true` if this list may conflict with ours.
    ///
    /// The list is harmless once its holders' keys were seen on so many of our nodes that every
    /// majority of theirs overlaps every majority of ours. Examples are a list with other names for
    /// the same nodes, and one step of a migration.
    fn is_suspect(&self, ours: Quorum) -> bool {
        Quorum::of(self.digest.nodes()).is_ok_and(|theirs| !ours.meets(theirs, self.seen_on.len()))
    }
}

/// The first eight hexadecimal digits of a token: three for `MARK`, one for the number of nodes
/// minus one, and four for a hash of their addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Digest(u32);

impl Digest {
    const MARK: u32 = 0xC1A;

    fn of_list(hashes: &[u64]) -> Self {
        // Add the hashes up, so that the order of the addresses does not matter.
        let sum = hashes.iter().fold(0_u64, |sum, hash| sum.wrapping_add(*hash));
        let hash = (sum >> 32) as u32 & 0xFFFF;
        Self(Self::MARK << 20 | (hashes.len() as u32 - 1) << 16 | hash)
    }

    fn of_token(head: u32) -> Option<Self> {
        (head >> 20 == Self::MARK).then_some(Self(head))
    }

    const fn nodes(self) -> usize {
        (self.0 >> 16 & 0xF) as usize + 1
    }
}
