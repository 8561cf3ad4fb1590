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
    /// When the driver may stop waiting for the reply (R9). The lock keeps this deadline itself,
    /// but a later reply is still useful.
    pub deadline: Instant,
}

/// Which command a reply answers. It carries the token, the round and the time of sending, so that
/// a reply counts for the attempt, round and node it answers and for nothing else (R7), however
/// late.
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
    /// The node that is asked.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// The number of the fan-out that the command belongs to, which tells one extension from the
    /// next. The commands of one fan-out have one number.
    #[must_use]
    pub const fn round(&self) -> u32 {
        self.round
    }

    /// When the command was handed out.
    #[must_use]
    pub const fn sent(&self) -> Instant {
        self.sent
    }

    /// Returns the question that the command belongs to. The answers of all nodes to one question
    /// are one vote.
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

/// A question that several commands ask together. Their answers are one vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Question {
    token: Token,
    kind: Kind,
    round: u32,
}

impl Question {
    /// Whether both are attempts of one acquire, or extensions or releases of one lease.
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
    /// Has the round number of the renewal that caused it.
    Repair,
    Release,
    /// Sent by a session; a lock never sees it.
    Peek,
}

/// An operation that a node runs atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// If the key is free, raise the fence number and put the token into the key for the ttl. If
    /// the token is there already, change nothing and say yes. A holder sends this too, as a
    /// [repair](Self::is_repair).
    Acquire {
        /// The value for the key.
        token: Token,
        /// How long the key lives.
        ttl: Ttl,
        /// The fence to propose, if a fence is wanted.
        proposal: Option<Proposal>,
    },
    /// If the key holds the token, raise the fence number to at least this one.
    Seal {
        /// The token that the key must hold.
        token: Token,
        /// The fence to raise to.
        fence: Fence,
    },
    /// If the key holds the token, let it live for at least the ttl. Never create a key, never
    /// shorten its life (R10).
    Extend {
        /// The token that the key must hold.
        token: Token,
        /// How long the key lives at least.
        ttl: Ttl,
    },
    /// If the key holds the token, or that of an earlier attempt with the same nonce, delete the
    /// key. (Every earlier attempt was given up before this one began, so this also makes up for a
    /// lost release.) With a `position`, the node then puts the waiter into the key's queue, which
    /// a yes confirms; without one, it removes the waiter. Either way, the node keeps a free key
    /// for the first waiter in the queue for a moment, and notifies that waiter (R18).
    Release {
        /// Whose keys to delete.
        token: Token,
        /// The position of a client that still waits for the lock. In a session that was begun with
        /// [`acquire_on`](crate::Session::acquire_on), it also says how: it may only ask where it
        /// stands, or say that it has stopped waiting. Pass it on as it is.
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

    /// Returns `true` if the holder of a lock writes its token again on a node that has lost it
    /// (R22).
    ///
    /// A repair is an acquire without a fence, which also takes a key that is reserved for a
    /// waiter. It is safe to run it as any other acquire. Do not count it as an attempt.
    #[must_use]
    pub const fn is_repair(&self) -> bool {
        matches!(self, Self::Acquire { ttl, .. } if ttl.is_of_repair())
    }

    /// The token that it is about.
    #[must_use]
    pub const fn token(&self) -> Token {
        let (Self::Acquire { token, .. }
        | Self::Seal { token, .. }
        | Self::Extend { token, .. }
        | Self::Release { token, .. }) = self;
        *token
    }
}

/// A node's answer: accepted, rejected or unknown. A quarantine counts as unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// Done, or done already.
    Accepted {
        /// The current fence number, in the reply to a seal or to an acquire that proposed one.
        fence: Option<Fence>,
    },
    /// Not done: another token is in the key, or none.
    Rejected {
        /// How long the key still lives, if the node says so.
        remaining: Option<Duration>,
        /// The current fence number, if the node says so.
        fence: Option<Fence>,
    },
    /// No usable answer: nothing in time, an error, a broken connection.
    Unknown,
    /// The node may have forgotten keys and does not vote yet (R16). Counts as unknown.
    Quarantined {
        /// When it votes again.
        remaining: Duration,
    },
}

/// The details that a node adds to its [`Reply`] if it is [asked for
/// them](crate::wire::Wire::with_hints). They are no votes: they can delay or fail an attempt, but
/// never win one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Hints {
    /// The first four bytes of the token that has caused a rejection, as a big-endian number.
    pub holder: Option<u32>,
    /// The token of this acquire was in the key already, or the answer does not rule that out. The
    /// node may be the same server as another one.
    pub may_have_had_token: bool,
    /// The wall clock of a node that has rejected an acquire, in milliseconds since 1970.
    pub node_millis: Option<u64>,
    /// The waiter's standing in the queue, if the node treats it as a poller.
    pub standing: Option<Standing>,
}
