//! Redlatch's lock with a planted bug, to test that the harness finds the bug.
//!
//! The lock itself has no switches for bugs. [`PlantedLock`] wraps the correct lock, and *distorts*
//! what goes in and comes out, so that it acts as if it had the bug. For example, to accept half of
//! the nodes as a majority, it passes one node's reply to the lock twice, as if from two nodes.
//!
//! [`LockBug`] describes each bug. `config`, `time`, `commands`, `replies` and `events` each
//! distort one kind of input or output. Bugs that take more than a few lines are implemented in
//! `votes`, `fences`, `extensions` and `acquire_queue`.

mod acquire_queue;
mod commands;
mod config;
mod events;
mod extensions;
mod fences;
mod replies;
mod round;
mod time;
mod votes;

use std::hash::{Hash, Hasher};

use redlatch_core::{Config, Instant, Lease, Token};

use self::acquire_queue::AcquireQueue;
use self::config::distort_config;
use self::round::Round;
use super::LockBug;
use crate::history::Asked;
use crate::system::{Client, CoreClient, CoreRequest, Input, Outbox, Request};

/// The shipped lock, with a bug that alters its inputs or outputs.
// A bug sets only the fields that it needs, because each value adds states to the model checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlantedLock {
    bug: LockBug,
    /// The correct lock.
    client: CoreClient,
    /// The kind of the latest command; `None` if the lock has sent none since its latest event.
    latest_command: Option<Asked>,

    /// Bugs that forge replies to acquires: the commands of the latest attempt.
    latest_attempt: Round,
    /// Bugs that forge replies to extensions: the commands of the latest extension.
    latest_extension: Round,
    /// `OneByOne`: the acquires that it sends one at a time.
    acquire_queue: AcquireQueue,
    /// `ShortFirstExtension`: the commands whose ttl it has halved.
    first_extension: Round,
    /// `SameToken`: the token of the first attempt, which replaces all later ones.
    first_token: Option<Token>,
    /// `NoUndo` and `NoUndoAtOneNode`: the token of the latest grant, which they do release.
    granted_token: Option<Token>,
    /// `HeldInRelease`: the lease that it keeps reporting during a release.
    lingering_lease: Option<Lease>,
    /// `LateMajority`: the time that the lock sees until its attempt ends.
    clock_stopped_at: Option<Instant>,
    /// `LongerLease`: the time from which it reports the true lease again.
    overstates_until: Option<Instant>,
}

impl PlantedLock {
    pub(super) fn new(bug: LockBug, config: &Config) -> Self {
        Self {
            bug,
            client: CoreClient::new(distort_config(bug, *config)),
            latest_command: None,
            latest_attempt: Round::EMPTY,
            latest_extension: Round::EMPTY,
            acquire_queue: AcquireQueue::EMPTY,
            first_extension: Round::EMPTY,
            first_token: None,
            granted_token: None,
            lingering_lease: None,
            clock_stopped_at: None,
            overstates_until: None,
        }
    }

    fn config(&self) -> &Config {
        self.client.lock.config()
    }

    /// Whether an attempt waits for the replies to its acquires.
    fn is_acquiring(&self) -> bool {
        self.latest_command == Some(Asked::Acquire) && self.client.lock.lease().is_none()
    }

    /// Passes `input` to the lock, with the time and the reply that the bug lets it see.
    fn handle_input(&mut self, now: Instant, input: Input<CoreRequest>) {
        self.end_overstatement_if_due(now);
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

    /// Sends the lock's commands, unless the bug withholds them.
    fn send_commands(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) {
        while let Some(command) = self.client.lock.poll_command() {
            // `asked` is the kind of the command: acquire, extend and so on.
            let request = CoreRequest::new(Some(command.id), command.op);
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
        // Only `OneByOne` uses the queue. It sends each acquire when that becomes the head.
        let in_flight = self.acquire_queue.head();
        self.handle_input(now, input);
        self.send_commands(now, out);
        self.acquire_queue.send_head_if_new(in_flight, out);
        self.report_events(now, out);
    }

    fn wake_at(&self) -> Option<Instant> {
        self.distort_timer(self.client.wake_at())
    }

    fn lease(&self) -> Option<Lease> {
        let lease = self.client.lease().or(self.lingering_lease)?;
        Some(self.distort_lease(lease))
    }

    fn is_idle(&self) -> bool {
        self.client.is_idle()
    }
}

// The model checker compares locks by their hashed fields. A lock has only one bug, which uses at
// most one round, one token and one time. The others stay empty, and are left out.
impl Hash for PlantedLock {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Without `..`, a new field cannot be forgotten here.
        let Self {
            bug,
            client,
            latest_command,
            latest_attempt,
            latest_extension,
            acquire_queue,
            first_extension,
            first_token,
            granted_token,
            lingering_lease,
            clock_stopped_at,
            overstates_until,
        } = self;

        let rounds = [latest_attempt, latest_extension, acquire_queue.as_round(), first_extension];
        let empty = Round::EMPTY;
        let used_round = rounds.into_iter().find(|round| **round != empty).unwrap_or(&empty);
        let used_token = first_token.or(*granted_token);
        let used_time = clock_stopped_at.or(*overstates_until);

        (bug, client, used_round, latest_command, used_token, lingering_lease, used_time)
            .hash(state);
    }
}
