//! The shipped lock under every profile.

use redlatch_simulator::plan::{Plan, Profile};
use redlatch_simulator::sim::{Campaign, Sessions, Verdict};
use redlatch_simulator::system::Shared;

use crate::seeds;

#[test]
fn the_invariants_of_each_profile_hold() {
    for profile in Profile::ALL {
        let report = Campaign::new(profile, seeds(20_000)).run(&Sessions::default(), |_| {});
        assert_eq!((&report.failures[..], report.runs), (&[][..], seeds(20_000)), "{profile}");
        // Rare things need many seeds.
        if !cfg!(debug_assertions) {
            assert_eq!(report.verdict(), Verdict::Valid, "{profile}");
        }
    }
}

/// R19. In seeds 1 and 12, a reader has to seal its fence while a node hangs.
#[test]
fn readers_share_a_fence_and_get_a_free_lock_while_a_node_hangs() {
    let campaign = Campaign::new(Profile::Synchronous, seeds(2_000));
    assert_eq!(campaign.run(&Shared::new(Sessions::default()), |_| {}).failures, []);
}

#[test]
fn a_run_without_seeds_is_unknown() {
    let verdict = Campaign::new(Profile::Lossy, 0).run(&Sessions::default(), |_| {}).verdict();
    assert!(matches!(&verdict, Verdict::Unknown(missing) if !missing.is_empty()));
}

#[test]
fn every_drawn_plan_makes_a_world_within_its_profile() {
    for profile in Profile::ALL {
        for seed in 0..seeds(20_000) {
            let plan = Plan::draw(seed, profile);
            assert_eq!(plan.checked(), Ok(()), "{plan}");
        }
    }
}
