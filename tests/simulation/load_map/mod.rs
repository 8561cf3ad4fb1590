//! Runs the load map and the oracle in a Rust test. `../load.test.js` does so for the npm package.
//!
//! Each client adds its own number to the first seed, so the four draw different samples.

mod delays;
mod late_jobs;
mod map;
mod network;
mod oracle;
mod plan;

use std::env;

use redlatch_core::internal::load::fixed_window;

use self::map::Map;
pub(crate) use self::network::*;
use self::oracle::Oracle;
use self::plan::Suite;
pub(crate) use self::plan::{Call, Caller, Outcome, Plan};

/// Runs the selected cells with `run`, which returns the outcome of each call of a plan.
pub(crate) fn check_map(seed: u64, run: impl Fn(Plan) -> Vec<Outcome>) {
    check(Map::new(seed, &env::var("REDLATCH_LOAD_MAP").unwrap_or_default()), run);
}

/// Runs the situations that `seed` draws.
pub(crate) fn check_oracle(seed: u64, run: impl Fn(Plan) -> Vec<Outcome>) {
    check(Oracle::new(seed, &env::var("REDLATCH_LOAD_ORACLE").unwrap_or_default()), run);
}

fn check(mut suite: impl Suite, run: impl Fn(Plan) -> Vec<Outcome>) {
    while let Some(plan) = suite.plan() {
        fixed_window::set(plan.is_reference);
        println!("{}", suite.judge(&run(plan)));
    }

    let failures = suite.failures();
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}
