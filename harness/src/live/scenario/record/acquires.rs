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

use crate::history::{Event, What};
use crate::live::adapter::{Ability, FailureKind};
use crate::live::record::{Acquire, End, Extension, Hold, client_of};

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
        if event.what == What::Crashed {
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
    fn handle(&mut self, event: What, at: Duration) {
        match (event, self.pending) {
            (What::Acquire { resource, acquire }, _) => {
                self.pending = Some(PendingAcquire {
                    number: acquire,
                    resource: resource.into(),
                    started_at: at,
                });
            }
            (What::Extend, _) => self.extension_started_at = at,
            (_, Some(pending)) => self.finish_acquire(pending, event, at),
            (_, None) => self.update_hold(event, at),
        }
    }

    /// Records the outcome of the pending acquire, if this event ends it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most events end no acquire")]
    fn finish_acquire(&mut self, pending: PendingAcquire, event: What, at: Duration) {
        let end = match event {
            What::Granted { fence, until, .. } => {
                // Events use 0 for a missing fence, so 0 is a fence only if the client has fences.
                let fence = if self.has_fences || fence > 0 { Some(fence) } else { None };
                let until = Duration::from_nanos(until);
                End::Granted(Hold { at, until, fence, ..Hold::default() })
            }
            // Events have no error messages. A run on real servers adds them later.
            What::Failed => End::Rejected { at, kind: FailureKind::Other, text: String::new() },
            What::Hung => End::Hung(at),
            What::Crashed => End::Killed(at),
            _ => return,
        };

        self.pending = None;
        self.acquires.push(Acquire {
            client: self.client,
            number: pending.number,
            resource: pending.resource,
            asked: pending.started_at,
            end,
        });
    }

    /// Applies an event to the lock of the latest acquire, if that was granted.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most events change no hold")]
    fn update_hold(&mut self, event: What, at: Duration) {
        let Some(acquire) = self.acquires.last_mut() else { return };
        let End::Granted(hold) = &mut acquire.end else { return };

        // `knew` is when a majority had answered, which is not read from the events.
        let new_extension =
            |until| Extension { asked: self.extension_started_at, at, until, knew: None };

        match event {
            What::Extended { until, .. } => {
                hold.extensions.push(new_extension(Some(Duration::from_nanos(until))));
            }
            // The extension has failed, so it has no new expiry.
            What::AtRisk => hold.extensions.push(new_extension(None)),
            // Only the first report of a loss counts.
            What::Lost { .. } => hold.lost = hold.lost.or(Some(at)),
            What::Release => hold.given_up = Some(at),
            What::Released { confirmed } => hold.released = Some((at, confirmed)),
            What::Hung => {
                let is_releasing = hold.given_up.is_some();
                let operation = if is_releasing { "release" } else { "extension" };
                hold.hung = Some((operation, at));
            }
            _ => {}
        }
    }
}
