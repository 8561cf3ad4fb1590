//! The process of a simulated client: its state, its start, and its restart after a crash.
//!
//! A process has a lock under test, a *worker* (the simulated application that uses the lock), and
//! its own clock. A *reading* is a time on that clock, which may drift from the true time.

use redlatch_core::Token;

use crate::clock::{Clock, TrueTime};
use crate::history::What;
use crate::plan::MAX_NODES;
use crate::sim::timer::Timer;
use crate::sim::waiting::WaitMode;
use crate::sim::worker::Worker;
use crate::sim::world::World;
use crate::system::{Client, System};

/// The number of variants of `history::Asked`.
const REQUEST_KINDS: usize = 5;

/// A client's process.
#[derive(Debug)]
pub(super) struct SimClient<L> {
    pub(super) lock: L,
    pub(super) worker: Worker,
    pub(super) timer: Timer,

    /// The monotonic clock, by which the lock measures leases and timeouts.
    pub(super) clock: Clock,
    /// The clock's drift without a fault, in parts per million.
    pub(super) ppm: i64,
    /// The latest clock reading that the lock has seen, in nanoseconds.
    pub(super) latest_reading: u64,
    /// How far its wall clock is off, in microseconds.
    pub(super) wall_skew_us: i64,

    /// The number of crashes so far, which identifies messages for an earlier process.
    pub(super) incarnation: u16,
    /// How many faults keep the process down.
    pub(super) active_crashes: u8,
    pub(super) paused_until: TrueTime,

    /// The number of acquires so far, across restarts.
    pub(super) acquires: u32,
    /// The number of acquires that began before the faults ended.
    pub(super) acquires_before_recovery: u32,
    /// The number of acquires before the last restart. Their notifications are lost.
    pub(super) acquires_before_restart: u32,
    /// The token of the latest attempt, if a notification triggered it.
    pub(super) notified_attempt: Option<Token>,

    // These counts identify messages, and so determine their random delays.
    /// How many requests of each kind went to each node in this acquire.
    pub(super) request_counts: [[u16; REQUEST_KINDS]; MAX_NODES],
    /// How many notifications each node has sent to the client.
    pub(super) notifications: [u32; MAX_NODES],
}

impl<L> SimClient<L> {
    pub(super) fn new(lock: L, clock: Clock, ppm: i64, wall_skew_us: i64) -> Self {
        Self {
            lock,
            worker: Worker::default(),
            timer: Timer::UNSET,
            clock,
            ppm,
            latest_reading: 0,
            wall_skew_us,
            incarnation: 0,
            active_crashes: 0,
            paused_until: 0,
            acquires: 0,
            acquires_before_recovery: 0,
            acquires_before_restart: 0,
            notified_attempt: None,
            request_counts: [[0; REQUEST_KINDS]; MAX_NODES],
            notifications: [0; MAX_NODES],
        }
    }

    pub(super) const fn is_down(&self) -> bool {
        self.active_crashes > 0
    }

    /// Whether the process with this incarnation is still running.
    pub(super) const fn is_alive(&self, incarnation: u16) -> bool {
        !self.is_down() && self.incarnation == incarnation
    }

    /// Returns the latest time that the clock has shown, even if it was set back since.
    pub(super) fn read_clock(&mut self, now: TrueTime) -> u64 {
        self.latest_reading = self.latest_reading.max(self.clock.read(now));
        self.latest_reading
    }
}

impl<S: System> World<'_, S> {
    /// Creates the lock of a client whose process has just started.
    pub(super) fn start_lock(&mut self, client: usize) -> S::Client {
        let config = self.system.configure(client, *self.settings.config(client));
        let mut lock = self.system.client(&config);

        if let Some(wait_mode) = self.settings.waiting.mode_of(client) {
            let listens = wait_mode == WaitMode::Listen;
            lock.set_waiting(listens);
        }

        // The checker enforces a budget only if the lock supports one.
        if let Some(max_commands) = self.settings.waiting.budget_of(client)
            && lock.set_max_commands(max_commands)
        {
            self.checker.set_max_commands(client, max_commands);
        }
        lock
    }

    /// Restarts a client's process with a new lock.
    pub(super) fn restart_client(&mut self, client: usize) {
        let lock = self.start_lock(client);
        let restarted = &mut self.clients[client];
        restarted.lock = lock;
        restarted.latest_reading = 0;
        restarted.acquires_before_restart = restarted.acquires;
        restarted.notified_attempt = None;
        restarted.timer = Timer::UNSET;
        restarted.worker.is_accessing = false;

        self.note_client(client, What::Restarted);
        self.begin_rest(client);
        self.set_timer(client);
    }
}
