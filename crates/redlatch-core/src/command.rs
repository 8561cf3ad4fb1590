//! Commands to nodes, and their replies.

use core::fmt;
use core::time::Duration;

use crate::lease::{Fence, Proposal, Token, Ttl};
use crate::queue::{QueuePosition, Standing};
use crate::quorum::NodeId;
use crate::time::Instant;

/// A command for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[must_use = "a command that is not carried out counts as unknown when its deadline passes"]
pub struct Command {
    /// Pass it to [`Session::handle_reply`](crate::Session::handle_reply) with the reply.
    pub id: CommandId,
    /// The operation.
    pub op: Op,
    /// When the driver may stop waiting for the reply, unless it reports the connection's
    /// [progress](crate::Session::note_progress) (R9). The lock enforces this deadline itself, but
    /// a later reply is still useful.
    pub deadline: Instant,
}

impl Command {
    /// Returns all that the encoding depends on, so that a driver can reuse it for the next node.
    #[doc(hidden)]
    #[must_use]
    pub const fn content(&self) -> (Op, bool) {
        (self.op, self.id.extends_claim)
    }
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
    /// Whether it extends a job's claim. The node then checks that the job is not done.
    pub(crate) extends_claim: bool,
}

impl CommandId {
    pub(crate) const fn new(
        token: Token,
        sent: Instant,
        round: u32,
        node: NodeId,
        kind: Kind,
    ) -> Self {
        Self { token, sent, round, node, kind, joins: false, extends_claim: false }
    }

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
    /// If the key is free or only reserved for a waiter, store a holder's token in it again (R22).
    /// Idempotent, like an acquire. It leaves the fence number alone, and is not an attempt.
    Repair {
        /// The value for the key.
        token: Token,
        /// How long the key lives.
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
        position: Option<QueuePosition>,
    },
    /// Report a poller's [status](Standing) in the queue, and change nothing (R18).
    Peek {
        /// The token of the poller's latest attempt.
        token: Token,
        /// The poller's queue position.
        position: QueuePosition,
    },
    /// If the key holds the token, replace it with the [mark](Token::done) that the job is done.
    /// Idempotent. A [`Session`](crate::Session) never sends this.
    Mark {
        /// The token of the job's winner.
        token: Token,
        /// How long the mark lives.
        ttl: Ttl,
        /// Store the mark if the key is free, instead of if it holds the token.
        is_fill: bool,
    },
    /// If the key expires and holds an `old` value, replace that value and keep the key's ttl. This
    /// revokes a lock. A [`Session`](crate::Session) never sends this.
    Replace {
        /// The new value.
        token: Token,
        /// The values to replace.
        old: Pattern,
    },
}

impl Op {
    /// Returns the operation's token.
    #[must_use]
    pub const fn token(&self) -> Token {
        let mut op = *self;
        *op.token_mut()
    }

    /// Returns the operation's token, to change it.
    pub const fn token_mut(&mut self) -> &mut Token {
        let (Self::Acquire { token, .. }
        | Self::Seal { token, .. }
        | Self::Extend { token, .. }
        | Self::Repair { token, .. }
        | Self::Release { token, .. }
        | Self::Peek { token, .. }
        | Self::Mark { token, .. }
        | Self::Replace { token, .. }) = self;
        token
    }

    /// Returns `true` for an acquire or a repair. They can store the token in a free key, so a
    /// release has to follow them.
    #[must_use]
    pub const fn takes_key(&self) -> bool {
        matches!(self, Self::Acquire { .. } | Self::Repair { .. })
    }
}

/// The values that [`Op::Replace`] replaces.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Pattern {
    /// The token of any attempt with this [nonce](Token::nonce).
    Nonce([u8; 16]),
    /// Any token, reservation or mark.
    AnyToken,
    /// Any string, such as another library's lock.
    AnyText,
}

impl Pattern {
    /// Returns `true` if the pattern matches a value. `None` stands for a string that is no token.
    #[must_use]
    pub fn matches(&self, value: Option<Token>) -> bool {
        match self {
            Self::Nonce(nonce) => value.is_some_and(|token| token.nonce() == *nonce),
            Self::AnyToken => value.is_some(),
            Self::AnyText => true,
        }
    }
}

/// Hides the nonce, with which anyone could release the lock.
impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nonce(_) => "Nonce(..)",
            Self::AnyToken => "AnyToken",
            Self::AnyText => "AnyText",
        })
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
