//! A second opinion: stateright's independent history checker agrees with ours.
//!
//! For that checker, a fenced lock is an object with two operations. If the lock is free, `Acquire`
//! returns a fence that is higher than all earlier fences. `Release` frees the lock, and so does
//! expiry. A history is linearizable if its operations can be put in an order that this object
//! allows, each between its start and its end.

use std::collections::BTreeMap;
use std::mem;

use redlatch_harness::check::Invariants;
use redlatch_harness::history::{Event, History, Process, What};
use redlatch_harness::internal::PIPE;
use redlatch_harness::plan::{Plan, Profile};
use redlatch_harness::sim::{Shipped, System, replay};
use redlatch_simulator::internal::bugs::{NodeBug, Planted};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::fixture::{adapter, has_verdict, run_scenario};

#[derive(Clone, Default)]
struct FencedLock {
    is_held: bool,
    highest_fence: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Acquire,
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Returned {
    Fence(u64),
    Nothing,
}

impl SequentialSpec for FencedLock {
    type Op = Operation;
    type Ret = Returned;

    fn invoke(&mut self, operation: &Operation) -> Returned {
        self.is_held = *operation == Operation::Acquire;
        match operation {
            Operation::Acquire => {
                self.highest_fence += 1;
                Returned::Fence(self.highest_fence)
            }
            Operation::Release => Returned::Nothing,
        }
    }

    /// Accepts any higher fence, or 0 if the lock has no fence.
    fn is_valid_step(&mut self, operation: &Operation, returned: &Returned) -> bool {
        let Returned::Fence(fence) = *returned else {
            return mem::replace(&mut self.is_held, false);
        };
        let is_right = *operation == Operation::Acquire
            && !self.is_held
            && (fence == 0 || fence > self.highest_fence);
        *self = Self { is_held: true, highest_fence: self.highest_fence.max(fence) };
        is_right
    }
}

/// A lock that a client was granted.
struct Grant {
    client: u8,
    resource: u8,
    fence: u64,
    asked: u64,
    granted: u64,
    /// The time when the client released the lock, lost it or died, or when the lock expired.
    ended: u64,
}

/// An event of a lock. Simultaneous events sort in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    End,
    Grant,
    Ask,
}

fn grants(events: &[Event]) -> Vec<Grant> {
    let mut grants: Vec<Grant> = Vec::new();
    let mut asked = BTreeMap::new();
    let mut held = BTreeMap::new();
    for event in events {
        let Process::Client(client) = event.process else { continue };
        let now = event.time;
        if let What::Acquire { resource, .. } = event.what {
            asked.insert(client, (now, resource));
        } else if let What::Granted { fence, until, .. } = event.what {
            let (asked, resource) = asked[&client];
            held.insert(client, grants.len());
            grants.push(Grant { client, resource, fence, asked, granted: now, ended: until });
        } else if let (What::Extended { until, .. }, Some(grant)) = (event.what, held.get(&client))
        {
            grants[*grant].ended = until;
        } else if let What::Release | What::Lost { .. } | What::Crashed = event.what
            && let Some(grant) = held.remove(&client)
        {
            grants[grant].ended = now.min(grants[grant].ended);
        }
    }
    grants
}

/// Runs stateright's checker. `delay` is the maximum delay between the end of a lock and the time
/// in its event.
fn is_linearizable(history: &History, delay: u64) -> bool {
    let grants = grants(history.events());
    assert!(grants.len() > 5, "there is something to look at");
    let resources = grants.iter().map(|grant| grant.resource).max().unwrap_or_default();
    // Locks are independent, so each can be checked separately.
    (0..=resources).all(|resource| {
        let mut steps = Vec::new();
        for grant in grants.iter().filter(|grant| grant.resource == resource) {
            let ended = grant.ended.saturating_sub(delay).max(grant.granted + 1);
            steps.extend(
                [(ended, Step::End), (grant.granted, Step::Grant), (grant.asked, Step::Ask)]
                    .map(|(at, step)| (at, step, grant)),
            );
        }
        steps.sort_by_key(|(at, step, _)| (*at, *step));
        let mut tester = LinearizabilityTester::new(FencedLock::default());
        for (_, step, grant) in steps {
            let Grant { client, fence, .. } = *grant;
            let noted = match step {
                Step::End => tester.on_invret(client, Operation::Release, Returned::Nothing),
                Step::Grant => tester.on_return(client, Returned::Fence(fence)),
                Step::Ask => tester.on_invoke(client, Operation::Acquire),
            };
            noted.expect("one operation of a client at a time");
        }
        tester.is_consistent()
    })
}

fn simulated<S: System>(seed: u64, system: &S) -> History {
    // Disable our invariants, so that stateright's checker has to find any violation.
    replay(&Plan::draw(seed, Profile::Synchronous), system, Invariants::NONE).expect("a plan").1
}

#[test]
fn simulated_histories_are_linearizable() {
    for seed in 0..100 {
        assert!(is_linearizable(&simulated(seed, &Shipped), 0), "seed {seed}");
    }
}

#[test]
fn histories_of_real_servers_are_linearizable() {
    let run = run_scenario(adapter("native"), "restart-with-data", has_verdict);
    // Allow for the longest time that the harness may take to read a client's output line.
    let delay = (PIPE + run.stall).as_nanos().try_into().expect("less than centuries");
    assert!(is_linearizable(&run.case(String::new()).history, delay));
}

#[test]
fn histories_of_planted_bugs_are_not() {
    for bug in [NodeBug::AcquireOverwrites, NodeBug::FenceNeverRises] {
        let is_found = |seed| !is_linearizable(&simulated(seed, &Planted::node(bug)), 0);
        assert!((0..100).any(is_found), "{bug:?}");
    }
}
