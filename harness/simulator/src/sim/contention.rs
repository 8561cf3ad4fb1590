//! Measures throughput and fairness when many workers contend for one lock.
//!
//! Nothing fails here, except that some nodes may hang. Each worker acquires, holds, releases, and
//! acquires again as soon as a majority has confirmed the release. As in the drivers, each acquire
//! uses a new `Lock`, while the previous one finishes its cleanup.
//!
//! This is a small simulation in virtual time, separate from `World`. A *section* is one critical
//! section, and a worker's *turns* are the sections that it has completed.

mod simulation;

use redlatch_core::{Config, ConfigError, Quorum, Retry, Ttl};

use self::simulation::Simulation;
use crate::clock::{MICROSECOND, MILLISECOND};

/// The maximum number of workers.
pub const MAX_WORKERS: usize = 64;
const NODES: usize = 5;
const TTL_MS: u64 = 10_000;
/// How long an acquire may wait, which is so long that none fails.
const MAX_WAIT: std::time::Duration = std::time::Duration::from_secs(60);

/// The parameters of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Workers {
    /// The number of workers, 1 to [`MAX_WORKERS`].
    pub workers: usize,
    /// Nanoseconds of work in each critical section.
    pub hold: u64,
    /// Nanoseconds that a message takes, give or take a tenth.
    pub one_way: u64,
    /// The maximum extra delay of a message in nanoseconds, as on a busy machine.
    pub delay: u64,
    /// Whether workers queue on the nodes.
    pub queues: bool,
    /// How many of five nodes take requests and never answer.
    pub hung: usize,
    /// How far the clock of the second of the workers' two hosts is behind, in milliseconds.
    pub behind: u64,
    /// Whether hosts correct their clocks with the times that nodes report.
    pub corrects_clocks: bool,
    /// The duration of the measurement in seconds, after one second of warm-up.
    pub seconds: u64,
}

impl Workers {
    /// Creates parameters for `workers` workers, with 1 ms of work and a round trip of 0.2 ms.
    #[must_use]
    pub const fn of(workers: usize) -> Self {
        Self {
            workers,
            hold: MILLISECOND,
            one_way: 100 * MICROSECOND,
            delay: 0,
            queues: true,
            hung: 0,
            behind: 0,
            corrects_clocks: true,
            seconds: 4,
        }
    }

    /// Nanoseconds that a section takes without contention: the work, and two round trips.
    #[must_use]
    pub const fn section(&self) -> u64 {
        self.hold + 4 * self.one_way
    }

    /// Runs the measurement.
    ///
    /// # Errors
    /// [`ConfigError`] if the core refuses the lock's configuration.
    pub fn run(&self) -> Result<Measured, ConfigError> {
        self.run_with_seed(0)
    }

    /// Runs the measurement with other delays and tokens, for this crate's tests.
    #[doc(hidden)]
    pub fn run_with_seed(&self, seed: u64) -> Result<Measured, ConfigError> {
        // Both constants are valid, so neither call fails.
        let Ok(quorum) = Quorum::of(NODES) else { return Ok(Measured::default()) };
        let Ok(ttl) = Ttl::from_millis(TTL_MS) else { return Ok(Measured::default()) };
        let config = Config::new(quorum, ttl)?.with_retry(Retry::within(MAX_WAIT));
        Ok(Simulation::new(*self, config, seed).run())
    }
}

/// The results of a measurement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Measured {
    /// Critical sections per second.
    pub sections: f64,
    /// The throughput as a fraction of that of one worker without contention.
    pub share: f64,
    /// The longest wait for the lock, divided by the time in which each worker has one turn.
    pub longest_wait: f64,
    /// The fewest turns of any worker, divided by the most.
    pub evenness: f64,
    /// Commands sent for each section, by all workers.
    pub commands: f64,
}
