//! The process of a simulated client: its state, its timer, and its restart after a crash.
//!
//! A process has a lock under test, a worker, and its own clock.

use redlatch_core::Token;

use crate::clock::{Clock, NEVER, TrueTime};
use crate::history::What;
use crate::plan::MAX_NODES;
use crate::sim::settings::WaitMode;
use crate::sim::worker::Worker;
use crate::sim::world::{Due, World};
use crate::system::{Client, Input, System};

/// The number of variants of `history::RequestKind`.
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
    /// The highest reading of `clock` that this process has seen, in nanoseconds. It does not
    /// decrease when the clock is set back.
    pub(super) latest_reading: u64,
    /// The skew of the wall clock, in microseconds.
    pub(super) wall_skew_us: i64,

    /// The number of crashes so far. Messages carry it, so that messages for an earlier process can
    /// be recognized.
    pub(super) incarnation: u16,
    /// The number of active faults that keep the process down.
    pub(super) active_crashes: u8,
    pub(super) paused_until: TrueTime,

    /// The number of acquires so far, across restarts.
    pub(super) acquires: u32,
    /// The number of acquires that began before the faults ended.
    pub(super) acquires_before_recovery: u32,
    /// The number of acquires before the last restart. Notifications for these acquires are lost.
    pub(super) acquires_before_restart: u32,
    /// The token of the latest attempt, if a notification triggered it.
    pub(super) notified_attempt: Option<Token>,
    /// The latest run id that this process knows of each node; 0 for none.
    pub(super) run_ids: [u64; MAX_NODES],

    // These counts identify messages, and so determine their random delays.
    /// The number of requests of each kind that were sent to each node in this acquire.
    pub(super) request_counts: [[u16; REQUEST_KINDS]; MAX_NODES],
    /// The number of notifications that each node has sent to the client.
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
            run_ids: [0; MAX_NODES],
            request_counts: [[0; REQUEST_KINDS]; MAX_NODES],
            notifications: [0; MAX_NODES],
        }
    }

    pub(super) const fn is_down(&self) -> bool {
        self.active_crashes > 0
    }

    /// Returns `true` if the process with this incarnation is still running.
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
        self.checker.start_process(client, self.settings.has_sockets(client));

        if let Some(wait_mode) = self.settings.waiting.mode_of(client) {
            let listens = wait_mode == WaitMode::Listen;
            lock.set_waiting(listens);
        }

        // Tell the checker about the limit on commands per acquire only if the lock supports such a
        // limit.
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
        restarted.run_ids = [0; MAX_NODES];
        restarted.timer = Timer::UNSET;
        restarted.worker.is_accessing = false;

        self.note_client(client, What::Restarted);
        self.begin_rest(client);
        self.set_timer(client);
    }

    // The timer wakes a client when its lock's timeout or its worker's next step is due.
    //
    // Each client has one timer, for the earlier of the two deadlines. The schedule cannot cancel
    // an event. So if the deadline moves earlier, a second event is added, and the old one is
    // ignored when it fires. If the deadline moves later, the timer fires spuriously and is
    // rearmed.

    /// Schedules the client's next timer, unless an earlier timer is already scheduled.
    pub(super) fn set_timer(&mut self, client: usize) {
        let now = self.now();
        let process = &mut self.clients[client];
        let next = process.timer.lock_timeout.true_time.min(process.worker.next_step_at).max(now);
        if !process.is_down() && next < process.timer.fires_at {
            process.timer.fires_at = next;
            self.schedule.add(next, Due::Timer(client));
        }
    }

    /// Handles the lock's timeout and the worker's next step, if they are due.
    pub(super) fn timer_fires(&mut self, client: usize) {
        let now = self.now();
        let process = &mut self.clients[client];
        // Ignore a stale event: another timer has replaced this one.
        if process.timer.fires_at != now {
            return;
        }
        process.timer.fires_at = NEVER;

        if process.is_down() {
            return;
        }
        if process.paused_until > now {
            process.timer.fires_at = process.paused_until;
            self.schedule.add(process.paused_until, Due::Timer(client));
            return;
        }
        self.events += 1;

        // Alternate the order of the worker's step and the lock's timeout: a process that wakes up
        // late may do its own work before it polls its lock's timers.
        let works_first = process.acquires.is_multiple_of(2);
        if works_first {
            self.step_worker_if_due(client);
        }
        if self.clients[client].timer.lock_timeout.true_time <= now {
            self.pass_to_lock(client, Input::Timeout);
        }
        // Step the worker even if it went first: its next step may have become due since, for
        // example because the timeout has made its lock idle.
        self.step_worker_if_due(client);
        self.set_timer(client);
    }

    fn step_worker_if_due(&mut self, client: usize) {
        if self.clients[client].worker.next_step_at <= self.now() {
            self.step_worker(client);
        }
    }
}

/// The timer of one client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    /// The time of the current scheduled event. Timer events at other times are stale.
    fires_at: TrueTime,
    lock_timeout: Deadline,
}

/// A time on a client's clock, which may drift, jump or stop.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    reading: u64,
    /// The true time at which the clock will show `reading`. Cached, because each input needs it.
    true_time: TrueTime,
}

impl Timer {
    const UNSET: Self =
        Self { fires_at: NEVER, lock_timeout: Deadline { reading: NEVER, true_time: NEVER } };

    /// Stores the reading of `clock` at which the lock wants to be woken, if any.
    pub(super) fn set_lock_timeout(&mut self, reading: Option<u64>, clock: &Clock) {
        let reading = reading.unwrap_or(NEVER);
        if reading != self.lock_timeout.reading {
            self.lock_timeout = Deadline { reading, true_time: clock.when(reading) };
        }
    }

    /// Moves the lock's timeout after `clock` has jumped or changed its rate.
    pub(super) const fn adjust_to(&mut self, clock: &Clock) {
        self.lock_timeout.true_time = clock.when(self.lock_timeout.reading);
    }
}
