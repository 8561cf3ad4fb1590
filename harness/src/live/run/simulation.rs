//! Carries out a plan in the simulator, and records only what would be observable on real servers.
//!
//! The simulator knows everything about a run, and has its own checks. Here it only stands in for
//! the servers: its nodes are polled like real ones, and the result is a `Record` for the same
//! judge. That tests the scenarios and the judge quickly and deterministically.

use std::ops::Range;
use std::time::Duration;

use redlatch_node::internal::is_reservation;
use redlatch_simulator::internal::{Nodes, World};

use crate::check::Invariants;
use crate::history::TokenName;
use crate::live::adapter::Ability;
use crate::live::plan::{Cue, Fault, Plan};
use crate::live::record::{Acquire, Content, Demand, End, FaultRecord, KeyState, Record, nanos};
use crate::live::scale::Scale;
use crate::live::scenario::Scenario;
use crate::plan::PlanError;
use crate::sim::System;

/// The simulated time between two polls of the nodes, in nanoseconds.
const POLL_INTERVAL_NS: usize = 1_000_000;

/// Simulates `plan` and returns its record. The plan's times must already be multiplied by `scale`.
pub(super) fn play(
    system: &impl System,
    abilities: &[Ability],
    scenario: &Scenario,
    plan: &Plan,
    scale: Scale,
) -> Result<Record, PlanError> {
    if plan.is_unguarded {
        return Err(PlanError::new("an unguarded plan needs real servers"));
    }

    // The simulator has its own format for plans.
    let sim_plan = plan.simulated(system, abilities)?;
    let resources = usize::from(sim_plan.shape.resources);

    // The *horizon* is the simulated time at which all faults end. Keep running after it, so that
    // the clients have time to recover.
    let healed_at = Duration::from_millis(sim_plan.shape.horizon_ms.into());
    let ended = healed_at + scale.max_progress(plan);

    // Disable the simulator's checks, which would end the run before the judge sees the problem.
    let mut world = World::new(system, &sim_plan, Invariants::NONE)?;
    let key_logs = KeyLog::for_all_keys(plan.shape.nodes.into(), resources);
    let key_states = run_and_poll(&mut world, key_logs, nanos(ended));

    // The simulator stops before its horizon only if it reaches its limit of events.
    if world.now() < nanos(healed_at) {
        return Err(PlanError::new("the run has too many events"));
    }

    let events = world.history().events().to_vec();
    let faults = sim_plan.faults.iter().map(|fault| fault_record(fault, healed_at)).collect();
    let mut record =
        Record::read(scenario, plan, abilities, events, faults, Duration::ZERO..healed_at);
    add_majority_times(&mut record);
    add_fault_evidence(&mut record, plan);

    let demands = recovery_demands(&record, resources, healed_at..ended);
    // Leave out `outage`. The judge would check that the errors in that interval name the outage,
    // but simulated clients have no error messages.
    Ok(Record { kept: key_states, demands, ended, outage: None, ..record })
}

/// Runs the simulation until `end_ns`, and returns what the nodes stored under each key over time.
fn run_and_poll<S: System>(
    world: &mut World<'_, S>,
    mut key_logs: Vec<KeyLog>,
    end_ns: u64,
) -> Vec<KeyState> {
    while world.now() < end_ns && world.step() {
        let Some(next_step) = world.next_step() else { continue };

        // Poll between two steps too, because keys can expire there.
        for at_ns in (world.now()..next_step.min(end_ns)).step_by(POLL_INTERVAL_NS) {
            for log in &mut key_logs {
                log.poll(world.nodes(), at_ns);
            }
        }
    }
    key_logs.into_iter().flat_map(|log| log.states).collect()
}

/// Creates a `Demand` for each client that was not killed: it has to get its lock again within
/// `recovery`, the time after the faults.
fn recovery_demands(record: &Record, resources: usize, recovery: Range<Duration>) -> Vec<Demand> {
    let mut demands = Vec::new();
    for client in (0..record.clients).filter(|client| record.killed(*client).is_none()) {
        demands.push(Demand {
            client,
            // Each simulated client always locks this one resource.
            resource: client % resources,
            requested_at: recovery.start,
            due: recovery.end,
            granted: first_grant(record, client, recovery.start),
            // The judge quotes this error only if `granted` is missing or late.
            last: "no acquire succeeded".to_owned(),
        });
    }
    demands
}

/// Records a simulated fault, which happens as planned but ends by `healed_at`.
fn fault_record(fault: &crate::plan::Fault, healed_at: Duration) -> FaultRecord {
    FaultRecord {
        began: Some(Duration::from_micros(fault.at_us)),
        ended: Some(Duration::from_micros(fault.at_us + fault.for_us).min(healed_at)),
        ..FaultRecord::default()
    }
}

/// Sets the field `majority_at` of each grant and extension: the time at which a majority had
/// replied. On real servers, the proxies provide that time. A simulated client reports without
/// delay, so use the time of its report.
fn add_majority_times(record: &mut Record) {
    for acquire in &mut record.acquires {
        let End::Granted(hold) = &mut acquire.end else { continue };
        hold.majority_at = Some(hold.at);
        for extension in &mut hold.extensions {
            extension.majority_at = Some(extension.at);
        }
    }
}

/// The observed states of one resource's key on one node.
struct KeyLog {
    node: usize,
    resource: usize,
    states: Vec<KeyState>,
}

impl KeyLog {
    fn for_all_keys(nodes: usize, resources: usize) -> Vec<Self> {
        let mut logs = Vec::new();
        for node in 0..nodes {
            for resource in 0..resources {
                logs.push(Self { node, resource, states: Vec::new() });
            }
        }
        logs
    }

    /// Reads the key. If its content is unchanged, extends the last entry of `states` to `at_ns`.
    /// If it has changed, adds an entry.
    fn poll(&mut self, nodes: &impl Nodes, at_ns: u64) {
        let Self { node, resource, .. } = *self;
        let now = Duration::from_nanos(at_ns);
        let content = self.read(nodes, at_ns);

        if let Some(previous) = self.states.last_mut()
            && is_unchanged(previous.content, content)
        {
            previous.during.end = now;
        } else {
            self.states.push(KeyState { node, resource, during: now..now, content });
        }
    }

    /// Returns what the node stores under the key at this time.
    fn read(&self, nodes: &impl Nodes, at_ns: u64) -> Content {
        // A node is *withheld* while the restart guard keeps it from granting any lock, regardless
        // of its keys.
        if nodes.is_withheld(self.node, at_ns) {
            return Content::Withheld;
        }
        let Some(token) = nodes.owner(self.node, self.resource, at_ns) else {
            return Content::Free;
        };

        // A simulated token names its owner. A *reservation* keeps a lock for the next waiter.
        let TokenName { client, acquire, .. } = TokenName::of(&token);
        if is_reservation(&token) {
            return Content::Reserved { client: client.into() };
        }
        // `last` should be the time of the key's last command, but a simulation has no proxy to log
        // commands. Use the time of the poll instead.
        Content::Key { client: client.into(), acquire, last: Duration::from_nanos(at_ns) }
    }
}

/// Compares two readings of a key, ignoring their times.
fn is_unchanged(previous: Content, current: Content) -> bool {
    match (previous, current) {
        (
            Content::Key { client: old_client, acquire: old_acquire, .. },
            Content::Key { client, acquire, .. },
        ) => client == old_client && acquire == old_acquire,
        _ => previous == current,
    }
}

/// Records the effect of each fault, as evidence that it has tested something.
fn add_fault_evidence(record: &mut Record, plan: &Plan) {
    for (index, fault) in plan.faults.iter().enumerate() {
        let effect = describe_effect(record, fault, &record.faults[index]);
        record.faults[index].evidence = effect;
    }
}

/// Names the first acquire that a fault affected.
fn describe_effect(record: &Record, fault: &Fault, times: &FaultRecord) -> Option<String> {
    let began = times.began?;
    let ended = times.ended?;

    for acquire in &record.acquires {
        let Acquire { client, number, .. } = *acquire;
        let held = hold_interval(acquire);

        let is_affected = match fault.when {
            // A fault that waits for a grant is meant to hit client 0 while it holds the lock.
            Cue::Granted => client == 0 && held.contains(&began),
            // Any other fault has to hit a link of the client, during its acquire or its hold.
            Cue::Start | Cue::Asking => {
                let is_target = (0..record.nodes).any(|node| fault.target.is_link(client, node));
                let overlaps_fault = acquire.requested_at <= ended && began <= held.end;
                is_target && overlaps_fault
            }
        };
        if is_affected {
            return Some(format!("it met c{client}'s acquire {number}"));
        }
    }
    None
}

/// Returns when the lock was held. For a failed acquire, that is an empty interval at its end.
fn hold_interval(acquire: &Acquire) -> Range<Duration> {
    match &acquire.end {
        End::Granted(hold) => hold.at..hold.release_requested_at.unwrap_or(hold.max_until()),
        End::Rejected { at, .. } | End::Hung(at) | End::Killed(at) => *at..*at,
    }
}

/// Returns when `client` first got a lock, from `since` on.
fn first_grant(record: &Record, client: usize, since: Duration) -> Option<Duration> {
    let (_, hold) =
        record.holds().find(|(acquire, hold)| acquire.client == client && hold.at >= since)?;
    Some(hold.at)
}
