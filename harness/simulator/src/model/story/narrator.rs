//! Describes each step of the model checker's counterexample, as a sentence and as events.
//!
//! A sentence begins with the move, and goes on with its consequences: "c0 asks for the lock, sends
//! acquire to n0". The model does not record consequences, so the narrator finds them by comparing
//! each client and node before and after the step. The events feed the timeline of a report.

use std::fmt;

use redlatch_core::{Lease, Op, Reply, Token};
use redlatch_node::is_reservation;

use super::STEP;
use crate::clock::TrueTime;
use crate::history::{Answered, Asked, History, Process, TokenName, What, answer_of};
use crate::model::bounds::TICK_MS;
use crate::model::client::{Action, Delivery, Message, client_of};
use crate::model::node::FOREIGN_CLIENT;
use crate::model::space::{ClientEntry, Move, Space, State, Step};
use crate::system::{ModelClient, ModelNode, Request as _};

/// A time after the end of every story, for keys, leases and quarantines whose end is not known
/// yet.
const OPEN_ENDED: TrueTime = STEP * 1_000;

/// A request that a client has sent, with its number in the history.
#[derive(Clone, Copy, Debug)]
struct Sent {
    client: u8,
    node: u8,
    op: Op,
    number: u32,
    status: Status,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Pending,
    Executed,
}

impl Sent {
    fn matches(&self, client: u8, message: &Message) -> bool {
        self.client == client && self.node == message.node && self.op == message.op
    }
}

/// Describes each step as events and as a sentence.
#[derive(Debug)]
pub(super) struct Narrator<'a, M, C> {
    space: &'a Space<M, C>,
    pub(super) history: History,
    pub(super) steps: Vec<String>,
    /// The sentence for the current step.
    sentence: String,
    /// The subject of the sentence's last clause.
    subject: Option<Process>,
    sent: Vec<Sent>,
}

impl<'a, M: ModelClient, C: ModelNode> Narrator<'a, M, C> {
    pub(super) const fn new(space: &'a Space<M, C>) -> Self {
        Self {
            space,
            history: History::recording(),
            steps: Vec::new(),
            sentence: String::new(),
            subject: None,
            sent: Vec::new(),
        }
    }

    fn now(&self) -> TrueTime {
        (self.steps.len() as u64 + 1) * STEP
    }

    /// Notes an event, and continues the sentence with what `process` does.
    fn record(&mut self, process: Process, event: What, clause: fmt::Arguments<'_>) {
        self.history.note(self.now(), process, event);

        let has_same_subject = self.subject == Some(process);
        self.subject = Some(process);
        let text =
            if has_same_subject { format!(", {clause}") } else { format!("; {process} {clause}") };
        self.sentence.push_str(&text);
    }

    /// Describes the step from `before` to `after`.
    pub(super) fn describe_step(&mut self, before: &State, after: &State, step: Move) {
        self.describe_move(before, after, step);

        for client in 0..self.space.bounds.clients as u8 {
            let old = self.client_in(before, client);
            let new = self.client_in(after, client);
            self.describe_lease_change(client, old, new, self.step_of(client, before, step));
            self.describe_new_requests(client, old, new);
        }
        for node in 0..self.space.bounds.nodes {
            self.describe_node(before, after, node);
        }

        let sentence = std::mem::take(&mut self.sentence);
        self.steps.push(sentence.trim_start_matches("; ").to_owned());
        self.subject = None;
    }

    /// Describes the move itself, without its consequences.
    fn describe_move(&mut self, before: &State, after: &State, step: Move) {
        match step {
            Move::Client { client, .. } => {
                if let Some(client_step) = self.step_of(client, before, step) {
                    self.describe_action(
                        client,
                        self.client_in(before, client),
                        client_step.action,
                    );
                }
            }
            Move::Execute { client, index, delivery, waiter } => {
                let messages = &self.client_in(before, client).state.messages;
                let Some(message) = messages.get(usize::from(index)) else { return };

                // A move does not store its reply, so execute the request again.
                let node = self.space.node(before.nodes[usize::from(message.node)]);
                if let Some((_, reply)) = node.state.apply(&message.op, waiter) {
                    self.describe_execution(client, message, delivery, &reply);
                }
            }
            Move::Crash { node } => self.describe_crash(after, node),
            // `describe_node` reports that the key is gone.
            Move::Expire { .. } => {}
            Move::Tick => self.sentence = format!("; {TICK_MS} ms passes"),
        }
    }

    fn client_in(&self, state: &State, client: u8) -> &'a ClientEntry<M> {
        self.space.client(state.clients[usize::from(client)])
    }

    /// Returns the step that `client` takes in a move, or `None` if the move is not this client's.
    fn step_of(&self, client: u8, before: &State, step: Move) -> Option<&'a Step> {
        let Move::Client { client: actor, step: index } = step else { return None };
        if actor != client {
            return None;
        }
        self.space.steps(self.client_in(before, client)).get(usize::from(index))
    }

    fn describe_crash(&mut self, after: &State, node: u8) {
        let process = Process::Node(node);
        self.record(process, What::Crashed, format_args!("crashes"));
        self.record(process, What::Restarted, format_args!("is back"));

        if self.space.node(after.nodes[usize::from(node)]).state.is_quarantined() {
            let quarantined = What::Quarantined { until: OPEN_ENDED };
            self.record(process, quarantined, format_args!("does not vote for a while"));
        }
    }

    fn describe_action(&mut self, client: u8, entry: &ClientEntry<M>, action: Action) {
        let process = Process::Client(client);
        match action {
            Action::Acquire => {
                let acquire = What::Acquire { resource: 0, acquire: entry.state.app.acquires + 1 };
                self.record(process, acquire, format_args!("asks for the lock"));
            }
            Action::Extend => {
                self.record(process, What::Extend, format_args!("asks for more time"))
            }
            Action::Release => {
                self.record(process, What::Release, format_args!("gives up the lock"))
            }
            Action::Timer => self.sentence = format!("; a timer of c{client} fires"),
            Action::Notified { node } => {
                let token = TokenName { client, acquire: entry.state.app.acquires, attempt: 0 };
                let notified = What::Notified { node, token };
                self.record(process, notified, format_args!("is notified by n{node}"));
            }
            Action::ReceiveReplies { silent, last } => {
                for index in silent.indices().chain([usize::from(last)]) {
                    if let Some(message) = entry.state.messages.get(index) {
                        self.describe_reply(client, message);
                    }
                }
            }
        }
    }

    /// Describes a lease that was granted, extended or lost. `client_step` is `None` unless the
    /// client itself has moved.
    fn describe_lease_change(
        &mut self,
        client: u8,
        before: &ClientEntry<M>,
        after: &ClientEntry<M>,
        client_step: Option<&Step>,
    ) {
        let process = Process::Client(client);
        let is_release = client_step.is_some_and(|step| step.action == Action::Release);

        match (before.state.belief(), after.state.belief()) {
            (None, Some(lease)) => self.describe_granted(client, &lease, OPEN_ENDED),
            (Some(old), Some(new)) if old.valid_until < new.valid_until => {
                let extended =
                    What::Extended { token: TokenName::of(&new.token), until: OPEN_ENDED };
                self.record(process, extended, format_args!("may keep the lock for longer"));
            }
            (Some(old), None) if !is_release => {
                let lost = What::Lost { token: TokenName::of(&old.token) };
                self.record(
                    process,
                    lost,
                    format_args!("believes no longer that it holds the lock"),
                );
            }
            (Some(_), _) => {}
            // The step may have granted a lease that has already expired.
            (None, None) => {
                if let Some(lease) = client_step.and_then(|step| step.effects.granted) {
                    self.describe_granted(client, &lease, self.now());
                }
            }
        }
    }

    /// Describes the requests that are pending after the step, but were not before it.
    fn describe_new_requests(
        &mut self,
        client: u8,
        before: &ClientEntry<M>,
        after: &ClientEntry<M>,
    ) {
        let mut old: Vec<&Message> = before.state.requests().map(|(_, message)| message).collect();
        for (_, message) in after.state.requests() {
            let is_same = |old: &&Message| old.node == message.node && old.op == message.op;
            match old.iter().position(is_same) {
                Some(index) => {
                    old.swap_remove(index);
                }
                None => self.describe_sent(client, message),
            }
        }
    }

    /// Describes the changes to a node's key, fence number and quarantine.
    fn describe_node(&mut self, before: &State, after: &State, node: usize) {
        let process = Process::Node(node as u8);
        let old = self.space.node(before.nodes[node]);
        let new = self.space.node(after.nodes[node]);

        if old.owner != new.owner {
            let owner = new.owner.map(|token| TokenName::of(&token));
            let until = if owner.is_some() { OPEN_ENDED } else { 0 };
            let key = What::Key { resource: 0, owner, until };
            match new.owner {
                Some(token) if is_reservation(&token) => {
                    let waiter = client_of(&token);
                    self.record(process, key, format_args!("reserves the key for c{waiter}"));
                }
                Some(token) => {
                    self.record(process, key, format_args!("has the key of {}", token_name(&token)))
                }
                None => self.record(process, key, format_args!("has no key any more")),
            }
        }

        let fence = new.state.fence();
        if old.state.fence() != fence {
            let changed = What::Fence { resource: 0, fence };
            self.record(process, changed, format_args!("has fence number {fence}"));
        }

        if old.state.is_quarantined() && !new.state.is_quarantined() {
            let over = What::Quarantined { until: self.now() };
            self.record(process, over, format_args!("votes again"));
        }
    }

    fn describe_granted(&mut self, client: u8, lease: &Lease, until: TrueTime) {
        let fence = lease.fence.map_or(0, |fence| fence.get());
        if lease.token.is_shared() {
            self.history.note_state(self.now(), Process::Client(client), What::Reader);
        }

        let granted = What::Granted { token: TokenName::of(&lease.token), fence, until };
        let with_fence = if fence > 0 { format!(" with fence {fence}") } else { String::new() };
        let too_late = if until == OPEN_ENDED { "" } else { ", though its time is over" };
        self.record(
            Process::Client(client),
            granted,
            format_args!("is granted the lock{with_fence}{too_late}"),
        );
    }

    fn describe_sent(&mut self, client: u8, message: &Message) {
        // Do not report a request again while it is still pending.
        let is_same = |sent: &&Sent| sent.matches(client, message);
        if self.sent.iter().filter(is_same).any(|sent| sent.status == Status::Pending) {
            return;
        }

        let number = self.sent.len() as u32;
        let copy = self.sent.iter().filter(is_same).count() as u8;
        let Message { node, op, .. } = *message;
        self.sent.push(Sent { client, node, op, number, status: Status::Pending });

        let asked = message.request().asked();
        let token = message.request().token();
        let sent = What::Sent { message: number, node, asked, token: TokenName::of(&token), copy };
        let again = if copy > 0 { " again" } else { "" };
        let clause = format_args!("sends {} to n{node}{again}", command_name(asked));
        self.record(Process::Client(client), sent, clause);
    }

    fn describe_execution(
        &mut self,
        client: u8,
        message: &Message,
        delivery: Delivery,
        reply: &Reply,
    ) {
        let number = self.request_number(client, message, Status::Pending);
        let asked = message.request().asked();
        let command = command_name(asked);

        if delivery == Delivery::ErrorWhilePending {
            let unknown = What::Answer { message: number, answered: Answered::Unknown };
            let clause = format_args!("gets an error for its {command} to n{}", message.node);
            self.record(Process::Client(client), unknown, clause);
            return;
        }

        if let Some(sent) = self.sent.iter_mut().find(|sent| sent.number == number) {
            sent.status = Status::Executed;
        }

        let (answered, fence) = answer_of(reply);
        let executed = What::Executed { message: number, asked, answered, fence };
        let twice = if delivery == Delivery::ReplyTwice { ", twice" } else { "" };
        let token = token_name(&message.request().token());
        let answer = answer_text(answered, fence);
        self.record(
            Process::Node(message.node),
            executed,
            format_args!("runs {command} of {token} and answers {answer}{twice}"),
        );

        if delivery == Delivery::RequestTwice {
            self.describe_sent(client, message);
        }
    }

    fn describe_reply(&mut self, client: u8, message: &Message) {
        let Some(reply) = &message.reply else { return };
        let number = self.request_number(client, message, Status::Executed);
        let (answered, fence) = answer_of(reply);

        let node = message.node;
        let command = command_name(message.request().asked());
        let answer = answer_text(answered, fence);
        self.record(
            Process::Client(client),
            What::Answer { message: number, answered },
            format_args!("gets the reply of n{node} to {command}: {answer}"),
        );
    }

    /// Returns the history's number for the request that `message` is, or replies to.
    fn request_number(&self, client: u8, message: &Message, status: Status) -> u32 {
        let is_wanted = |sent: &&Sent| sent.matches(client, message) && sent.status == status;
        self.sent.iter().find(is_wanted).map_or(u32::MAX, |sent| sent.number)
    }
}

const fn command_name(asked: Asked) -> &'static str {
    match asked {
        Asked::Acquire => "acquire",
        Asked::Seal => "seal",
        Asked::Extend => "extend",
        Asked::Release => "release",
        Asked::Connect => "connect",
    }
}

fn answer_text(answered: Answered, fence: u64) -> String {
    let answer = match answered {
        Answered::Accepted => "accepted",
        Answered::Rejected => "rejected",
        Answered::Unknown => "an error",
        Answered::Quarantined => "that it does not vote",
    };
    if fence > 0 { format!("{answer}, fence {fence}") } else { answer.to_owned() }
}

fn token_name(token: &Token) -> String {
    match client_of(token) {
        FOREIGN_CLIENT => "another client".to_owned(),
        _ => TokenName::of(token).to_string(),
    }
}
