//! Enumerates what one client of the model can do next, by itself: its *actions*.
//!
//! The application may call the lock, a timer may fire, or a notification or replies may arrive.
//! Each possibility is tried on a copy of the client.
//!
//! `handle_input` passes an input to that copy's lock. `normalize` then discards the details that
//! would keep equivalent states apart.

use std::collections::VecDeque;

use super::{Action, ClientState, Effects, Message, MessageSet, Setup, Stage, nonce};
use crate::model::bounds::{TICK_NANOS, Time};
use crate::model::node::{LISTENER_POSITION, POLLER_POSITION};
use crate::system::{Input, ModelClient};

/// An action of a client, with its result.
#[derive(Debug)]
pub(crate) struct ActionResult<Client> {
    pub(crate) action: Action,
    pub(crate) next: ClientState<Client>,
    pub(crate) effects: Effects,
}

impl<Client: ModelClient> ClientState<Client> {
    /// Returns each local action that the client can take next, with its result.
    pub(crate) fn actions(&self, setup: &Setup<Client>) -> Vec<ActionResult<Client>> {
        let mut results = Vec::new();
        if self.app.stage == Stage::Retired {
            return results;
        }

        self.add_acquires(setup, &mut results);

        if self.app.stage == Stage::Held && self.app.extensions_left > 0 {
            let mut next = self.clone();
            next.app.extensions_left -= 1;
            let effects = next.handle_input(Input::Extend);
            results.push(ActionResult { action: Action::Extend, next, effects });
        }

        if self.may_release(setup) {
            let mut next = self.clone();
            let effects = next.handle_input(Input::Release);
            // A release ends the operation at once, even if the lock reports that only later.
            next.app.stage = Stage::CleaningUp;
            results.push(ActionResult { action: Action::Release, next, effects });
        }

        if let Some(deadline) = self.ready_timer(setup) {
            let mut next = self.clone();
            // An untimed model has no ticks, so the clock jumps to the deadline.
            next.now = next.now.max(deadline);
            let effects = next.handle_input(Input::Timeout);
            results.push(ActionResult { action: Action::Timer, next, effects });
        }

        self.add_notifications(setup, &mut results);
        self.add_replies(setup, &mut results);

        for result in &mut results {
            result.next.normalize(setup);
        }
        results
    }

    /// Adds an action for each way in which the client can begin an acquire.
    fn add_acquires(&self, setup: &Setup<Client>, results: &mut Vec<ActionResult<Client>>) {
        let may_acquire =
            self.app.stage == Stage::Ready && self.app.acquires_left > 0 && self.lock.is_idle();
        if !may_acquire {
            return;
        }

        let mut next = self.clone();
        next.app.acquires_left -= 1;
        next.app.acquires_begun += 1;
        next.app.stage = Stage::Acquiring;
        let nonce = nonce(self.client, next.app.acquires_begun);
        let proposal = setup.proposals.map(|proposals| proposals[usize::from(self.client)]);

        // A waiter either polls or listens for notifications. Both are explored.
        if setup.may_poll[usize::from(self.client)] {
            let mut poller = next.clone();
            let effects = poller.handle_input(Input::Acquire {
                nonce,
                proposal,
                position: Some(POLLER_POSITION),
            });
            results.push(ActionResult { action: Action::Acquire, next: poller, effects });
        }

        let position = if setup.queues { Some(LISTENER_POSITION) } else { None };
        let effects = next.handle_input(Input::Acquire { nonce, proposal, position });
        results.push(ActionResult { action: Action::Acquire, next, effects });
    }

    /// Adds an action for each node whose notification would change the lock.
    fn add_notifications(&self, setup: &Setup<Client>, results: &mut Vec<ActionResult<Client>>) {
        if !setup.queues || !self.is_acquiring() {
            return;
        }

        let nonce = nonce(self.client, self.app.acquires_begun);
        for node in setup.nodes {
            let mut next = self.clone();
            let effects = next.handle_input(Input::Notification { node: node.index(), nonce });
            if next.lock != self.lock {
                results.push(ActionResult {
                    action: Action::Notified { node: node.index() as u8 },
                    next,
                    effects,
                });
            }
        }
    }

    /// Whether the application may call `release`, which also cancels an acquire.
    fn may_release(&self, setup: &Setup<Client>) -> bool {
        match self.app.stage {
            Stage::Held => true,
            Stage::Acquiring | Stage::BetweenAttempts => setup.cancels,
            Stage::Ready | Stage::CleaningUp | Stage::Retired => false,
        }
    }

    /// Returns the deadline of the lock's timer, if that timer may fire now.
    fn ready_timer(&self, setup: &Setup<Client>) -> Option<u64> {
        let deadline = self.lock.wake_at()?.as_nanos();
        let may_fire = match setup.time {
            Time::Timed | Time::TimedLate => deadline <= self.now,
            Time::Untimed => true,
        };
        may_fire.then_some(deadline)
    }

    /// Returns the client one tick later. Timers that are due fire, unless they may be late.
    pub(crate) fn tick(&self, setup: &Setup<Client>) -> (Self, Effects) {
        let mut next = self.clone();
        if self.app.stage == Stage::Retired {
            return (next, Effects::default());
        }

        next.now += TICK_NANOS;
        let is_due = self.lock.wake_at().is_some_and(|deadline| deadline.as_nanos() <= next.now);

        // The search also tries each later start of a retry, so that timer may always be late.
        let may_be_late = setup.time == Time::TimedLate || self.app.stage == Stage::BetweenAttempts;
        let effects = if is_due && may_be_late {
            // The timer stays due, and `Action::Timer` can fire it at any later step.
            Effects::default()
        } else {
            // A lock allows a timeout even if none is due. It updates the lock's own clock, so that
            // states do not differ by the time of their last input.
            next.handle_input(Input::Timeout)
        };

        next.normalize(setup);
        (next, effects)
    }

    /// Adds an action for each way in which the client can receive pending replies.
    fn add_replies(&self, setup: &Setup<Client>, results: &mut Vec<ActionResult<Client>>) {
        let pending: Vec<usize> = (0..self.messages.len())
            .filter(|&index| self.messages[index].reply.is_some())
            .collect();

        if setup.reductions.lazy {
            self.add_reply_batches(&pending, results);
            return;
        }

        for index in pending {
            results.push(self.receive_batch(MessageSet::EMPTY, index));
        }
    }

    /// Adds an action for each batch of `pending` replies in which only the last has a visible
    /// effect.
    ///
    /// No other process can observe the earlier, *silent* replies, so they need no steps. For
    /// example, if a grant needs two of the acceptances A, B and C, then A alone is silent, and the
    /// batches that begin with it are "A, B" and "A, C".
    fn add_reply_batches(&self, pending: &[usize], results: &mut Vec<ActionResult<Client>>) {
        let mut silent_sets = VecDeque::from([MessageSet::EMPTY]);

        while let Some(silent) = silent_sets.pop_front() {
            for &last in pending {
                if silent.contains(last) {
                    continue;
                }

                let result = self.receive_batch(silent, last);
                if self.has_visible_effect(&result) {
                    results.push(result);
                } else if silent.are_all_below(last) {
                    // `last` is silent too, so the batch goes on. The order of silent replies does
                    // not matter, so each set is built only once, in ascending order.
                    silent_sets.push_back(silent.with(last));
                }
            }
        }
    }

    /// Receives the `silent` replies, and then the one at index `last`.
    fn receive_batch(&self, silent: MessageSet, last: usize) -> ActionResult<Client> {
        let mut next = self.clone();
        for index in silent.with(last).indices().rev() {
            next.messages.remove(index);
        }

        for index in silent.indices() {
            next.receive_reply(&self.messages[index]);
        }
        let effects = next.receive_reply(&self.messages[last]);
        ActionResult { action: Action::ReceiveReplies { silent, last: last as u8 }, next, effects }
    }

    fn receive_reply(&mut self, message: &Message) -> Effects {
        let Some(reply) = message.reply else { return Effects::default() };
        self.handle_input(message.reply_input(reply))
    }

    /// Whether a node or the application can tell that the action has happened.
    fn has_visible_effect(&self, result: &ActionResult<Client>) -> bool {
        result.effects.has_output
            || result.next.lock.lease() != self.lock.lease()
            || result.next.lock.is_idle() != self.lock.is_idle()
    }
}
