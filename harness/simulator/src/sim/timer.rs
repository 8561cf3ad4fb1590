//! Wakes a simulated client when its lock's timeout or its worker's next step is due.
//!
//! Each client has one timer, for the earlier of the two. The schedule cannot cancel an event, so
//! an earlier timer is added beside the old one, which is then ignored. A timer that has become too
//! early just fires, finds nothing to do, and is set again.

use crate::clock::{Clock, NEVER, TrueTime};
use crate::sim::world::{Due, World};
use crate::system::{Input, System};

/// The timer of one client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    /// The time of the scheduled event that counts.
    fires_at: TrueTime,
    lock_timeout: Deadline,
}

/// A time on a client's clock, which may drift, jump or stop.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    reading: u64,
    /// When the clock will show `reading`. It is cached, because each input needs it.
    true_time: TrueTime,
}

impl Timer {
    pub(super) const UNSET: Self =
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

impl<S: System> World<'_, S> {
    /// Puts the client's next timer into the schedule, unless an earlier one is there.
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
        // Another timer has replaced this one.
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

        // A process that wakes up late may do its own work before it looks at the timers of its
        // lock. Alternate between the two orders.
        let works_first = process.acquires.is_multiple_of(2);
        if works_first {
            self.step_worker_if_due(client);
        }
        if self.clients[client].timer.lock_timeout.true_time <= now {
            self.pass_to_lock(client, Input::Timeout);
        }
        // Even if the worker went first, another step may have become due by now.
        self.step_worker_if_due(client);
        self.set_timer(client);
    }

    fn step_worker_if_due(&mut self, client: usize) {
        if self.clients[client].worker.next_step_at <= self.now() {
            self.step_worker(client);
        }
    }
}
