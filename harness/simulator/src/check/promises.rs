//! Checks that a simulated client holds its lock for as long as the nodes' replies justify.
//!
//! A node that accepts an acquire or an extension *promises* to keep the key for a time. While the
//! promises of a majority stand, the client must not report a loss (invariant I12). Once rejections
//! have taken that majority away, the client must report the loss (I13).
//!
//! A *repair* restores the holder's key on a node that lacks it. A node that is sent a repair is
//! *on probation*, and promises nothing (R22). The probation ends in two steps. First, the node
//! replies that it has the token. Then it accepts an extension that began after this reply, and
//! that extension succeeds.

use redlatch_core::{Loss, Token};

use crate::check::limits::ROUNDING_SLACK;
use crate::check::{Answer, Checker, ClientView, Invariant, Situation, format_ms};
use crate::clock::TrueTime;
use crate::history::{ReplyKind, RequestKind};
use crate::plan::MAX_NODES;

/// The nodes' promises for one token.
#[derive(Debug, Default)]
pub(super) struct Promises {
    by_node: [Promise; MAX_NODES],
}

/// One node's promise to keep the key, and its probation, if it was sent a repair.
#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    /// The time until which the node has promised to keep the key; `None` if no promise is in
    /// force.
    kept_until: Option<u64>,
    /// When the node last reported that the key is gone.
    withdrawn_at: Option<u64>,
    /// The message number of the latest extension that was sent to the node.
    latest_extension: u32,
    probation: Option<Probation>,
}

/// The progress of a node on *probation*: the node was sent a repair, and its promises are ignored
/// until a later extension succeeds.
#[derive(Clone, Copy, Debug, Default)]
struct Probation {
    /// Whether the node has replied that it has the token.
    has_token: bool,
    /// The latest extension, if it began after the node replied that it has the token.
    trial: Option<Trial>,
}

/// An extension that can end a probation.
#[derive(Clone, Copy, Debug, Default)]
struct Trial {
    /// When the extension was sent; `None` until the node has accepted it.
    sent_at: Option<u64>,
    has_succeeded: bool,
}

impl Checker {
    /// Records that the lock sends an extension to `node`, as the message with this `number`.
    pub(crate) fn observe_extension(
        &mut self,
        client: usize,
        node: usize,
        token: &Token,
        number: u32,
    ) {
        let attempt = &mut self.clients[client].attempt;
        if attempt.token != Some(*token) {
            return;
        }

        let promise = &mut attempt.promises.by_node[node];
        promise.latest_extension = number;
        if let Some(probation) = &mut promise.probation {
            probation.trial = probation.has_token.then(Trial::default);
        }
    }

    /// Records a reply that has reached the lock. Call this after observing the events that the
    /// reply caused.
    pub(crate) fn observe_reply(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        answer: &Answer,
    ) {
        let view = &mut self.clients[client];
        // Ignore replies to earlier attempts: their keys have other tokens, so they do not protect
        // the current lease.
        if view.attempt.token != Some(answer.token) {
            return;
        }

        let promise = &mut view.attempt.promises.by_node[answer.node];
        let is_on_probation = promise.probation.is_some();
        promise.advance_probation(answer, view.limits.validity);

        match (answer.asked, answer.answered) {
            (_, ReplyKind::Accepted) if is_on_probation || answer.is_repair => {}
            (RequestKind::Acquire | RequestKind::Extend, ReplyKind::Accepted) => {
                promise.renew(answer.sent, view.limits.validity);
            }
            // A rejected seal or extension means that the key is gone. An accepted seal is ignored:
            // it only raises the fence, and promises nothing.
            (RequestKind::Seal | RequestKind::Extend, ReplyKind::Rejected) => {
                promise.withdraw(client_time);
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
        let view = &self.clients[client];
        let time_left = view.attempt.promises.time_left(view.limits.majority, client_time);

        // The reply's events have been observed already, so `belief` is `None` if the client has
        // reported the loss.
        let is_holder = view.belief.is_some();
        if is_holder && time_left == 0 {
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
        let view = &mut self.clients[client];
        let time_left = view.guaranteed_time_left(client_time);
        let max_hold = view.limits.max_hold;
        view.belief = None;

        let objection = match loss {
            Loss::Expired => {
                self.cover(Situation::Expired);
                let is_early = time_left > ROUNDING_SLACK;
                is_early.then_some("a majority's promises stand for longer")
            }
            Loss::MaxHold => {
                let held_for = client_time - granted_at;
                let is_early = held_for + ROUNDING_SLACK < max_hold;
                is_early.then_some("it was not held for the longest time")
            }
            // This loss is never too early: it follows from nodes reporting that the key is gone.
            Loss::Rejected => None,
            Loss::Shutdown => Some("no client is shut down"),
        };

        if let Some(objection) = objection {
            self.violate(Invariant::NoFalseLoss, now, Some(client), || {
                let time_left = format_ms(time_left);
                format!("c{client} reports that its lock is lost, but {objection} ({time_left})")
            });
        }
    }
}

impl ClientView {
    /// Returns how much longer the client's lease has to last, given the promises of a majority.
    fn guaranteed_time_left(&self, client_time: u64) -> u64 {
        let promised = self.attempt.promises.time_left(self.limits.majority, client_time);
        if self.limits.must_connect {
            // Cap the time at the client's own lease, which may end before the promises do. A
            // client that has to connect measures its validity from before it connects. The checker
            // measures from when it sees the request, which is later.
            let Some(belief) = self.belief else { return 0 };
            promised.min(belief.valid_until.saturating_sub(client_time))
        } else {
            promised
        }
    }
}

impl Promises {
    pub(super) fn begin_probation(&mut self, node: usize) {
        self.by_node[node].probation.get_or_insert_default();
    }

    /// Forgets the promise of a node that has restarted since it made it (R23).
    pub(super) const fn forget(&mut self, node: usize) {
        self.by_node[node].kept_until = None;
    }

    /// Records that the latest extension has succeeded.
    pub(super) fn note_extended(&mut self, validity: u64) {
        for promise in &mut self.by_node {
            if let Some(Probation { trial: Some(trial), .. }) = &mut promise.probation {
                trial.has_succeeded = true;
            }
            promise.end_probation_if_passed(validity);
        }
    }

    pub(super) const fn is_on_probation(&self, node: usize) -> bool {
        self.by_node[node].probation.is_some()
    }

    /// Returns how much longer a majority keeps the key. If three nodes keep it for 90, 70 and
    /// 40 ms, then two of them keep it for 70 ms.
    fn time_left(&self, majority: usize, client_time: u64) -> u64 {
        let mut longest_first = self.by_node.map(|promise| promise.time_left(client_time));
        longest_first.sort_unstable_by(|a, b| b.cmp(a));
        longest_first[majority - 1]
    }

    /// Returns `true` if `node` has lost the key: either it has reported that the key is gone, or
    /// it accepted the key and no longer has it.
    pub(super) const fn has_lost_key(&self, node: usize, has_key_now: bool) -> bool {
        let promise = self.by_node[node];
        promise.withdrawn_at.is_some() || (promise.kept_until.is_some() && !has_key_now)
    }
}

impl Promise {
    fn time_left(self, client_time: u64) -> u64 {
        self.kept_until.map_or(0, |until| until.saturating_sub(client_time))
    }

    /// Records an acceptance: the node promises to keep the key until `sent_at + validity`, where
    /// `sent_at` is when the request was sent.
    fn renew(&mut self, sent_at: u64, validity: u64) {
        // Ignore a request that was sent before the node reported the key gone. Replies can be
        // reordered, so the key may have been lost after this request ran.
        if self.withdrawn_at.is_some_and(|withdrawn_at| sent_at < withdrawn_at) {
            return;
        }
        self.kept_until = self.kept_until.max(Some(sent_at + validity));
    }

    fn advance_probation(&mut self, answer: &Answer, validity: u64) {
        let Some(probation) = &mut self.probation else { return };
        // R7: ignore replies to requests older than the latest extension. The node may have lost
        // the key again since it sent such a reply.
        if answer.number < self.latest_extension {
            return;
        }

        match (answer.asked, answer.answered) {
            (RequestKind::Acquire, ReplyKind::Accepted) if answer.is_repair => {
                probation.has_token = true
            }
            (RequestKind::Extend, ReplyKind::Accepted) => {
                probation.has_token = true;
                if let Some(trial) = &mut probation.trial {
                    trial.sent_at = Some(answer.sent);
                }
            }
            (RequestKind::Extend, ReplyKind::Rejected) => *probation = Probation::default(),
            _ => {}
        }
        self.end_probation_if_passed(validity);
    }

    fn end_probation_if_passed(&mut self, validity: u64) {
        let trial = self.probation.and_then(|probation| probation.trial);
        if let Some(Trial { sent_at: Some(sent_at), has_succeeded: true }) = trial {
            self.probation = None;
            self.renew(sent_at, validity);
        }
    }

    const fn withdraw(&mut self, client_time: u64) {
        self.kept_until = None;
        self.withdrawn_at = Some(client_time);
    }
}
