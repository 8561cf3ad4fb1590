//! Runs the load map in a Rust test. `../load.test.js` does so for the npm package.

mod map;
mod network;

pub(crate) use self::map::{CALL_TTL, Caller, DEADLINE, HOLDER_TTL, Map, Outcome, Plan};
pub(crate) use self::network::*;

/// Runs the selected cells with `run`, which returns the outcome of each call of a plan.
pub(crate) fn check(seed: u64, run: impl Fn(Plan) -> Vec<Outcome>) {
    let mut map = Map::new(seed, &std::env::var("REDLATCH_LOAD_MAP").unwrap_or_default());
    while let Some(plan) = map.plan() {
        println!("{}", map.judge(&run(plan)));
    }
    assert!(map.failed.is_empty(), "{} cells failed:\n{}", map.failed.len(), map.failed.join("\n"));
}
