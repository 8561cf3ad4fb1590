//! Commands to nodes, and their replies.

use core::time::Duration;

use crate::lease::{Fence, Proposal, Token, Ttl};
use crate::queue::{QueuePosition, Standing};
use crate::quorum::NodeId;
use crate::time::Instant;

/// A command for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[must_use = "a command that is not carried out counts as unknown when its deadline passes"]
pub struct Command {
    /// Pass it to [`Lock::handle_reply`](crate::Lock::handle_reply) with the reply.
    pub id: CommandId,
    /// The operation.
    pub op: Op,
    /// When the driver may stop waiting for the reply (R9). The lock enforces this deadline itself,
    /// but a later reply is still useful.
    pub deadline: Instant,
}

/// Correlates a reply with its command. It carries the token, the round and the send time, so that
/// even a late reply is applied only to its own attempt, round and node (R7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CommandId {
    pub(crate) token: Token,
    pub(crate) sent: Instant,
    pub(crate) round: u32,
    pub(crate) node: NodeId,
    pub(crate) kind: Kind,
    /// Whether it is a release that puts the waiter into the node's queue.
    pub(crate) joins: bool,
}

impl CommandId {
    /// Returns the node to send the command to.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the number of the command's round, which distinguishes one extension from the next.
    /// All commands of one fan-out have the same number.
    #[must_use]
    pub const fn round(&self) -> u32 {
        self.round
    }

    /// Returns when the command was handed out.
    #[must_use]
    pub const fn sent(&self) -> Instant {
        self.sent
    }

    /// Returns the request that the command belongs to, such as one attempt or one extension. The
    /// replies of all nodes to one request form one vote.
    #[must_use]
    pub const fn question(&self) -> Question {
        let (kind, round) = match self.kind {
            // A seal continues the acquire that it belongs to.
            Kind::Acquire | Kind::Seal => (Kind::Acquire, 0),
            // Each extension of a token is a separate vote.
            Kind::Extend => (Kind::Extend, self.round),
            Kind::Repair => (Kind::Repair, self.round),
            Kind::Release => (Kind::Release, 0),
            Kind::Peek => (Kind::Peek, self.round),
        };
        Question { token: self.token, kind, round }
    }
}

/// One logical request, such as an attempt, an extension or a release. It is made up of commands to
/// several nodes, whose replies form one vote.
#[doc(alias = "Request")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Question {
    token: Token,
    pub(crate) kind: Kind,
    round: u32,
}

impl Question {
    /// Returns `true` if both are attempts of one acquire, or extensions or releases of one lease.
    pub(crate) fn is_same_call(&self, other: &Self) -> bool {
        self.kind == other.kind && self.token.nonce() == other.token.nonce()
    }
}

/// The kind of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Acquire,
    Seal,
    Extend,
    /// A repair (R22). It has the round number of the renewal that caused it.
    Repair,
    Release,
    /// A query for a poller's status in the queue. Only a session sends it; a lock never sees it.
    Peek,
}

/// An operation that a node runs atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// If the key is free, raise the fence number and store the token in the key for the ttl.
    /// Idempotent: if the key already has the token, change nothing and accept.
    ///
    /// A holder sends this too, as a [repair](Self::is_repair).
    Acquire {
        /// The value for the key.
        token: Token,
        /// How long the key lives.
        ttl: Ttl,
        /// The fence to propose, if a fence is wanted.
        proposal: Option<Proposal>,
    },
    /// If the key holds the token, raise the node's fence number to at least `fence`.
    Seal {
        /// The token that the key must hold.
        token: Token,
        /// The fence to raise to.
        fence: Fence,
    },
    /// If the key holds the token, raise its ttl to at least `ttl`. Never create a key, and never
    /// shorten its ttl (R10).
    Extend {
        /// The token that the key must hold.
        token: Token,
        /// The key's minimum ttl.
        ttl: Ttl,
    },
    /// If the key holds the token, or the token of an earlier attempt with the same nonce, delete
    /// the key.
    ///
    /// Deleting an earlier attempt's key makes up for a lost release. It is safe because every
    /// earlier attempt was abandoned before this attempt began.
    ///
    /// With a `position`, the node then puts the client into the key's queue, and confirms that by
    /// accepting. Without a `position`, it removes the client from the queue. Either way, the node
    /// briefly reserves a free key for the first waiter in the queue, and notifies that waiter
    /// (R18).
    Release {
        /// The token whose keys to delete.
        token: Token,
        /// The queue position of a client that still waits for the lock. Pass it on unchanged.
        ///
        /// In a session started with [`acquire_on`](crate::Session::acquire_on), it also carries
        /// the waiting mode: the release may only query the client's status in the queue, or
        /// announce that the client has stopped waiting.
        position: Option<QueuePosition>,
    },
}

impl Op {
    /// Creates a [repair](Self::is_repair).
    #[doc(hidden)]
    #[must_use]
    pub const fn repair(token: Token, ttl: Ttl) -> Self {
        Self::Acquire { token, ttl: ttl.of_repair(), proposal: None }
    }

    /// Returns `true` if this is a repair, with which a holder writes its token again on a node
    /// that has lost it (R22).
    ///
    /// A repair is an acquire without a fence. It takes the key even if the key is reserved for a
    /// waiter. It is safe to run a repair like any other acquire. Do not count it as an attempt.
    #[must_use]
    pub const fn is_repair(&self) -> bool {
        matches!(self, Self::Acquire { ttl, .. } if ttl.is_of_repair())
    }

    /// Returns the operation's token.
    #[must_use]
    pub const fn token(&self) -> Token {
        let (Self::Acquire { token, .. }
        | Self::Seal { token, .. }
        | Self::Extend { token, .. }
        | Self::Release { token, .. }) = self;
        *token
    }
}

/// A node's reply: accepted, rejected or unknown. A quarantine counts as unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// The node applied the operation, or had already applied it.
    Accepted {
        /// The current fence number, in the reply to a seal or to an acquire that proposed one.
        fence: Option<Fence>,
    },
    /// The node did not apply the operation: the key has another token, or is missing.
    Rejected {
        /// The key's remaining ttl, if the node reported it.
        remaining: Option<Duration>,
        /// The current fence number, if the node reported it.
        fence: Option<Fence>,
    },
    /// No usable reply: a timeout, an error, or a broken connection.
    Unknown,
    /// The node may have lost keys and does not vote yet (R16). Counts as unknown.
    Quarantined {
        /// The time until the node votes again.
        remaining: Duration,
    },
}

/// The details that a node adds to its [`Reply`] [on request](crate::wire::Wire::with_hints). Hints
/// are not votes: they can delay or fail an attempt, but never win it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Hints {
    /// The first four bytes of the token that has caused a rejection, as a big-endian number.
    pub holder: Option<u32>,
    /// The key already had this acquire's token, or the reply does not rule that out. Two nodes may
    /// then be the same server: the acquire sent to the other node may have set the key.
    pub may_have_had_token: bool,
    /// The wall clock of a node that has rejected an acquire, in milliseconds since 1970.
    pub node_millis: Option<u64>,
    /// The waiter's status in the queue, if the node treats it as a poller.
    pub standing: Option<Standing>,
}
