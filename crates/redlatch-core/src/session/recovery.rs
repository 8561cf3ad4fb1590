//! Lets a call survive a transient failure, if its driver can recognize such failures (R21).
//!
//! - A node is *unavailable* if it has no connection, or replies that it temporarily cannot write.
//!   The keys of a released lease may remain on so many nodes that no client can get a majority.
//!   While they do, an unavailable node gets *reminders*, which are retries of the release.
//! - A node is *cold* if it needs a new connection, or its connection may have died while idle. If
//!   a release or a single-attempt acquire times out on cold nodes, the session withholds the
//!   failure (the *verdict*) for a grace period, the *overtime*.
//!
//! A release is confirmed if a majority replies during the overtime. An acquire first waits until a
//! majority has replied to the release that undoes its attempt, and then makes a second attempt. By
//! then, the keys of the first attempt can no longer reject the second.

use core::mem;
use core::time::Duration;

use super::responses::Response;
use super::{Session, Stage};
use crate::command::{CommandId, Kind, Reply};
use crate::event::{Cause, Event, Released};
use crate::quorum::{NodeId, NodeSet};
use crate::time::{Instant, nanos};

/// The fixed intervals between reminders. The short one applies while the application waits for the
/// release, and the long one after the release's result was reported.
const AWAITED_INTERVAL_NANOS: u64 = 50_000_000;
const BACKGROUND_INTERVAL_NANOS: u64 = 1_000_000_000;
/// The overtime that an unavailable node gets. If the node comes back just before the release times
/// out, it still needs time to accept a connection and reply.
const RETURN_OVERTIME: Duration = Duration::from_secs(1);

/// A retry of a release that is needed to free a majority. See [`Session::reminder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reminder {
    /// The application is waiting for the release, so reconnect without backoff.
    Awaited,
    /// The application has its result, but the keys still block other clients.
    Background,
}

/// Whether a node may have run a command that has failed. See [`Session::handle_absence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Execution {
    /// The command was never written, or the node replied to every copy of it with a
    /// [transient error](crate::wire::is_passing).
    NotRun,
    /// The command may have reached the node. Choose this if in doubt. If a release has deleted the
    /// key but is reported as `NotRun`, its retry finds no key, and the session may wrongly
    /// [report a loss](Session::was_lost_before_release).
    MayHaveRun,
}

/// The reminders and the overtime of one acquire, or of the release of one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recovery {
    /// When the application released its lease; `None` during an acquire.
    ///
    /// Outside the overtime, reminders are sent only if `released_at` is set, so a failed attempt
    /// gets none once its failure is reported. This limits the load: any number of attempts can
    /// fail, and their reminders would add up.
    released_at: Option<Instant>,
    /// The nodes that get a reminder at `remind_at`, which is `Instant::MAX` if none is scheduled.
    unavailable: NodeSet,
    remind_at: Instant,
    /// The nodes whose next command is a reminder.
    pub(super) reminded: NodeSet,
    pub(super) cold: NodeSet,
    /// The nodes that have replied to a release, and accepted no acquire since.
    cleared: NodeSet,
    overtime: Overtime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Overtime {
    Unused { length_nanos: u64 },
    Running { since: Instant, until: Instant, verdict: Event },
    Over,
}

impl Recovery {
    pub(super) const fn new(released_at: Option<Instant>) -> Self {
        Self {
            released_at,
            unavailable: NodeSet::EMPTY,
            remind_at: Instant::MAX,
            reminded: NodeSet::EMPTY,
            cold: NodeSet::EMPTY,
            cleared: NodeSet::EMPTY,
            overtime: Overtime::Unused { length_nanos: 0 },
        }
    }

    pub(super) const fn is_of_release(&self) -> bool {
        self.released_at.is_some()
    }

    pub(super) const fn is_in_overtime(&self) -> bool {
        matches!(self.overtime, Overtime::Running { .. })
    }

    pub(super) fn timeout(&self) -> Option<Instant> {
        let at = match self.overtime {
            Overtime::Running { until, .. } => until.min(self.remind_at),
            Overtime::Unused { .. } | Overtime::Over => self.remind_at,
        };
        (at < Instant::MAX).then_some(at)
    }

    /// Updates `cleared` and `cold` when a command completes. `is_late` means that the command's
    /// node timeout has passed.
    pub(super) fn note(&mut self, id: &CommandId, reply: &Reply, is_late: bool) {
        let has_reply = matches!(reply, Reply::Accepted { .. } | Reply::Rejected { .. });
        if id.kind == Kind::Release && has_reply && self.overtime != Overtime::Over {
            self.cleared.insert(id.node);
        } else if id.kind == Kind::Acquire && matches!(reply, Reply::Accepted { .. }) {
            self.cleared.remove(id.node);
        }

        let needs_no_more_time = match self.overtime {
            Overtime::Running { since, .. } => !has_reply && id.sent >= since,
            Overtime::Unused { .. } | Overtime::Over => !is_late,
        };
        if needs_no_more_time {
            self.cold.remove(id.node);
        }
    }

    fn remind(&mut self, nodes: NodeSet, at: Instant) {
        self.unavailable = self.unavailable.union(nodes);
        self.remind_at = self.remind_at.min(at);
    }
}

impl<E> Session<E> {
    /// Records that `node` may need a new connection, which can take up to `overtime` (R21).
    ///
    /// Call this after [`acquire`](Self::acquire) or [`release`](Self::release); it applies to that
    /// call only. If a release times out on cold nodes, its deadline is extended by the longest of
    /// their overtimes. The same applies to an acquire that does not wait, which then makes a
    /// second attempt if a majority replies.
    ///
    /// One second suits most networks. The overtime ends early if the cold nodes fail again: it
    /// covers a slow connection, not a longer outage. Leave out nodes that are known to be down.
    pub fn note_cold(&mut self, node: NodeId, overtime: Duration) {
        if let Overtime::Unused { length_nanos } = &mut self.recovery.overtime {
            *length_nanos = nanos(overtime).max(*length_nanos);
            self.recovery.cold.insert(node);
        }
    }

    /// Like [`handle_failure`](Self::handle_failure), for a node that has no connection or replied
    /// with a [transient error](crate::wire::is_passing) (R21).
    ///
    /// If the command releases a lease whose token [may still block a majority](Self::is_stuck),
    /// the session retries the release soon, instead of counting it as failed. Such a release fails
    /// no earlier than the node timeout. Any other command fails as in `handle_failure`.
    #[doc(alias = "handle_unavailable")]
    pub fn handle_absence(&mut self, now: Instant, id: CommandId, error: E, execution: Execution) {
        if !(self.is_stuck() && self.lock.is_releasing(&id)) {
            return self.handle_failure(now, id, error, false);
        }

        // Do not pass the failure to `self.lock`, which could report the release as unconfirmed
        // immediately. The lock keeps waiting for a reply instead, so this node gets the full node
        // timeout, like an unresponsive node.
        self.note_completed(&id, &Reply::Unknown);
        self.lock.handle_timeout(now);
        self.responses.begin(self.now);
        self.responses.note(&id, Response::Failed(error), false);

        match execution {
            Execution::MayHaveRun => self.deletions.note(now, id.node, &Reply::Unknown),
            Execution::NotRun => self.deletions.withdraw(id.node),
        }

        let mut at = now.plus_nanos(AWAITED_INTERVAL_NANOS);
        if !self.is_awaited() {
            // Round the time down, so that the reminders of many locks coincide and share one
            // connection attempt.
            let due = id.sent.plus_nanos(BACKGROUND_INTERVAL_NANOS).as_nanos();
            at = at.max(Instant::from_nanos(due - due % AWAITED_INTERVAL_NANOS));
        }
        self.recovery.remind(NodeSet::from_iter([id.node]), at);
        self.recovery.note(&id, &Reply::Unknown, true);
        self.note_cold(id.node, RETURN_OVERTIME);
        self.settle(now);
    }

    /// Returns `true` if a lease was released, but no majority is known to be free of its token. If
    /// the driver drops the session now, other clients may have to wait for the ttl.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.recovery.is_of_release() && self.lock.blocks_majority()
    }

    /// Returns the kind of reminder, if the command that [`poll_command`](Self::poll_command) has
    /// just returned is a reminder (R21).
    ///
    /// A reminder is useless on an unresponsive connection, so open a new connection for it. Keep
    /// reading from the old connection, because a late reply may reveal a key to release (R6).
    #[must_use]
    pub fn reminder(&self, id: CommandId) -> Option<Reminder> {
        let first_sent = match (self.recovery.released_at, self.recovery.overtime) {
            (Some(at), _) | (None, Overtime::Running { since: at, .. }) => at,
            (None, Overtime::Unused { .. } | Overtime::Over) => return None,
        };
        let kind = if self.is_awaited() { Reminder::Awaited } else { Reminder::Background };
        (id.sent > first_sent && self.lock.blocks_majority()).then_some(kind)
    }

    /// Schedules a reminder for an unresponsive node whose commands are still in flight.
    #[cfg(feature = "alloc")]
    pub(crate) fn remind_later(&mut self, node: NodeId) {
        let at = self.now.plus_nanos(BACKGROUND_INTERVAL_NANOS);
        self.recovery.remind(NodeSet::from_iter([node]), at);
    }

    /// Withholds the event `verdict` and starts the overtime, if more time for the cold nodes could
    /// change the outcome. Returns `true` if the event was withheld.
    pub(super) fn hold_back(&mut self, verdict: Event) -> bool {
        let Overtime::Unused { length_nanos } = self.recovery.overtime else { return false };
        let cold = self.recovery.cold;
        if cold.is_empty() {
            return false;
        }

        let retry = self.config().retry();
        let may_retry = !retry.can_wait() && !retry.ends_in_time() && self.lock.has_tried_once();
        match (self.stage, verdict) {
            (Stage::Acquiring, Event::Failed { cause: Cause::NoQuorum, tally }) if may_retry => {
                self.recovery.cold = cold.union(tally.accepted);
                self.recovery.cleared = NodeSet::EMPTY;
                // Schedule a reminder for the cold nodes. The attempt's first release is sent
                // behind the acquire on the same connection, and that connection may be dead.
                self.recovery.remind(cold, self.now.plus_nanos(AWAITED_INTERVAL_NANOS));
            }
            (Stage::Releasing(_), Event::Released(Released::Unconfirmed { .. })) => {}
            (_, _) => return false,
        }

        let until = self.now.plus_nanos(length_nanos);
        self.recovery.overtime = Overtime::Running { since: self.now, until, verdict };
        self.responses.keep_question();
        self.settle(self.now);
        true
    }

    /// Cancels an acquire that is in overtime. Returns `true` if there was such an acquire.
    pub(super) fn cancel_overtime(&mut self) -> bool {
        let Overtime::Running { verdict: Event::Failed { tally, .. }, .. } = self.recovery.overtime
        else {
            return false;
        };

        self.recovery.overtime = Overtime::Over;
        self.lock.emit(Event::Failed { cause: Cause::Cancelled, tally });
        true
    }

    /// Returns `true` if the second attempt may have failed on the first attempt's leftover keys.
    /// That is possible if none of the `rejected` nodes has replied to the first attempt's release.
    pub(super) fn may_be_own_keys(&self, rejected: NodeSet) -> bool {
        let Recovery { overtime, cleared, .. } = self.recovery;
        overtime == Overtime::Over && rejected.intersection(cleared).is_empty()
    }

    /// Ends the overtime and sends reminders when they are due.
    pub(super) fn recover(&mut self) {
        if let Overtime::Running { until, verdict, .. } = self.recovery.overtime {
            self.settle_overtime(until, verdict);
        }

        let needs_reminders = self.is_stuck() || self.recovery.is_in_overtime();
        if needs_reminders && self.now < self.recovery.remind_at {
            return;
        }

        let unavailable = mem::take(&mut self.recovery.unavailable);
        self.recovery.remind_at = Instant::MAX;
        if needs_reminders {
            self.recovery.reminded = self.lock.resend_release(unavailable);
        }
    }

    fn settle_overtime(&mut self, until: Instant, verdict: Event) {
        let quorum = self.config().quorum();
        let Recovery { cleared, cold, .. } = self.recovery;
        let is_free = cleared.len() >= quorum.majority() && !self.lock.blocks_majority();
        let is_over = self.now >= until || cleared.union(cold).len() < quorum.majority();

        if is_free && self.stage == Stage::Acquiring {
            self.lock.acquire_again();
        } else if is_free && (is_over || !self.deletions.are_undecided(quorum)) {
            self.lock.emit(Event::Released(Released::Confirmed));
        } else if is_over {
            self.lock.emit(verdict);
        } else {
            return;
        }
        self.recovery.overtime = Overtime::Over;
    }

    const fn is_awaited(&self) -> bool {
        matches!(self.stage, Stage::Acquiring | Stage::Releasing(_))
    }
}
