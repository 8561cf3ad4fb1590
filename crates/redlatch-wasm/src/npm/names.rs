//! Enums that the module shares with TypeScript, for which wasm-bindgen declares them.

use redlatch_core::{Op as Command, Response, Waiting};
use wasm_bindgen::prelude::*;

/// Something that happens to a lock.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// Its timer has fired.
    Wake,
    /// The subscriptions have changed. The number is a bit mask of the subscribed nodes.
    Listen,
    /// The node with this number keeps the key for the lock.
    Notify,
    /// It may send this number of commands in all.
    Budget,
    /// The application releases the lock, or cancels its acquire.
    Release,
    /// Most nodes do not have it any more.
    Lose,
    /// Its keys are left to expire, or to the lock that adopts the lease.
    Detach,
    /// Its request has ended long ago. It is dropped without a command or a call back.
    Forget,
}

/// The kind of a command.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Put the token into the key, if it is free.
    Acquire,
    /// Raise the fencing token.
    Seal,
    /// Let the key live longer.
    Extend,
    /// Delete the key, if the token is in it.
    Release,
    /// A release of a client that goes on waiting, or a peek. Each of them has its own answer.
    Wait,
    /// Put the holder's token into a key that a node has lost.
    Repair,
}

impl Op {
    pub(super) const fn of(command: &Command) -> Self {
        match command {
            Command::Acquire { .. } if command.is_repair() => Self::Repair,
            Command::Acquire { .. } => Self::Acquire,
            Command::Seal { .. } => Self::Seal,
            Command::Extend { .. } => Self::Extend,
            Command::Release { position: Some(position), .. }
                if !matches!(position.waiting(), Some(Waiting::Leaves)) =>
            {
                Self::Wait
            }
            Command::Release { .. } => Self::Release,
        }
    }
}

/// One node's response, as [`Response`].
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It has not answered yet.
    Pending,
    /// The node accepted the command.
    Accepted,
    /// The node rejected the command.
    Rejected,
    /// It does not vote yet.
    Quarantined,
    /// It could not be asked, or its answer was not understood.
    Failed,
    /// It has not answered in time.
    Overdue,
}

impl Answer {
    pub(super) const fn of<E>(response: &Response<E>) -> Self {
        match response {
            Response::Accepted => Self::Accepted,
            Response::Rejected { .. } => Self::Rejected,
            Response::Quarantined { .. } => Self::Quarantined,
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
    /// An attempt failed because another client has the lock. The next one follows.
    Contended,
    /// An attempt failed for another reason. The next one follows.
    Retrying,
    /// The lock was not acquired because another client has it, perhaps for this time.
    FailedContended,
    /// The same, but its key has a text that is no token.
    FailedForeign,
    /// The same, but its key never expires.
    FailedRecord,
    /// Too few nodes answered.
    FailedNoQuorum,
    /// The ttl was used up.
    FailedTooLate,
    /// Too many nodes are quarantined. The first votes again after the event's time.
    FailedQuarantined,
    /// The wait ended in the middle of an attempt.
    FailedDeadline,
    /// The application gave up.
    Cancelled,
    /// The lease is good for longer.
    Extended,
    /// Too few nodes extended the lock, which is held for this time.
    AtRisk,
    /// It was not extended in time.
    LostExpired,
    /// Most nodes do not have it any more.
    LostGone,
    /// The lock reached its maximum hold time.
    LostMaxHold,
    /// A majority confirmed the release.
    Released,
    /// Too few nodes confirmed the release. The keys expire within this time.
    Unconfirmed,
}

/// The next step of `once`, as [`Step`](redlatch_core::recipes::once::Step), or of a search for a
/// permit. That is blocked if all permits are taken.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    Attempt,
    Inspect,
    Done,
    Running,
    Blocked,
    Fail,
}

/// Whether enough nodes have answered to decide the job's state.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More answers are needed.
    Open,
    /// The answers suffice for the next step, but others could still show that the job is done.
    Enough,
    NotDone,
    Done,
}

/// The first number of an answer, which says what the others are.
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

/// An event of a window, for its [`Policy`](redlatch_core::load::Policy).
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowInput {
    /// A majority has replied to an attempt.
    Reply,
    /// The same, while first attempts are queued.
    LimitedReply,
    /// An attempt has met an outage.
    Failure,
    /// A reply has missed its node timeout.
    LateReply,
    /// A caller has cancelled its acquire.
    Abandoned,
    /// The queue is empty.
    Drained,
    /// A call has found no slot in use.
    Idle,
}

/// The queued call that gets a slot, as [`Next`](redlatch_core::load::Next).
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
