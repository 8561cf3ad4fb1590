//! Reports the events of a lock to JavaScript.

use core::time::Duration;

use redlatch_core::internal::inspection::Content;
use redlatch_core::internal::recipes::job::Job;
use redlatch_core::{Cause, Event, Instant, Loss, Released, Response, Session};
use wasm_bindgen::JsValue;

use super::imports::Loop;
use super::names::{Answer, EventKind};
use super::values::or_negative;

/// Returns the kind of an event, and the duration that some kinds carry.
pub(super) fn kind_of(
    event: Event,
    session: &Job<JsValue>,
    now: impl Fn() -> Instant,
) -> (EventKind, Option<Duration>) {
    let left = |until: Instant| Some(until.saturating_duration_since(now()));
    match event {
        Event::Granted(_) => (EventKind::Granted, None),
        Event::Retrying { cause: Cause::Contended { .. }, .. } => (EventKind::Contended, None),
        Event::Retrying { .. } => (EventKind::Retrying, None),
        Event::Failed { cause, .. } => match cause {
            Cause::Contended { retry_after } => match session.rejected_by() {
                Content::Record => (EventKind::FailedRecord, None),
                Content::Foreign => (EventKind::FailedForeign, retry_after),
                Content::Free
                | Content::Reserved
                | Content::Lock
                | Content::Done
                | Content::Readers
                | Content::Revoked => (EventKind::FailedContended, retry_after),
            },
            Cause::NoQuorum => (EventKind::FailedNoQuorum, None),
            Cause::TooLate => (EventKind::FailedTooLate, None),
            Cause::Quarantined { remaining } => (EventKind::FailedQuarantined, Some(remaining)),
            Cause::DeadlineExceeded => (EventKind::FailedDeadline, None),
            Cause::Cancelled => (EventKind::Cancelled, None),
        },
        Event::Extended(_) => (EventKind::Extended, None),
        Event::AtRisk { lease, .. } => (EventKind::AtRisk, left(lease.valid_until)),
        Event::Lost { loss: Loss::Expired | Loss::Shutdown, .. } => (EventKind::LostExpired, None),
        Event::Lost { loss: Loss::Rejected, .. } => (EventKind::LostGone, None),
        Event::Lost { loss: Loss::MaxHold, .. } => (EventKind::LostMaxHold, None),
        Event::Released(_) if session.was_lost_before_release() => (EventKind::LostGone, None),
        Event::Released(Released::Confirmed) => (EventKind::Released, None),
        Event::Released(Released::Unconfirmed { expires_at }) => {
            (EventKind::Unconfirmed, left(expires_at))
        }
    }
}

/// Reports each node's response to JavaScript, to explain an event. The responses come from
/// `Session::responses` if `is_latest` is set, and otherwise from `Session::explanation`.
///
/// The JavaScript callback must not call back into this WebAssembly module, because `session` is
/// still borrowed.
pub(super) fn report_responses(this: &Loop, session: &Session<JsValue>, is_latest: bool) {
    let none = JsValue::UNDEFINED;
    for (latest, explanation) in session.responses().zip(session.explanation()) {
        let response = if is_latest { latest } else { explanation };
        let (remaining, failure) = match response {
            Response::Rejected { remaining } => (remaining, None),
            Response::Quarantined { remaining } => (Some(remaining), None),
            Response::Failed(failure) => (None, Some(failure)),
            Response::Accepted | Response::OnProbation | Response::Overdue | Response::Pending => {
                (None, None)
            }
        };
        let failure = failure.unwrap_or(&none);
        this.response(Answer::of(&response) as u32, or_negative(remaining), failure);
    }
}
