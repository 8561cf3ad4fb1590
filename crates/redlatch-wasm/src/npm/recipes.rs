//! The decisions of the recipes, for TypeScript.
//!
//! A key is passed as its value and the time for which it lives: negative if there is no key, and
//! infinite if it never expires.

use core::time::Duration;

use redlatch_core::inspection::Sighting;
use redlatch_core::recipes::lead::Candidacy;
use redlatch_core::recipes::mark::Marking;
use redlatch_core::recipes::once::{self, Contest, Step};
use redlatch_core::recipes::{Failure, semaphore};
use redlatch_core::wire::KeyState;
use redlatch_core::{NodeId, Token};
use wasm_bindgen::prelude::*;

use super::millis::{duration, millis};
use super::names::{Progress, StepKind};
use super::{Client, Core, Loop, bit, or_negative};

#[wasm_bindgen]
extern "C" {
    /// Receives the next round of a mark.
    pub type MarkListener;
    #[wasm_bindgen(method)]
    fn round(this: &MarkListener, after: f64, ttl: f64);
}

#[wasm_bindgen]
impl Core {
    /// As [`Sighting::content`].
    pub fn content(&self, value: &[u8], left: f64) -> u32 {
        sighting(value, left).content() as u32
    }

    /// As [`Content::may_revoke`](redlatch_core::inspection::Content::may_revoke).
    pub fn may_revoke(&self, value: &[u8], left: f64, is_foreign: bool) -> bool {
        sighting(value, left).content().may_revoke(is_foreign)
    }

    /// As [`Candidacy::handle_failure`], after so many `denials`; negative if `lead` ends.
    pub fn lead_pause(&self, denials: u32, failure: u32) -> f64 {
        or_negative(Candidacy { denials }.handle_failure(failure_of(failure)))
    }

    /// As [`semaphore::pause`].
    pub fn permit_pause(&self, looks: u32, had_turn: f64, left: f64) -> f64 {
        millis(semaphore::pause(looks, duration(had_turn), duration(left)))
    }

    /// As [`once::lock_ttl`], with 0 for an unset time. Passes any error message to `arg`.
    pub fn job_ttl(&self, this: &Loop, keep: f64, recover_after: f64, restart_guard: f64) -> f64 {
        let optional = |ms: f64| (ms > 0.0).then(|| duration(ms));
        let ttl = once::lock_ttl(duration(keep), optional(recover_after), optional(restart_guard));
        or_negative(ttl.map_err(|reason| this.arg(reason.as_bytes(), true)).ok())
    }

    /// As [`Marking::next`]. Returns a `MarkEnd`, or passes the next round on and returns -1.
    /// JavaScript keeps the state, so that nothing stays here when its request is cancelled.
    #[expect(clippy::too_many_arguments, reason = "they are the fields of the state")]
    pub fn mark_step(
        &self,
        this: &MarkListener,
        keep: f64,
        validity: f64,
        is_http: bool,
        rounds: u32,
        stored: u32,
        rejected: u32,
        elapsed: f64,
        is_awaited: bool,
    ) -> i32 {
        let mut marking = Marking {
            rounds,
            stored: self.0.nodes(stored),
            rejected: self.0.nodes(rejected),
            ..Marking::new(self.0.quorum, duration(keep), duration(validity), is_http)
        };
        match marking.next(duration(elapsed), is_awaited) {
            Ok(round) => {
                this.round(millis(round.after), round.ttl_ms as f64);
                -1
            }
            Err(end) => end as i32,
        }
    }

    /// Begins the one [`Contest`] of this object.
    pub fn contest(&self, keep: f64, wait: f64, is_http: bool) {
        let Client { quorum, contest, .. } = &*self.0;
        let (keep, wait) = (duration(keep), duration(wait));
        contest.replace(Some(Contest::new(self.0.now(), *quorum, keep, wait, is_http)));
    }

    /// As [`Contest::handle_failure`].
    pub fn contest_failure(&self, failure: u32) {
        if let Some(contest) = &mut *self.0.contest.borrow_mut() {
            contest.handle_failure(self.0.now(), failure_of(failure));
        }
    }

    /// As [`Contest::handle_sighting`], but returns a [`Progress`].
    pub fn contest_sighting(&self, value: &[u8], left: f64, node: usize) -> u32 {
        let mut contest = self.0.contest.borrow_mut();
        let (Some(contest), Some(node)) = (&mut *contest, NodeId::new(node)) else { return 0 };
        let is_enough = contest.handle_sighting(node, &sighting(value, left));
        (match contest.is_done() {
            Some(true) => Progress::Done,
            Some(false) => Progress::NotDone,
            None if is_enough => Progress::Enough,
            None => Progress::Open,
        }) as u32
    }

    /// Reports [`Contest::next`] as an event with a [`StepKind`] and the pause before it. Returns
    /// the requests that were spent before an attempt, the nodes of a look as bits, or the
    /// obstacle.
    pub fn contest_step(&self, this: &Loop, random: u8) -> u32 {
        let Some(contest) = &mut *self.0.contest.borrow_mut() else { return 0 };
        let (kind, after, detail) = match contest.next(self.0.now(), random) {
            Step::Attempt { after } => (StepKind::Attempt, after, contest.spent_requests()),
            Step::Look { after, nodes } => (StepKind::Inspect, after, nodes.iter().map(bit).sum()),
            Step::Done => (StepKind::Done, Duration::ZERO, 0),
            Step::Running => (StepKind::Running, Duration::ZERO, 0),
            Step::Blocked(obstacle) => (StepKind::Blocked, Duration::ZERO, obstacle as u32),
            Step::Fail => (StepKind::Fail, Duration::ZERO, 0),
        };
        this.event(kind as u32, millis(after));
        detail
    }
}

fn sighting(value: &[u8], left: f64) -> Sighting {
    let remaining = left.is_finite().then(|| duration(left));
    let key = KeyState { holder: (left >= 0.0).then_some(0), remaining, fence: None };
    Sighting { key, token: Token::from_hex(value).ok() }
}

const fn failure_of(number: u32) -> Failure {
    match number {
        _ if number == Failure::Contended as u32 => Failure::Contended,
        _ if number == Failure::Outage as u32 => Failure::Outage,
        _ if number == Failure::Suspended as u32 => Failure::Suspended,
        _ if number == Failure::Denied as u32 => Failure::Denied,
        _ => Failure::Invalid,
    }
}
