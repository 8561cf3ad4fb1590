//! The model checker's search: breadth first through all states, on several threads.
//!
//! A *level* holds the states at the same distance from the initial state. The threads share the
//! work of each level, and the search stops after the first level with a violation, so it finds a
//! shortest counterexample. For earlier levels, only the fingerprints are kept.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::bounds::{Bounds, BoundsError};
use super::space::{Cache, Space, State};
use super::story::{self, Story, ViolatingStep};
use super::visited::Visited;
use crate::check::{Coverage, Invariant, Situation};
use crate::system::{ModelClient, ModelNode, Shipped, System};

/// The number of states that a thread takes at a time.
const CHUNK_SIZE: usize = 64;
/// A level with fewer states is explored on one thread, because a second is not worth its cost.
const MIN_PARALLEL_LEVEL: usize = 512;

/// The limits of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The number of threads; `None` for one per core.
    pub threads: Option<NonZeroUsize>,
    /// The search stops, and is reported as incomplete, once it has found more states than this.
    /// The limit is checked only between levels, so the search can exceed it by a whole level.
    pub max_states: usize,
}

impl Default for Budget {
    /// Uses all cores, and stops after 100 million states. At that size, the table of visited
    /// states alone peaks at 5 to 10 GiB of memory.
    fn default() -> Self {
        Self { threads: None, max_states: 100_000_000 }
    }
}

/// The outcome of a search: its size, its coverage, and the violation that it found, if any.
#[derive(Clone, Debug)]
#[must_use]
#[non_exhaustive]
pub struct Outcome {
    /// A short description of the model's bounds.
    pub name: String,
    /// The number of states. States that differ only in the names of clients and nodes count once.
    pub states: usize,
    /// The number of steps that were tried, including those that led to a known state.
    pub transitions: u64,
    /// The number of steps from the initial state to the farthest state.
    pub depth: usize,
    /// The number of states in the largest level.
    pub widest: usize,
    /// The number of distinct client states, and of distinct node states.
    pub parts: (usize, usize),
    /// The number of threads that were used.
    pub threads: usize,
    /// The duration of the search.
    pub elapsed: Duration,
    /// Whether the search visited every state.
    pub complete: bool,
    /// The situations that the search reached.
    pub coverage: Coverage,
    /// The expected situations that the search did not reach. If there are any, the run proves less
    /// than its bounds suggest.
    pub missing: Vec<&'static str>,
    /// The shortest path to a violation; `None` if the search found none.
    pub violation: Option<Story>,
}

impl Outcome {
    /// Returns the number of transitions per second and thread.
    #[must_use]
    pub fn rate(&self) -> u64 {
        let millis = u64::try_from(self.elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
        self.transitions * 1_000 / millis / self.threads.max(1) as u64
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let verdict = match (&self.violation, self.complete) {
            (Some(story), _) => {
                format!("{} broken in {} steps", story.invariant, story.steps.len())
            }
            (None, true) => "holds".to_owned(),
            (None, false) => "incomplete".to_owned(),
        };

        let (client_states, node_states) = self.parts;
        let million_per_second = self.rate() as f64 / 1e6;

        write!(
            f,
            "{}: {verdict}; {} states, {} transitions, depth {}, {:.1} s, {:.2} M \
             transitions/s/thread on {}; {} clients, {} nodes; seen: {}",
            self.name,
            self.states,
            self.transitions,
            self.depth,
            self.elapsed.as_secs_f64(),
            million_per_second,
            self.threads,
            client_states,
            node_states,
            self.coverage.iter().map(Situation::name).collect::<Vec<_>>().join(" "),
        )
    }
}

/// Explores Redlatch's lock. Unlike [`explore`], this is not generic, so debug builds of other
/// crates use this crate's optimized code.
///
/// # Errors
/// [`BoundsError`] if the bounds are invalid.
pub fn explore_shipped(bounds: &Bounds, budget: &Budget) -> Result<Outcome, BoundsError> {
    explore(&Shipped, bounds, budget)
}

/// Explores every interleaving of the clients and nodes of `system` within `bounds`.
///
/// # Errors
/// [`BoundsError`] if the bounds are invalid.
pub fn explore<S: System<Client: ModelClient, Node: ModelNode>>(
    system: &S,
    bounds: &Bounds,
    budget: &Budget,
) -> Result<Outcome, BoundsError> {
    let started = Instant::now();
    let space = Space::new(system, bounds)?;
    let threads = budget
        .threads
        .or_else(|| std::thread::available_parallelism().ok())
        .map_or(1, NonZeroUsize::get);
    let mut workers: Vec<Worker> = (0..threads).map(|_| Worker::default()).collect();
    let mut visited = Visited::new(threads * CHUNK_SIZE);

    // Store the initial state as its own predecessor. `Visited::path` stops at such a state when it
    // traces a path backwards.
    let initial = space.initial();
    let root = space.fingerprint(&initial);
    visited.insert(root, root);
    let mut level = vec![HashedState { fingerprint: root, state: initial }];
    let mut states = 1;
    let mut depth = 0;
    let mut widest = 1;
    // No step leads to the initial state, so it is checked here.
    let mut violating_step = space.check_state(&initial).map(|invariant| ViolatingStep {
        invariant,
        from: root,
        to: root,
    });

    while violating_step.is_none() && !level.is_empty() && states <= budget.max_states {
        expand_level(&space, &mut visited, &level, &mut workers);

        level.clear();
        for worker in &mut workers {
            level.append(&mut worker.next_level);
        }
        violating_step = workers.iter().filter_map(|worker| worker.violating_step).min();

        states += level.len();
        widest = widest.max(level.len());
        if !level.is_empty() {
            depth += 1;
        }
    }

    let covered = workers.iter().map(|worker| worker.cache.coverage);
    let coverage = covered.fold(Coverage::default(), Coverage::union);
    let missing = bounds.expected_situations().filter(|situation| !coverage.contains(*situation));
    let violation = violating_step.map(|violating_step| {
        story::build(&space, &visited.path(violating_step.from), &violating_step)
    });

    Ok(Outcome {
        name: bounds.name(),
        states,
        transitions: workers.iter().map(|worker| worker.transitions).sum(),
        depth,
        widest,
        parts: space.entry_counts(),
        threads,
        elapsed: started.elapsed(),
        complete: violation.is_none() && level.is_empty(),
        missing: missing.map(Situation::name).collect(),
        coverage,
        violation,
    })
}

/// Lets the workers find the successors of all states of `level`.
///
/// `visited` cannot grow while threads share it. So the workers return when `visited` is too full,
/// and resume at `next_index` after it has grown.
fn expand_level<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    visited: &mut Visited,
    level: &[HashedState],
    workers: &mut [Worker],
) {
    let next_index = AtomicUsize::new(0);
    let is_single_threaded = level.len() < MIN_PARALLEL_LEVEL || workers.len() == 1;

    while next_index.load(Ordering::Relaxed) < level.len() {
        if visited.needs_to_grow() {
            visited.grow();
        }

        if is_single_threaded {
            workers[0].run(space, visited, level, &next_index);
        } else {
            std::thread::scope(|scope| {
                for worker in workers.iter_mut() {
                    scope.spawn(|| worker.run(space, visited, level, &next_index));
                }
            });
        }
    }
}

#[derive(Debug)]
struct HashedState {
    fingerprint: u64,
    state: State,
}

/// The result of one step.
#[derive(Debug)]
struct Successor {
    fingerprint: u64,
    state: State,
    /// The invariant that the step itself violates, if any.
    violated: Option<Invariant>,
}

/// The state of one search thread.
#[derive(Debug, Default)]
struct Worker {
    cache: Cache,
    /// The successors of the current state. Looking them up together is faster: see [`Visited`].
    successors: Vec<Successor>,
    /// The new states for the next level.
    next_level: Vec<HashedState>,
    /// The number of steps that this worker has tried.
    transitions: u64,
    violating_step: Option<ViolatingStep>,
}

impl Worker {
    /// Expands states until the level is exhausted, or `visited` has to grow.
    fn run<Client: ModelClient, Node: ModelNode>(
        &mut self,
        space: &Space<Client, Node>,
        visited: &Visited,
        level: &[HashedState],
        next_index: &AtomicUsize,
    ) {
        while !visited.needs_to_grow() {
            let start = next_index.fetch_add(CHUNK_SIZE, Ordering::Relaxed);
            if start >= level.len() {
                return;
            }

            for from in level[start..].iter().take(CHUNK_SIZE) {
                self.expand_state(space, visited, from);
            }
        }
    }

    /// Checks the successors of `from`, and keeps the new ones.
    fn expand_state<Client: ModelClient, Node: ModelNode>(
        &mut self,
        space: &Space<Client, Node>,
        visited: &Visited,
        from: &HashedState,
    ) {
        space.successors(&from.state, &mut self.cache, |_step, state, violated| {
            let fingerprint = space.fingerprint(&state);
            self.successors.push(Successor { fingerprint, state, violated });
        });
        self.transitions += self.successors.len() as u64;

        for to in self.successors.drain(..) {
            // Comparing the fingerprints first is only an optimization: it saves a lookup for steps
            // that change nothing.
            let is_new = to.fingerprint != from.fingerprint
                && visited.insert(to.fingerprint, from.fingerprint);
            let violated = match to.violated {
                // The step itself violates an invariant, whichever state it leads to.
                Some(invariant) => Some(invariant),
                None if is_new => space.check_state(&to.state),
                // The state was already visited.
                None => continue,
            };

            if let Some(invariant) = violated {
                // Keep the violation that sorts first, regardless of the order of discovery.
                let step = ViolatingStep { invariant, from: from.fingerprint, to: to.fingerprint };
                if self.violating_step.is_none_or(|kept| step < kept) {
                    self.violating_step = Some(step);
                }
            } else {
                self.next_level.push(HashedState { fingerprint: to.fingerprint, state: to.state });
            }
        }
    }
}
