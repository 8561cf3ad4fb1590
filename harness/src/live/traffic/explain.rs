//! Turns the observations into the events of a timeline, and finds commands that explain a failure.

use std::collections::HashMap;
use std::time::Duration;

use super::{Token, Traffic};
use crate::history::{Answered, Asked, Event, Process, TokenName, What};
use crate::live::judge::PIPE;
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::{Answer, Command, Fate, LoggedCommand};
use crate::live::record::{Acquire, Content, End, Record, client_of, nanos, small};

impl Traffic<'_> {
    /// Returns when a client deleted or prolonged the key of another, and a sentence about it.
    pub(in crate::live) fn foreign_writes(&self, record: &Record) -> Vec<(Duration, String)> {
        let seen = self.seen();
        let describe = |logged: &LoggedCommand| {
            let LoggedCommand { client, node, command, .. } = logged;
            unchecked(command).filter(|_| logged.answer == Some(Answer::Integer(1)))?;
            let (at, resource) = (logged.answered?, self.resource_of(command)?);
            let before = seen.iter().filter(|(on, during, _)| on == node && during.start < at);
            let keys = before.filter(|(.., it)| it.key == resource && it.seen != Seen::Nobody);
            let (since, content) =
                keys.rev().find_map(|(_, during, it)| Some((during.start, self.content(it)?)))?;
            // The client may have set a key since, which no look has seen.
            let sets_own = |it: &LoggedCommand| {
                (it.client, it.node) == (*client, *node)
                    && it.answered.is_some_and(|answered| (since..at).contains(&answered))
                    && answered(it.answer.as_ref()) == Answered::Accepted
                    && self.resource_of(&it.command) == Some(resource)
                    && self.token_of(&it.command).is_some()
            };
            if self.log.iter().any(sets_own) {
                return None;
            }
            let Content::Key { client: owner, .. } = content else { return None };
            let (name, millis) = (command.name(), at.as_millis());
            let story = format!(
                "At {millis} ms, a {name} of c{client}, which compares no token, hit the key of \
                 c{owner} for r{resource} on n{node}"
            );
            (owner != *client).then_some((at, story))
        };
        let in_scripts = seen.iter().filter_map(|(.., it)| self.foreign_release(it, record));
        self.log.iter().filter_map(describe).chain(in_scripts).collect()
    }

    /// Names the script that has deleted this key: the key went before its time, while the only
    /// command for it was the release of another client.
    fn foreign_release(&self, key: &Sighting, record: &Record) -> Option<(Duration, String)> {
        let Sighting { node, key: resource, seen: Seen::Value { remaining, .. }, .. } = *key else {
            return None;
        };
        let Content::Key { client: owner, .. } = self.content(key)? else { return None };
        let is_next = |it: &&Sighting| (it.node, it.key) == (node, resource) && it.at > key.at;
        let gone = self.sightings.iter().find(is_next).filter(|it| it.seen == Seen::Nobody)?;
        let meets = |from: Option<Duration>, to: Option<Duration>| {
            from.is_some_and(|it| it <= gone.until) && to.is_none_or(|it| it >= gone.since)
        };
        let mut faults = self.plan.faults.iter().zip(&record.faults);
        if remaining.is_some_and(|left| key.at + left <= gone.until + PIPE)
            || faults.any(|(fault, it)| fault.target.is_node(node) && meets(it.began, it.ended))
        {
            return None;
        }
        let mut commands = self.log.iter().filter(|it| {
            it.node == node
                && meets(it.at, it.answered)
                && self.resource_of(&it.command) == Some(resource)
        });
        let LoggedCommand { client, command, seen, .. } = commands.next_back()?;
        let latest =
            record.acquires.iter().rfind(|it| it.client == *client && it.asked <= *seen)?;
        let End::Granted(hold) = &latest.end else { return None };
        let is_foreign = *client != owner && commands.all(|it| it.client == *client);
        let story = format!(
            "At {} ms, the release of c{client} ({}) deleted the key of c{owner} for r{resource} on \
             n{node}. It has to compare the token first",
            seen.as_millis(),
            command.name()
        );
        (is_foreign && hold.given_up? <= *seen && unchecked(command).is_none())
            .then_some((*seen, story))
    }

    /// Returns the events of nodes and messages.
    pub(in crate::live) fn events(&self, acquires: &[Acquire], ended: Duration) -> Vec<Event> {
        let mut events = Vec::new();
        let mut note = |at: Duration, process, what| {
            events.push(Event { time: nanos(at), process, what });
        };
        self.note_keys(ended, &mut note);
        self.note_messages(acquires, &mut note);
        events
    }

    fn note_keys(&self, ended: Duration, note: &mut impl FnMut(Duration, Process, What)) {
        let nodes = self.nodes();
        let mut owners: HashMap<(usize, usize), TokenName> = HashMap::new();
        for (node, during, sighting) in self.seen().into_iter().filter(|(node, ..)| *node < nodes) {
            let Some(content) = self.content(sighting) else { continue };
            let process = Process::Node(small(node));
            let owner = match content {
                Content::Free => None,
                Content::Withheld => {
                    let until = nanos(during.end.min(ended));
                    note(during.start, process, What::Quarantined { until });
                    None
                }
                Content::Key { client, acquire, .. } => Some(name(client, acquire)),
                // As if there were one more client.
                Content::Reserved { .. } | Content::Foreign => {
                    Some(name(self.plan.shape.clients.into(), 1))
                }
            };
            let before = match owner {
                Some(owner) => owners.insert((node, sighting.key), owner),
                None => owners.remove(&(node, sighting.key)),
            };
            if owner.or(before).is_some() {
                let until = match &sighting.seen {
                    Seen::Value { remaining: Some(left), .. } => nanos(sighting.until + *left),
                    Seen::Value { .. } | Seen::Nobody | Seen::Withheld | Seen::Unreachable => 0,
                };
                let resource = small(sighting.key);
                note(during.start, process, What::Key { resource, owner, until });
            }
        }
    }

    fn note_messages(&self, acquires: &[Acquire], note: &mut impl FnMut(Duration, Process, What)) {
        let nodes = self.nodes();
        // The latest request with each token, by client and node.
        let mut before: HashMap<_, Asked> = HashMap::new();
        for (message, logged) in (0..).zip(self.log).filter(|(_, logged)| logged.node < nodes) {
            let Some(resource) = self.resource_of(&logged.command) else { continue };
            let value = self.token_of(&logged.command);
            let token = value.and_then(|value| self.token_at(value, resource, logged.seen));
            let is_copy = logged.fate == Fate::Copied;
            let place = (logged.client, logged.node, value, token.map(|it| it.acquire));
            let is_its = |it: &&Acquire| it.client == logged.client && it.asked <= logged.seen;
            let latest = acquires.iter().rfind(is_its);
            let (asked, token) = match (token, unchecked(&logged.command).zip(latest)) {
                (Some(token), _) => {
                    let asked = match before.get(&place) {
                        None => Asked::Acquire,
                        Some(before) if is_copy => *before,
                        Some(_) => asked(logged, &token, latest),
                    };
                    (asked, name(token.client, token.acquire))
                }
                (None, Some((asked, latest))) => (asked, name(latest.client, latest.number)),
                (None, None) => continue,
            };
            before.insert(place, asked);
            let (process, here) = (client_of(logged.client), Process::Node(small(logged.node)));
            let (node, copy) = (small(logged.node), is_copy.into());
            note(logged.seen, process, What::Sent { message, node, asked, token, copy });
            let Some(at) = logged.answered else {
                let at = logged.at.unwrap_or(logged.seen);
                note(at, here, What::Dropped { message, answer: false });
                continue;
            };
            let answered = answered(logged.answer.as_ref());
            note(at, here, What::Executed { message, asked, answered, fence: 0 });
            match logged.delivered {
                Some(at) => note(at, process, What::Answer { message, answered }),
                None if is_copy => {}
                None => note(at, here, What::Dropped { message, answer: true }),
            }
        }
    }
}

const fn name(client: usize, acquire: u32) -> TokenName {
    // Which attempt of an acquire it was, a client does not tell.
    TokenName { client: client as u8, acquire, attempt: 1 }
}

/// Classifies a command that changes a key without checking its token.
pub(super) fn unchecked(command: &Command) -> Option<Asked> {
    match &*command.name() {
        "DEL" | "UNLINK" => Some(Asked::Release),
        "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" => Some(Asked::Extend),
        _ => None,
    }
}

/// Classifies a command after the first with its token, by what its client was doing.
fn asked(logged: &LoggedCommand, token: &Token, latest: Option<&Acquire>) -> Asked {
    if logged.command.name() == "SET"
        && logged.command.args().iter().any(|it| it.eq_ignore_ascii_case(b"NX"))
    {
        return Asked::Acquire;
    }
    let Some(Acquire { end: End::Granted(hold), .. }) = latest else {
        return Asked::Release;
    };
    let mut extensions = hold.extensions.iter();
    if extensions.any(|extension| (extension.asked..=extension.at).contains(&logged.seen)) {
        Asked::Extend
    } else if logged.seen < hold.at && hold.fence.is_some() && token.last >= hold.at {
        // The tokens of attempts that failed are not used after the grant.
        Asked::Seal
    } else {
        Asked::Release
    }
}

/// Classifies an answer, whatever script it is of: no value and 0 are a no.
fn answered(answer: Option<&Answer>) -> Answered {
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
