//! The seeds of the simulated Rust tests, which include this file. `seed.js` is its counterpart.

use std::ops::Range;
use std::sync::LazyLock;
use std::{env, panic, thread};

const VARIABLE: &str = "REDLATCH_BASE_SEED";
/// The maximum number of seeds in a test, so that two base seeds share none.
const SEEDS_PER_BASE: u64 = 1_000_000;

/// Returns the first `count` seeds of the base seed in the environment, which is 0 by default.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    first_seed()..first_seed() + count
}

/// Returns the base seed's first seed, and makes later panics print how to repeat the test.
pub(crate) fn first_seed() -> u64 {
    static BASE: LazyLock<u32> = LazyLock::new(|| {
        let base = read_base();
        explain_failures(base);
        base
    });
    u64::from(*BASE) * SEEDS_PER_BASE
}

/// Returns `true` if the case with this index runs. If `REDLATCH_SAMPLE` is set, as in the gate,
/// the base seed chooses one case in `one_in`. Otherwise all run.
#[allow(dead_code, clippy::allow_attributes, reason = "not each program that includes it samples")]
pub(crate) fn is_in_sample(index: usize, one_in: usize) -> bool {
    let base = (first_seed() / SEEDS_PER_BASE) as usize;
    env::var_os("REDLATCH_SAMPLE").is_none() || (index + base).is_multiple_of(one_in)
}

fn read_base() -> u32 {
    let text = env::var(VARIABLE).unwrap_or_default();
    if text.is_empty() {
        return 0;
    }
    let refuse = |_| panic!("{VARIABLE} is {text:?}; use a whole number from 0 to {}", u32::MAX);
    text.parse().unwrap_or_else(refuse)
}

fn explain_failures(base: u32) {
    let print_message = panic::take_hook();
    panic::set_hook(Box::new(move |failure| {
        print_message(failure);
        eprintln!(
            "repeat it: {VARIABLE}={base} cargo test -p {} --all-features --test {} {}",
            env!("CARGO_PKG_NAME"),
            env!("CARGO_CRATE_NAME"),
            // A test's thread has the name of the test.
            thread::current().name().filter(|name| *name != "main").unwrap_or_default(),
        );
    }));
}
