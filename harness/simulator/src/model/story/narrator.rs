//! Describes each step of the model checker's counterexample, as a sentence and as events.
//!
//! A sentence begins with a cause, and goes on with its consequences: "c0 asks for the lock, sends
//! acquire to n0". The model does not record consequences, so the narrator finds them by comparing
//! each client and node before and after the step. The events feed the timeline of a report.
//!
//! A `State` holds only ids, which the `Space` resolves to *entries* for clients and nodes. A
//! client's *belief* is the lease that is still valid by its own clock.

mod requests;

use std::fmt;

use redlatch_core::{Lease, Token};
use redlatch_node::is_reservation;

use self::requests::RequestLog;
use super::STEP;
use crate::clock::TrueTime;
use crate::history::{History, Process, TokenName, What};
use crate::model::bounds::TICK_MS;
use crate::model::client::{Action, client_of};
use crate::model::node::FOREIGN_CLIENT;
use crate::model::space::{ClientEntry, InternedAction, Space, State, Step};
use crate::system::{ModelClient, ModelNode};

/// A time that no story reaches. An event has to say when its key, lease or quarantine ends, but in
/// the model only a later step decides that.
const AFTER_THE_STORY: TrueTime = STEP * 1_000;
/// The number of a model's only resource.
const RESOURCE: u8 = 0;

/// Whether a lease has any time left when it is granted.
#[derive(Clone, Copy, Debug)]
enum Validity {
    Valid,
    AlreadyExpired,
}

/// Describes each step as events and as a sentence.
#[derive(Debug)]
pub(super) struct Narrator<'a, Client, Node> {
    space: &'a Space<Client, Node>,
    pub(super) history: History,
    /// The sentences of the finished steps.
    pub(super) steps: Vec<String>,
    /// The sentence for the current step.
    sentence: String,
    /// The subject of the sentence's last clause.
    subject: Option<Process>,
    request_log: RequestLog,
}

impl<'a, Client: ModelClient, Node: ModelNode> Narrator<'a, Client, Node> {
    pub(super) const fn new(space: &'a Space<Client, Node>) -> Self {
        Self {
            space,
            history: History::recording(),
            steps: Vec::new(),
            sentence: String::new(),
            subject: None,
            request_log: RequestLog::new(),
        }
    }

    /// Returns the position of the current step on the timeline. The model's ticks do not count.
    fn now(&self) -> TrueTime {
        (self.steps.len() as u64 + 1) * STEP
    }

    /// Adds `event` to the timeline, and `clause` to the sentence, with `process` as its subject.
    fn record(&mut self, process: Process, event: What, clause: fmt::Arguments<'_>) {
        self.history.note(self.now(), process, event);

        let sentence = &self.sentence;
        self.sentence = if sentence.is_empty() {
            format!("{process} {clause}")
        } else if self.subject == Some(process) {
            format!("{sentence}, {clause}")
        } else {
            format!("{sentence}; {process} {clause}")
        };
        self.subject = Some(process);
    }

    /// Describes the step from `before` to `after`.
    pub(super) fn describe_step(&mut self, before: &State, after: &State, step: Step) {
        self.describe_cause(before, after, step);

        for client in 0..self.space.bounds.clients as u8 {
            let old = self.client_in(before, client);
            let new = self.client_in(after, client);
            self.describe_lease_change(client, old, new, self.action_of(client, before, step));
            self.describe_new_requests(client, old, new);
        }
        for node in 0..self.space.bounds.nodes {
            self.describe_node(before, after, node);
        }

        self.steps.push(std::mem::take(&mut self.sentence));
        self.subject = None;
    }

    /// Describes the step itself, without its consequences.
    fn describe_cause(&mut self, before: &State, after: &State, step: Step) {
        match step {
            Step::Action { client, .. } => {
                if let Some(taken) = self.action_of(client, before, step) {
                    self.describe_action(client, self.client_in(before, client), taken.action);
                }
            }
            Step::Execute { client, index, delivery, subscriber } => {
                let messages = &self.client_in(before, client).state.messages;
                let Some(message) = messages.get(usize::from(index)) else { return };

                // A step does not store its reply, so execute the request again.
                let node = self.space.node(before.nodes[usize::from(message.node)]);
                if let Some((_, reply)) = node.state.apply(&message.op, subscriber) {
                    self.describe_delivery(client, message, delivery, &reply);
                }
            }
            Step::Crash { node } => self.describe_crash(after, node),
            // `describe_node` reports that the key is gone.
            Step::Expire { .. } => {}
            // A tick has no process and no event, so it begins the sentence without `record`.
            Step::Tick => self.sentence = format!("{TICK_MS} ms passes"),
        }
    }

    fn client_in(&self, state: &State, client: u8) -> &'a ClientEntry<Client> {
        self.space.client(state.clients[usize::from(client)])
    }

    /// Returns the action that `client` takes in `step`, if any.
    fn action_of(&self, client: u8, before: &State, step: Step) -> Option<&'a InternedAction> {
        let Step::Action { client: actor, index } = step else { return None };
        if actor != client {
            return None;
        }
        self.space.actions(self.client_in(before, client)).get(usize::from(index))
    }

    /// Describes a crash and the restart, which are one step in the model.
    fn describe_crash(&mut self, after: &State, node: u8) {
        let process = Process::Node(node);
        self.record(process, What::Crashed, format_args!("crashes"));
        self.record(process, What::Restarted, format_args!("is back"));

        if self.space.node(after.nodes[usize::from(node)]).state.is_quarantined() {
            let quarantined = What::Quarantined { until: AFTER_THE_STORY };
            self.record(process, quarantined, format_args!("does not vote for a while"));
        }
    }

    /// Describes a client's action. `entry` is the client before that action.
    fn describe_action(&mut self, client: u8, entry: &ClientEntry<Client>, action: Action) {
        let process = Process::Client(client);
        match action {
            Action::Acquire => {
                let acquire = What::Acquire {
                    resource: RESOURCE,
                    acquire: entry.state.app.acquires_begun + 1,
                };
                self.record(process, acquire, format_args!("asks for the lock"));
            }
            Action::Extend => {
                self.record(process, What::Extend, format_args!("asks for more time"))
            }
            Action::Release => {
                self.record(process, What::Release, format_args!("gives up the lock"))
            }
            // The timeline has no event for a timer, so it begins the sentence without `record`.
            Action::Timer => self.sentence = format!("a timer of c{client} fires"),
            Action::Notified { node } => {
                // A notification is for a whole acquire, which attempt 0 stands for.
                let token =
                    TokenName { client, acquire: entry.state.app.acquires_begun, attempt: 0 };
                let notified = What::Notified { node, token };
                self.record(process, notified, format_args!("is notified by n{node}"));
            }
            Action::ReceiveReplies { silent, last } => {
                // One step delivers several replies, of which only the last has a visible effect.
                for index in silent.indices().chain([usize::from(last)]) {
                    if let Some(message) = entry.state.messages.get(index) {
                        self.describe_reply(client, message);
                    }
                }
            }
        }
    }

    /// Describes a lease that was granted, extended or lost. `taken` is the client's action in this
    /// step, if any.
    fn describe_lease_change(
        &mut self,
        client: u8,
        before: &ClientEntry<Client>,
        after: &ClientEntry<Client>,
        taken: Option<&InternedAction>,
    ) {
        let process = Process::Client(client);
        let is_release = taken.is_some_and(|taken| taken.action == Action::Release);

        match (before.state.belief(), after.state.belief()) {
            (None, Some(lease)) => self.describe_granted(client, &lease, Validity::Valid),
            (Some(old), Some(new)) if old.valid_until < new.valid_until => {
                let extended =
                    What::Extended { token: TokenName::of(&new.token), until: AFTER_THE_STORY };
                self.record(process, extended, format_args!("may keep the lock for longer"));
            }
            // The lease goes on.
            (Some(_), Some(_)) => {}
            // `describe_action` has already reported the release.
            (Some(_), None) if is_release => {}
            (Some(old), None) => {
                let lost = What::Lost { token: TokenName::of(&old.token) };
                self.record(
                    process,
                    lost,
                    format_args!("believes no longer that it holds the lock"),
                );
            }
            // The step may have granted a lease that has already expired.
            (None, None) => {
                if let Some(lease) = taken.and_then(|taken| taken.effects.granted) {
                    self.describe_granted(client, &lease, Validity::AlreadyExpired);
                }
            }
        }
    }

    /// Describes the changes to a node's key, fence number and quarantine.
    fn describe_node(&mut self, before: &State, after: &State, node: usize) {
        let process = Process::Node(node as u8);
        let old = self.space.node(before.nodes[node]);
        let new = self.space.node(after.nodes[node]);

        if old.owner != new.owner {
            self.describe_key(process, new.owner);
        }

        let fence = new.state.fence();
        if old.state.fence() != fence {
            let changed = What::Fence { resource: RESOURCE, fence };
            self.record(process, changed, format_args!("has fence number {fence}"));
        }

        if old.state.is_quarantined() && !new.state.is_quarantined() {
            let over = What::Quarantined { until: self.now() };
            self.record(process, over, format_args!("votes again"));
        }
    }

    /// Describes the new value of a node's lock key: a token, or `None` if the key is gone.
    fn describe_key(&mut self, node: Process, value: Option<Token>) {
        let Some(token) = value else {
            let event = What::Key { resource: RESOURCE, owner: None, until: 0 };
            self.record(node, event, format_args!("has no key any more"));
            return;
        };

        let owner = Some(TokenName::of(&token));
        let event = What::Key { resource: RESOURCE, owner, until: AFTER_THE_STORY };
        if is_reservation(&token) {
            self.record(node, event, format_args!("reserves the key for c{}", client_of(&token)));
        } else {
            self.record(node, event, format_args!("has the key of {}", token_name(&token)));
        }
    }

    /// Describes a grant. For a shared lease, it also marks the client as a reader on the timeline.
    fn describe_granted(&mut self, client: u8, lease: &Lease, validity: Validity) {
        let fence = lease.fence.map_or(0, |fence| fence.get());
        if lease.token.is_shared() {
            self.history.note_state(self.now(), Process::Client(client), What::Reader);
        }

        let mut clause = match fence {
            0 => "is granted the lock".to_owned(),
            _ => format!("is granted the lock with fence {fence}"),
        };
        let until = match validity {
            Validity::Valid => AFTER_THE_STORY,
            Validity::AlreadyExpired => {
                clause.push_str(", though its time is over");
                self.now()
            }
        };

        let granted = What::Granted { token: TokenName::of(&lease.token), fence, until };
        self.record(Process::Client(client), granted, format_args!("{clause}"));
    }
}

/// Names a token in a sentence. `FOREIGN_CLIENT` held the lock before the story began.
fn token_name(token: &Token) -> String {
    match client_of(token) {
        FOREIGN_CLIENT => "another client".to_owned(),
        _ => TokenName::of(token).to_string(),
    }
}
