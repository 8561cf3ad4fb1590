//! Redlatch's lock with a planted bug, to test that the harness finds the bug.
//!
//! The lock itself has no switches for bugs. [`PlantedLock`] wraps the correct lock, and *distorts*
//! what goes in and comes out, so that it acts as if it had the bug. For example, to accept half of
//! the nodes as a majority, it passes one node's reply to the lock twice, as if from two nodes.
//!
//! [`LockBug`] describes each bug. Each submodule distorts one kind of input or output.

mod commands;
mod config;
mod events;
mod replies;
mod round;
mod time;

use redlatch_core::{Config, Instant, Lease, Token};

use self::config::distort_config;
use self::round::Round;
use super::LockBug;
use crate::history::Asked;
use crate::system::{Client, CoreClient, CoreRequest, Input, Outbox, Request};

/// The shipped lock, with a bug that alters its inputs or outputs.
// A bug sets only the fields that it needs, because each value adds states to the model checker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PlantedLock {
    bug: LockBug,
    /// The correct lock.
    client: CoreClient,
    /// The latest round of acquires or extensions.
    round: Round,
    /// The kind of the latest command; `None` if the lock has sent none since its latest event.
    latest_command: Option<Asked>,
    /// The token that `SameToken` reuses, or the granted one, which `NoUndo` still releases.
    saved_token: Option<Token>,
    /// The lease that `HeldInRelease` keeps reporting.
    saved_lease: Option<Lease>,
    /// The time at which `LateMajority` has stopped the clock, or until which `LongerLease`
    /// overstates the lease.
    saved_time: Option<Instant>,
}

impl PlantedLock {
    pub(super) fn new(bug: LockBug, config: &Config) -> Self {
        Self {
            bug,
            client: CoreClient::new(distort_config(bug, *config)),
            round: Round::EMPTY,
            latest_command: None,
            saved_token: None,
            saved_lease: None,
            saved_time: None,
        }
    }

    fn config(&self) -> &Config {
        self.client.lock.config()
    }

    /// Whether an attempt waits for the replies to its acquires.
    fn is_acquiring(&self) -> bool {
        self.latest_command == Some(Asked::Acquire) && self.client.lock.lease().is_none()
    }

    fn handle_input(&mut self, now: Instant, input: Input<CoreRequest>) {
        let lock_time = self.distort_clock(now);

        match input {
            Input::Reply { request: CoreRequest { id: Some(id), op, .. }, reply, .. } => {
                self.handle_reply(lock_time, id, &op, reply);
            }
            Input::Notification { node, .. } => {
                self.client.feed(lock_time, input);
                self.after_notification(lock_time, node);
            }
            Input::Acquire { .. }
            | Input::Extend
            | Input::Release
            | Input::Reply { .. }
            | Input::Timeout => self.client.feed(lock_time, input),
        }
    }

    fn send_commands(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) {
        while let Some(command) = self.client.lock.poll_command() {
            let request = CoreRequest::new(None, command.op);
            self.latest_command = Some(request.asked());

            if let Some(command) = self.distort_command(now, command) {
                out.command(&command);
            }
        }
    }

    fn report_events(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) {
        while let Some(event) = self.client.lock.poll_event() {
            self.latest_command = None;
            let event = self.distort_event(now, event);
            out.tell(event);
        }
    }
}

impl Client for PlantedLock {
    type Request = CoreRequest;

    fn input(&mut self, now: Instant, input: Input<CoreRequest>, out: &mut Outbox<CoreRequest>) {
        let previous_head = self.round.commands.first().copied();
        self.handle_input(now, input);
        self.send_commands(now, out);

        // `OneByOne` uses the round as a queue, and sends a command when it reaches the head.
        if self.bug == LockBug::OneByOne
            && let Some(head) = self.round.commands.first()
            && previous_head != Some(*head)
        {
            out.command(head);
        }

        self.report_events(now, out);
    }

    fn wake_at(&self) -> Option<Instant> {
        self.distort_timer(self.client.wake_at())
    }

    fn lease(&self) -> Option<Lease> {
        let lease = self.client.lease().or(self.saved_lease)?;
        Some(self.distort_lease(lease))
    }

    fn is_idle(&self) -> bool {
        self.client.is_idle()
    }
}
