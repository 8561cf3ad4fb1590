//! The simulator, the exhaustive model, and the bugs planted in both.

mod bugs;
mod determinism;
mod embed;
mod model;
mod planted;
mod repair;
mod restart;
#[path = "../../../../tests/simulation/seed.rs"]
mod seed;
mod shipped;
mod stories;
mod toy;

use redlatch_simulator::internal::{Campaign, Sessions};
use redlatch_simulator::plan::{Plan, Profile};
use redlatch_simulator::sim::{Outcome, check};

/// Returns how many seeds to run: `release` in a release build, and a twentieth of that in a debug
/// build, which is a dozen times slower.
const fn affordable(release: u64) -> u64 {
    if cfg!(debug_assertions) { release / 20 } else { release }
}

/// Creates a campaign of the seeds that follow from the base seed.
fn campaign(profile: Profile, seeds: u64) -> Campaign {
    Campaign { first: seed::first_seed(), ..Campaign::new(profile, seeds) }
}

/// Runs `plan` with the real lock, without planted bugs, and panics if an invariant is violated.
fn passes(plan: &Plan) -> Outcome {
    check(plan, &Sessions::default()).unwrap_or_else(|failure| panic!("{failure}"))
}
