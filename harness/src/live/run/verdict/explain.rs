//! Adds the likely cause and the suggested fix to the description (`story`) of a finding.
//!
//! The judge only says what went wrong, for example that two clients held a lock. The sentences
//! that are added here help the client's author to find out why. They never change the verdict.

use std::time::Duration;

use super::{FinishedRun, own_deletion};
use crate::check::Invariant;
use crate::live::finding::{Blame, Cause, Finding, Problem};
use crate::live::judge::PIPE;
use crate::live::plan::Plan;
use crate::live::quotes::quote;
use crate::live::record::{Hold, Record};
use crate::live::scenario::{Breaks, Scenario};
use crate::live::text::shorten;
use crate::live::workload::Output;
use crate::plan::Target;

/// How many faults a finding names.
const MAX_NAMED_FAULTS: usize = 3;
/// How many characters of stderr a finding quotes.
const MAX_QUOTED: usize = 300;

const ONE_SERVER: &str = "The client has used only the first node. If it is made for one server, \
                          pass --nodes 1, or reply to init with \"one_server\":true";

const NO_DRIFT_MARGIN: &str = "The validity that the client reports has too little margin for \
                               drift: subtract 1 % of the ttl";
const VALIDITY_FROM_GRANT: &str = "The client relies on the whole ttl from the grant or extension, \
                                   but its keys were set earlier";
const TRUSTS_WALL_CLOCK: &str = "The clients' clocks were wrong, so unless `calm` fails too, the \
                                 client trusts its wall clock. Let the nodes count the ttl: use \
                                 PX, not PXAT or a deadline in the key";

/// Adds the likely cause, the faults that had begun, the client's messages, and the suggested fix.
pub(super) fn explain(finding: &mut Finding, run: &FinishedRun<'_>) {
    let FinishedRun { plan, record, context, .. } = run;

    if let Some(deletion) = own_deletion::describe(finding, record, &context.traffic_events) {
        finding.hints.push(deletion);
    } else if plan.has_skew() {
        // Blame the wall clock, and skip `likely_cause`: a key that has expired early because of a
        // faked clock looks as if a rival had deleted it.
        finding.cause.get_or_insert(Cause::WallClock);
        finding.hints.push(TRUSTS_WALL_CLOCK.to_owned());
    } else {
        finding.hints.extend(likely_cause(finding, run));
    }

    // The record counts the nodes that the clients used, and the plan counts the nodes that they
    // were given.
    let has_ignored_nodes = record.nodes == 1 && plan.shape.nodes > 1;
    if has_ignored_nodes && finding.invariant == Invariant::Progress {
        finding.hints.push(ONE_SERVER.to_owned());
    }

    let mut rest = Vec::from_iter(quote_error(finding, &context.outputs));
    rest.extend(quote_stderr(finding, record, &context.outputs));
    if finding.blame == Blame::Warning {
        rest.extend(remedy(run.scenario, finding).map(str::to_owned));
    }

    // If no fault had begun, the client's messages are the best clue, so add them to `hints`.
    // Otherwise they go into `details`, which a summary of many runs leaves out.
    let faults = name_faults(finding, plan, record);
    if faults.is_empty() {
        finding.hints.extend(rest);
    } else {
        finding.details.push(format!("Faults: {}", faults.join("; ")));
        finding.details.extend(rest);
    }
}

/// Returns the likely cause of `finding`. First looks for a recent command by which one client
/// changed another client's key, and then for an overstated validity.
fn likely_cause(finding: &Finding, run: &FinishedRun<'_>) -> Option<String> {
    let mut foreign_writes = run.context.foreign_writes.iter();
    match foreign_writes.rfind(|(at, _)| is_recent(*at, finding, run.record)) {
        Some((_, description)) => Some(description.clone()),
        None => overstated_validity(finding, run.plan, run.record).map(str::to_owned),
    }
}

/// Returns `true` if an event that the harness recorded at `at` may have happened before `finding`.
/// The event may be up to `PIPE` older than `at`, because a client's messages arrive with a delay.
fn precedes(at: Duration, finding: &Finding) -> bool {
    at <= finding.at + PIPE
}

/// Returns `true` if an event happened so shortly before a finding that it may concern the same
/// lock.
fn is_recent(at: Duration, finding: &Finding, record: &Record) -> bool {
    let lease_with_extension = record.ttl * 2;
    precedes(at, finding) && finding.at <= at + lease_with_extension
}

fn is_about_safety(finding: &Finding) -> bool {
    finding.problem.is_unsafe() || finding.problem == Problem::LateWrite
}

/// Returns `true` if a finding is about this client, or about all clients.
fn concerns(finding: &Finding, client: usize) -> bool {
    finding.client.is_none() || finding.client == Some(client)
}

/// Quotes the last error before a finding.
fn quote_error(finding: &Finding, outputs: &[Output]) -> Option<String> {
    // Quote nothing for a safety finding: a failed call can explain a client that is stuck, but not
    // two holders.
    if is_about_safety(finding) {
        return None;
    }

    for (client, output) in outputs.iter().enumerate() {
        if concerns(finding, client)
            && let Some(call) = output.failed_calls.iter().rfind(|call| precedes(call.at, finding))
        {
            let operation = call.operation.name();
            let millis = call.at.as_millis();
            let text = &call.failure.text;
            return Some(format!("c{client}'s {operation} failed at {millis} ms: {text}"));
        }
    }
    None
}

/// Quotes the last line of standard error before a finding.
fn quote_stderr(finding: &Finding, record: &Record, outputs: &[Output]) -> Option<String> {
    let concerned = outputs.iter().enumerate().filter(|(client, _)| concerns(finding, *client));
    for (client, output) in concerned {
        // The finding for a crash already quotes the client's stderr.
        if output.crashed_at.is_some() {
            continue;
        }

        for (at, line) in output.stderr.iter().rev() {
            // For a safety finding, quote only a recent line: an old message can explain a client
            // that is stuck, but not two holders.
            let is_relevant = if is_about_safety(finding) {
                is_recent(*at, finding, record)
            } else {
                precedes(*at, finding)
            };
            if is_relevant && !line.is_empty() {
                let millis = at.as_millis();
                let line = quote(&shorten(line, MAX_QUOTED));
                return Some(format!("c{client}'s stderr at {millis} ms: {line}"));
            }
        }
    }
    None
}

/// Names the faults that had begun before a finding.
fn name_faults(finding: &Finding, plan: &Plan, record: &Record) -> Vec<String> {
    let mut faults: Vec<_> = plan.faults.iter().zip(&record.faults).collect();
    faults.retain(|(_, injected)| injected.began.is_some_and(|began| began <= finding.at));

    // Faults on the links of other clients matter least, so they come last.
    faults.sort_by_key(|(fault, _)| is_link_of_other_client(fault.target, finding));

    let mut names = Vec::new();
    for (fault, injected) in faults.iter().take(MAX_NAMED_FAULTS) {
        names.push(match injected.ended.filter(|ended| *ended < finding.at) {
            Some(ended) => format!("{fault} (until {} ms)", ended.as_millis()),
            None => fault.to_string(),
        });
    }
    if faults.len() > MAX_NAMED_FAULTS {
        names.push(format!("and {} more", faults.len() - MAX_NAMED_FAULTS));
    }
    names
}

fn is_link_of_other_client(target: Target, finding: &Finding) -> bool {
    let Target::Link(client, _) = target else { return false };
    !concerns(finding, client.into())
}

/// Returns advice for a finding that no plain Redlock client can avoid. Such a finding arises when
/// the scenario makes nodes lose their data or keys, or when a holder writes too late.
fn remedy(scenario: &Scenario, finding: &Finding) -> Option<&'static str> {
    let is_unsafe = finding.problem.is_unsafe();
    if is_unsafe && scenario.breaks == Breaks::Memory {
        return Some("A restart guard prevents this");
    }

    let has_lost_keys = is_unsafe && scenario.breaks == Breaks::Keys;
    (has_lost_keys || finding.problem == Problem::LateWrite)
        .then_some("Only fencing tokens protect a resource from this")
}

/// Returns a hint if an overstated validity explains `finding`: a client reported the whole ttl as
/// its validity, without a safety margin, and the finding came late in that lease.
fn overstated_validity(finding: &Finding, plan: &Plan, record: &Record) -> Option<&'static str> {
    // Keys that expire too soon show as a holder without a majority (`Witness`) or as two holders.
    let is_about_keys = matches!(finding.invariant, Invariant::Witness | Invariant::Mutex);
    if !is_about_keys {
        return None;
    }

    let (acquire, _) = record.holds().find(|(_, hold)| {
        relies_on_whole_ttl(hold, record.ttl) && is_late_in_lease(finding.at, hold, record.ttl)
    })?;

    // If the client's clock was slow, blame the missing drift margin. `VALIDITY_FROM_GRANT` could
    // be the wrong hint then: a slow clock can prolong the recorded lease to a whole ttl, even if
    // the client has correctly subtracted the duration of its call.
    let has_slow_clock = plan.client_rate(acquire.client) < 0;
    Some(if has_slow_clock { NO_DRIFT_MARGIN } else { VALIDITY_FROM_GRANT })
}

/// Returns `true` if the last lease of a hold has no safety margin at all.
fn relies_on_whole_ttl(hold: &Hold, ttl: Duration) -> bool {
    let last_extension = hold.extensions.iter().rfind(|extension| extension.has_succeeded());
    let lease_start = last_extension.map_or(hold.at, |extension| extension.at);
    hold.max_until() >= lease_start + ttl
}

/// Returns `true` if the lock was still held at this time, with at most half a ttl left.
fn is_late_in_lease(at: Duration, hold: &Hold, ttl: Duration) -> bool {
    let halfway = hold.max_until().saturating_sub(ttl / 2);
    let end = hold.release_requested_at.unwrap_or(hold.until);
    (halfway..end).contains(&at)
}
