//! The simulator, the exhaustive model, and the bugs planted in both.

mod bugs;
mod contention;
mod determinism;
mod embed;
mod model;
mod planted;
mod shipped;
mod stories;
mod toy;

use redlatch_simulator::plan::Plan;
use redlatch_simulator::sim::{Outcome, Sessions, check};

/// Seeds that fit into a test run: debug builds are a dozen times slower.
const fn seeds(release: u64) -> u64 {
    if cfg!(debug_assertions) { release / 20 } else { release }
}

/// Runs a plan of the shipped lock, which must pass.
fn passes(plan: &Plan) -> Outcome {
    check(plan, &Sessions::default()).unwrap_or_else(|failure| panic!("{failure}"))
}
