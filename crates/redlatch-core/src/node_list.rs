//! A client's list of nodes, and what it has seen of the lists of others (R20).

use core::time::Duration;

use crate::clock::NodeClock;
use crate::command::{CommandId, Hints};
use crate::quorum::{NodeSet, Quorum};
use crate::time::{Instant, nanos};
use crate::wire::fingerprint;

/// A client's list of nodes, and what the holders of locks have shown it of other lists (R20).
///
/// Two clients with different lists can each get a majority. So a token begins with a digest of its
/// client's list, and a rejection tells that of the holder. An attempt fails, also with a majority,
/// if one node has the key of a client whose majorities may miss ours.
///
/// This is a safety net. It misses a holder that has no key on a common node, a common node that
/// answers late when two clients first meet, and readers.
///
/// A driver keeps one for all its locks, and passes it to [`Session::acquire_on`] and
/// [`Session::handle_answer`].
///
/// [`Session::acquire_on`]: crate::Session::acquire_on
/// [`Session::handle_answer`]: crate::Session::handle_answer
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NodeList {
    quorum: Quorum,
    /// `None` if the client neither marks its tokens nor judges those of others.
    own: Option<Digest>,
    /// 0 once a node has answered.
    first_wait_nanos: u64,
    others: [Other; MAX_OTHERS],
    warning: Option<OtherList>,
    has_warned: bool,
    servers: Servers,
    /// The wall clocks of the nodes, by the holder's clock. All clients order their waiters by the
    /// median, also if only some nodes have answered a waiter.
    pub(crate) clock: NodeClock,
}

/// The list of another client, whose majorities may miss ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct OtherList {
    /// How many nodes it has.
    pub nodes: usize,
    /// Our nodes on which that client was seen.
    pub common: NodeSet,
}

/// How many other lists a client remembers. A further one replaces the one that it saw longest ago.
const MAX_OTHERS: usize = 4;
/// For how long a list is remembered. Until then, locks wait for its nodes, which may be far away.
const MEMORY_NANOS: u64 = nanos(Duration::from_secs(3_600));

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Other {
    digest: Digest,
    seen_on: NodeSet,
    forget_at: Instant,
}

/// Whether the nodes are different servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Servers {
    Unchecked,
    Doubted,
    Independent,
}

impl NodeList {
    /// The default for [`with_first_wait`](Self::with_first_wait).
    pub const FIRST_WAIT: Duration = Duration::from_millis(25);

    /// The list of the nodes at these addresses, in any order: `HOST:PORT`, and `/DATABASE` unless
    /// that is 0. If an address is missing or empty, the client neither marks nor judges.
    ///
    /// Clients may have different addresses for one server. That costs them an attempt at times.
    pub fn new<'a>(quorum: Quorum, addresses: impl Iterator<Item = &'a [u8]>) -> Self {
        Self {
            own: Digest::of_list(quorum, addresses),
            first_wait_nanos: nanos(Self::FIRST_WAIT),
            servers: Servers::Unchecked,
            ..Self::unchecked(quorum)
        }
    }

    /// The list of a client that accepts any other list, and does not check its servers.
    #[must_use]
    pub const fn unchecked(quorum: Quorum) -> Self {
        let none = Other { digest: Digest(0), seen_on: NodeSet::EMPTY, forget_at: Instant::ZERO };
        Self {
            quorum,
            own: None,
            first_wait_nanos: 0,
            others: [none; MAX_OTHERS],
            warning: None,
            has_warned: false,
            servers: Servers::Independent,
            clock: NodeClock::new(quorum),
        }
    }

    /// Sets the minimum time that the client's first acquire waits for the remaining nodes once it
    /// has a majority. If the majority took longer than `wait`, it waits that long instead. Zero is
    /// for clients that take only one lock and must be quick, as over HTTP.
    #[must_use]
    pub const fn with_first_wait(self, wait: Duration) -> Self {
        let is_checked = self.first_wait_nanos > 0;
        Self { first_wait_nanos: if is_checked { nanos(wait) } else { 0 }, ..self }
    }

    /// Writes the digest of this list over the first four of these random bytes: a nonce, or the id
    /// of the client, with which its nonces begin.
    pub fn mark(&self, bytes: &mut [u8]) {
        if let (Some(Digest(digest)), Some(head)) = (self.own, bytes.first_chunk_mut()) {
            *head = digest.to_be_bytes();
        }
    }

    /// Returns a list to warn the application of, once for each client.
    pub const fn poll_warning(&mut self) -> Option<OtherList> {
        self.warning.take()
    }

    /// Whether two of the nodes may be one server. Ask before and after each acquire. If so, ask
    /// the nodes [who they are](crate::lists::same_server), and call
    /// [`set_same_server`](Self::set_same_server).
    #[must_use]
    pub const fn needs_server_check(&self) -> bool {
        matches!(self.servers, Servers::Doubted)
    }

    /// Notes whether two of the nodes are one server. If so, the driver refuses the lock, and
    /// checks again before the next one: an address may lead elsewhere by then.
    pub const fn set_same_server(&mut self, is_same: bool) {
        self.servers = if is_same { Servers::Doubted } else { Servers::Independent };
    }

    pub(crate) const fn first_wait_nanos(&self) -> u64 {
        self.first_wait_nanos
    }

    /// Notes the answer to an acquire. Returns the digest of the holder's list if that list may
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
        // Our token was there already. Two nodes may be one server, or a proxy repeated a command.
        if hints.may_have_had_token && self.servers == Servers::Unchecked {
            self.servers = Servers::Doubted;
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

    /// The nodes that have reported a list that may conflict with ours.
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
    /// Whether this list may conflict with ours. It is harmless once it was seen on enough of our
    /// nodes that all majorities overlap, as with other names for them or one step of a migration.
    fn is_suspect(&self, ours: Quorum) -> bool {
        Quorum::of(self.digest.nodes()).is_ok_and(|theirs| !ours.meets(theirs, self.seen_on.len()))
    }
}

/// The first eight digits of a token: three of a mark, one for the number of nodes less one, and
/// four of a hash of their addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Digest(u32);

impl Digest {
    const MARK: u32 = 0xC1A;

    fn of_list<'a>(quorum: Quorum, addresses: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let (mut sum, mut count) = (0_u64, 0);
        for address in addresses.filter(|address| !address.is_empty()) {
            // A sum does not depend on the order. Hashes of similar addresses have similar sums,
            // unless they are hashed again.
            sum = sum.wrapping_add(fingerprint(&fingerprint(address).to_le_bytes()));
            count += 1;
        }
        let hash = (sum >> 32) as u32 & 0xFFFF;
        (count == quorum.nodes().len())
            .then(|| Self(Self::MARK << 20 | (count as u32 - 1) << 16 | hash))
    }

    fn of_token(head: u32) -> Option<Self> {
        (head >> 20 == Self::MARK).then_some(Self(head))
    }

    const fn nodes(self) -> usize {
        (self.0 >> 16 & 0xF) as usize + 1
    }
}
