//! Tests that the checker finds a few planted bugs, for the right reason, and shows a shrunk plan.

use redlatch_simulator::check::{Invariant, Invariants};
use redlatch_simulator::internal::Campaign;
use redlatch_simulator::internal::bugs::{LockBug, NodeBug, Planted};
use redlatch_simulator::plan::{Fault, FaultKind, Plan, Profile, Target};
use redlatch_simulator::sim::{Counterexample, Failure, check_only};

use crate::campaign;
use crate::seed::first_seed;

/// The maximum number of seeds to try for each bug. The rarest bug shows in about one of 10,000
/// seeds. A campaign ends with its first violation, so the spare seeds cost nothing.
const MAX_SEEDS: u64 = 200_000;

/// Runs seeds until `invariant` is violated, and shrinks the plan. No other invariant is checked.
fn caught(system: &Planted, profile: Profile, invariant: Invariant) -> Counterexample {
    let checked = Invariants::NONE.with(invariant);
    let campaign = Campaign { checked, ..campaign(profile, MAX_SEEDS) };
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
    assert!(shrunk.plan.faults.len() <= found.plan.faults.len(), "{}", shrunk.plan);
    shrunk
}

#[test]
fn the_invariants_catch_planted_bugs_and_show_a_simple_plan() {
    use Invariant as I;
    use Profile::{Asynchronous, Lossy, Synchronous};
    let (lock, node) = (Planted::lock, Planted::node);
    let bugs = [
        (node(NodeBug::ReleaseDoesNotCompare), Synchronous, I::Mutex),
        (lock(LockBug::NoDriftMargin), Synchronous, I::Witness),
        (node(NodeBug::AcquireRejectsOwner), Synchronous, I::Progress),
        (lock(LockBug::NeverReleases), Synchronous, I::Termination),
        (lock(LockBug::NeverWakes), Synchronous, I::Termination),
        (node(NodeBug::FenceExpires), Synchronous, I::FenceOrder),
        (node(NodeBug::FenceExpires), Lossy, I::FenceOrder),
        (node(NodeBug::FenceExpires), Asynchronous, I::FenceOrder),
        (node(NodeBug::FenceExpires), Synchronous, I::HoldOrder),
        // Use the asynchronous profile. This bug shows only if keys vanish between an acquire and
        // its seal, which cannot happen while the timing assumptions hold.
        (node(NodeBug::SealDoesNotCompare), Asynchronous, I::FenceUnique),
        (lock(LockBug::HalfValidity), Synchronous, I::NoFalseLoss),
        (node(NodeBug::ReleaseKeepsTheKey), Synchronous, I::NoGhost),
        (node(NodeBug::SealStoresNothing), Lossy, I::FenceWitness),
        (node(NodeBug::FenceNeverRises), Synchronous, I::FenceUnique),
        (node(NodeBug::FenceNeverRises), Synchronous, I::Resource),
        (node(NodeBug::FenceNeverRises), Lossy, I::Resource),
        (node(NodeBug::FenceNeverRises), Asynchronous, I::Resource),
    ];
    let found = bugs.map(|(system, profile, invariant)| caught(&system, profile, invariant));

    // Allow up to two shrunk plans to keep more than five faults. If a bug depends on exact timing,
    // shrinking cannot remove faults that merely shift that timing.
    let complex = found.iter().filter(|it| it.plan.faults.len() > 5).count();
    assert!(complex <= 2, "{complex} plans are not simple");
}

/// `HeldInRelease` shows at the first release of any run, so shrinking succeeds whatever the seed.
#[test]
fn shrinking_removes_the_faults_and_clients_that_a_bug_does_not_need() {
    let system = Planted::lock(LockBug::HeldInRelease);
    let checked = Invariants::NONE.with(Invariant::Api);
    let pause = Fault { at_us: 0, for_us: 1_000, target: Target::Node(0), kind: FaultKind::Pause };
    let mut plan = Plan { faults: vec![pause], ..Plan::calm(first_seed(), Profile::Synchronous) };
    plan.shape.clients = 5;

    let Err(Failure::Violated(found)) = check_only(&plan, &system, checked) else {
        panic!("the bug does not show in {plan}")
    };
    let shrunk = found.shrunk(&system, checked).plan;
    assert!(shrunk.faults.is_empty() && shrunk.shape.clients <= 3, "{shrunk}");
}

#[test]
fn a_violation_says_what_is_wrong() {
    let system = Planted::node(NodeBug::ReleaseDoesNotCompare);
    let found = caught(&system, Profile::Synchronous, Invariant::Witness);
    assert!(found.violation.story.contains("nodes kept its key: n"), "{}", found.violation);
    let system = Planted::lock(LockBug::HeldInRelease);
    let found = caught(&system, Profile::Synchronous, Invariant::Api);
    assert!(found.violation.story.contains("sends releases"), "{}", found.violation);
}

/// Shrinking keeps the part of the plan that triggers the bug.
#[test]
fn a_lock_without_a_margin_needs_a_clock_that_drifts() {
    let system = Planted::lock(LockBug::NoDriftMargin);
    let found = caught(&system, Profile::Synchronous, Invariant::LeaseSound);
    let has_fault = found.plan.faults.iter().any(|it| matches!(it.kind, FaultKind::Rate { .. }));
    assert!(found.plan.shape.clocks.rate_ppm > 0 || has_fault, "{}", found.plan);
}
