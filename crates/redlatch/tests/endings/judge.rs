//! Checks that a call has ended correctly. The evidence is what the program has observed, and which
//! keys are left on the nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use redlatch::LeaseView;
use redlatch_core::Token;
use tokio::time::Instant;

use crate::world::{FOREIGN, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Breach {
    // Rule: a program may exit as soon as its call has ended, so the nodes must be up to date by
    // then.
    StillLocked,
    NotMarked,
    MarkedUnfinished,
    // Rule: the client never frees a lock without its holder's knowledge.
    FreedBeforeTold,
    FreedDuringWork,
    BeganAfterStop,
    EndedLate,
    // Rule: no call reports success for a lock that was lost.
    SuccessAfterLoss,
    /// The case proves nothing: the call has failed without a reason, or never reached the `Ending`
    /// under test.
    MissedItsEnding,
}

#[derive(Default)]
pub(crate) struct Judge {
    pub(crate) breaches: BTreeSet<Breach>,
    /// How often the work has begun.
    pub(crate) terms: u32,
    /// The lease under which the work is running, or `None` if no work is running.
    working: Option<LeaseView>,
    /// Whether the latest work has run to completion under a valid lease.
    is_finished: bool,
    /// Whether the nodes have lost the lock of the latest work.
    is_lost: bool,
    is_stopped: bool,
    /// When the call was stopped, or when its work ended, whichever came last.
    ending_since: Option<Instant>,
}

impl Judge {
    pub(crate) fn work_begins(&mut self, lease: LeaseView) {
        self.note(Breach::BeganAfterStop, self.is_stopped);
        self.terms += 1;
        self.working = Some(lease);
        self.is_finished = false;
        self.is_lost = false;
    }

    pub(crate) fn work_finishes(&mut self) {
        self.is_finished = self.working.as_ref().is_some_and(LeaseView::is_valid) && !self.is_lost;
    }

    pub(crate) fn work_ends(&mut self) {
        self.working = None;
        self.ending_since = Some(Instant::now());
    }

    pub(crate) const fn is_working(&self) -> bool {
        self.working.is_some()
    }

    pub(crate) fn lock_is_lost(&mut self) {
        self.is_lost = true;
    }

    pub(crate) fn call_is_stopped(&mut self) {
        self.is_stopped = true;
        self.ending_since = Some(Instant::now());
    }

    /// Checks that the lock is not freed while its work runs. `can_go_on` says whether the work
    /// could still continue. If it could not, the lock may be freed, but only after the loss was
    /// reported to the work.
    pub(crate) fn watch(&mut self, world: &World, names: &[&str], can_go_on: bool) {
        let Some(lease) = self.working.clone().filter(|_| !self.is_lost) else { return };
        if names.iter().all(|name| is_free(world, name)) {
            self.note(Breach::FreedBeforeTold, lease.into_lost().now_or_never().is_none());
            self.note(Breach::FreedDuringWork, can_go_on);
        }
    }

    pub(crate) fn program_exits(&mut self, is_success: bool, within: Duration) {
        self.note(Breach::SuccessAfterLoss, is_success && !self.is_finished);
        self.note(Breach::EndedLate, self.ending_since.is_none_or(|at| at.elapsed() > within));
        let has_missed = self.terms == 0 || self.is_finished && !is_success;
        self.note(Breach::MissedItsEnding, has_missed && !self.is_stopped);
    }

    /// Checks the state in which the program has left the key `name`. Call this some time after the
    /// exit. A release may reserve the key for the next waiter, and until that reservation expires,
    /// the lock would look taken.
    pub(crate) fn read_nodes(&mut self, world: &World, name: &str, is_job: bool) {
        let tokens = world.tokens(name);
        let is_mark = |token: &Option<Token>| token.is_some_and(|it| it.is_done());
        if is_job && self.is_finished {
            self.note(
                Breach::NotMarked,
                !tokens.iter().all(|it| is_mark(it) || *it == Some(FOREIGN)),
            );
        } else if tokens.iter().filter(|it| is_mark(it)).count() >= world.majority() {
            self.note(Breach::MarkedUnfinished, true);
        } else {
            self.note(Breach::StillLocked, !is_free(world, name));
        }
    }

    fn note(&mut self, breach: Breach, has_happened: bool) {
        self.breaches.extend(has_happened.then_some(breach));
    }
}

/// Returns `true` if another client could acquire the lock.
fn is_free(world: &World, name: &str) -> bool {
    world.tokens(name).iter().filter(|token| token.is_none()).count() >= world.majority()
}
