//! The client for Rust in the simulator.

use redlatch_simulator::check::Invariants;
use redlatch_simulator::client::{Bug, Native};
use redlatch_simulator::plan::{Fault, FaultKind, Keep, Plan, Profile, Retries, Target};
use redlatch_simulator::sim::{Campaign, check, replay};

use crate::seed::{first_seed, seeds};

#[path = "../../../tests/simulation/seed.rs"]
mod seed;

const CLIENT: Native = Native { bug: None };

#[test]
fn a_calm_world_grants_locks() {
    let plan = Plan::calm(first_seed(), Profile::Synchronous);
    let outcome = check(&plan, &CLIENT).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(outcome.grants > 4, "{outcome:?}");
}

#[test]
fn equal_seeds_give_equal_histories() {
    for seed in seeds(20) {
        let plan = Plan::draw(seed, Profile::Asynchronous);
        let run = || replay(&plan, &CLIENT, Invariants::ALL).expect("a legal plan");
        let ((first, history), (second, again)) = (run(), run());
        assert_eq!(history.to_json_lines(), again.to_json_lines(), "seed {seed}");
        assert_eq!(first, second);
    }
}

#[test]
fn the_client_keeps_its_promises() {
    for profile in Profile::ALL {
        let campaign = Campaign { first: first_seed(), ..Campaign::new(profile, 40) };
        let report = campaign.run_native(&|_| {});
        assert_eq!(report.failures, [], "{profile}");
    }
}

/// Three clients want one lock all the time, for a millisecond on average. Whenever it is released,
/// the nodes notify the next one.
#[test]
fn a_released_lock_is_granted_at_once() {
    let restart = |node| Fault {
        at_us: 100_000 + u64::from(node) * 1_000_000,
        for_us: 20_000,
        target: Target::Node(node),
        kind: FaultKind::Crash { keep: Keep::All },
    };
    let hung = Fault { for_us: u64::MAX, kind: FaultKind::Pause, ..restart(0) };
    let worlds =
        [(5, vec![]), (4, vec![]), (5, vec![hung]), (5, (0..4).map(restart).collect::<Vec<_>>())];
    for (nodes, faults) in worlds {
        let mut plan = Plan { faults, ..Plan::calm(first_seed(), Profile::Synchronous) };
        let shape = &mut plan.shape;
        (shape.nodes, shape.clients, shape.horizon_ms) = (nodes, 3, 4_000);
        (shape.ttl_ms, shape.node_timeout_ms, shape.network.latency_us) = (10_000, 500, 200);
        (shape.work.think_ms, shape.work.hold_ms, shape.work.access_permille) = (1, 2, 0);
        shape.retries = Retries {
            max_attempts: u32::MAX,
            wait_ms: Some(60_000),
            delay_min_ms: 10,
            delay_max_ms: 1_000,
        };
        let outcome = check(&plan, &CLIENT).unwrap_or_else(|failure| panic!("{failure}"));
        // A turn takes about 1.8 ms.
        assert!(outcome.grants > 2_000, "{} grants: {plan}", outcome.grants);
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in Bug::ALL {
        // A campaign ends with its first violation, so the spare seeds cost nothing.
        let campaign =
            Campaign { first: first_seed(), ..Campaign::new(Profile::Synchronous, 5_000) };
        let report = campaign.run(&Native { bug: Some(bug) }, |_| {});
        assert_ne!(report.failures, [], "{bug:?}");
    }
}
