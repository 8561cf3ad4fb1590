//! Turns the keys and commands of a `live` run into the events from which its report is drawn.
//!
//! The report labels each command as an acquire, an extension or a release (`Asked`), and each
//! reply as accepted or rejected (`Answered`). The harness does not understand a library's scripts.
//! So it goes by the *token*, the value that a client stores in the key: the first command with a
//! token acquires, and a later one serves whatever the harness had asked of the client by then.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::Traffic;
use super::intervals::KeyInterval;
use super::tokens::TokenUse;
use crate::history::{Answered, Asked, Event, Process, TokenName, What};
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::{Answer, Command, Fate, LoggedCommand};
use crate::live::record::{Acquire, Content, End, client_of, history_index, nanos};

/// The meaning of a command.
#[derive(Clone, Copy)]
struct Request {
    operation: Asked,
    token: TokenName,
}

/// Identifies the commands that one acquire sends to one node with one token.
#[derive(PartialEq, Eq, Hash)]
struct Exchange<'a> {
    client: usize,
    node: usize,
    token: &'a [u8],
    acquire: u32,
}

impl<'a> Traffic<'a> {
    /// Returns the events of all keys and commands, for a run that lasted until `run_end`.
    pub(in crate::live) fn events(&self, acquires: &[Acquire], run_end: Duration) -> Vec<Event> {
        let mut events = self.key_events(run_end);
        events.extend(self.command_events(acquires));
        events
    }

    fn key_events(&self, run_end: Duration) -> Vec<Event> {
        let used_nodes = self.used_nodes();
        let mut events = Vec::new();
        // The keys that have an owner, as node and resource.
        let mut owned_keys = HashSet::new();

        for KeyInterval { node, during, sighting } in self.key_intervals() {
            if node >= used_nodes {
                continue;
            }
            let Some(content) = self.content(sighting) else { continue };
            let process = Process::Node(history_index(node));

            // The restart guard keeps the node from voting.
            if content == Content::Withheld {
                let until = nanos(during.end.min(run_end));
                events.push(event(during.start, process, What::Quarantined { until }));
            }

            let owner = self.displayed_owner(content);
            let had_owner = owned_keys.remove(&(node, sighting.key));
            if owner.is_some() {
                owned_keys.insert((node, sighting.key));
            }

            // A key that stays free needs no event.
            if owner.is_some() || had_owner {
                let resource = history_index(sighting.key);
                let until = expiry_of(sighting).map_or(0, nanos);
                events.push(event(during.start, process, What::Key { resource, owner, until }));
            }
        }
        events
    }

    fn displayed_owner(&self, content: Content) -> Option<TokenName> {
        match content {
            Content::Free | Content::Withheld => None,
            Content::Key { client, acquire, .. } => Some(token_name(client, acquire)),
            // No client holds these keys, so show them as the first lock of an extra client.
            Content::Reserved { .. } | Content::Foreign => {
                let extra_client = self.plan.shape.clients.into();
                Some(token_name(extra_client, 1))
            }
        }
    }

    fn command_events(&self, acquires: &[Acquire]) -> Vec<Event> {
        let used_nodes = self.used_nodes();
        let mut events = Vec::new();
        let mut last_operations = HashMap::new();

        for (message, logged) in (0..).zip(self.log) {
            if logged.node >= used_nodes {
                continue;
            }
            if let Some(request) = self.interpret(logged, acquires, &mut last_operations) {
                push_round_trip(&mut events, logged, message, request);
            }
        }
        events
    }

    /// Returns the meaning of a command, or `None` if it is no operation on a lock.
    fn interpret(
        &self,
        logged: &'a LoggedCommand,
        acquires: &[Acquire],
        last_operations: &mut HashMap<Exchange<'a>, Asked>,
    ) -> Option<Request> {
        let LoggedCommand { client, node, seen: sent_at, .. } = *logged;
        let resource = self.resource_of(&logged.command)?;
        let latest =
            acquires.iter().rfind(|acquire| acquire.client == client && acquire.asked <= sent_at);

        if let Some(token) = self.token_of(&logged.command)
            && let Some(usage) = self.token_use_at(token, resource, sent_at)
        {
            let exchange = Exchange { client, node, token, acquire: usage.acquire };
            let operation = match last_operations.get(&exchange) {
                None => Asked::Acquire,
                // A fault has duplicated the previous command.
                Some(previous) if logged.fate == Fate::Copied => *previous,
                Some(_) => classify_later_command(logged, &usage, latest),
            };
            last_operations.insert(exchange, operation);
            return Some(Request { operation, token: token_name(usage.client, usage.acquire) });
        }

        // A command without a token, such as `DEL`, belongs to the client's latest acquire.
        let operation = tokenless_operation(&logged.command)?;
        Some(Request { operation, token: token_name(client, latest?.number) })
    }
}

/// Adds the events of one command, as far as it got: sent, run by the node, and answered.
fn push_round_trip(
    events: &mut Vec<Event>,
    logged: &LoggedCommand,
    message: u32,
    request: Request,
) {
    let Request { operation: asked, token } = request;
    let client = client_of(logged.client);
    let node = Process::Node(history_index(logged.node));
    let is_copy = logged.fate == Fate::Copied;

    let sent = What::Sent {
        message,
        node: history_index(logged.node),
        asked,
        token,
        copy: is_copy.into(),
    };
    events.push(event(logged.seen, client, sent));

    let Some(answered_at) = logged.answered else {
        let dropped_at = logged.at.unwrap_or(logged.seen);
        events.push(event(dropped_at, node, What::Dropped { message, answer: false }));
        return;
    };

    let answered = classify_answer(logged.answer.as_ref());
    events.push(event(answered_at, node, What::Executed { message, asked, answered, fence: 0 }));

    match logged.delivered {
        Some(at) => events.push(event(at, client, What::Answer { message, answered })),
        // The client expects no answer to a copy.
        None if is_copy => {}
        None => events.push(event(answered_at, node, What::Dropped { message, answer: true })),
    }
}

fn event(at: Duration, process: Process, what: What) -> Event {
    Event { time: nanos(at), process, what }
}

fn expiry_of(sighting: &Sighting) -> Option<Duration> {
    let Seen::Value { remaining, .. } = sighting.seen else { return None };
    Some(sighting.until + remaining?)
}

const fn token_name(client: usize, acquire: u32) -> TokenName {
    // A client does not report which attempt of an acquire it was.
    TokenName { client: client as u8, acquire, attempt: 1 }
}

/// Classifies a command that changes a key without checking its token.
pub(super) fn tokenless_operation(command: &Command) -> Option<Asked> {
    match &*command.name() {
        "DEL" | "UNLINK" => Some(Asked::Release),
        "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" => Some(Asked::Extend),
        _ => None,
    }
}

/// Classifies a command whose token was sent before, by what its client was doing at the time.
fn classify_later_command(
    logged: &LoggedCommand,
    token: &TokenUse,
    latest: Option<&Acquire>,
) -> Asked {
    let has_nx = logged.command.args().iter().any(|argument| argument.eq_ignore_ascii_case(b"NX"));
    if logged.command.name() == "SET" && has_nx {
        return Asked::Acquire;
    }

    let Some(Acquire { end: End::Granted(hold), .. }) = latest else {
        return Asked::Release;
    };

    let mut extensions = hold.extensions.iter();
    let is_extending = extensions.any(|call| (call.asked..=call.at).contains(&logged.seen));
    // A *seal* is a second command before the grant, which stores the fencing token. The cleanup of
    // a failed attempt also comes before the grant, but its token is not used afterwards.
    let is_sealing = logged.seen < hold.at && hold.fence.is_some() && token.last_run >= hold.at;
    if is_extending {
        Asked::Extend
    } else if is_sealing {
        Asked::Seal
    } else {
        Asked::Release
    }
}

/// Classifies the answer to any script. Nil and 0 mean that it was rejected.
pub(super) fn classify_answer(answer: Option<&Answer>) -> Answered {
    match answer {
        None | Some(Answer::Error(_)) => Answered::Unknown,
        Some(Answer::Nil | Answer::Integer(0)) => Answered::Rejected,
        Some(Answer::Array(answers)) => match answers.first() {
            Some(Answer::Integer(first)) if *first <= 0 => Answered::Rejected,
            Some(_) | None => Answered::Accepted,
        },
        Some(Answer::Status(_) | Answer::Integer(_) | Answer::Text(_) | Answer::Other) => {
            Answered::Accepted
        }
    }
}
