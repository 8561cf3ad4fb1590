//! Brings a client of the model into a canonical form, so that equivalent states compare equal.
//!
//! Two optional reductions keep the search small. `retire` resets a client that has finished its
//! last operation, and `dead` drops messages that can have no effect.
//!
//! A `Dissector` is a `Hasher` that records the fields of a value as lists of numbers: one list for
//! each node, and `scalars` for the rest. These lists are the canonical form.

use std::hash::Hash;

use redlatch_core::{Instant, NodeId, NodeSet, Op, Reply};

use super::{App, ClientState, Message, Setup, Stage};
use crate::model::bounds::MAX_CLIENTS;
use crate::model::dissect::{CLIENT_EPOCH, Dissector, TimeFrame};
use crate::system::{Input, ModelClient, Outbox};

/// Renames every client to 0, so that a client's form does not depend on its number.
const ANONYMOUS: [u8; MAX_CLIENTS] = [0; MAX_CLIENTS];

impl<Client: ModelClient> ClientState<Client> {
    /// Discards state that can no longer affect the search, and sorts the messages.
    pub(super) fn normalize(&mut self, setup: &Setup<Client>) {
        if setup.reductions.retire && self.has_finished() {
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

    /// Whether the client's last operation is over.
    fn has_finished(&self) -> bool {
        matches!(self.app.stage, Stage::CleaningUp | Stage::Ready | Stage::Retired)
            && self.app.acquires_left == 0
            && self.lock.lease().is_none()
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
        if self.app.acquires_left == 0 {
            self.drop_replies_to(|op| matches!(op, Op::Release { position: None, .. }));
        }
    }

    /// Drops the replies to the selected operations: those in transit, and all future ones.
    fn drop_replies_to(&mut self, is_selected: impl Fn(&Op) -> bool) {
        self.drop_messages(|message| message.reply.is_some() && is_selected(&message.op));

        // A node still executes a request without an id, but sends no reply.
        for message in &mut self.messages {
            if is_selected(&message.op) {
                message.id = None;
            }
        }
    }

    /// Drops the refusals and errors that the lock ignores now, because it always will.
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

        self.drop_messages(|message| match message.reply {
            // This is still a request.
            None => false,
            // The lock may have to undo an acceptance later.
            Some(Reply::Accepted { .. }) => false,
            // Try the reply on a copy of the lock, and drop it if nothing happens.
            Some(reply) => {
                let mut trial = baseline.clone();
                out.clear();
                trial.input(now, message.reply_input(reply), &mut out);
                trial == baseline && out.is_empty()
            }
        });
    }

    fn drop_messages(&mut self, mut should_drop: impl FnMut(&Message) -> bool) {
        self.messages.retain(|message| !should_drop(message));
    }

    /// Returns the nodes to which the client has prunable requests, but no pending acquire.
    ///
    /// Without an acquire, the client's key cannot appear on such a node. So the caller may drop
    /// these requests if the node has neither that key nor waiters.
    pub(crate) fn prunable_nodes(&self) -> NodeSet {
        let is_acquire = |message: &Message| matches!(message.op, Op::Acquire { .. });
        self.nodes_with_request(is_prunable).minus(self.nodes_with_request(is_acquire))
    }

    fn nodes_with_request(&self, is_selected: impl Fn(&Message) -> bool) -> NodeSet {
        let mut nodes = NodeSet::EMPTY;
        for (_, message) in self.requests() {
            if is_selected(message)
                && let Some(node) = NodeId::new(message.node.into())
            {
                nodes.insert(node);
            }
        }
        nodes
    }

    /// Returns the client without its prunable requests to `node`.
    pub(crate) fn pruned(&self, setup: &Setup<Client>, node: usize) -> Self {
        let mut next = self.clone();
        next.drop_messages(|message| usize::from(message.node) == node && is_prunable(message));
        next.normalize(setup);
        next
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

/// Whether a message may be dropped (*pruned*) once its node has nothing for it to change.
const fn is_prunable(message: &Message) -> bool {
    // A release with a position joins a queue, which changes even an empty node.
    if matches!(message.op, Op::Release { position: Some(_), .. }) {
        return false;
    }
    // Without an id there is no reply, so the client cannot miss it.
    message.id.is_none()
}
