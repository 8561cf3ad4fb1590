//! Finds the commands by which a client has changed the key of another in a `live` run.
//!
//! A client has to compare the *token*, the unique value in a lock's key, before it deletes or
//! extends the key. Otherwise a late command hits the lock of the next holder. For a plain `DEL` or
//! `PEXPIRE`, the reply shows that a key was changed. What a script did has to be inferred from the
//! *sightings*, the polls that found a key changed.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use super::Traffic;
use super::explain::{classify_answer, tokenless_operation};
use super::intervals::KeyInterval;
use crate::history::Answered;
use crate::live::judge::PIPE;
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::{Answer, LoggedCommand};
use crate::live::record::{Acquire, Content, End, Record};

/// A key that vanishes this shortly before its computed expiry may still have expired.
const EXPIRY_TOLERANCE: Duration = PIPE;

/// When a client deleted or prolonged the key of another, and a sentence about it.
type ForeignWrite = (Duration, String);

impl Traffic<'_> {
    /// Returns all changes that a client made to the key of another.
    pub(in crate::live) fn foreign_writes(&self, record: &Record) -> Vec<ForeignWrite> {
        let intervals = self.key_intervals();

        let mut writes = Vec::new();
        for logged in self.log {
            writes.extend(self.foreign_plain_command(logged, &intervals));
        }
        for interval in &intervals {
            writes.extend(self.foreign_release_script(interval.sighting, record));
        }
        writes
    }

    /// Describes a command that compares no token, if it has changed the key of another client.
    fn foreign_plain_command(
        &self,
        logged: &LoggedCommand,
        intervals: &[KeyInterval<'_>],
    ) -> Option<ForeignWrite> {
        let LoggedCommand { client, node, ref command, .. } = *logged;
        let has_changed_key = logged.answer == Some(Answer::Integer(1));
        if tokenless_operation(command).is_none() || !has_changed_key {
            return None;
        }

        let at = logged.answered?;
        let resource = self.resource_of(command)?;
        let (owner, owned_since) = self.last_owner(intervals, node, resource, at)?;
        // The client may have set its own key since then, between two polls.
        if owner == client || self.may_have_set_key(client, node, resource, owned_since..at) {
            return None;
        }

        let name = command.name();
        let millis = at.as_millis();
        let description = format!(
            "At {millis} ms, a {name} of c{client}, which compares no token, hit the key of \
             c{owner} for r{resource} on n{node}"
        );
        Some((at, description))
    }

    /// Returns the client whose key was the last to be seen before `at`, and when that was.
    fn last_owner(
        &self,
        intervals: &[KeyInterval<'_>],
        node: usize,
        resource: usize,
        at: Duration,
    ) -> Option<(usize, Duration)> {
        for interval in intervals.iter().rev() {
            let is_same_key = interval.node == node && interval.sighting.key == resource;
            if !is_same_key || interval.during.start >= at {
                continue;
            }

            match self.content(interval.sighting) {
                Some(Content::Key { client, .. }) => return Some((client, interval.during.start)),
                Some(Content::Withheld | Content::Reserved { .. } | Content::Foreign) => {
                    return None;
                }
                Some(Content::Free) | None => {}
            }
        }
        None
    }

    /// Whether the node accepted a command with a token from this client within `time`.
    fn may_have_set_key(
        &self,
        client: usize,
        node: usize,
        resource: usize,
        time: Range<Duration>,
    ) -> bool {
        let mut commands =
            self.log.iter().filter(|logged| logged.client == client && logged.node == node);
        commands.any(|logged| {
            logged.answered.is_some_and(|answered| time.contains(&answered))
                && classify_answer(logged.answer.as_ref()) == Answered::Accepted
                && self.is_for_resource(logged, resource)
                && self.token_of(&logged.command).is_some()
        })
    }

    /// Describes the release script of another client that deleted this key, if nothing else can
    /// explain why the key disappeared.
    fn foreign_release_script(&self, sighting: &Sighting, record: &Record) -> Option<ForeignWrite> {
        let Sighting { node, key: resource, .. } = *sighting;
        let Content::Key { client: owner, .. } = self.content(sighting)? else { return None };

        let removal = self.removal_before_expiry(sighting)?;
        if self.had_fault(node, &removal, record) {
            return None;
        }

        let suspect = self.last_command_of_sole_client(node, resource, &removal)?;
        let LoggedCommand { client, seen: sent_at, ref command, .. } = *suspect;
        let is_plain_command = tokenless_operation(command).is_some();
        if client == owner || is_plain_command || !is_releasing(client, sent_at, record) {
            return None;
        }

        let description = format!(
            "At {} ms, the release of c{client} ({}) deleted the key of c{owner} for r{resource} on \
             n{node}. It has to compare the token first",
            sent_at.as_millis(),
            command.name()
        );
        Some((sent_at, description))
    }

    /// Returns the time between two polls in which this key vanished, unless it may have expired.
    fn removal_before_expiry(&self, sighting: &Sighting) -> Option<RangeInclusive<Duration>> {
        let Seen::Value { remaining, .. } = sighting.seen else { return None };
        let next = self.sightings.iter().find(|next| {
            next.node == sighting.node && next.key == sighting.key && next.at > sighting.at
        })?;
        if next.seen != Seen::Nobody {
            return None;
        }

        let may_have_expired =
            remaining.is_some_and(|left| sighting.at + left <= next.until + EXPIRY_TOLERANCE);
        if may_have_expired { None } else { Some(next.since..=next.until) }
    }

    fn had_fault(&self, node: usize, time: &RangeInclusive<Duration>, record: &Record) -> bool {
        let mut faults = self.plan.faults.iter().zip(&record.faults);
        faults.any(|(planned, actual)| {
            planned.target.is_node(node) && overlaps(actual.began, actual.ended, time)
        })
    }

    /// Returns the last command for a key within `time`, if one client has sent all of them.
    fn last_command_of_sole_client(
        &self,
        node: usize,
        resource: usize,
        time: &RangeInclusive<Duration>,
    ) -> Option<&LoggedCommand> {
        let mut commands = self.log.iter().filter(|logged| {
            logged.node == node
                && overlaps(logged.at, logged.answered, time)
                && self.is_for_resource(logged, resource)
        });
        let last = commands.next_back()?;
        if commands.all(|other| other.client == last.client) { Some(last) } else { None }
    }
}

/// Whether the client had begun to release its latest lock at that time.
fn is_releasing(client: usize, at: Duration, record: &Record) -> bool {
    let latest =
        record.acquires.iter().rfind(|acquire| acquire.client == client && acquire.asked <= at);
    let Some(Acquire { end: End::Granted(hold), .. }) = latest else { return false };
    hold.given_up.is_some_and(|release_start| release_start <= at)
}

/// Whether an activity overlaps `time`. `None` means that it never started, or never ended.
fn overlaps(
    start: Option<Duration>,
    end: Option<Duration>,
    time: &RangeInclusive<Duration>,
) -> bool {
    start.is_some_and(|start| start <= *time.end()) && end.is_none_or(|end| end >= *time.start())
}
