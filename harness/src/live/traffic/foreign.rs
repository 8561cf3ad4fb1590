//! Finds the *foreign writes* of a `live` run: commands by which a client changed another client's
//! key.
//!
//! A client has to compare the token before it deletes or extends a key. Otherwise a late command
//! hits the lock of the next holder. The report quotes such a write to explain a finding that
//! follows it. A plain command, such as `DEL`, shows in its reply that it has changed a key. A
//! script does not, so its effect is inferred from the polls.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use super::events::classify_reply;
use super::intervals::KeyInterval;
use super::writes::is_set_nx;
use super::{Keys, Traffic};
use crate::history::ReplyKind;
use crate::live::judge::PIPE;
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::{LoggedCommand, Reply};
use crate::live::record::{Acquire, Content, End, Hold, Record};

/// If a key vanishes at most this long before its computed expiry, it may simply have expired.
///
/// It is the same margin that the checks of a run allow for the delay of a client's pipe.
const EXPIRY_TOLERANCE: Duration = PIPE;

/// The commands with which libraries read a key.
const READS: [&str; 6] = ["GET", "HGET", "EXISTS", "TTL", "PTTL", "WATCH"];

/// When a client deleted or prolonged another client's key, and a description of that write.
type ForeignWrite = (Duration, String);

impl Traffic<'_> {
    /// Returns the changes that a client made to another client's key, in order of time. A change
    /// is left out unless the log and the polls show which client made it.
    pub(in crate::live) fn foreign_writes(&self, record: &Record) -> Vec<ForeignWrite> {
        let intervals = self.key_intervals();

        let mut writes = self.foreign_releases(record);
        for logged in self.log {
            writes.extend(self.foreign_plain_command(logged, &intervals));
        }
        writes.sort_by_key(|(at, _)| *at);
        writes
    }

    /// Describes a command that compares no token, if it has changed the key of another client.
    ///
    /// `intervals` are the states of all keys that polling has found, sorted by start.
    ///
    /// The reply shows that the command changed a key, and the earlier polls show whose key that
    /// was.
    fn foreign_plain_command(
        &self,
        logged: &LoggedCommand,
        intervals: &[KeyInterval<'_>],
    ) -> Option<ForeignWrite> {
        let LoggedCommand { client, node, ref command, .. } = *logged;
        // If the key existed, `DEL` and `PEXPIRE` reply with 1, and `GETDEL` with its value.
        let has_changed_key = matches!(logged.reply, Some(Reply::Integer(1) | Reply::Text(_)));
        if self.tokenless_write(command).is_none() || !has_changed_key {
            return None;
        }

        let at = logged.replied_at?;
        let resource = self.resource_of(command)?;
        let Ownership { owner, since } = self.last_owner(intervals, node, resource, at)?;
        // Don't blame the client if the key may have been its own. It may have set the key after
        // `owner` was seen, without any poll noticing.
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
                // The node was kept from voting, or its key was reserved for a waiter or set by a
                // fault. No client can be named as the owner.
                Some(Content::Withheld | Content::Reserved { .. } | Content::Foreign) => {
                    return None;
                }
                // Keep looking further back. A missing key may be the result of this very command,
                // which a poll can see before the reply is logged. `None` is a poll that revealed
                // no owner.
                Some(Content::Free) | None => {}
            }
        }
        None
    }

    /// Returns `true` if the node accepted a command with a token from this client within `time`.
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
            logged.replied_at.is_some_and(|at| time.contains(&at))
                && classify_reply(logged.reply.as_ref()) == ReplyKind::Accepted
                && self.is_for_resource(logged, resource)
                && self.token_in_command(&logged.command).is_some()
        })
    }

    /// Describes each release that has deleted the key of another client.
    ///
    /// The reply of a script does not show what it did. So the harness starts from a key that is
    /// gone, and blames a client only if all of this is true:
    ///
    /// 1. The key vanished well before its expiry.
    /// 2. The node had no fault at the time.
    /// 3. No command of the key's owner can have deleted it.
    /// 4. This client was releasing its own lock, with a command that can have deleted it.
    fn foreign_releases(&self, record: &Record) -> Vec<ForeignWrite> {
        let seen = (0..self.sightings.len()).filter_map(|index| self.removal_of_seen_key(index));
        let unseen = self.log.iter().filter_map(|logged| self.removal_of_unseen_key(logged));
        seen.chain(unseen).filter_map(|removal| self.blame_release(&removal, record)).collect()
    }

    /// Looks at what happened next to the client's key in `self.sightings[index]`. Returns a
    /// `Removal` if the next sighting of that key shows it gone or replaced.
    fn removal_of_seen_key(&self, index: usize) -> Option<Removal> {
        let (sighting, later) = self.sightings[index..].split_first()?;
        let Sighting { node, key: resource, .. } = *sighting;
        let Seen::Value { remaining, .. } = sighting.seen else { return None };
        let Content::Key { client: owner, .. } = self.content(sighting)? else { return None };

        let mut changes = later.iter().filter(|next| next.node == node && next.key == resource);
        let last_seen = changes.clone().next()?.since;
        // Skip `Unreachable` sightings: on a busy machine, a healthy node can seem unreachable.
        let next = changes.find(|next| next.seen != Seen::Unreachable)?;
        if next.seen == Seen::Withheld || next.seen.value() == sighting.seen.value() {
            return None;
        }

        let expiry = remaining.map(|left| sighting.at + left);
        Some(Removal { node, resource, owner, during: last_seen..=next.until, expiry })
    }

    /// Returns a `Removal` if `set` is a successful `SET NX` whose token no poll ever saw. Its key
    /// must have vanished before the next poll.
    fn removal_of_unseen_key(&self, set: &LoggedCommand) -> Option<Removal> {
        let token = set.command.args().get(2)?.as_slice();
        let is_unseen = self.key_kind == Keys::Owned && !self.stored_values.contains(token);
        if !is_unseen || !has_taken_free_key(set) {
            return None;
        }

        Some(Removal {
            node: set.node,
            resource: self.resource_of(&set.command)?,
            owner: set.client,
            during: set.at?..=self.next_poll(set.node, set.replied_at?)?,
            expiry: Some(set.at? + self.plan.ttl()),
        })
    }

    /// Finds a release by another client that caused `removal`, and describes it. Returns `None` if
    /// there is no such release, or if anything else can explain the removal.
    fn blame_release(&self, removal: &Removal, record: &Record) -> Option<ForeignWrite> {
        let Removal { node, resource, owner, ref during, expiry } = *removal;
        let commands = self.log.iter().filter(|logged| {
            logged.node == node
                && overlaps(logged.at, self.finished_at(logged), during)
                && self.is_for_resource(logged, resource)
        });

        let mut suspect = None;
        let mut gone_at = *during.end();
        for logged in commands {
            // Stop once a client other than the owner has taken the key. The key was free by then,
            // so later commands do not matter.
            if suspect.is_some() && logged.client != owner && has_taken_free_key(logged) {
                gone_at = gone_at.min(logged.replied_at?);
                break;
            }
            if !may_have_deleted(logged) {
                continue;
            }

            let hold = latest_hold(logged, record);
            let is_releasing =
                hold.and_then(|it| it.release_requested_at).is_some_and(|at| at <= logged.seen);
            // Blame nobody if the owner may have deleted the key itself: it is releasing, or it has
            // no hold and may be cleaning up after a failed attempt.
            if logged.client == owner && (is_releasing || hold.is_none()) {
                return None;
            }
            if is_releasing {
                suspect = Some(logged);
            }
        }

        let may_have_expired = expiry.is_some_and(|expiry| expiry <= gone_at + EXPIRY_TOLERANCE);
        if may_have_expired || self.had_fault(node, during, record) {
            return None;
        }

        let LoggedCommand { client, seen, command, .. } = suspect?;
        let description = format!(
            "At {} ms, the release of c{client} ({}) deleted the key of c{owner} for r{resource} on \
             n{node}. It has to compare the token first",
            seen.as_millis(),
            command.name()
        );
        Some((*seen, description))
    }

    /// Returns the time by which the node had run a command, or `None` if there was no reply. For a
    /// command that was queued in a transaction, that is the time of the reply to `EXEC`.
    fn finished_at(&self, logged: &LoggedCommand) -> Option<Duration> {
        if !is_queued(logged) {
            return logged.replied_at;
        }

        let connection = |it: &LoggedCommand| (it.client, it.node, it.connection);
        let mut later = self.log.iter().skip_while(|it| it.seen < logged.seen);
        let end = later.find(|it| connection(it) == connection(logged) && !is_queued(it));
        end.unwrap_or(logged).replied_at
    }

    /// Returns `true` if a fault of this node overlaps `time`. The record lists faults in the
    /// plan's order.
    fn had_fault(&self, node: usize, time: &RangeInclusive<Duration>, record: &Record) -> bool {
        let mut faults = self.plan.faults.iter().zip(&record.faults);
        faults.any(|(planned, actual)| {
            planned.target.is_node(node) && overlaps(actual.began, actual.ended, time)
        })
    }
}

/// A client whose token was seen in a key.
struct Ownership {
    owner: usize,
    since: Duration,
}

/// A client's key that has vanished, or has been replaced.
struct Removal {
    node: usize,
    resource: usize,
    owner: usize,
    /// The interval from when the key last existed to when it was gone.
    during: RangeInclusive<Duration>,
    expiry: Option<Duration>,
}

fn is_queued(logged: &LoggedCommand) -> bool {
    matches!(&logged.reply, Some(Reply::Status(status)) if status == "QUEUED")
}

fn has_taken_free_key(logged: &LoggedCommand) -> bool {
    let is_accepted = classify_reply(logged.reply.as_ref()) == ReplyKind::Accepted;
    is_accepted && !is_queued(logged) && is_set_nx(&logged.command)
}

fn may_have_deleted(logged: &LoggedCommand) -> bool {
    // Nil does not mean a rejection: it is also the reply of a script that returns nothing.
    let is_refused = matches!(logged.reply, Some(Reply::Integer(0) | Reply::Error(_)));
    let is_read = READS.iter().any(|name| logged.command.is(name));
    !is_refused && !is_read && !is_set_nx(&logged.command)
}

/// Returns the hold of the sender's latest acquire, if that had been granted before the command.
fn latest_hold<'a>(logged: &LoggedCommand, record: &'a Record) -> Option<&'a Hold> {
    let mut acquires = record.acquires.iter();
    let latest = acquires.rfind(|it| it.client == logged.client && it.requested_at <= logged.seen);
    let Some(Acquire { end: End::Granted(hold), .. }) = latest else { return None };
    (hold.at <= logged.seen).then_some(hold)
}

/// Returns `true` if the interval from `start` to `end` overlaps `time`. A `start` of `None` means
/// that it never began, and an `end` of `None` that it never ended.
fn overlaps(
    start: Option<Duration>,
    end: Option<Duration>,
    time: &RangeInclusive<Duration>,
) -> bool {
    start.is_some_and(|start| start <= *time.end()) && end.is_none_or(|end| end >= *time.start())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::scenario::{Pace, Scenario, Sizes};

    /// c1 sets its key, c0 releases an old lock, and one more command comes before the next poll.
    /// Each case has the reply to c0's release, that last command (its client, text and reply), the
    /// results of the polls, and the expected number of foreign writes.
    #[test]
    fn a_blind_release_is_named_whatever_the_polls_have_missed() {
        let ms = Duration::from_millis;
        let keys = ["k".to_owned()];
        let sizes = Sizes { nodes: 1, clients: 3, pace: Pace::Quick };
        let plan = Scenario::named("calm").expect("it is in the table").plan(1, sizes);
        let acquires = [0, 1].map(|client| {
            let end = End::Granted(Hold { release_requested_at: Some(ms(30)), ..Hold::default() });
            Acquire { client, number: 1, resource: 0, requested_at: ms(0), end }
        });
        let record = Record { acquires: acquires.into(), ..Record::default() };

        let key =
            |token: &str, left| Seen::Value { value: token.into(), remaining: Some(ms(left)) };
        let held = || key("token-c1", 400);
        let take = "SETNX k token-c2";
        for (reply, next, polls, named) in [
            (1, (2, take, 0), vec![held(), Seen::Nobody], 1),
            (1, (2, take, 1), vec![held(), key("token-c2", 400)], 1),
            (1, (2, take, 0), vec![held(), Seen::Unreachable, Seen::Nobody], 1),
            (1, (2, take, 0), vec![], 1),
            (0, (2, take, 0), vec![held(), Seen::Nobody], 0),
            (1, (2, take, 0), vec![held(), held()], 0),
            (1, (2, take, 0), vec![key("token-c1", 15), Seen::Nobody], 0),
            (1, (1, "EVAL free 1 k token-c1", 1), vec![held(), Seen::Nobody], 0),
        ] {
            let release = (0, "EVAL free 1 k token-c0", reply);
            let commands = [(10, (1, "SET k token-c1 NX", 1)), (30, release), (31, next)];
            let log = commands.map(|(at, (client, text, reply))| LoggedCommand {
                client,
                reply: Some(Reply::Integer(reply)),
                ..LoggedCommand::passed(ms(at), text)
            });
            let mut sightings = Vec::new();
            for (seen, since) in polls.into_iter().zip([0, 20, 40].map(ms)) {
                let at = since + ms(20);
                sightings.push(Sighting { node: 0, key: 0, at, until: at, since, seen });
            }

            let times = [vec![ms(40)]];
            let traffic =
                Traffic::new(&plan, &keys, (&sightings, &times), &log, &record.acquires, &[]);
            assert_eq!(traffic.foreign_writes(&record).len(), named, "{next:?} {sightings:?}");
        }
    }
}
