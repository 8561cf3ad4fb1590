//! Builds the judge's input, a `Record`, from the events of a run.
//!
//! A run logs a flat list of events, such as "client 1 starts an acquire" and "client 1 is granted
//! the lock". This module groups them into one `Acquire` for each lock, and adds the intervals in
//! which the scenario expects grants or an outage.

use std::ops::Range;
use std::time::Duration;

use super::{Focus, Scenario};
use crate::history::{Event, What};
use crate::live::adapter::{Ability, FailureKind};
use crate::live::plan::Plan;
use crate::live::record::{Acquire, End, Extension, FaultRecord, Hold, Record, client_of};
use crate::plan::FaultKind;

impl Record {
    /// Records what the clients did, and what the plan expects of them. The caller adds what it saw
    /// on the nodes.
    pub(in crate::live) fn read(
        scenario: &Scenario,
        plan: &Plan,
        abilities: &[Ability],
        events: Vec<Event>,
        faults: Vec<FaultRecord>,
        fault_phase: Range<Duration>,
    ) -> Self {
        let clients = plan.shape.clients.into();
        let has_fences = abilities.contains(&Ability::Fence);
        let pauses = client_pauses(plan, &faults);
        let acquires =
            (0..clients).flat_map(|client| read_acquires(client, &events, has_fences)).collect();

        // The interval in which all faults were active at once.
        let began =
            faults.iter().filter_map(|fault| fault.began).max().unwrap_or(fault_phase.start);
        let ended = faults.iter().filter_map(|fault| fault.ended).min().unwrap_or(fault_phase.end);

        Self {
            nodes: plan.shape.nodes.into(),
            clients,
            ttl: plan.ttl(),
            max_keep: plan.max_key_lifetime(),
            goes_on: progress_window(scenario, plan, &faults, began..ended),
            outage: if scenario.is_outage { Some(began..ended) } else { None },
            acquires,
            caps: abilities.into(),
            restored: plan.nodes_that_may_restore_keys(),
            events,
            faults,
            pauses,
            ..Self::default()
        }
    }
}

/// Returns the part of the faults' `overlap` in which locks have to be granted, if there is one.
fn progress_window(
    scenario: &Scenario,
    plan: &Plan,
    faults: &[FaultRecord],
    overlap: Range<Duration>,
) -> Option<Range<Duration>> {
    let must_grant_locks = scenario.goes_on;
    if !must_grant_locks {
        return None;
    }
    let ttl = plan.ttl();

    // A node takes a moment to die, and is back before the harness knows it. A lock that is
    // granted then says nothing about the fault.
    let time_to_die = ttl / 8;
    let start = overlap.start + time_to_die;
    let mut end = overlap.end;
    for (fault, injected) in plan.faults.iter().zip(faults) {
        if let Some(began) = injected.began {
            let planned_end = began + Duration::from_millis(fault.for_ms.into());
            end = end.min(planned_end);
        }
    }

    // Clients get a ttl to acquire a lock. A mixture of faults may leave no vote to spare, and then
    // one key that is left to expire blocks the lock for another ttl.
    let min_length = if scenario.focus == Focus::Mixture { ttl * 2 } else { ttl };
    if end < start + min_length {
        return None;
    }
    Some(start..end)
}

/// Returns which client was paused, and when.
fn client_pauses(plan: &Plan, faults: &[FaultRecord]) -> Vec<(usize, Range<Duration>)> {
    let clients = usize::from(plan.shape.clients);

    let mut pauses = Vec::new();
    for (fault, record) in plan.faults.iter().zip(faults) {
        if fault.kind == FaultKind::Pause
            && let Some(began) = record.began
            && let Some(ended) = record.ended
        {
            let paused = (0..clients).filter(|client| fault.target.is_client(*client));
            pauses.extend(paused.map(|client| (client, began..ended)));
        }
    }
    pauses
}

/// An acquire that has started, and has no result yet.
#[derive(Clone, Copy)]
struct PendingAcquire {
    number: u32,
    resource: usize,
    asked: Duration,
}

/// Returns the acquires of a client, until its process dies. A client works on one lock at a time,
/// so each of its events belongs to its latest acquire.
fn read_acquires(client: usize, events: &[Event], has_fences: bool) -> Vec<Acquire> {
    let mut acquires = Vec::new();
    let mut pending = None;
    let mut extension_start = Duration::ZERO;

    for event in events.iter().filter(|event| event.process == client_of(client)) {
        let at = Duration::from_nanos(event.time);

        if let What::Acquire { resource, acquire: number } = event.what {
            pending = Some(PendingAcquire { number, resource: resource.into(), asked: at });
        } else if event.what == What::Extend {
            extension_start = at;
        } else if let Some(PendingAcquire { number, resource, asked }) = pending {
            if let Some(end) = acquire_outcome(event.what, at, has_fences) {
                acquires.push(Acquire { client, number, resource, asked, end });
                pending = None;
            }
        } else if let Some(Acquire { end: End::Granted(hold), .. }) = acquires.last_mut() {
            update_hold(hold, event.what, at, extension_start);
        }

        if event.what == What::Crashed {
            break;
        }
    }
    acquires
}

/// Returns the outcome of a pending acquire, if this event ends it.
#[expect(clippy::wildcard_enum_match_arm, reason = "most events end no acquire")]
fn acquire_outcome(what: What, at: Duration, has_fences: bool) -> Option<End> {
    Some(match what {
        What::Granted { fence, until, .. } => {
            // Events use 0 for a missing fence, so 0 is a fence only if the client has fences.
            let fence = if has_fences || fence > 0 { Some(fence) } else { None };
            let until = Duration::from_nanos(until);
            End::Granted(Hold { at, until, fence, ..Hold::default() })
        }
        // Events have no error messages. A run on real servers adds them later.
        What::Failed => End::Rejected { at, kind: FailureKind::Other, text: String::new() },
        What::Hung => End::Hung(at),
        What::Crashed => End::Killed(at),
        _ => return None,
    })
}

/// Applies an event that happened after the grant.
#[expect(clippy::wildcard_enum_match_arm, reason = "most events change no hold")]
fn update_hold(hold: &mut Hold, what: What, at: Duration, extension_start: Duration) {
    let extension = |until| Extension { asked: extension_start, at, until, knew: None };
    match what {
        What::Extended { until, .. } => {
            hold.extensions.push(extension(Some(Duration::from_nanos(until))));
        }
        // The extension has failed.
        What::AtRisk => hold.extensions.push(extension(None)),
        What::Lost { .. } => hold.lost = hold.lost.or(Some(at)),
        What::Release => hold.given_up = Some(at),
        What::Released { confirmed } => hold.released = Some((at, confirmed)),
        What::Hung if hold.given_up.is_some() => hold.hung = Some(("release", at)),
        What::Hung => hold.hung = Some(("extension", at)),
        _ => {}
    }
}
