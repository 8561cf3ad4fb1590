//! A client's process, and the driver that connects its lock to the simulated world.
//!
//! The lock under test is a state machine without I/O. `drive` gives it one input, sends the
//! requests that it produces, and passes its events to the simulated application in `worker`.
//! The checker sees all of it, including the client's *belief*: the lease that it thinks it holds.
//!
//! A *reading* is a time on the client's own clock, which may drift from true time.

use redlatch_core::{Event, Instant, Lease, Token};

use crate::check::{Handled, Situation};
use crate::clock::{Clock, TrueTime};
use crate::history::{Asked, Process, TokenName, What};
use crate::plan::MAX_NODES;
use crate::sim::settings::WaitMode;
use crate::sim::worker::Worker;
use crate::sim::world::{Due, World};
use crate::system::{Client, Input, Outbox, Request, System};

/// The number of variants of [`Asked`].
const REQUEST_KINDS: usize = 5;

/// A client's process.
#[derive(Debug)]
pub(super) struct SimClient<L> {
    pub(super) lock: L,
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
    /// When the client's earliest scheduled timer fires; `TrueTime::MAX` if there is none.
    timer_at: TrueTime,
    pub(super) worker: Worker,
    /// The lock's next timeout, in nanoseconds on the client's clock; `u64::MAX` for none.
    wake_at: u64,
    /// `wake_at` in true time, unless a fault changes the clock.
    wake_at_true_time: TrueTime,
    /// The number of acquires so far, across restarts.
    pub(super) acquires: u32,
    /// The number of acquires that began before the faults ended.
    pub(super) acquires_before_recovery: u32,
    /// The number of acquires before the last restart. Their notifications are lost.
    pub(super) acquires_before_restart: u32,
    /// The token of the latest attempt, if a notification triggered it.
    pub(super) notified_attempt: Option<Token>,
    /// How many requests of each kind went to each node in this acquire.
    pub(super) request_counts: [[u16; REQUEST_KINDS]; MAX_NODES],
    /// How many notifications each node has sent to the client.
    pub(super) notifications: [u32; MAX_NODES],
}

impl<L> SimClient<L> {
    pub(super) fn new(lock: L, clock: Clock, ppm: i64, wall_skew_us: i64) -> Self {
        Self {
            lock,
            clock,
            ppm,
            latest_reading: 0,
            wall_skew_us,
            incarnation: 0,
            active_crashes: 0,
            paused_until: 0,
            timer_at: TrueTime::MAX,
            worker: Worker::default(),
            wake_at: u64::MAX,
            wake_at_true_time: TrueTime::MAX,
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

    fn set_wake_at(&mut self, wake_at: Option<u64>) {
        let wake_at = wake_at.unwrap_or(u64::MAX);
        if wake_at != self.wake_at {
            self.wake_at = wake_at;
            self.wake_at_true_time = self.clock.when(wake_at);
        }
    }

    pub(super) fn clock_changed(&mut self) {
        self.wake_at_true_time = self.clock.when(self.wake_at);
    }
}

impl<S: System> World<'_, S> {
    /// Creates the lock of a client whose process has just started.
    pub(super) fn start_lock(&mut self, client: usize) -> S::Client {
        let config = self.system.configure(client, *self.settings.config(client));
        let mut lock = self.system.client(&config);

        if let Some(wait_mode) = self.settings.wait_mode(client) {
            let listens = wait_mode == WaitMode::Listen;
            lock.set_waiting(listens);
        }
        if let Some(max_commands) = self.settings.max_commands(client)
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
        restarted.set_wake_at(None);
        restarted.timer_at = TrueTime::MAX;
        restarted.worker.is_accessing = false;

        self.note_client(client, What::Restarted);
        self.begin_rest(client);
        self.set_timer(client);
    }

    /// Handles the lock's timeout and the worker's next step, if they are due.
    pub(super) fn timer_fires(&mut self, client: usize) {
        let now = self.now();
        let process = &mut self.clients[client];
        // Another timer has replaced this one.
        if process.timer_at != now {
            return;
        }
        process.timer_at = TrueTime::MAX;

        if process.is_down() {
            return;
        }
        if process.paused_until > now {
            process.timer_at = process.paused_until;
            self.schedule.add(process.paused_until, Due::Timer(client));
            return;
        }
        self.events += 1;

        // A process that wakes up late may do its own work before it looks at the timers of its
        // lock. Alternate between the two orders.
        let works_first = process.acquires.is_multiple_of(2);
        if works_first && process.worker.next_step_at <= now {
            self.step_worker(client);
        }
        if self.clients[client].wake_at_true_time <= now {
            self.pass_to_lock(client, Input::Timeout);
        }
        if self.clients[client].worker.next_step_at <= now {
            self.step_worker(client);
        }
        self.set_timer(client);
    }

    /// Puts the client's next timer into the schedule, unless an earlier one is there.
    pub(super) fn set_timer(&mut self, client: usize) {
        let now = self.now();
        let process = &mut self.clients[client];
        let next = process.wake_at_true_time.min(process.worker.next_step_at).max(now);
        if !process.is_down() && next < process.timer_at {
            process.timer_at = next;
            self.schedule.add(next, Due::Timer(client));
        }
    }

    /// Passes one input to the client's lock, and handles the resulting requests and events.
    pub(super) fn pass_to_lock(&mut self, client: usize, input: Input<S::Request>) {
        let is_notification = matches!(input, Input::Notification { .. });
        self.drive(client, |lock, now, out| {
            lock.input(now, input, out);
            if is_notification { Handled::Notification } else { Handled::Input }
        });
    }

    /// Calls `handle` on the client's lock, sends the resulting requests, handles the events, and
    /// reports all of it to the checker.
    pub(super) fn drive(
        &mut self,
        client: usize,
        handle: impl FnOnce(&mut S::Client, Instant, &mut Outbox<S::Request>) -> Handled,
    ) {
        let now = self.now();
        // Take the reusable buffer out of `self`, which the calls below borrow mutably.
        let mut out = std::mem::replace(&mut self.outbox, Outbox::new());
        out.clear();

        let process = &mut self.clients[client];
        let reading = process.clock.read(now);
        process.latest_reading = process.latest_reading.max(reading);
        let latest_reading = process.latest_reading;
        let handled = handle(&mut process.lock, Instant::from_nanos(reading), &mut out);
        let lease = process.lock.lease();

        self.record_notification_coverage(client, &handled, &out);
        self.checker.observe_input(client, latest_reading, &handled);
        self.send_requests(client, &out, lease.as_ref());
        self.handle_events(client, &out.events);
        if let Some(lease) = &lease {
            self.update_belief(client, lease, &out.events);
        }

        self.outbox = out;
        self.finish_input(client, lease.as_ref());
    }

    /// Checks the state in which an input has left the lock, and sets the client's next timer.
    fn finish_input(&mut self, client: usize, lease: Option<&Lease>) {
        let now = self.now();
        let process = &mut self.clients[client];
        let latest_reading = process.latest_reading;

        let wake_at = process.lock.wake_at().map(Instant::as_nanos);
        process.set_wake_at(wake_at);
        if process.lock.is_quiet() {
            self.checker.check_no_keys_left(client, now, latest_reading);
        }
        self.checker.observe_state(client, now, latest_reading, lease, wake_at);

        if process.worker.awaits_idle_lock() && process.lock.is_idle() {
            process.worker.next_step_at = now;
        }
        self.set_timer(client);
    }

    /// Notes for the coverage whether a notification has triggered an attempt.
    fn record_notification_coverage(
        &mut self,
        client: usize,
        handled: &Handled,
        out: &Outbox<S::Request>,
    ) {
        let is_notification = matches!(handled, Handled::Notification);
        let mut requests = out.requests.iter().map(|(_, request)| request);

        if let Some(attempt) = requests.find(|request| request.asked() == Asked::Acquire) {
            self.clients[client].notified_attempt =
                if is_notification { Some(attempt.token()) } else { None };
        } else if is_notification {
            self.checker.cover(Situation::NotifiedInVain);
        }
    }

    fn send_requests(&mut self, client: usize, out: &Outbox<S::Request>, lease: Option<&Lease>) {
        let now = self.now();
        let latest_reading = self.clients[client].latest_reading;

        for (node, request) in &out.requests {
            let node = usize::from(*node);
            let token = request.token();
            self.checker.observe_request(
                client,
                now,
                latest_reading,
                (node, request.asked()),
                &token,
                lease,
            );
            if request.is_poll() {
                self.checker.observe_poll(client, latest_reading, &token);
            }
            self.send_request(client, node, request);
        }
    }

    fn handle_events(&mut self, client: usize, events: &[Event]) {
        let now = self.now();
        let latest_reading = self.clients[client].latest_reading;
        let votes = self.clients[client].lock.votes();

        for event in events {
            if let Some(votes) = &votes {
                self.checker.check_explanation(client, now, event, votes);
            }
            self.checker.observe_event(client, now, latest_reading, event);
            self.handle_event(client, event);
        }
    }

    /// Tells the checker about a lease that is new, or whose end has moved.
    fn update_belief(&mut self, client: usize, lease: &Lease, events: &[Event]) {
        let now = self.now();
        let valid_until = lease.valid_until.as_nanos();
        let is_granted = events.iter().any(|event| matches!(event, Event::Granted(_)));
        let clock = &self.clients[client].clock;

        let backing_ends = match self.checker.belief(client) {
            None if is_granted => self.checker.observe_grant(
                &self.cluster,
                client,
                now,
                lease,
                clock.when(valid_until),
            ),
            Some(belief) if belief.valid_until != valid_until => {
                let until = clock.when(valid_until);
                let token = TokenName::of(&lease.token);
                let process = Process::Client(client as u8);
                self.history.note(now, process, What::Extended { token, until });
                self.checker.update_lease_end(&self.cluster, client, now, valid_until, until)
            }
            Some(_) | None => None,
        };
        self.schedule_recheck(client, backing_ends);
    }
}
