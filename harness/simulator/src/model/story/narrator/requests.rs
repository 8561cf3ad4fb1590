//! Describes the requests in a counterexample: a client sends one, a node executes it, and the
//! client gets the reply.
//!
//! A timeline links these three events by the request's number. The model has no such numbers, so
//! the narrator assigns them, and recognizes a request by its client, node and operation.
//!
//! In the model, a `Message` is a request until its node has executed it, and then also carries the
//! reply. In the timeline, `What` is an event, and its field `message` is the request's number.
//! `Asked` and `Answered` are the kinds of requests and replies.

use redlatch_core::{Op, Reply};

use super::{Narrator, token_name};
use crate::history::{Answered, Asked, Process, TokenName, What, answer_of};
use crate::model::client::{Delivery, Message};
use crate::model::space::ClientEntry;
use crate::system::{ModelClient, ModelNode, Request as _};

/// A number that no request has, for an event without a matching entry in the log. An example is an
/// error that a client receives before the node has executed the request.
const UNLINKED: u32 = u32::MAX;

/// The requests that the story has mentioned so far. A request's number is its index.
#[derive(Debug)]
pub(super) struct RequestLog {
    entries: Vec<(RequestKey, Status)>,
}

/// The fields by which a request is recognized. All copies of a request have the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RequestKey {
    client: u8,
    node: u8,
    op: Op,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Pending,
    Executed,
}

impl RequestKey {
    const fn new(client: u8, message: &Message) -> Self {
        Self { client, node: message.node, op: message.op }
    }
}

impl RequestLog {
    pub(super) const fn new() -> Self {
        Self { entries: Vec::new() }
    }

    /// Adds a pending request, and returns its number.
    fn add(&mut self, key: RequestKey) -> u32 {
        let number = self.entries.len() as u32;
        self.entries.push((key, Status::Pending));
        number
    }

    /// Returns the number of the request's first copy that has this status.
    fn find(&self, key: RequestKey, status: Status) -> Option<u32> {
        let index = self.entries.iter().position(|entry| *entry == (key, status))?;
        Some(index as u32)
    }

    /// Marks the request's pending copy as executed, and returns its number.
    fn mark_executed(&mut self, key: RequestKey) -> Option<u32> {
        let number = self.find(key, Status::Pending)?;
        self.entries[number as usize] = (key, Status::Executed);
        Some(number)
    }

    /// Returns how often the request was sent.
    fn count_copies(&self, key: RequestKey) -> u8 {
        self.entries.iter().filter(|(other, _)| *other == key).count() as u8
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
        let mut old_keys: Vec<RequestKey> =
            before.state.requests().map(|(_, message)| RequestKey::new(client, message)).collect();

        for (_, message) in after.state.requests() {
            // Each old request matches only once, so a further copy of it counts as new.
            let is_old = remove_one(&mut old_keys, RequestKey::new(client, message));
            if !is_old {
                self.describe_sent(client, message);
            }
        }
    }

    /// Describes how a client sends a request, unless a copy of it is pending in the story.
    fn describe_sent(&mut self, client: u8, message: &Message) {
        let key = RequestKey::new(client, message);
        // Two pending copies could not be told apart when the node executes one of them.
        if self.request_log.find(key, Status::Pending).is_some() {
            return;
        }

        let earlier_copies = self.request_log.count_copies(key);
        let number = self.request_log.add(key);

        let node = message.node;
        let asked = message.request().asked();
        let token = TokenName::of(&message.request().token());
        let event = What::Sent { message: number, node, asked, token, copy: earlier_copies };
        let again = if earlier_copies > 0 { " again" } else { "" };
        let clause = format_args!("sends {} to n{node}{again}", command_name(asked));
        self.record(Process::Client(client), event, clause);
    }

    /// Describes the delivery of a request. `reply` is the node's answer if the request arrives.
    pub(super) fn describe_delivery(
        &mut self,
        client: u8,
        message: &Message,
        delivery: Delivery,
        reply: &Reply,
    ) {
        match delivery {
            Delivery::Once => self.describe_execution(client, message, reply, ""),
            Delivery::ReplyTwice => self.describe_execution(client, message, reply, ", twice"),
            Delivery::RequestTwice => {
                self.describe_execution(client, message, reply, "");
                // The original is no longer pending, so the duplicate appears as "sends ... again".
                self.describe_sent(client, message);
            }
            Delivery::ErrorWhilePending => self.describe_error(client, message),
        }
    }

    /// Describes how a node executes a request. `suffix` is appended to the text.
    fn describe_execution(&mut self, client: u8, message: &Message, reply: &Reply, suffix: &str) {
        let key = RequestKey::new(client, message);
        let number = self.request_log.mark_executed(key).unwrap_or(UNLINKED);
        let asked = message.request().asked();
        let (answered, fence) = answer_of(reply);

        let command = command_name(asked);
        let token = token_name(&message.request().token());
        let answer = answer_text(answered, fence);
        self.record(
            Process::Node(message.node),
            What::Executed { message: number, asked, answered, fence },
            format_args!("runs {command} of {token} and answers {answer}{suffix}"),
        );
    }

    /// Describes how a client gets an error for a request that has not reached its node yet.
    fn describe_error(&mut self, client: u8, message: &Message) {
        let key = RequestKey::new(client, message);
        let number = self.request_log.find(key, Status::Pending).unwrap_or(UNLINKED);

        let command = command_name(message.request().asked());
        self.record(
            Process::Client(client),
            What::Answer { message: number, answered: Answered::Unknown },
            format_args!("gets an error for its {command} to n{}", message.node),
        );
    }

    /// Describes how a client receives the reply in `message`.
    pub(super) fn describe_reply(&mut self, client: u8, message: &Message) {
        let Some(reply) = &message.reply else { return };
        let key = RequestKey::new(client, message);
        let number = self.request_log.find(key, Status::Executed).unwrap_or(UNLINKED);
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
}

/// Removes one occurrence of `key`, and returns whether there was any.
fn remove_one(keys: &mut Vec<RequestKey>, key: RequestKey) -> bool {
    let Some(index) = keys.iter().position(|other| *other == key) else { return false };
    keys.swap_remove(index);
    true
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

/// Returns the words that follow "answers". `fence` is 0 if the reply has no fencing token.
fn answer_text(answered: Answered, fence: u64) -> String {
    let answer = match answered {
        Answered::Accepted => "accepted",
        Answered::Rejected => "rejected",
        Answered::Unknown => "an error",
        Answered::Quarantined => "that it does not vote",
    };
    if fence > 0 { format!("{answer}, fence {fence}") } else { answer.to_owned() }
}
