//! The driver, which connects a client's lock to the simulated world.
//!
//! The lock under test is a state machine without I/O. `drive` gives it one input, sends the
//! requests that it produces, and passes its events to the simulated application in `worker`.
//! The checker sees all of it, including the client's *belief*: the lease that it thinks it holds.
//!
//! A *reading* is a time on the client's own clock, which may drift from true time.
//!
//! The checker only watches: none of its methods affects the lock.

use redlatch_core::{Event, Instant, Lease};

use crate::check::{Handled, Situation};
use crate::history::{Asked, Process, TokenName, What};
use crate::sim::world::World;
use crate::system::{Client, Input, Outbox, Request, System};

impl<S: System> World<'_, S> {
    /// Passes one input to the client's lock, and handles the resulting requests and events.
    pub(super) fn pass_to_lock(&mut self, client: usize, input: Input<S::Request>) {
        let is_notification = matches!(input, Input::Notification { .. });
        self.drive(client, |lock, now, out| {
            lock.input(now, input, out);
            if is_notification { Handled::Notification } else { Handled::Input }
        });
    }

    /// Calls `pass_input` on the client's lock, sends the resulting requests, handles the events,
    /// and reports all of it to the checker. `pass_input` returns the kind of its input.
    pub(super) fn drive(
        &mut self,
        client: usize,
        pass_input: impl FnOnce(&mut S::Client, Instant, &mut Outbox<S::Request>) -> Handled,
    ) {
        let now = self.now();
        // Take the reusable buffer out of `self`, which the calls below borrow mutably.
        let mut out = std::mem::replace(&mut self.outbox, Outbox::new());
        out.clear();

        let process = &mut self.clients[client];
        // If the clock was set back, the lock sees that. The checker gets the highest reading.
        let reading = process.clock.read(now);
        process.latest_reading = process.latest_reading.max(reading);
        let latest_reading = process.latest_reading;
        let input_kind = pass_input(&mut process.lock, Instant::from_nanos(reading), &mut out);
        let lease = process.lock.lease();

        self.record_notification_coverage(client, &input_kind, &out);
        self.checker.observe_input(client, latest_reading, &input_kind);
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

    /// Tracks whether a notification has triggered an attempt. This only serves the *coverage*, the
    /// list of situations that the run has reached.
    fn record_notification_coverage(
        &mut self,
        client: usize,
        input_kind: &Handled,
        out: &Outbox<S::Request>,
    ) {
        let is_notification = matches!(input_kind, Handled::Notification);
        let mut requests = out.requests.iter().map(|(_, request)| request);

        if let Some(attempt) = requests.find(|request| request.asked() == Asked::Acquire) {
            // The worker compares this token with that of its next grant.
            self.clients[client].notified_attempt =
                if is_notification { Some(attempt.token()) } else { None };
        } else if is_notification {
            self.checker.cover(Situation::NotifiedInVain);
        }
    }

    /// Shows each request to the checker, and hands it to the network.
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

    /// Shows each event to the checker, and lets the worker react to it.
    fn handle_events(&mut self, client: usize, events: &[Event]) {
        let now = self.now();
        let latest_reading = self.clients[client].latest_reading;
        // Some locks explain a failure with the nodes' answers, which the checker then verifies.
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

        // A lease is *backed* while enough nodes would refuse other clients. The checker returns
        // when that backing will end, and has to look at the lease again then.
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
            // The end has not moved, or the application does not rely on this lease.
            Some(_) | None => None,
        };
        self.schedule_recheck(client, backing_ends);
    }
}
