//! The search that the narrow models share. It runs on one thread.

use rustc_hash::FxHashSet;

use super::explore::{Budget, Outcome};
use super::story::{STEP, Story};
use crate::check::{Coverage, Invariant};
use crate::history::{History, Process, What};

/// A model of one rule, with its own states and steps.
pub(super) trait Narrow {
    type State: Clone;
    type Step: Copy;

    fn initial(&mut self) -> Self::State;

    /// Returns the steps that are possible in `state`.
    fn steps(&self, state: &Self::State) -> Vec<Self::Step>;

    /// Takes `step`, or fails with the invariant that it violates.
    fn take(&mut self, state: &mut Self::State, step: Self::Step) -> Result<(), Invariant>;

    /// Hashes `state`, or returns `None` if no violation can follow it.
    fn fingerprint(state: &Self::State) -> Option<u64>;

    fn describe(&self, state: &Self::State, step: Self::Step) -> String;

    fn describe_violation(&self, invariant: Invariant) -> &'static str;

    /// Returns the situations that the search has reached, and the names of those that it missed.
    fn coverage(&self) -> (Coverage, Vec<&'static str>);
}

/// Searches breadth first, so that the story of a violation is as short as possible.
pub(super) fn search<M: Narrow>(mut model: M, name: &str, budget: &Budget) -> Outcome {
    let started = std::time::Instant::now();
    let mut visited = FxHashSet::default();
    // The predecessor of each state, and the step from that predecessor. The initial state has no
    // entry.
    let mut trail: Vec<(Option<usize>, M::Step)> = Vec::new();
    let mut level = vec![(None, model.initial())];
    let mut violation = None;
    let (mut transitions, mut depth, mut widest) = (0, 0, 1);

    'search: while !level.is_empty() && trail.len() < budget.max_states {
        depth += 1;
        for (number, state) in std::mem::take(&mut level) {
            for step in model.steps(&state) {
                transitions += 1;
                let mut next = state.clone();
                if let Err(invariant) = model.take(&mut next, step) {
                    trail.push((number, step));
                    violation = Some(story(&mut model, &trail, invariant));
                    break 'search;
                }
                if M::fingerprint(&next).is_some_and(|it| visited.insert(it)) {
                    level.push((Some(trail.len()), next));
                    trail.push((number, step));
                }
            }
        }
        widest = widest.max(level.len());
    }

    let (coverage, missing) = model.coverage();
    Outcome {
        name: name.to_lowercase(),
        states: trail.len() + 1,
        transitions,
        depth,
        widest,
        // Clients and nodes are not interned here.
        parts: (0, 0),
        threads: 1,
        elapsed: started.elapsed(),
        complete: violation.is_none() && level.is_empty(),
        coverage,
        missing,
        violation,
    }
}

/// Replays the steps that lead to the last entry of `trail`, and describes them.
fn story<M: Narrow>(
    model: &mut M,
    trail: &[(Option<usize>, M::Step)],
    invariant: Invariant,
) -> Story {
    let entries = std::iter::successors(trail.last(), |(from, _)| trail.get((*from)?));
    let path: Vec<_> = entries.map(|(_, step)| *step).collect();

    let mut state = model.initial();
    let mut history = History::recording();
    let mut steps = Vec::new();
    for step in path.into_iter().rev() {
        steps.push(model.describe(&state, step));
        _ = model.take(&mut state, step);
    }
    history.note(steps.len() as u64 * STEP, Process::Harness, What::Violated { invariant });

    Story { invariant, end: model.describe_violation(invariant).to_owned(), steps, history }
}
