//! The calls with which the simulator shows the checker what a client does.
//!
//! These methods update the checker's view of the client, and call the rules in the neighbouring
//! files. For each input to a client's lock, the simulator calls, in this order:
//!
//! 1. `observe_input`, with the input;
//! 2. `observe_request` or `observe_repair`, for each request that the lock sends to a node;
//! 3. `observe_event` (in `operation`), for each event that it reports to the application;
//! 4. `observe_state`, with the lease and the timer that it is left with.

use redlatch_core::{Lease, NodeId, NodeSet, Token};

use crate::check::attempt::Backoff;
use crate::check::operation::Operation;
use crate::check::{Checker, Situation};
use crate::clock::TrueTime;
use crate::history::{ReplyKind, RequestKind, TokenName};

/// The checker's view of the nodes.
pub trait Nodes {
    /// Returns the number of nodes.
    fn count(&self) -> usize;
    /// Returns the token in the node's key of `resource` at time `at`, assuming that no command
    /// runs until then; `None` if there is no key.
    fn owner(&self, node: usize, resource: usize, at: TrueTime) -> Option<Token>;
    /// Returns `true` if the node has `token` at time `at`, as the key's owner or as one of its
    /// readers.
    fn has(&self, node: usize, resource: usize, at: TrueTime, token: &Token) -> bool {
        self.owner(node, resource, at) == Some(*token)
    }
    /// Returns `true` if the node is barred from voting at time `at`, assuming that nothing else
    /// changes until then.
    fn is_withheld(&self, node: usize, at: TrueTime) -> bool;
    /// Returns the node's wall clock, in milliseconds.
    fn wall(&self, node: usize, at: TrueTime) -> u64;
    /// Returns the node's fence number for `resource`, or 0 if there is none.
    fn fence(&self, node: usize, resource: usize) -> u64;
}

/// A node's reply, and what it replies to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer {
    pub(crate) node: usize,
    pub(crate) token: Token,
    /// The kind of the request.
    pub(crate) asked: RequestKind,
    /// Whether the request is a repair. If so, `asked` is `RequestKind::Acquire`.
    pub(crate) is_repair: bool,
    /// The kind of the reply.
    pub(crate) answered: ReplyKind,
    /// The number of the request's message. Later requests have larger numbers.
    pub(crate) number: u32,
    /// When the request was sent, on the client's clock.
    pub(crate) sent: u64,
    /// Whether the request was duplicated. The client may ignore the second reply.
    pub(crate) is_duplicated: bool,
    /// Whether the node denied access, and the client distinguishes that from other errors.
    pub(crate) is_denied: bool,
    /// Whether the node refused the connection.
    pub(crate) is_refusal: bool,
}

/// An input to a client's lock, as far as it matters to the checker.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Handled {
    /// A node has notified a waiter that it is its turn.
    Notification,
    /// A node has replied to a request.
    Answer {
        answer: Answer,
        /// Whether the lock received the reply; `false` if the client discarded it, as a duplicate
        /// or because the connection or session has ended.
        is_taken: bool,
    },
    /// The client has learnt that a node has restarted.
    Restart { node: usize },
    /// The application has seen its lease expire.
    LeaseExpired,
    /// Any other input.
    Input,
}

impl Checker {
    /// Records the start of the client's next acquire.
    pub(crate) fn acquire(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        acquire_number: u32,
        now: TrueTime,
        client_time: u64,
    ) {
        // Record the fences granted so far, which the fence of this acquire has to exceed.
        self.note_floor(nodes, client, now);

        let view = &mut self.clients[client];
        // The first attempt has to end within a ttl.
        let due = client_time + view.limits.ttl;
        view.operation = Operation::Acquiring { began: client_time, attempts: 0, due };
        view.latest_acquire = acquire_number;
        view.backoff = Backoff::default();
        view.attempt.polled_at = None;
        view.session.begin_acquire();
        view.outages.begin_call(client_time, view.limits.nodes);
    }

    /// Records a release. From now on, the client must not rely on its lease.
    pub(crate) fn release(&mut self, client: usize, client_time: u64) {
        let view = &mut self.clients[client];
        view.operation = match (view.operation, view.belief) {
            // A release before the grant cancels the acquire.
            (Operation::Acquiring { .. }, _) => Operation::Cancelled,
            (Operation::Held { .. }, Some(belief)) => {
                view.outages.begin_call(client_time, view.limits.nodes);
                let due = client_time + view.limits.max_release_time;
                Operation::Releasing { valid_until: belief.valid_until, due }
            }
            // There is nothing to release or to cancel.
            (operation, _) => operation,
        };
        view.belief = None;
    }

    /// Records that the client's process has died.
    pub(crate) fn crash(&mut self, client: usize) {
        let view = &mut self.clients[client];
        view.operation = Operation::None;
        view.belief = None;
        view.attempt.token = None;
        view.cleanup.forget_keys();
        view.late_acceptances.forget_pending();
    }

    /// Records an input that the lock has handled. Call it before observing the resulting requests
    /// and events.
    pub(crate) fn observe_input(&mut self, client: usize, client_time: u64, handled: &Handled) {
        let view = &mut self.clients[client];
        view.is_handling_notification = matches!(handled, Handled::Notification);
        view.answering_node = NodeSet::EMPTY;

        match handled {
            Handled::LeaseExpired => {
                view.operation = Operation::SeenOver;
                view.belief = None;
            }
            Handled::Restart { node } => {
                view.outages.knows_of_restart = true;
                NodeId::new(*node).inspect(|node| view.attempt.restarted.insert(*node));
                if let Operation::Acquiring { .. } = view.operation {
                    view.attempt.promises.forget(*node);
                }
            }
            Handled::Answer { answer, is_taken } => {
                view.outages.note_reply(client_time, answer.node, answer.is_refusal);
                if answer.is_refusal && matches!(view.operation, Operation::Releasing { .. }) {
                    view.outages.note_refused_release();
                }

                // Even a reply that the lock does not receive shows what the node has done.
                if !answer.is_repair {
                    view.attempt.note_reply(client_time, answer);
                }
                view.late_acceptances.note_reply(client_time, answer, &view.limits);
                if *is_taken {
                    self.note_delivered_reply(client, answer);
                }
            }
            Handled::Notification | Handled::Input => {}
        }
    }

    /// Records what the lock learns from a reply: that its key was released, or that access is
    /// denied.
    ///
    /// Also records the replying node, for `check_explanation`. If the reply has missed its
    /// deadline, the lock counts that node as unknown, although the client reports the node's vote.
    fn note_delivered_reply(&mut self, client: usize, answer: &Answer) {
        let view = &mut self.clients[client];
        view.cleanup.note_reply(answer);

        let is_of_latest_acquire = TokenName::of(&answer.token).acquire == view.latest_acquire;
        if is_of_latest_acquire && let Some(node) = NodeId::new(answer.node) {
            view.answering_node.insert(node);
            view.session.note_access(node, answer);
        }
    }

    /// Checks a request that the lock sends. `lease` is the lease that the lock currently reports.
    pub(crate) fn observe_request(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        (node, kind): (usize, RequestKind),
        token: &Token,
        lease: Option<&Lease>,
    ) {
        // A client may have a budget: a maximum number of commands per acquire. Seals (the second
        // round of an attempt) and extensions do not count towards it, because the client cannot
        // predict their number.
        match kind {
            RequestKind::Acquire => {
                self.clients[client].cleanup.note_acquire(node, token, client_time);
                self.charge_to_budget(client, now, token);
                self.observe_attempt(client, now, client_time, token);
            }
            RequestKind::Release => {
                self.observe_release_request(client, now, node, token);
                self.check_released_is_not_held(client, now, token, lease);
            }
            RequestKind::Connect => self.charge_to_budget(client, now, token),
            RequestKind::Seal => self.observe_seal(client, client_time, token),
            RequestKind::Extend => {}
        }
    }

    /// Records a *repair*, with which a holder restores its key on a node that has lost it (R22). A
    /// repair counts towards neither `max_attempts` nor `max_commands`, but its key needs a
    /// release.
    pub(crate) fn observe_repair(
        &mut self,
        client: usize,
        client_time: u64,
        node: usize,
        token: &Token,
    ) {
        let view = &mut self.clients[client];
        view.cleanup.note_acquire(node, token, client_time);

        // A repaired node is on *probation*: it promises nothing until a later extension succeeds.
        // Don't track this for a client that has to connect. Such a client can send the extensions
        // of one renewal at different times, so the checker cannot tell when a probation ends. For
        // that client, the checker therefore also counts promises from nodes on probation, which
        // makes the promised time only an upper bound.
        if view.attempt.token == Some(*token) && !view.limits.must_connect {
            view.attempt.promises.begin_probation(node);
        }
    }

    /// Records that the lock sends a release to `node`.
    fn observe_release_request(
        &mut self,
        client: usize,
        now: TrueTime,
        node: usize,
        token: &Token,
    ) {
        let late_acceptances = &mut self.clients[client].late_acceptances;
        late_acceptances.abandon(token);

        // Don't charge this release to `max_commands` if it responds to a late acceptance, in which
        // a node has accepted an abandoned token. The client has to send such a release even if its
        // budget is used up.
        if late_acceptances.resolve(node, token) {
            self.cover(Situation::LateAcceptance);
        } else {
            self.charge_to_budget(client, now, token);
        }
    }

    /// Checks the lock's lease and its next timer after every input.
    pub(crate) fn observe_state(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        lease: Option<&Lease>,
        wake_at: Option<u64>,
    ) {
        self.check_late_acceptance_is_released(client, now);
        self.check_expiry_is_reported(client, now);
        self.check_denied_acquire_has_ended(client, now);
        self.check_lease_matches_events(client, now, client_time, lease);
        self.check_cancellation_is_reported(client, now);
        self.allow_for_outage(client, client_time, wake_at);
        self.check_deadline(client, now, client_time, lease, wake_at);
    }
}
