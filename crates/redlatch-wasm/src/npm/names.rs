//! Enums that the module shares with TypeScript. wasm-bindgen generates their declarations.

use redlatch_core::internal::Waiting;
use redlatch_core::{Op as Command, Response};
use wasm_bindgen::prelude::*;

/// Something that happens to a lock.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The lock's timer has fired.
    Wake,
    /// The subscriptions have changed. The input's `number` is a bit mask of the subscribed nodes.
    Listen,
    /// A node has reserved the key for this waiter. The input's `number` is the node's index.
    Notify,
    /// The lock's socket in a Worker has closed. The input's `number` is the node's index.
    Disconnect,
    /// Sets the lock's total command budget to the input's `number`.
    Budget,
    /// The application releases the lock, or cancels its acquire.
    Release,
    /// Another job of this invocation sends a request, which this job may share.
    Hasten,
    /// A job's mark is not to be retried.
    StopMarking,
    /// A majority of the nodes no longer has the lock.
    Lose,
    /// Stops managing the lock without releasing it. Its keys expire, unless another lock adopts
    /// the lease.
    Detach,
    /// Drops the lock without a command or a callback, for example because its Worker request ended
    /// long ago.
    Forget,
}

/// The kind of a command.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Put the token into the key, if the key is free.
    Acquire,
    /// Raise the fencing token.
    Seal,
    /// Extend the key's ttl.
    Extend,
    /// Delete the key, if it holds the token.
    Release,
    /// A release by a client that stays in the queue, or a waiter's peek at the lock. Each of these
    /// commands needs its own reply.
    Wait,
    /// Restore the holder's key on a node that has lost it.
    Repair,
}

impl Op {
    pub(super) const fn of(command: &Command) -> Self {
        match command {
            Command::Acquire { .. } => Self::Acquire,
            Command::Repair { .. } => Self::Repair,
            Command::Peek { .. } => Self::Wait,
            Command::Seal { .. } => Self::Seal,
            Command::Extend { .. } => Self::Extend,
            Command::Release { position: Some(position), .. }
                if !matches!(position.waiting(), Some(Waiting::Leaves)) =>
            {
                Self::Wait
            }
            Command::Release { .. } | Command::Mark { .. } | Command::Replace { .. } => {
                Self::Release
            }
        }
    }
}

/// One node's response, as [`Response`].
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The node has not replied yet.
    Pending,
    /// The node accepted the command.
    Accepted,
    /// The node rejected the command.
    Rejected,
    /// The node is quarantined, and does not vote yet.
    Quarantined,
    /// The command could not be sent, or the reply was an error or was not understood.
    Failed,
    /// The node has not replied in time.
    Overdue,
    /// The node has lost the key, and does not vote yet after its repair.
    OnProbation,
}

impl Answer {
    pub(super) const fn of<E>(response: &Response<E>) -> Self {
        match response {
            Response::Accepted => Self::Accepted,
            Response::Rejected { .. } => Self::Rejected,
            Response::Quarantined { .. } => Self::Quarantined,
            Response::OnProbation => Self::OnProbation,
            Response::Failed(_) => Self::Failed,
            Response::Overdue => Self::Overdue,
            Response::Pending => Self::Pending,
        }
    }
}

/// The kind of an event.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The lock is held. Its fence and token were passed before.
    Granted,
    /// An attempt failed because another client has the lock. A retry follows.
    Contended,
    /// An attempt failed for another reason. A retry follows.
    Retrying,
    /// The acquire failed because another client has the lock. The event's duration, if any, says
    /// when to retry.
    FailedContended,
    /// Like `FailedContended`, but the key's value is not a token.
    FailedForeign,
    /// Like `FailedContended`, but the key never expires.
    FailedRecord,
    /// Too few nodes replied.
    FailedNoQuorum,
    /// The attempt took so long that too little of the ttl was left.
    FailedTooLate,
    /// Too many nodes are quarantined. The event's duration is the time until the first of them
    /// votes again.
    FailedQuarantined,
    /// The wait ended in the middle of an attempt.
    FailedDeadline,
    /// The application cancelled the acquire.
    Cancelled,
    /// The lease was extended.
    Extended,
    /// Too few nodes extended the lock, which stays valid for the event's duration.
    AtRisk,
    /// The lock was not extended in time.
    LostExpired,
    /// A majority of the nodes no longer has the lock.
    LostGone,
    /// The lock reached its maximum hold time.
    LostMaxHold,
    /// A majority confirmed the release.
    Released,
    /// Too few nodes confirmed the release. The keys expire within the event's duration.
    Unconfirmed,
}

/// The next step of a search for a permit.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    Attempt,
    Inspect,
    Fail,
}

/// Why a job's acquire has failed: see [`once::Verdict`](redlatch_core::internal::recipes::once).
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It has failed as any lock does.
    None,
    Done,
    Running,
    Overloaded,
    Blocked,
}

/// The first number of an encoded reply, which gives the type of the remaining numbers.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A null.
    Nil,
    /// One integer.
    Int,
    /// An array of integers.
    Array,
    /// The text `OK`.
    Ok,
}

/// An event of a window, for its [`Policy`](redlatch_core::internal::load::Policy).
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowInput {
    /// A majority has replied to an attempt.
    Reply,
    /// Like `Reply`, while calls are queued.
    LimitedReply,
    /// An attempt failed in an outage.
    Failure,
    /// A reply has missed its node timeout.
    LateReply,
    /// A caller has cancelled its acquire, or its wait has cut an attempt short.
    Abandoned,
    /// A first attempt has left the queue without a slot.
    Left,
    /// The queue is empty.
    Drained,
    /// A call has arrived while all slots were free.
    Idle,
}

/// The queued call that gets a slot, as [`Next`](redlatch_core::internal::load::Next).
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pick {
    /// No slot is free.
    Nothing,
    /// The oldest first attempt.
    OldestFirst,
    /// The oldest retry.
    OldestRetry,
    /// The newest first attempt.
    Newest,
}
