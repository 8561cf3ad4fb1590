//! Detects a plain `DEL` or `PEXPIRE` that has hit the key of another client in a `live` run.
//!
//! Such a command does not compare the *token*, the value that identifies the holder. Its reply
//! shows that it changed a key, and the harness's earlier polls show whose key that was.

use std::ops::Range;
use std::time::Duration;

use super::ForeignWrite;
use crate::history::Answered;
use crate::live::proxy::{Answer, LoggedCommand};
use crate::live::record::Content;
use crate::live::traffic::Traffic;
use crate::live::traffic::intervals::KeyInterval;
use crate::live::traffic::meaning::classify_answer;

/// A client whose token was seen in a key.
struct Ownership {
    owner: usize,
    since: Duration,
}

impl Traffic<'_> {
    /// Describes a command that compares no token, if it has changed the key of another client.
    ///
    /// `intervals` are the states of all keys that polling has found, sorted by start.
    pub(super) fn foreign_plain_command(
        &self,
        logged: &LoggedCommand,
        intervals: &[KeyInterval<'_>],
    ) -> Option<ForeignWrite> {
        let LoggedCommand { client, node, ref command, .. } = *logged;
        // If the key existed, `DEL` and `PEXPIRE` reply with 1, and `GETDEL` with its value.
        let has_changed_key = matches!(logged.answer, Some(Answer::Integer(1) | Answer::Text(_)));
        if self.tokenless_write(command).is_none() || !has_changed_key {
            return None;
        }

        let at = logged.answered?;
        let resource = self.resource_of(command)?;
        let Ownership { owner, since } = self.last_owner(intervals, node, resource, at)?;
        // The client may have set its own key since then, between two polls.
        if owner == client || self.may_have_set_key(client, node, resource, since..at) {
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
    ) -> Option<Ownership> {
        for interval in intervals.iter().rev() {
            let is_same_key = interval.node == node && interval.sighting.key == resource;
            if !is_same_key || interval.during.start >= at {
                continue;
            }

            match self.content(interval.sighting) {
                Some(Content::Key { client, .. }) => {
                    return Some(Ownership { owner: client, since: interval.during.start });
                }
                // The node was barred from voting, or its key was reserved for a waiter or set by
                // a fault. No client can be named as the owner.
                Some(Content::Withheld | Content::Reserved { .. } | Content::Foreign) => {
                    return None;
                }
                // A poll may have seen the deletion before its reply was logged. So skip a missing
                // key, as well as a poll that has revealed no owner (`None`).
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
                && self.token_in_command(&logged.command).is_some()
        })
    }
}
