//! Brings a client of the model into a canonical form, so that equivalent states compare equal.
//!
//! Two optional reductions keep the search small. `retire` resets a client that has finished its
//! last operation, and `dead` drops messages that can have no effect. A *one-way* request is one
//! for which the client expects no reply, and with which it joins no queue.
//!
//! A `Dissector` is a `Hasher` that records the fields of a value as lists of numbers: one list for
//! each node, and `scalars` for the rest. These lists are the canonical form.

use std::hash::Hash;

use redlatch_core::{Instant, NodeId, NodeSet, Op, Reply};

use super::{App, ClientState, Setup, Stage};
use crate::model::bounds::MAX_CLIENTS;
use crate::model::dissect::{CLIENT_EPOCH, Dissector, TimeFrame};
use crate::system::{Input, ModelClient, Outbox};

/// Renames every client to 0, so that a client's form does not depend on its number.
const ANONYMOUS: [u8; MAX_CLIENTS] = [0; MAX_CLIENTS];

impl<Client: ModelClient> ClientState<Client> {
    /// Returns the client without its one-way requests to `node`.
    pub(crate) fn without_one_way_requests(&self, setup: &Setup<Client>, node: usize) -> Self {
        let mut next = self.clone();
        next.messages.retain(|message| usize::from(message.node) != node || !message.is_one_way());
        next.normalize(setup);
        next
    }

    /// Returns the nodes to which the client has one-way requests, but no pending acquire.
    ///
    /// Without an acquire, the client's key cannot appear on such a node. So the caller may drop
    /// these requests if the node has neither that key nor waiters.
    pub(crate) fn prunable_nodes(&self) -> NodeSet {
        let mut with_one_way = NodeSet::EMPTY;
        let mut with_acquire = NodeSet::EMPTY;

        for (_, message) in self.requests() {
            let Some(node) = NodeId::new(message.node.into()) else { continue };
            if message.is_one_way() {
                with_one_way.insert(node);
            }
            if matches!(message.op, Op::Acquire { .. }) {
                with_acquire.insert(node);
            }
        }
        with_one_way.minus(with_acquire)
    }

    /// Discards state that can no longer affect the search, and sorts the messages.
    pub(super) fn normalize(&mut self, setup: &Setup<Client>) {
        let has_finished =
            matches!(self.app.stage, Stage::CleaningUp | Stage::Ready | Stage::Retired)
                && self.app.acquires_left == 0
                && self.lock.lease().is_none();
        if setup.reductions.retire && has_finished {
            self.retire(setup);
        } else if setup.reductions.dead {
            self.drop_release_replies();
            self.drop_ignored_replies();
        }

        let frame = self.frame(setup);
        // Messages may arrive in any order, so their order in the list must not tell states apart.
        self.messages.sort_by_cached_key(|message| {
            (message.node, Dissector::without_node_id(frame, ANONYMOUS, message))
        });
    }

    /// Resets the client. Only its pending requests remain, because they can still change nodes.
    fn retire(&mut self, setup: &Setup<Client>) {
        self.now = CLIENT_EPOCH;
        self.lock = setup.locks[usize::from(self.client)].clone();
        self.app =
            App { acquires_left: 0, acquires_begun: 0, extensions_left: 0, stage: Stage::Retired };

        self.drop_replies_to(|_| true);
    }

    /// Drops the replies to releases. They matter only if the client will acquire again, or if the
    /// release has a `position`, with which it also joins a queue.
    fn drop_release_replies(&mut self) {
        if self.app.acquires_left > 0 {
            return;
        }

        self.drop_replies_to(|op| matches!(op, Op::Release { position: None, .. }));
    }

    /// Drops the replies to the selected operations: those in transit, and all future ones.
    fn drop_replies_to(&mut self, is_selected: impl Fn(&Op) -> bool) {
        self.messages.retain(|message| message.reply.is_none() || !is_selected(&message.op));

        // A node still executes a request without an id, but sends no reply.
        for message in &mut self.messages {
            if is_selected(&message.op) {
                message.id = None;
            }
        }
    }

    /// Drops the rejections that the lock ignores now, because it will always ignore them. An
    /// acceptance stays, because the lock may still have to undo it.
    fn drop_ignored_replies(&mut self) {
        let now = Instant::from_nanos(self.now);
        // A timer that is due would fire in the trials below, and could hide a reply's effect.
        if self.lock.wake_at().is_some_and(|at| at <= now) {
            return;
        }

        // Any input advances the lock's clock. Do that first, so that it is not taken for an
        // effect.
        let mut out = Outbox::new();
        let mut baseline = self.lock.clone();
        baseline.input(now, Input::Timeout, &mut out);

        self.messages.retain(|message| {
            let Some(reply) = message.reply else { return true };
            if message.id.is_none() || matches!(reply, Reply::Accepted { .. }) {
                return true;
            }

            // Try the reply on a copy of the lock, and keep it if anything happens.
            let mut trial = baseline.clone();
            out.clear();
            trial.input(now, message.reply_input(reply), &mut out);
            trial != baseline || !out.is_empty()
        });
    }

    /// Returns the parameters with which a `Dissector` makes instants relative to now.
    const fn frame(&self, setup: &Setup<Client>) -> TimeFrame {
        TimeFrame { epoch: CLIENT_EPOCH, now: self.now, max_age: setup.max_age }
    }

    /// Returns a canonical form of the state, which omits the client's number.
    pub(crate) fn canonical_form(&self, setup: &Setup<Client>) -> Dissector {
        let frame = self.frame(setup);
        let mut canonical = Dissector::new(frame, ANONYMOUS);

        self.app.hash(&mut canonical);
        self.lock.hash(&mut canonical);
        // Clients with different proposals are not interchangeable until they have retired.
        if let Some(proposals) = setup.proposals
            && self.app.stage != Stage::Retired
        {
            canonical.scalars.push(proposals[usize::from(self.client)].fence().get());
        }

        for message in &self.messages {
            let fields = Dissector::without_node_id(
                frame,
                ANONYMOUS,
                &(message.op, message.id, message.reply),
            );
            canonical.nodes[usize::from(message.node)].extend(fields);
        }
        canonical
    }
}
