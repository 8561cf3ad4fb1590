//! Gives a client the extra time that R21 and R23 allow, but only after it has had a reason.
//!
//! - A release, or an acquire with one attempt, gets an *overtime* if a connection may be cold.
//! - A client that knows of a restart may *postpone* an attempt until the grace is over.
//!
//! Neither has an event. The checker sees that an attempt is undone, or that a release is overdue.

use std::mem;

use crate::check::operation::Operation;
use crate::check::{Checker, Situation};
use crate::clock::SECOND;
use crate::plan::MAX_NODES;

const GRACE: u64 = 6 * SECOND;
const OVERTIME: u64 = SECOND;
/// A connection that has had no reply for this long is cold.
const COLD_AFTER: u64 = SECOND;

/// A client's reasons to take longer.
#[derive(Debug, Default)]
pub(super) struct Outages {
    /// Whether the client sees its connections. If not, it gets no extra time.
    pub(super) has_sockets: bool,
    pub(super) knows_of_restart: bool,
    /// When each node last replied; `None` if it has refused a connection since.
    replied_at: [Option<u64>; MAX_NODES],
    /// Whether the current acquire or release can still get its overtime.
    has_overtime_left: bool,
    /// Whether the current acquire has had its overtime.
    pub(super) had_overtime: bool,
    /// Whether the next attempt repeats one that was undone without an event, and so is free.
    pub(super) repeats_attempt: bool,
    /// The longest time by which the current acquire's wait may have been extended.
    pub(super) extra_wait: u64,
}

impl Outages {
    /// Records the start of an acquire or a release on the first `nodes` nodes.
    pub(super) fn begin_call(&mut self, client_time: u64, nodes: usize) {
        let is_cold = |at: &Option<u64>| at.is_none_or(|at| client_time >= at + COLD_AFTER);
        self.has_overtime_left = self.has_sockets && self.replied_at[..nodes].iter().any(is_cold);
        self.had_overtime = false;
        self.repeats_attempt = false;
        self.extra_wait = 0;
    }

    pub(super) fn note_reply(&mut self, client_time: u64, node: usize, is_refusal: bool) {
        self.replied_at[node] = (!is_refusal).then_some(client_time);
    }

    /// Records that a node is unavailable during a release, which may then wait for its return.
    pub(super) const fn note_refused_release(&mut self) {
        self.has_overtime_left |= self.has_sockets && !self.had_overtime;
    }

    /// Returns `true` if an acquire may be waiting for its second attempt.
    pub(super) const fn is_in_overtime(&self) -> bool {
        self.had_overtime && self.repeats_attempt
    }

    const fn take_overtime(&mut self) -> bool {
        self.had_overtime |= self.has_overtime_left;
        mem::replace(&mut self.has_overtime_left, false)
    }
}

impl Checker {
    /// Records that the client's process has started, and whether it sees its connections.
    pub(crate) fn start_process(&mut self, client: usize, has_sockets: bool) {
        self.clients[client].outages = Outages { has_sockets, ..Outages::default() };
    }

    /// Postpones the deadline of the client's operation, if the client has just begun to use extra
    /// time that it is allowed.
    pub(super) fn allow_for_outage(
        &mut self,
        client: usize,
        client_time: u64,
        wake_at: Option<u64>,
    ) {
        let view = &mut self.clients[client];
        match &mut view.operation {
            Operation::Acquiring { attempts: 1.., due, .. } if !view.backoff.is_pausing() => {
                if !view.attempt.token.is_some_and(|it| view.late_acceptances.is_abandoned(&it)) {
                    return;
                }

                // If both reasons apply, the checker cannot tell which one the client has.
                let may_be_overtime = view.limits.tries_once && view.outages.has_overtime_left;
                let (pause, situation) = if view.outages.knows_of_restart {
                    view.outages.had_overtime |= may_be_overtime;
                    view.outages.extra_wait += GRACE;
                    (GRACE, Situation::Postponed)
                } else if may_be_overtime && view.outages.take_overtime() {
                    (OVERTIME, Situation::Overtime)
                } else {
                    return;
                };

                *due = client_time + pause;
                view.outages.repeats_attempt = true;
                view.backoff.begin_optional_pause();
                self.cover(situation);
            }
            Operation::Releasing { due, .. } => {
                let is_late = client_time >= *due || wake_at.is_some_and(|at| at > *due);
                if is_late && view.outages.take_overtime() {
                    *due = client_time + OVERTIME;
                    self.cover(Situation::Overtime);
                }
            }
            Operation::None
            | Operation::Acquiring { .. }
            | Operation::Cancelled
            | Operation::Held { .. }
            | Operation::SeenOver => {}
        }
    }
}
