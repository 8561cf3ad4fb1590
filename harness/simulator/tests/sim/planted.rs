//! A few planted bugs: the checker sees them, for the right reason, and shows a simple plan.

use redlatch_simulator::bugs::{LockBug, NodeBug, Planted};
use redlatch_simulator::check::{Invariant, Invariants};
use redlatch_simulator::plan::{Plan, Profile};
use redlatch_simulator::sim::{Campaign, Counterexample, Failure, check_only};

/// Runs seeds until `invariant` (and only that is looked at) is violated, and makes the plan
/// simple.
fn caught(system: &Planted, profile: Profile, invariant: Invariant, seeds: u64) -> Counterexample {
    let checked = Invariants::NONE.with(invariant);
    let campaign = Campaign { checked, ..Campaign::new(profile, seeds) };
    let report = campaign.run(system, |_| {});
    let Some((seed, violation)) = report.failures.first() else {
        panic!("{invariant} misses {system:?}")
    };
    assert_eq!(violation.invariant, invariant);
    let plan = Plan::draw(*seed, profile);
    let Err(Failure::Violated(found)) = check_only(&plan, system, checked) else {
        panic!("seed {seed:#x} fails only sometimes")
    };
    assert_eq!(&found.violation, violation);
    let shrunk = found.shrunk(system, checked);
    assert_eq!(shrunk.violation.invariant, invariant);
    assert!(shrunk.plan.faults.len() <= found.plan.faults.len().min(5), "{}", shrunk.plan);
    shrunk
}

#[test]
fn the_invariants_catch_planted_bugs_and_show_a_simple_plan() {
    use Invariant as I;
    use Profile::{Asynchronous, Lossy, Synchronous};
    let (lock, node) = (Planted::lock, Planted::node);
    for (system, profile, invariant, seeds) in [
        (node(NodeBug::ReleaseDoesNotCompare), Synchronous, I::Mutex, 500),
        (lock(LockBug::NoDriftMargin), Synchronous, I::Witness, 5_000),
        (node(NodeBug::AcquireRejectsOwner), Synchronous, I::Progress, 50),
        (lock(LockBug::NeverReleases), Synchronous, I::Termination, 50),
        (lock(LockBug::NeverWakes), Synchronous, I::Termination, 50),
        (node(NodeBug::FenceExpires), Synchronous, I::FenceOrder, 500),
        (node(NodeBug::FenceExpires), Lossy, I::FenceOrder, 500),
        (node(NodeBug::FenceExpires), Asynchronous, I::FenceOrder, 500),
        (node(NodeBug::FenceExpires), Synchronous, I::HoldOrder, 500),
        // Needs keys that vanish between the two rounds of an acquire: no timing, no chance.
        (node(NodeBug::SealDoesNotCompare), Asynchronous, I::FenceUnique, 40_000),
        (lock(LockBug::HalfValidity), Synchronous, I::NoFalseLoss, 100),
        (node(NodeBug::ReleaseKeepsTheKey), Synchronous, I::NoGhost, 50),
        (node(NodeBug::SealStoresNothing), Lossy, I::FenceWitness, 2_000),
        (node(NodeBug::FenceNeverRises), Synchronous, I::FenceUnique, 200),
        (node(NodeBug::FenceNeverRises), Synchronous, I::Resource, 500),
        (node(NodeBug::FenceNeverRises), Lossy, I::Resource, 500),
        (node(NodeBug::FenceNeverRises), Asynchronous, I::Resource, 500),
    ] {
        caught(&system, profile, invariant, seeds);
    }
}

#[test]
fn a_violation_says_what_is_wrong() {
    let system = Planted::node(NodeBug::ReleaseDoesNotCompare);
    let found = caught(&system, Profile::Synchronous, Invariant::Witness, 200);
    assert!(found.plan.faults.is_empty() && found.plan.shape.clients <= 3, "{}", found.plan);
    assert!(found.violation.story.contains("nodes kept its key: n"), "{}", found.violation);
    let system = Planted::lock(LockBug::HeldInRelease);
    let found = caught(&system, Profile::Synchronous, Invariant::Api, 50);
    assert!(found.violation.story.contains("sends releases"), "{}", found.violation);
}

/// Shrinking keeps the part of the plan that triggers the bug.
#[test]
fn a_lock_without_a_margin_needs_a_clock_that_drifts() {
    let system = Planted::lock(LockBug::NoDriftMargin);
    let found = caught(&system, Profile::Synchronous, Invariant::LeaseSound, 2_000);
    assert!(found.plan.shape.clocks.rate_ppm > 0, "{}", found.plan);
}
