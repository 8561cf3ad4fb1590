//! Detects a release script that has deleted the key of another client in a `live` run.
//!
//! The reply of a script does not show what it did. So the harness starts from a *sighting*, a poll
//! that found a key changed, and blames a client only if all of this is true:
//!
//! 1. The key vanished well before its expiry.
//! 2. The node had no fault at the time.
//! 3. Only this client sent commands for the key at the time.
//! 4. It did not own the key, and had begun to release its own lock.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::ForeignWrite;
use crate::live::judge::PIPE;
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::LoggedCommand;
use crate::live::record::{Acquire, Content, End, Record};
use crate::live::traffic::Traffic;
use crate::live::traffic::meaning::tokenless_operation;

/// A key that vanishes this shortly before its computed expiry may still have expired.
///
/// It is the same margin that the checks of a run allow for the delay of a client's pipe.
const EXPIRY_TOLERANCE: Duration = PIPE;

impl Traffic<'_> {
    /// Describes the release script of another client that deleted this key, if nothing else can
    /// explain why the key disappeared.
    pub(super) fn foreign_release_script(
        &self,
        sighting: &Sighting,
        record: &Record,
    ) -> Option<ForeignWrite> {
        let Sighting { node, key: resource, .. } = *sighting;
        let Content::Key { client: owner, .. } = self.content(sighting)? else { return None };

        let removal = self.removal_before_expiry(sighting)?;
        if self.had_fault(node, &removal, record) {
            return None;
        }

        let suspect = self.last_command_of_sole_client(node, resource, &removal)?;
        let client = suspect.client;
        // The module `plain` reports a bare `DEL` or `PEXPIRE`.
        if tokenless_operation(&suspect.command).is_some() {
            return None;
        }
        let is_foreign_release = client != owner && is_releasing(client, suspect.seen, record);

        let description = format!(
            "At {} ms, the release of c{client} ({}) deleted the key of c{owner} for r{resource} on \
             n{node}. It has to compare the token first",
            suspect.seen.as_millis(),
            suspect.command.name()
        );
        is_foreign_release.then_some((suspect.seen, description))
    }

    /// Returns the time between two polls in which this key vanished, unless it may have expired.
    fn removal_before_expiry(&self, sighting: &Sighting) -> Option<RangeInclusive<Duration>> {
        let Sighting { node, key, .. } = *sighting;
        let Seen::Value { remaining, .. } = sighting.seen else { return None };
        let next = self
            .sightings
            .iter()
            .find(|next| next.node == node && next.key == key && next.at > sighting.at)?;
        let has_vanished = next.seen == Seen::Nobody;
        if !has_vanished {
            return None;
        }

        // From the last poll that still found the key to the reply of the first that did not.
        let removal = next.since..=next.until;
        let expiry = remaining.map(|left| sighting.at + left);
        let may_have_expired = expiry.is_some_and(|expiry| expiry <= next.until + EXPIRY_TOLERANCE);
        if may_have_expired { None } else { Some(removal) }
    }

    /// Whether a fault of this node overlaps `time`. The record lists faults in the plan's order.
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
            // The node ran the command between `at` and `answered`.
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
