//! Turns the commands and the keys of a `live` run into the events from which its report is drawn.
//!
//! The proxy between a client and a node logs up to four timestamps for each command. If a fault
//! drops the command or its reply, the later timestamps are missing:
//!
//! ```text
//! client --> proxy --> node --> proxy --> client
//!        seen     at   replied_at    delivered
//! ```

use std::collections::HashMap;
use std::time::Duration;

use super::Traffic;
use super::intervals::KeyInterval;
use super::scripts::Scripts;
use super::token_uses::TokenUse;
use super::writes::{Write, is_set_nx};
use crate::history::{Event, Process, ReplyKind, RequestKind, TokenName, What};
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::{Command, Fate, LoggedCommand, Reply};
use crate::live::record::{Acquire, Content, End, Hold, client_of, history_index, nanos};

/// The `fence` in a command's event, where 0 means unknown. The harness cannot tell which part of a
/// script's reply is a fencing token.
const NO_FENCE: u64 = 0;

/// In an event, the expiry of a key that is missing or has no ttl.
const NO_EXPIRY: u64 = 0;

impl Traffic<'_> {
    /// Returns the events of all commands that operate on a lock.
    pub(super) fn command_events(&self, acquires: &[Acquire]) -> Vec<Event> {
        let used_nodes = self.used_nodes();
        let mut events = Vec::new();
        let mut interpreter = Interpreter::new(self, acquires);

        for (message, logged) in (0..).zip(self.log) {
            if logged.node >= used_nodes {
                continue;
            }
            if let Some(request) = interpreter.interpret(logged) {
                push_round_trip(&mut events, logged, message, request);
            }
        }
        events
    }

    /// Returns an event for each change of a key, in a run that lasted until `run_end`.
    pub(super) fn key_events(&self, run_end: Duration) -> Vec<Event> {
        let used_nodes = self.used_nodes();
        let mut events = Vec::new();
        let mut owner_by_key = HashMap::new();

        for KeyInterval { node, during, sighting } in self.key_intervals() {
            if node >= used_nodes {
                continue;
            }
            let Some(content) = self.content(sighting) else { continue };
            let process = Process::Node(history_index(node));

            // `Withheld` means that Redlatch's restart guard keeps the node from voting, because a
            // restart may have lost its keys. Show this interval as a quarantine.
            if content == Content::Withheld {
                let until = nanos(during.end.min(run_end));
                events.push(event(during.start, process, What::Quarantined { until }));
            }

            let owner = self.displayed_owner(content);
            let previous_owner = owner_by_key.insert((node, sighting.key), owner).flatten();

            // A key that stays free needs no event.
            if owner.is_some() || previous_owner.is_some() {
                let resource = history_index(sighting.key);
                let until = expiry_of(sighting).map_or(NO_EXPIRY, nanos);
                events.push(event(during.start, process, What::Key { resource, owner, until }));
            }
        }
        events
    }

    /// Returns the client and the acquire that the report shows as the owner of a key.
    fn displayed_owner(&self, content: Content) -> Option<TokenName> {
        match content {
            Content::Free | Content::Withheld => None,
            Content::Key { client, acquire, .. } => Some(token_name(client, acquire)),
            // No client holds a key that is reserved for a waiter, or that a fault has set. Show
            // such a key as the first lock of an extra client.
            Content::Reserved { .. } | Content::Foreign => {
                let extra_client = self.plan.shape.clients.into();
                Some(token_name(extra_client, 1))
            }
        }
    }
}

/// Adds the events of one command, as far as it got: sent, run by the node, and replied to.
///
/// `message` is the number by which the report connects these events.
fn push_round_trip(
    events: &mut Vec<Event>,
    logged: &LoggedCommand,
    message: u32,
    request: Request,
) {
    let client = client_of(logged.client);
    let node = Process::Node(history_index(logged.node));
    // The proxy itself sends a copy when a fault duplicates a command.
    let is_copy = logged.fate == Fate::Copied;

    let sent = What::Sent {
        message,
        node: history_index(logged.node),
        asked: request.operation,
        token: request.token_name,
        copy: is_copy.into(),
    };
    events.push(event(logged.seen, client, sent));

    let Some(replied_at) = logged.replied_at else {
        let dropped_at = logged.at.unwrap_or(logged.seen);
        events.push(event(dropped_at, node, What::Dropped { message, answer: false }));
        return;
    };

    let answered = classify_reply(logged.reply.as_ref());
    events.push(event(
        replied_at,
        node,
        What::Executed { message, asked: request.operation, answered, fence: NO_FENCE },
    ));

    match logged.delivered {
        Some(at) => events.push(event(at, client, What::Reply { message, answered })),
        // The client expects no reply to a copy.
        None if is_copy => {}
        None => events.push(event(replied_at, node, What::Dropped { message, answer: true })),
    }
}

pub(super) fn event(at: Duration, process: Process, what: What) -> Event {
    Event { time: nanos(at), process, what }
}

/// Guesses from the reply whether a node accepted a command or script. Nil and 0 count as rejected,
/// and so does an array whose first element is 0 or negative.
pub(super) fn classify_reply(reply: Option<&Reply>) -> ReplyKind {
    match reply {
        None | Some(Reply::Error(_)) => ReplyKind::Unknown,
        Some(Reply::Nil | Reply::Integer(0)) => ReplyKind::Rejected,
        // A script that returns several values usually puts its status first.
        Some(Reply::Array(replies)) => match replies.first() {
            Some(Reply::Integer(first)) if *first <= 0 => ReplyKind::Rejected,
            Some(_) | None => ReplyKind::Accepted,
        },
        Some(Reply::Status(_) | Reply::Integer(_) | Reply::Text(_) | Reply::Other) => {
            ReplyKind::Accepted
        }
    }
}

/// Returns the latest time at which the key in `sighting` can expire, by counting its ttl from the
/// poll's reply. Returns `None` if the poll found no value, or no ttl.
fn expiry_of(sighting: &Sighting) -> Option<Duration> {
    let Seen::Value { remaining, .. } = sighting.seen else { return None };
    Some(sighting.until + remaining?)
}

/// What a command does to a lock, and which acquire it belongs to.
#[derive(Clone, Copy)]
struct Request {
    operation: RequestKind,
    token_name: TokenName,
}

/// Identifies the commands that one acquire sends to one node with one token.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Exchange<'a> {
    client: usize,
    node: usize,
    token: &'a [u8],
    acquire: u32,
}

/// Interprets the commands of a run, which must be passed in the order of the log.
///
/// A command's arguments show only whether it deletes the key, or repeats an earlier call. A
/// command that does neither is classified by its token. The first command with a given token is an
/// acquire. A later command with that token belongs to the operation that the harness had requested
/// by then, such as an extension.
struct Interpreter<'a> {
    traffic: &'a Traffic<'a>,
    /// The harness's requests for locks.
    acquires: &'a [Acquire],
    scripts: Scripts<'a>,
    first_commands: HashMap<Exchange<'a>, &'a Command>,
    last_operations: HashMap<Exchange<'a>, RequestKind>,
}

impl<'a> Interpreter<'a> {
    fn new(traffic: &'a Traffic<'a>, acquires: &'a [Acquire]) -> Self {
        let scripts = Scripts::learn(traffic, acquires);
        Self {
            traffic,
            acquires,
            scripts,
            first_commands: HashMap::new(),
            last_operations: HashMap::new(),
        }
    }

    /// Returns the meaning of the next command, or `None` if it is not an operation on a lock.
    fn interpret(&mut self, logged: &'a LoggedCommand) -> Option<Request> {
        let resource = self.traffic.resource_of(&logged.command)?;
        self.interpret_by_token(logged, resource).or_else(|| self.interpret_by_name(logged))
    }

    /// Interprets a command that carries the token of some acquire.
    fn interpret_by_token(
        &mut self,
        logged: &'a LoggedCommand,
        resource: usize,
    ) -> Option<Request> {
        let token = self.traffic.token_in_command(&logged.command)?;
        let usage = self.traffic.token_use_at(token, resource, logged.seen)?;
        let exchange =
            Exchange { client: logged.client, node: logged.node, token, acquire: usage.acquire };

        let first = *self.first_commands.entry(exchange).or_insert(&logged.command);
        let is_acquiring =
            self.current_acquire(logged).is_some_and(|it| logged.seen < it.ended_at());
        let is_retry = is_acquiring && self.scripts.is_same_call(first, &logged.command);

        let operation = match self.last_operations.get(&exchange) {
            _ if self.scripts.deletes(&logged.command) => RequestKind::Release,
            None => RequestKind::Acquire,
            // A fault has duplicated the previous command.
            Some(previous) if logged.fate == Fate::Copied => *previous,
            // The client retries with the same token.
            Some(_) if is_retry || is_set_nx(&logged.command) => RequestKind::Acquire,
            Some(_) => self.operation_in_progress(logged, &usage),
        };
        self.last_operations.insert(exchange, operation);
        Some(Request { operation, token_name: token_name(usage.client, usage.acquire) })
    }

    /// Interprets a command without a token, such as `DEL`.
    fn interpret_by_name(&self, logged: &LoggedCommand) -> Option<Request> {
        let operation = match self.traffic.tokenless_write(&logged.command)? {
            Write::Deletion => RequestKind::Release,
            Write::Overwrite | Write::Expiry => RequestKind::Extend,
        };
        let acquire = self.current_acquire(logged)?;
        Some(Request { operation, token_name: token_name(logged.client, acquire.number) })
    }

    /// Classifies a command whose token the client has already sent to this node. The result
    /// depends on what the client was doing at the time: extending, still acquiring, or releasing.
    fn operation_in_progress(&self, logged: &LoggedCommand, usage: &TokenUse) -> RequestKind {
        match self.current_acquire(logged).map(|acquire| &acquire.end) {
            Some(End::Granted(hold)) if is_extending(hold, logged.seen) => RequestKind::Extend,
            Some(End::Granted(hold)) if is_sealing(hold, usage, logged.seen) => RequestKind::Seal,
            // The client releases its lock, or removes the keys of a failed attempt.
            Some(_) | None => RequestKind::Release,
        }
    }

    /// Returns the client's latest acquire at the time of a command.
    fn current_acquire(&self, logged: &LoggedCommand) -> Option<&'a Acquire> {
        self.acquires
            .iter()
            .rfind(|acquire| acquire.client == logged.client && acquire.requested_at <= logged.seen)
    }
}

/// Returns the name that stands for a token in the report, since the token itself is secret.
const fn token_name(client: usize, acquire: u32) -> TokenName {
    // Always use attempt 1, because clients do not report the attempts within an acquire.
    TokenName { client: client as u8, acquire, attempt: 1 }
}

/// Returns `true` if the harness was waiting for an extension of this lock at that time.
fn is_extending(hold: &Hold, sent_at: Duration) -> bool {
    hold.extensions
        .iter()
        .any(|extension| (extension.requested_at..=extension.at).contains(&sent_at))
}

/// Returns `true` if a command is a *seal*: the second step of an acquire, which stores the lock's
/// fence.
fn is_sealing(hold: &Hold, usage: &TokenUse, sent_at: Duration) -> bool {
    let precedes_grant = sent_at < hold.at;
    // Exclude the cleanup of a failed attempt, which also precedes the grant. Only the successful
    // attempt's token still appears in commands after the grant.
    let is_granted_token = usage.last_run.is_some_and(|last_run| last_run >= hold.at);
    hold.fence.is_some() && precedes_grant && is_granted_token
}
