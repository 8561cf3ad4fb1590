//! Checks that a simulated client holds its lock for as long as the nodes' replies justify.
//!
//! A node that accepts an acquire or an extension *promises* to keep the key for a time. While the
//! promises of a majority stand, the client must not report a loss (invariant I12). Once rejections
//! have taken that majority away, it must (I13).
//!
//! Times other than `now` are nanoseconds on the client's clock.

use redlatch_core::Loss;

use crate::check::limits::ROUNDING_SLACK;
use crate::check::{Answer, Checker, Invariant, Situation, format_ms};
use crate::clock::TrueTime;
use crate::history::{Answered, Asked};
use crate::plan::MAX_NODES;

/// The nodes' promises for one token.
#[derive(Debug, Default)]
pub(super) struct Promises {
    /// Until when each node has promised to keep the key; 0 for no promise.
    kept_until: [u64; MAX_NODES],
    /// When each node last reported that the key is gone; 0 for never.
    withdrawn_at: [u64; MAX_NODES],
}

impl Checker {
    /// Records a reply that has reached the lock, after the events that it caused.
    pub(crate) fn observe_reply(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        answer: &Answer,
    ) {
        let view = &mut self.clients[client];
        // The keys of earlier attempts do not count for the lease.
        if view.attempt.token != Some(answer.token) {
            return;
        }

        match (answer.asked, answer.answered) {
            (Asked::Acquire | Asked::Extend, Answered::Accepted) => {
                view.attempt.promises.add(answer.node, answer.sent, view.limits.validity);
            }
            // A node rejects these if the key is gone. A seal only raises the fence, so accepting
            // one promises nothing.
            (Asked::Seal | Asked::Extend, Answered::Rejected) => {
                view.attempt.promises.withdraw(answer.node, client_time);
                self.check_rejected_holder(client, now, client_time, answer.node);
            }
            _ => {}
        }
    }

    /// Checks that a client has given its lease up if the rejection by `node` ended its majority.
    fn check_rejected_holder(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        node: usize,
    ) {
        // The reply's events came first, so a client that has reported the loss has no belief.
        let is_holder = self.clients[client].belief.is_some();
        if is_holder && self.majority_promised_until(client) <= client_time {
            self.violate(Invariant::Api, now, Some(client), || {
                format!(
                    "c{client} still holds the lock, though n{node} was the last of a majority \
                     that had it"
                )
            });
        }
    }

    /// Ends the client's lease, and checks that it does not report the loss too early.
    pub(super) fn observe_loss(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        granted_at: u64,
        loss: Loss,
    ) {
        let limits = self.clients[client].limits;
        let belief = self.clients[client].belief.take();

        let mut promised_until = self.majority_promised_until(client);
        if limits.must_connect {
            // Such a client counts from before it connects, which is earlier than the checker sees
            // its requests. So its lease may end before the promises do.
            let valid_until = belief.map_or(0, |belief| belief.valid_until);
            promised_until = promised_until.min(valid_until);
        }

        if loss == Loss::Expired {
            self.cover(Situation::Expired);
        }

        let objection = match loss {
            Loss::Expired if client_time + ROUNDING_SLACK < promised_until => {
                "a majority's promises stand for longer"
            }
            Loss::MaxHold if client_time - granted_at + ROUNDING_SLACK < limits.max_hold => {
                "it was not held for the longest time"
            }
            // A loss by rejection is never too early: nodes have withdrawn their promises.
            Loss::Expired | Loss::MaxHold | Loss::Rejected => return,
        };

        self.violate(Invariant::NoFalseLoss, now, Some(client), || {
            let left = format_ms(promised_until.saturating_sub(client_time));
            format!("c{client} reports that its lock is lost, but {objection} ({left})")
        });
    }

    /// Returns until when a majority of nodes has promised to keep the client's key. If three
    /// nodes have promised it until 90, 70 and 40, then two of them keep it until 70.
    fn majority_promised_until(&self, client: usize) -> u64 {
        let view = &self.clients[client];
        let mut latest_first = view.attempt.promises.kept_until;
        latest_first.sort_unstable_by(|a, b| b.cmp(a));
        latest_first[view.limits.majority - 1]
    }
}

impl Promises {
    pub(super) const fn has_promised(&self, node: usize) -> bool {
        self.kept_until[node] > 0
    }

    pub(super) const fn has_withdrawn(&self, node: usize) -> bool {
        self.withdrawn_at[node] > 0
    }

    /// Records an acceptance, which counts from when its request was sent.
    fn add(&mut self, node: usize, sent_at: u64, validity: u64) {
        // Replies can overtake each other, so the key may have gone after this request ran.
        if sent_at < self.withdrawn_at[node] {
            return;
        }
        self.kept_until[node] = self.kept_until[node].max(sent_at + validity);
    }

    const fn withdraw(&mut self, node: usize, client_time: u64) {
        self.kept_until[node] = 0;
        self.withdrawn_at[node] = client_time;
    }
}
