//! Runs many seeds in parallel.
//!
//! A [`Campaign`] draws one plan from each seed, simulates it, and aggregates the outcomes and the
//! coverage in a [`Report`]. A campaign that misses a required situation is inconclusive.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::check::{Coverage, Invariants, Situation, Violation};
use crate::dice::mix;
use crate::plan::{Profile, Sizes};
use crate::sim::world::{Outcome, World};
use crate::system::{Sessions, System};

/// The number of seeds that a thread takes at a time.
const CHUNK: u64 = 32;

/// A range of seeds to run.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The profile of the plans.
    pub profile: Profile,
    /// The numbers of nodes and clients, if they are fixed instead of drawn.
    pub sizes: Sizes,
    /// The first seed.
    pub first: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The number of threads; 0 for one per core.
    pub jobs: usize,
    /// The invariants to check, in each plan that meets their assumptions.
    pub checked: Invariants,
    /// The time after which no new seed starts. If this limit ends the campaign, the number of runs
    /// and the hash depend on the machine.
    pub max_time: Option<Duration>,
}

/// The results of a campaign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The profile of the plans.
    pub profile: Profile,
    /// The number of seeds that were run.
    pub runs: u64,
    /// The number of messages, timers and faults handled in all runs.
    pub events: u64,
    /// The number of locks granted in all runs.
    pub grants: u64,
    /// For each fault's name, how often the fault began while a lock was held or a message was in
    /// flight.
    pub struck: BTreeMap<&'static str, u64>,
    /// The total virtual time of all runs, in nanoseconds.
    pub simulated: u128,
    /// The real time that the campaign took.
    pub elapsed: Duration,
    /// The hash of all histories, which does not depend on the number of jobs.
    pub hash: u64,
    /// For each set of situations, the number of runs that reached exactly that set.
    pub coverage: HashMap<Coverage, u64>,
    /// The lowest seed that failed, if any, with its violation.
    pub failures: Vec<(u64, Violation)>,
}

/// The verdict on a campaign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No invariant was violated, and each required situation occurred.
    Valid,
    /// An invariant was violated.
    Violated,
    /// No invariant was violated, but these required situations never occurred, so the campaign is
    /// inconclusive.
    Unknown(Vec<Situation>),
}

impl Report {
    fn empty(profile: Profile) -> Self {
        Self {
            profile,
            runs: 0,
            events: 0,
            grants: 0,
            struck: BTreeMap::new(),
            simulated: 0,
            elapsed: Duration::ZERO,
            hash: 0,
            coverage: HashMap::new(),
            failures: Vec::new(),
        }
    }

    /// Returns the verdict.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if !self.failures.is_empty() {
            return Verdict::Violated;
        }

        let covered = self.coverage.keys().copied().fold(Coverage::default(), Coverage::union);
        let is_missing = |situation: &Situation| {
            situation.is_required(self.profile) && !covered.contains(*situation)
        };
        let missing: Vec<Situation> = Situation::ALL.into_iter().filter(is_missing).collect();
        if missing.is_empty() { Verdict::Valid } else { Verdict::Unknown(missing) }
    }

    fn add_run(&mut self, seed: u64, outcome: Outcome) {
        self.runs += 1;
        self.events += outcome.events;
        self.grants += outcome.grants;
        self.simulated += u128::from(outcome.time);
        // Add the hashes, so that the result does not depend on the order in which the threads
        // finish their runs.
        self.hash = self.hash.wrapping_add(mix(outcome.hash ^ seed));

        for fault in outcome.struck {
            *self.struck.entry(fault).or_default() += 1;
        }
        *self.coverage.entry(outcome.coverage).or_default() += 1;
        if let Some(violation) = outcome.violation {
            self.failures.push((seed, violation));
        }
    }

    /// Adds the runs of another thread.
    fn merge(&mut self, other: Self) {
        self.runs += other.runs;
        self.events += other.events;
        self.grants += other.grants;
        self.simulated += other.simulated;
        self.hash = self.hash.wrapping_add(other.hash);

        for (fault, times) in other.struck {
            *self.struck.entry(fault).or_default() += times;
        }
        for (coverage, runs) in other.coverage {
            *self.coverage.entry(coverage).or_default() += runs;
        }
        self.failures.extend(other.failures);
    }
}

impl Campaign {
    /// Creates a campaign that checks all invariants for the first `seeds` seeds of `profile`. It
    /// uses all cores, and stops at the first violation.
    #[must_use]
    pub const fn new(profile: Profile, seeds: u64) -> Self {
        Self {
            profile,
            sizes: Sizes::DRAWN,
            first: 0,
            seeds,
            jobs: 0,
            checked: Invariants::ALL,
            max_time: None,
        }
    }

    /// Runs the campaign against Redlatch's protocol. Unlike [`run`](Self::run), this is not
    /// generic, so debug builds of other crates use this crate's optimized code.
    pub fn run_shipped(&self, progress: &(dyn Fn(u64) + Sync)) -> Report {
        self.run(&Sessions::default(), progress)
    }

    /// Runs the campaign against the Rust client, also with this crate's optimized code.
    #[cfg(feature = "client")]
    pub fn run_native(&self, progress: &(dyn Fn(u64) + Sync)) -> Report {
        self.run(&crate::client::Native::default(), progress)
    }

    /// Runs the campaign. Each thread calls `progress` with the number of seeds that it has just
    /// finished.
    pub fn run<S: System + Sync>(&self, system: &S, progress: impl Fn(u64) + Sync) -> Report {
        let began = Instant::now();
        let cores = || thread::available_parallelism().map_or(1, usize::from);
        let jobs = if self.jobs == 0 { cores() } else { self.jobs };
        let shared = Shared {
            next_chunk: AtomicU64::new(0),
            lowest_failure: AtomicU64::new(u64::MAX),
            report: Mutex::new(Report::empty(self.profile)),
            began,
        };

        thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| self.run_thread(system, &shared, &progress));
            }
        });

        let mut report = shared.report.into_inner().unwrap_or_else(PoisonError::into_inner);
        report.failures.sort_by_key(|(seed, _)| *seed);
        report.failures.truncate(1);
        report.elapsed = began.elapsed();
        report
    }

    /// Runs one thread, which takes chunks of seeds in order until none are left or a lower seed
    /// has failed.
    fn run_thread<S: System>(&self, system: &S, shared: &Shared, progress: &(impl Fn(u64) + Sync)) {
        let mut report = Report::empty(self.profile);

        loop {
            let start = shared.next_chunk.fetch_add(CHUNK, Ordering::Relaxed);
            if start >= self.seeds || self.is_out_of_time(shared) {
                break;
            }

            let end = (start + CHUNK).min(self.seeds);
            for offset in start..end {
                let seed = self.first.wrapping_add(offset);
                // Skip only the seeds above a failure. Lower seeds still run, so that the lowest
                // failing seed is always found.
                let is_past_failure = offset > shared.lowest_failure.load(Ordering::Relaxed);
                if is_past_failure || self.is_out_of_time(shared) {
                    break;
                }

                let plan = self.sizes.draw(seed, self.profile);
                // Drawn plans are always valid, which the tests check.
                let Ok(outcome) = World::run(system, &plan, self.checked) else { continue };
                let has_failed = outcome.violation.is_some();
                report.add_run(seed, outcome);
                if has_failed {
                    shared.lowest_failure.fetch_min(offset, Ordering::Relaxed);
                }
            }
            progress(end - start);
        }

        shared.report.lock().unwrap_or_else(PoisonError::into_inner).merge(report);
    }

    fn is_out_of_time(&self, shared: &Shared) -> bool {
        self.max_time.is_some_and(|max_time| shared.began.elapsed() > max_time)
    }
}

/// State that the threads of a campaign share.
#[derive(Debug)]
struct Shared {
    /// The start of the next chunk, counted from the first seed.
    next_chunk: AtomicU64,
    /// The lowest seed that failed, as an offset from the first seed; `u64::MAX` if no seed has
    /// failed.
    lowest_failure: AtomicU64,
    report: Mutex<Report>,
    began: Instant,
}
