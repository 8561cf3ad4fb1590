//! Campaigns of the shipped lock. `just simulate` runs the large ones, under every profile.

use redlatch_simulator::internal::{Sessions, Shared, Verdict};
use redlatch_simulator::plan::{Plan, Profile};
use redlatch_simulator::sim::check;

use crate::seed::seeds;
use crate::{affordable, campaign, passes};

/// R19. In some of the runs, a reader has to seal its fence while a node hangs.
#[test]
fn readers_share_a_fence_and_get_a_free_lock_while_a_node_hangs() {
    let campaign = campaign(Profile::Synchronous, affordable(2_000));
    assert_eq!(campaign.run(&Shared::new(Sessions::default()), |_| {}).failures, []);
}

/// Each of these seeds runs into a limitation that docs/protocol.md describes. Only a few of
/// 100,000 seeds do, and these were found with clients that have no sockets.
#[test]
fn the_limits_of_the_protocol_are_no_violations() {
    use Profile::{Asynchronous, Synchronous};
    for (limit, seed, profile) in [
        ("a reader's fence is left on a minority", 0x126d_6f6a_ba23, Synchronous),
        ("a guarded node goes back to an older fence of readers", 0x126d_6f6a_c57c, Synchronous),
        ("the median clocks of two lists drift apart", 0x126d_6f6a_e75f, Asynchronous),
    ] {
        let outcome = check(&Plan::draw(seed, profile), &Shared::new(Sessions::WITHOUT_SOCKETS));
        outcome.unwrap_or_else(|failure| panic!("{limit}: {failure}"));
    }
}

/// With this seed, two clients use up their three attempts within 10 ms, while the pollers ahead of
/// them take 45 ms. So the two clients time out before their turn as long as the others keep
/// acquiring.
#[test]
fn a_client_that_gives_up_before_its_turn_gets_the_lock_when_the_others_stop() {
    passes(&Plan::draw(0x4_2a1d_3789_365b, Profile::Lossy));
}

#[test]
fn a_run_without_seeds_is_unknown() {
    let verdict = campaign(Profile::Lossy, 0).run(&Sessions::default(), |_| {}).verdict();
    assert!(matches!(&verdict, Verdict::Unknown(missing) if !missing.is_empty()));
}

#[test]
fn every_drawn_plan_makes_a_world_within_its_profile() {
    for profile in Profile::ALL {
        for seed in seeds(affordable(20_000)) {
            let plan = Plan::draw(seed, profile);
            assert_eq!(plan.validate(), Ok(()), "{plan}");
        }
    }
}
