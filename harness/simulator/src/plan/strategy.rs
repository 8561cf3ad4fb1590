//! A proptest strategy that generates plans with [`Plan::draw`], and shrinks them by removing
//! irrelevant parts.

use proptest::prelude::Rng as _;
use proptest::strategy::{NewTree, Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use crate::plan::{Plan, Profile, simpler};

/// Returns a strategy that generates plans of one profile.
///
/// Shrinking removes faults, shortens them, and simplifies the shape. It keeps the seed, so the
/// random choices for the remaining messages do not change.
///
/// ```
/// use proptest::prelude::*;
/// use redlatch_simulator::plan::{Profile, plans};
/// use redlatch_simulator::sim::{self, Shipped};
///
/// proptest!(ProptestConfig::with_cases(20), |(plan in plans(Profile::Synchronous))| {
///     prop_assert!(sim::check(&plan, &Shipped).is_ok());
/// });
/// ```
#[must_use]
pub const fn plans(profile: Profile) -> Plans {
    Plans(profile)
}

/// The strategy that [`plans`] returns.
#[derive(Clone, Copy, Debug)]
pub struct Plans(Profile);

impl Strategy for Plans {
    type Tree = Shrinker<Plan>;
    type Value = Plan;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let plan = Plan::draw(runner.rng().next_u64(), self.0);
        Ok(Shrinker::new(plan, simpler_and_valid))
    }
}

fn simpler_and_valid(plan: &Plan) -> Vec<Plan> {
    simpler(plan).into_iter().filter(|candidate| candidate.validate().is_ok()).collect()
}

/// A greedy shrinker: it tries each value that is one step simpler, and continues from the first
/// that still fails.
#[derive(Clone, Debug)]
pub struct Shrinker<T> {
    simpler: fn(&T) -> Vec<T>,
    /// The simplest value that is known to fail.
    failing: T,
    current: T,
    /// The untried values that are one step simpler than `failing`.
    candidates: std::vec::IntoIter<T>,
}

impl<T: Clone> Shrinker<T> {
    /// Starts from `value`. `simpler` lists the values that are one step simpler than another.
    pub fn new(value: T, simpler: fn(&T) -> Vec<T>) -> Self {
        Self { simpler, failing: value.clone(), current: value, candidates: Vec::new().into_iter() }
    }

    /// Makes the next candidate current. If none is left, goes back to `failing` and returns false.
    fn try_next_candidate(&mut self) -> bool {
        let Some(candidate) = self.candidates.next() else {
            self.current = self.failing.clone();
            return false;
        };

        self.current = candidate;
        true
    }
}

impl<T: Clone + std::fmt::Debug> ValueTree for Shrinker<T> {
    type Value = T;

    fn current(&self) -> T {
        self.current.clone()
    }

    // proptest calls this when the current value has failed the test.
    fn simplify(&mut self) -> bool {
        self.failing = self.current.clone();
        self.candidates = (self.simpler)(&self.failing).into_iter();
        self.try_next_candidate()
    }

    // proptest calls this when the current value has passed the test.
    fn complicate(&mut self) -> bool {
        self.try_next_candidate()
    }
}
