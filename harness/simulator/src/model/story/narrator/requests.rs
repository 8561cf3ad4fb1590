//! Describes the requests in a counterexample: a client sends one, a node executes it, and the
//! client gets the reply.
//!
//! A timeline links these three events by the request's number. The model has no such numbers, so
//! the narrator assigns them, and recognizes a request by its client, node and operation.

use redlatch_core::{Op, Reply};

use super::{Narrator, token_name};
use crate::history::{Answered, Asked, Process, TokenName, What, answer_of};
use crate::model::client::{Delivery, Message};
use crate::model::space::ClientEntry;
use crate::system::{ModelClient, ModelNode, Request as _};

/// A number that no request has, for an event whose request is not found.
const UNLINKED: u32 = u32::MAX;

/// A request that a client has sent, with its number in the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentRequest {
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

impl SentRequest {
    fn matches(&self, client: u8, message: &Message) -> bool {
        self.client == client && self.node == message.node && self.op == message.op
    }
}

impl<Client: ModelClient, Node: ModelNode> Narrator<'_, Client, Node> {
    /// Describes the requests that are pending after the step, but were not before it.
    pub(super) fn describe_new_requests(
        &mut self,
        client: u8,
        before: &ClientEntry<Client>,
        after: &ClientEntry<Client>,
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

    fn describe_sent(&mut self, client: u8, message: &Message) {
        // Do not report a request again while it is still pending.
        let is_same = |sent: &&SentRequest| sent.matches(client, message);
        if self.sent.iter().filter(is_same).any(|sent| sent.status == Status::Pending) {
            return;
        }

        let number = self.sent.len() as u32;
        let copy = self.sent.iter().filter(is_same).count() as u8;
        let Message { node, op, .. } = *message;
        self.sent.push(SentRequest { client, node, op, number, status: Status::Pending });

        let asked = message.request().asked();
        let token = message.request().token();
        let sent = What::Sent { message: number, node, asked, token: TokenName::of(&token), copy };
        let again = if copy > 0 { " again" } else { "" };
        let clause = format_args!("sends {} to n{node}{again}", command_name(asked));
        self.record(Process::Client(client), sent, clause);
    }

    pub(super) fn describe_execution(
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

    pub(super) fn describe_reply(&mut self, client: u8, message: &Message) {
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
        let is_wanted =
            |sent: &&SentRequest| sent.matches(client, message) && sent.status == status;
        self.sent.iter().find(is_wanted).map_or(UNLINKED, |sent| sent.number)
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
