//! Decides which client owns each lock key that was seen in a `live` run.
//!
//! Most libraries store a unique token in the key, so its owner is the client that sent this token.
//! Other libraries store a counter or a constant. The harness detects that, and then skips the
//! checks that need to know the owner.

use std::collections::HashSet;

use super::Traffic;
use super::token_uses::TokenUse;
use super::tokens::MIN_TOKEN_BYTES;
use crate::live::adapter::{Ability, Hello};
use crate::live::finding::Skipped;
use crate::live::inject::FOREIGN_VALUE;
use crate::live::observe::{Seen, Sighting};
use crate::live::record::Content;

/// How much the observed keys reveal about the holders of locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::live) enum Keys {
    /// The keys hold tokens that only their owners send.
    #[default]
    Owned,
    /// The keys hold a counter or a constant, which shows that a lock is held, but not by whom.
    Anonymous,
    /// No key was seen. The client stores its locks elsewhere, so a missing key means nothing.
    Absent,
}

impl Keys {
    /// Returns a note on the checks that are impossible with such keys, if there are any. It names
    /// only the checks that apply to this client.
    pub(in crate::live) fn skipped(self, hello: &Hello) -> Option<Skipped> {
        let if_offered = |ability, text| if hello.can(ability) { text } else { "" };
        let false_losses = if_offered(Ability::LostEvent, "false loss reports, ");

        match self {
            Self::Owned => None,
            Self::Anonymous => {
                let extensions = if_offered(Ability::Extend, "late extensions, ");
                let reason = format!(
                    "the keys have no token that only their owner sends, but perhaps a counter or \
                     a constant. Not judged: keys left behind, a holder that relies on another's \
                     key, {extensions}{false_losses}and the last milliseconds of a validity."
                );
                Some(Skipped::new("The owners of keys are unknown", &reason))
            }
            Self::Absent => {
                let extensions = if_offered(Ability::Extend, "extensions, ");
                let guard = if_offered(
                    Ability::Guard,
                    "With `guard`, the key is seen only with Redlatch's restart guard. ",
                );
                let reason = format!(
                    "if it has one, name it as `key` in the reply to init or acquire, and use \
                     database 0. {guard}Not judged: tokens, ttls, keys left behind, \
                     {extensions}{false_losses}and a holder without a majority."
                );
                Some(Skipped::new("No node had the lock's key", &reason))
            }
        }
    }
}

impl Traffic<'_> {
    /// Decides whether the run's keys identify their owners. If most sightings have no known owner,
    /// the result is `Keys::Anonymous`: the few that match a token may do so by chance.
    pub(super) fn classify_keys(&self) -> Keys {
        let mut owned = 0;
        let mut anonymous = 0;
        for sighting in self.sightings {
            let Some(value) = sighting.seen.value() else { continue };
            if is_set_by_harness(value) {
                continue;
            }

            if self.waiter_of(value).is_some() || self.owner_of(sighting).is_some() {
                owned += 1;
            } else {
                anonymous += 1;
            }
        }

        match (owned, anonymous) {
            // Keys were set, but expired before any poll saw them, which is a bug of the client.
            // Return `Owned`, because `Absent` would disable the checks that find this bug.
            (0, 0) if self.has_set_any_key() => Keys::Owned,
            (0, 0) => Keys::Absent,
            _ if anonymous > owned => Keys::Anonymous,
            _ => Keys::Owned,
        }
    }

    /// Returns `true` if any client has sent `SET` for the key of a lock in database 0, which the
    /// polls read.
    fn has_set_any_key(&self) -> bool {
        let mut in_other_database = HashSet::new();
        for logged in self.log {
            let connection = (logged.client, logged.node, logged.connection);
            let argument = logged.command.arg(1);
            let is_polled = !in_other_database.contains(&connection);
            match &*logged.command.name() {
                "SELECT" if argument == "0" => {
                    in_other_database.remove(&connection);
                }
                "SELECT" => {
                    in_other_database.insert(connection);
                }
                "SET" if is_polled && self.keys.iter().any(|key| *key == argument) => return true,
                _ => {}
            }
        }
        false
    }

    /// Interprets a sighting. Returns `None` if the node was unreachable or the owner is unknown.
    pub(super) fn content(&self, sighting: &Sighting) -> Option<Content> {
        let value = match &sighting.seen {
            Seen::Nobody => return Some(Content::Free),
            // After a restart, Redlatch may keep a node from voting, whatever its keys hold.
            Seen::Withheld => return Some(Content::Withheld),
            Seen::Unreachable => return None,
            Seen::Value { value, .. } => value.as_slice(),
        };

        // Redlatch reserves a released key for the next waiter.
        if let Some(waiter) = self.waiter_of(value) {
            return Some(Content::Reserved { client: waiter.client });
        }
        // Name an owner only for `Keys::Owned`. Among anonymous keys, a value matches a token only
        // by chance.
        if self.key_kind == Keys::Owned
            && let Some(TokenUse { client, acquire, last_run, .. }) = self.owner_of(sighting)
        {
            // `last` is when a node last ran a command with this token. If none has, use zero, the
            // start of the run.
            return Some(Content::Key { client, acquire, last: last_run.unwrap_or_default() });
        }
        if is_set_by_harness(value) {
            return Some(Content::Foreign);
        }

        // The key may belong to any client, so no client is blamed for it.
        None
    }

    /// Returns the acquire that set this key, or `None` if its value does not identify one.
    fn owner_of(&self, sighting: &Sighting) -> Option<TokenUse> {
        let token = self.token_in_value(sighting.seen.value()?)?;
        let owner = self.token_use_at(token, sighting.key, sighting.until)?;

        // A short number identifies no owner: in a command, it may just as well be a ttl or a flag.
        let is_number = token.len() < MIN_TOKEN_BYTES && token.iter().all(u8::is_ascii_digit);
        // A value that several clients send identifies none of them.
        let mut uses = self.token_uses.get(token)?.iter();
        let is_shared =
            uses.any(|other| other.resource == owner.resource && other.client != owner.client);

        if is_number || is_shared { None } else { Some(owner) }
    }
}

/// Returns `true` if this is the value with which a fault occupies a key, to emulate another
/// application.
fn is_set_by_harness(value: &[u8]) -> bool {
    value == FOREIGN_VALUE.as_bytes()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::live::proxy::LoggedCommand;
    use crate::live::record::{Acquire, End};
    use crate::live::scenario::{Pace, Scenario, Sizes};

    #[test]
    fn a_key_that_no_poll_has_seen_is_judged_only_if_it_was_set_where_they_look() {
        let names = ["k".to_owned()];
        let sizes = Sizes { nodes: 1, clients: 2, pace: Pace::Quick };
        let plan = Scenario::named("calm").expect("it is in the table").plan(1, sizes);

        for (commands, keys) in [
            ("SET k t NX", Keys::Owned),
            ("SELECT 1,SELECT 0,SET k t NX", Keys::Owned),
            ("select 1,SET k t NX", Keys::Absent),
            ("SET prefix:k t NX", Keys::Absent),
        ] {
            let log: Vec<_> =
                commands.split(',').map(|it| LoggedCommand::passed(Duration::ZERO, it)).collect();
            let traffic = Traffic::new(&plan, &names, (&[], &[]), &log, &[], &[]);
            assert_eq!(traffic.key_kind, keys, "{commands}");
        }
    }

    /// Two clients hold a lock in turn. `$` in their command stands for the value of their key.
    #[test]
    fn only_a_token_of_one_client_names_an_owner_and_only_a_shared_one_is_a_mistake() {
        let ms = Duration::from_millis;
        let names = ["k".to_owned()];
        let sizes = Sizes { nodes: 1, clients: 2, pace: Pace::Quick };
        let plan = Scenario::named("calm").expect("it is in the table").plan(1, sizes);

        for (command, values, keys, mistakes) in [
            ("SET k $ NX", &["the-first", "the-second"][..], Keys::Owned, 0),
            ("SET k $ NX", &["abc", "xyz"], Keys::Owned, 0),
            ("EVAL script 1 k 500", &["1", "2"], Keys::Anonymous, 0),
            ("EVAL script 1 k 500", &["500", "501"], Keys::Anonymous, 0),
            ("EVAL script 1 k 500", &["1", "1"], Keys::Anonymous, 0),
            ("FCALL take 1 k 500", &["1", "1"], Keys::Anonymous, 0),
            ("SET k $ NX", &["1", "1"], Keys::Anonymous, 1),
            ("SET k $ NX", &["constant", "constant"], Keys::Anonymous, 1),
            ("PING", &[FOREIGN_VALUE], Keys::Absent, 0),
        ] {
            let mut acquires = Vec::new();
            let mut log = Vec::new();
            let mut seen = Vec::new();
            for (client, value) in values.iter().enumerate() {
                let requested_at = ms(100 * client as u64);
                let end = End::Hung(requested_at);
                acquires.push(Acquire { client, number: 1, resource: 0, requested_at, end });

                let sent = LoggedCommand::passed(requested_at, &command.replace('$', value));
                log.push(LoggedCommand { client, ..sent });

                let key = Seen::Value { value: Vec::from(*value), remaining: None };
                for (at, it) in
                    [(requested_at + ms(10), key), (requested_at + ms(50), Seen::Nobody)]
                {
                    seen.push(Sighting { node: 0, key: 0, at, until: at, since: at, seen: it });
                }
            }

            let poll_times = [seen.iter().map(|it| it.at).collect()];
            let traffic = Traffic::new(&plan, &names, (&seen, &poll_times), &log, &acquires, &[]);
            let kept = traffic.certain_intervals();
            let has_owner = kept.iter().any(|it| matches!(it.content, Content::Key { .. }));

            let found = (traffic.key_kind, traffic.mistakes(&[]).len(), has_owner, kept.is_empty());
            let expected = (keys, mistakes, keys == Keys::Owned, keys == Keys::Absent);
            assert_eq!(found, expected, "{command} with {values:?}");
        }
    }
}
