//! Decides whether a run has exercised what its scenario claims to.
//!
//! A run without violations proves little if its fault affected no client, or if hardly any lock
//! was granted. Each check here returns the reason why the run is inconclusive (a `Doubt`), or
//! `None` if the run satisfies it.
//!
//! Faults that have to hit a holder always target client 0, which messages call `c0`.

use std::time::Duration;

use super::{FinishedRun, blind_spots};
use crate::live::finding::{Finding, Problem};
use crate::live::judge::{Counts, PIPE};
use crate::live::plan::{Cue, Fault};
use crate::live::record::{Content, FaultRecord, Record};
use crate::live::run::context::Context;
use crate::live::run::outcome::{Doubt, DoubtKind};
use crate::live::run::skew::Skew;
use crate::live::scenario::Focus;
use crate::live::traffic::Keys;
use crate::live::workload::{Operation, Output};
use crate::plan::{FaultKind, Target};

/// A run with fewer grants than this is inconclusive.
const MIN_GRANTS: usize = 6;

/// Returns why the run is inconclusive, if it is. The most basic reason comes first.
pub(super) fn find_doubt(
    run: &FinishedRun<'_>,
    findings: &[Finding],
    counts: Counts,
) -> Option<Doubt> {
    let skew = run.context.skew.as_ref();
    skew.and_then(Skew::doubt)
        .or_else(|| failed_warm_up(run.context))
        .or_else(|| ineffective_fault(run))
        .or_else(|| unexplained_client_failure(run.context, findings))
        .or_else(|| truncated_log(run.context))
        .or_else(|| untested_validity(run))
        .or_else(|| too_few_grants(run, findings, counts.grants))
        .or_else(|| blind_spots::find(run, findings))
}

/// Checks that each client got a lock during the warm-up, on healthy nodes. If one did not, the run
/// has injected no faults.
fn failed_warm_up(context: &Context) -> Option<Doubt> {
    let summary = context.warm_up_error.as_ref()?;
    match last_client_error(&context.outputs) {
        Some(cause) => Some(Doubt::other(format!("{summary}: {cause}"))),
        None => Some(Doubt::other(summary)),
    }
}

/// Returns the error that stopped a client, or else the error of the last failed acquire.
fn last_client_error(outputs: &[Output]) -> Option<&String> {
    if let Some(error) = outputs.iter().find_map(|output| output.fatal_error.as_ref()) {
        return Some(error);
    }

    let mut failed_calls = outputs.iter().flat_map(|output| &output.failed_calls);
    let last_acquire = failed_calls.rfind(|call| call.operation == Operation::Acquire)?;
    Some(&last_acquire.failure.text)
}

/// Checks that each fault was injected, and had its intended effect.
fn ineffective_fault(run: &FinishedRun<'_>) -> Option<Doubt> {
    for (fault, injected) in run.plan.faults.iter().zip(&run.record.faults) {
        if let Some(injection_error) = &injected.error {
            return Some(Doubt::other(format!("{fault}: {injection_error}")));
        }

        // The *evidence* describes an effect of the fault that the harness has observed.
        if injected.evidence.is_none() && needs_evidence(run, fault) {
            return Some(explain_missed_fault(run, fault, injected));
        }

        // A pause tests nothing if no other client could take the lock meanwhile.
        if must_outlast_lock(run, fault)
            && let Some(resumed_at) = injected.ended
            && has_lock_survived_pause(run.record, resumed_at)
        {
            return Some(Doubt::other("the pause of c0 ended before its key expired"));
        }
    }
    None
}

/// Returns `true` if the harness must have seen this fault affect a client.
fn needs_evidence(run: &FinishedRun<'_>, fault: &Fault) -> bool {
    let FinishedRun { scenario, record, .. } = run;

    // In two cases, it is enough that any one fault has evidence. In a random combination, some
    // faults miss by chance. And during an outage, a client with long timeouts may not get to use
    // each link.
    let is_one_fault_enough = scenario.focus == Focus::Mixture || scenario.is_outage;
    if is_one_fault_enough && record.faults.iter().any(|other| other.evidence.is_some()) {
        return false;
    }

    // Require evidence only if the fault targets a client, or a link to a node that the clients
    // used. `record.nodes` is the number of nodes that they used.
    (0..record.clients).any(|client| {
        let targets_used_link = (0..record.nodes).any(|node| fault.target.is_link(client, node));
        targets_used_link || fault.target.is_client(client)
    })
}

/// Explains why a fault has affected no client.
fn explain_missed_fault(run: &FinishedRun<'_>, fault: &Fault, injected: &FaultRecord) -> Doubt {
    // `OccupyKey` blocks a minority of nodes, and waits until client 0 has got the lock from the
    // remaining nodes. If the fault began but no grant followed, report the missing grant.
    let has_awaited_grant = fault.kind == FaultKind::OccupyKey && injected.began.is_some();

    if has_awaited_grant && !was_granted_during(run.record, injected) {
        Doubt::new(DoubtKind::NoLock, format!("c0 got no lock during the fault ({fault})"))
    } else if run.context.keys == Keys::Absent {
        Doubt::new(DoubtKind::Permanent, "this fault needs the lock's key")
    } else {
        Doubt::new(DoubtKind::FaultMissed, format!("the fault did not happen in time ({fault})"))
    }
}

/// Returns `true` if client 0 got a lock while this fault was active.
fn was_granted_during(record: &Record, fault: &FaultRecord) -> bool {
    let FaultRecord { began: Some(began), ended: Some(ended), .. } = *fault else { return false };
    record.holds().any(|(acquire, hold)| acquire.client == 0 && began < hold.at && hold.at <= ended)
}

/// Returns `true` if `fault` is meant to pause a holder until its lock has expired.
fn must_outlast_lock(run: &FinishedRun<'_>, fault: &Fault) -> bool {
    let pauses_holder = fault.kind == FaultKind::Pause
        && fault.when == Cue::Granted
        && fault.target == Target::Client(0);
    let exceeds_ttl = fault.for_ms > run.plan.shape.ttl_ms;
    let is_random = run.scenario.focus == Focus::Mixture;

    pauses_holder && exceeds_ttl && !is_random
}

/// Returns `true` if a majority still had a key of client 0 shortly before that client resumed.
fn has_lock_survived_pause(record: &Record, resumed_at: Duration) -> bool {
    // Allow an eighth of the ttl for another client to take the lock after the keys expire.
    let takeover_time = record.ttl / 8;

    let nodes_with_key = record.count_nodes_with(|state| {
        let is_of_paused_client = matches!(state.content, Content::Key { client: 0, .. });
        // Ignore a key that first appeared after the resume, or within `PIPE` before it: client 0
        // may have set that key anew. `PIPE` is the delay with which the harness reads a client's
        // reports.
        let was_set_before_resume = state.during.start + PIPE < resumed_at;
        let prevented_takeover = state.during.end + takeover_time > resumed_at;
        is_of_paused_client && was_set_before_resume && prevented_takeover
    });
    nodes_with_key >= record.majority()
}

/// Checks that no client stopped with a fatal error. A crash or a hang is left out here, because it
/// is reported as a finding.
fn unexplained_client_failure(context: &Context, findings: &[Finding]) -> Option<Doubt> {
    for (client, output) in context.outputs.iter().enumerate() {
        let Some(error) = &output.fatal_error else { continue };

        let has_hung = findings
            .iter()
            .any(|finding| finding.problem == Problem::Hang && finding.client == Some(client));
        let is_explained = has_hung || output.crashed_at.is_some();
        if !is_explained {
            return Some(Doubt::other(format!("c{client} failed: {error}")));
        }
    }
    None
}

/// Checks that the proxies have logged all commands. The log is needed to tell which client owns a
/// key.
fn truncated_log(context: &Context) -> Option<Doubt> {
    if !context.is_log_truncated {
        return None;
    }
    Some(Doubt::other("the log was too small for this run"))
}

/// Checks that some lock was held until it expired, if the scenario tests the validity of leases.
fn untested_validity(run: &FinishedRun<'_>) -> Option<Doubt> {
    if run.scenario.focus != Focus::Validity || run.context.is_simulated() {
        return None;
    }
    if run.context.outputs.iter().any(|output| output.has_held_until_expiry) {
        return None;
    }

    let reason = "no lock was granted during the faults, so no validity was tested; the \
                  client's timeout may be too short for a slow link";
    Some(Doubt::other(reason))
}

/// Checks that the run had at least `MIN_GRANTS` grants, unless a hung client explains the lack.
fn too_few_grants(run: &FinishedRun<'_>, findings: &[Finding], grants: usize) -> Option<Doubt> {
    let has_hung = findings.iter().any(|finding| finding.problem == Problem::Hang);
    if grants >= MIN_GRANTS || has_hung {
        return None;
    }
    Some(Doubt::other(format!("only {grants} locks were granted in {}", run.plan.scenario)))
}
