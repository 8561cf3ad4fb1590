//! Groups the events of one client into its acquires, for the judge.
//!
//! A client works on one lock at a time, so each event belongs to its latest acquire:
//!
//! ```text
//! Acquire  Failed  Acquire  Granted  Extend  Extended  Release  Released
//! |- acquire 1 -|  |---------------------- acquire 2 ------------------|
//!                           |--------------- its `Hold` ---------------|
//! ```

use std::time::Duration;

use crate::history::{Event, What as EventKind};
use crate::live::adapter::{Ability, FailureKind};
use crate::live::record::{Acquire, End as Outcome, Extension, Hold, client_of};

/// Returns the acquires of a client, until its process dies.
pub(super) fn read_acquires(
    client: usize,
    events: &[Event],
    abilities: &[Ability],
) -> Vec<Acquire> {
    let has_fences = abilities.contains(&Ability::Fence);
    let mut reader = AcquireReader { client, has_fences, ..AcquireReader::default() };

    for event in events.iter().filter(|event| event.process == client_of(client)) {
        reader.handle(event.what, Duration::from_nanos(event.time));
        if event.what == EventKind::Crashed {
            break;
        }
    }
    reader.acquires
}

/// Builds the acquires of one client, event by event.
#[derive(Default)]
struct AcquireReader {
    client: usize,
    has_fences: bool,
    /// The acquires that have an outcome. The client may still hold the lock of the last one.
    acquires: Vec<Acquire>,
    pending: Option<PendingAcquire>,
    /// When the latest extension started.
    extension_started_at: Duration,
}

/// An acquire that has started, and has no outcome yet.
#[derive(Clone, Copy)]
struct PendingAcquire {
    number: u32,
    resource: usize,
    started_at: Duration,
}

impl AcquireReader {
    /// Notes the start of a call, or passes the event to the pending acquire or the current hold.
    fn handle(&mut self, event: EventKind, at: Duration) {
        match (event, self.pending) {
            (EventKind::Acquire { resource, acquire: number }, _) => {
                self.pending =
                    Some(PendingAcquire { number, resource: resource.into(), started_at: at });
            }
            (EventKind::Extend, _) => self.extension_started_at = at,
            (_, Some(pending)) => self.finish_acquire(pending, event, at),
            (_, None) => self.update_hold(event, at),
        }
    }

    /// Records the outcome of the pending acquire, if this event ends it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most events end no acquire")]
    fn finish_acquire(&mut self, pending: PendingAcquire, event: EventKind, at: Duration) {
        let outcome = match event {
            EventKind::Granted { fence, until, .. } => {
                // Events use 0 for a missing fence, so 0 is a fence only if the client has fences.
                let fence = if self.has_fences || fence > 0 { Some(fence) } else { None };
                let until = Duration::from_nanos(until);
                Outcome::Granted(Hold { at, until, fence, ..Hold::default() })
            }
            // Events have no error messages. A run on real servers adds them later.
            EventKind::Failed => {
                Outcome::Rejected { at, kind: FailureKind::Other, text: String::new() }
            }
            EventKind::Hung => Outcome::Hung(at),
            EventKind::Crashed => Outcome::Killed(at),
            _ => return,
        };

        self.pending = None;
        self.acquires.push(Acquire {
            client: self.client,
            number: pending.number,
            resource: pending.resource,
            asked: pending.started_at,
            end: outcome,
        });
    }

    /// Applies an event to the lock of the latest acquire, if that was granted.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most events change no hold")]
    fn update_hold(&mut self, event: EventKind, at: Duration) {
        let Some(acquire) = self.acquires.last_mut() else { return };
        let Outcome::Granted(hold) = &mut acquire.end else { return };

        // `knew` is when a majority had answered, which is not read from the events.
        let extension_until =
            |until| Extension { asked: self.extension_started_at, at, until, knew: None };

        match event {
            EventKind::Extended { until, .. } => {
                hold.extensions.push(extension_until(Some(Duration::from_nanos(until))));
            }
            // The extension has failed, so it has no new expiry.
            EventKind::AtRisk => hold.extensions.push(extension_until(None)),
            // Only the first report of a loss counts.
            EventKind::Lost { .. } => hold.lost = hold.lost.or(Some(at)),
            EventKind::Release => hold.given_up = Some(at),
            EventKind::Released { confirmed } => hold.released = Some((at, confirmed)),
            EventKind::Hung => {
                let is_releasing = hold.given_up.is_some();
                let operation = if is_releasing { "release" } else { "extension" };
                hold.hung = Some((operation, at));
            }
            _ => {}
        }
    }
}
