//! The driver, which connects a client's lock to the simulated world.
//!
//! The lock under test is a state machine without I/O. `call_lock` gives it one input. Then
//! `handle_lock_output` sends its requests, and passes its events to the application in `worker`.
//! The checker sees all of this, and also the client's *belief*: the lease that it believes it
//! holds.

use redlatch_core::{Event, Instant, Lease};

use crate::check::{Handled, Situation};
use crate::history::{RequestKind, TokenName, What};
use crate::sim::world::World;
use crate::system::{Client, Input, Outbox, Request, System};

impl<S: System> World<'_, S> {
    /// Passes one input to the client's lock, and handles the resulting requests and events.
    pub(super) fn pass_to_lock(&mut self, client: usize, input: Input<S::Request>) {
        let is_notification = matches!(input, Input::Notification { .. });
        let handled = if is_notification { Handled::Notification } else { Handled::Input };

        self.call_lock(client, |lock, now, out| lock.input(now, input, out));
        self.handle_lock_output(client, &handled);
    }

    /// Runs `call` with the client's lock, the time on its clock, and an empty outbox. The caller
    /// must follow up with `handle_lock_output`.
    pub(super) fn call_lock<T>(
        &mut self,
        client: usize,
        call: impl FnOnce(&mut S::Client, Instant, &mut Outbox<S::Request>) -> T,
    ) -> T {
        let now = self.now();
        let process = &mut self.clients[client];
        let reading = process.clock.read(now);
        // The checker uses `latest_reading`, which does not decrease when the clock is set back.
        process.latest_reading = process.latest_reading.max(reading);

        self.outbox.clear();
        call(&mut process.lock, Instant::from_nanos(reading), &mut self.outbox)
    }

    /// Processes the lock's outbox. `handled` describes the input that caused the output.
    pub(super) fn handle_lock_output(&mut self, client: usize, handled: &Handled) {
        // Take the reusable buffer out of `self`, which the calls below borrow mutably.
        let out = std::mem::replace(&mut self.outbox, Outbox::new());
        let latest_reading = self.clients[client].latest_reading;
        let lease = self.clients[client].lock.lease();

        self.record_notification_coverage(client, handled, &out);
        self.checker.observe_input(client, latest_reading, handled);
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
        process.timer.set_lock_timeout(wake_at, &process.clock);
        // A *quiet* lock is idle and has also finished its background releases.
        if process.lock.is_quiet() {
            self.checker.check_no_keys_left(client, now, latest_reading);
        }
        self.checker.observe_state(client, now, latest_reading, lease, wake_at);

        // Wake a worker that has postponed its acquire because the lock was still busy.
        if process.worker.awaits_idle_lock() && process.lock.is_idle() {
            process.worker.next_step_at = now;
        }
        self.set_timer(client);
    }

    /// Tracks whether a notification has triggered an attempt. This is only used for coverage.
    fn record_notification_coverage(
        &mut self,
        client: usize,
        handled: &Handled,
        out: &Outbox<S::Request>,
    ) {
        let mut requests = out.requests.iter().map(|(_, request)| request);
        let new_attempt = requests
            .find(|request| request.asked() == RequestKind::Acquire && !request.is_repair());

        let process = &mut self.clients[client];
        match (handled, new_attempt) {
            (Handled::Notification, Some(attempt)) => {
                process.notified_attempt = Some(attempt.token());
            }
            (Handled::Notification, None) => self.checker.cover(Situation::NotifiedInVain),
            // This attempt was not triggered by a notification, so clear `notified_attempt`.
            (_, Some(_)) => process.notified_attempt = None,
            (_, None) => {}
        }
    }

    /// Shows each request to the checker, and hands it to the network.
    fn send_requests(&mut self, client: usize, out: &Outbox<S::Request>, lease: Option<&Lease>) {
        let now = self.now();
        let latest_reading = self.clients[client].latest_reading;

        for (node, request) in &out.requests {
            let node = usize::from(*node);
            let token = request.token();
            let asked = request.asked();
            if request.is_repair() {
                self.checker.observe_repair(client, latest_reading, node, &token);
            } else {
                self.checker.observe_request(
                    client,
                    now,
                    latest_reading,
                    (node, asked),
                    &token,
                    lease,
                );
            }
            if asked == RequestKind::Extend {
                self.checker.observe_extension(client, node, &token, self.next_message);
            }
            if request.is_poll() {
                self.checker.observe_poll(client, latest_reading, &token);
            }
            self.send_request(client, node, request);
        }
    }

    /// Shows each event to the checker, and lets the worker react to it.
    fn handle_events(&mut self, client: usize, events: &[Event]) {
        let now = self.now();
        let latest_reading = self.clients[client].latest_reading;
        // Some locks explain a failure with the nodes' replies, which the checker then verifies.
        let votes = self.clients[client].lock.votes();

        for event in events {
            if let Some(votes) = &votes {
                self.checker.check_explanation(client, now, latest_reading, event, votes);
            }
            self.checker.observe_event(client, now, latest_reading, event);
            self.handle_event(client, event);
        }
    }

    /// Tells the checker about a lease that is new, or whose end has moved.
    fn update_belief(&mut self, client: usize, lease: &Lease, events: &[Event]) {
        if let Some(belief) = self.checker.belief(client) {
            if belief.valid_until != lease.valid_until.as_nanos() {
                self.move_belief_end(client, lease);
            }
        } else if events.iter().any(|event| matches!(event, Event::Granted(_))) {
            // Record a new lease only at `Event::Granted`: the application cannot rely on a lease
            // before that event has told it about the lease.
            self.begin_belief(client, lease);
        }
    }

    fn begin_belief(&mut self, client: usize, lease: &Lease) {
        let now = self.now();
        let true_end = self.clients[client].clock.when(lease.valid_until.as_nanos());

        let recheck_at = self.checker.observe_grant(&self.cluster, client, now, lease, true_end);
        self.schedule_recheck(client, recheck_at);
    }

    fn move_belief_end(&mut self, client: usize, lease: &Lease) {
        let now = self.now();
        let valid_until = lease.valid_until.as_nanos();
        let true_end = self.clients[client].clock.when(valid_until);
        let token = TokenName::of(&lease.token);
        self.note_client(client, What::Extended { token, until: true_end });

        let recheck_at =
            self.checker.update_lease_end(&self.cluster, client, now, valid_until, true_end);
        self.schedule_recheck(client, recheck_at);
    }
}
