//! What a [job](crate::recipes::job) needs from its session.

use core::mem;
use core::time::Duration;

use super::Session;
use super::budget::Budget;
use super::responses::{Response, Responses};
use crate::config::Config;
use crate::lease::Proposal;
use crate::lock::Lock;
use crate::quorum::NodeSet;
use crate::time::Instant;

impl<E> Session<E> {
    /// Turns a claim into a lock with this `config`, and starts to extend it.
    pub(crate) fn prolong(&mut self, config: Config) {
        let Some(lease) = self.lock.lease() else { return };

        // If the extension overtook a slow node's acquire, that node would keep only the claim.
        let is_pending = |it: Response<&E>| matches!(it, Response::Pending | Response::Overdue);
        let pending =
            self.nodes().filter(|node| is_pending(self.responses.latest(*node, self.now)));
        self.repeats.claiming = pending.collect();

        self.lock.replace(Lock::adopt(config, self.now, &lease));
        self.budget = Budget::of(self.budget.max);
        self.is_prolonged = true;
        let _expired = self.extend(self.now);
    }

    /// Makes the session idle, with a new `config` and budget. It stops retrying its releases, but
    /// still handles the replies to earlier commands (R6).
    pub(crate) fn restart(&mut self, config: Config, max_commands: u32) {
        let Self { mut lock, now, in_flight, progress, repeats, due, .. } = *self;
        lock.replace(Lock::new(config));

        let budget = Budget::of(max_commands);
        *self = Self { lock, now, in_flight, progress, repeats, due, budget, ..Self::new(config) };
    }

    pub(crate) fn is_renewal_due(&self, now: Instant) -> bool {
        self.lock.renewal_at().is_some_and(|at| now >= at)
    }

    pub(crate) fn hasten_renewal(&mut self, now: Instant) {
        self.lock.hasten_renewal(now);
    }

    /// Takes the responses and the nodes that deny access, which a release would overwrite.
    pub(crate) const fn take_explanation(&mut self) -> (Responses<E>, NodeSet) {
        (mem::replace(&mut self.responses, Responses::NEW), self.denied)
    }

    pub(crate) fn restore_explanation(&mut self, responses: Responses<E>, denied: NodeSet) {
        self.responses = responses;
        self.responses.keep_question();
        self.denied = denied;
    }

    pub(crate) const fn responses_mut(&mut self) -> &mut Responses<E> {
        &mut self.responses
    }

    pub(crate) const fn now(&self) -> Instant {
        self.now
    }

    pub(crate) const fn max_commands(&self) -> u32 {
        self.budget.max
    }

    pub(crate) const fn nonce(&self) -> [u8; 16] {
        self.lock.nonce()
    }

    /// Returns the proposal of the latest acquire, advanced to the present.
    pub(crate) fn proposal(&self) -> Option<Proposal> {
        self.lock.proposal(self.now)
    }

    /// Returns for how long a grace has postponed the latest acquire (R23).
    pub(crate) const fn postponement(&self) -> Duration {
        self.lock.postponement()
    }
}
