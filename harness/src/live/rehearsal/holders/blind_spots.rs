//! Finds the locks for which the harness would have missed a second holder.
//!
//! The harness recognizes a hold only by its token, and has to guess when it ended. In doubt it
//! assumes an early end, which can hide an overlap. So a run without an overlap proves little,
//! unless each holder had its own token and sent it again after the acquire.

use std::collections::{HashMap, HashSet};

use super::{Hold, Holders, Token, names_key};
use crate::live::proxy::{LoggedCommand, Reply};
use crate::live::rehearsal::guess::{Arguments, Role, Scripts, is_script};

const REMEDY: &str = "can delete the next holder's lock. Give each acquire a new token, and \
                      delete the key only if it still has that token.";

/// A reason why the harness may have missed a second holder. The variants are ordered from the most
/// to the least useful explanation, and the first that applies is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::live::rehearsal) enum BlindSpot {
    PlainDelete,
    SameValue,
    ScriptWithoutToken,
    NoRelease,
    Transaction,
    NoToken,
    BriefHolder,
}

impl BlindSpot {
    pub(in crate::live::rehearsal) fn describe(self, key: &str) -> String {
        match self {
            Self::PlainDelete => {
                format!("{key:?} is released by a plain DEL. Such a release {REMEDY}")
            }
            Self::SameValue => format!(
                "{key:?} got the same value more than once. With a constant value, a release {REMEDY}"
            ),
            Self::ScriptWithoutToken => {
                format!(
                    "{key:?} is released by a script that gets no token. Such a release {REMEDY}"
                )
            }
            // Don't append `REMEDY`: a correct holder may send no release after a rejected renewal.
            Self::NoRelease => format!(
                "A holder lost {key:?} and sent no release with its token, so the harness does not \
                 know when its work ended."
            ),
            Self::NoToken => format!("No command contains the value of {key:?} as a token."),
            Self::Transaction => {
                format!("{key:?} is released in a transaction, whose commands lack the token.")
            }
            Self::BriefHolder => format!("A worker may have had {key:?} too briefly to be seen."),
        }
    }
}

impl Holders<'_> {
    /// Returns why an overlap may have gone unnoticed, and the index of the key.
    pub(in crate::live::rehearsal) fn find_blind_spot(
        &self,
        keys: &[String],
        log: &[LoggedCommand],
        majority: usize,
    ) -> Option<(BlindSpot, usize)> {
        let mut scripts = Scripts::default();
        for logged in log {
            scripts.record(&logged.command);
        }

        let mut found = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let is_of_key = |token: &&Token<'_>| token.stored.key_index == index;
            let all = self.holds.iter().map(|hold| &hold.token).chain(&self.tokens_without_hold);
            let granted = all.filter(is_of_key).filter(|token| token.node_count() >= majority);

            let lock = Lock {
                tokens: granted.collect(),
                holds: self.holds.iter().filter(|hold| is_of_key(&&hold.token)).collect(),
                commands: log.iter().filter(|logged| names_key(&logged.command, key)).collect(),
                scripts: &scripts,
                majority,
            };
            found.extend(lock.blind_spot().map(|blind_spot| (blind_spot, index)));
        }
        found.into_iter().min()
    }
}

/// The observations of one key.
struct Lock<'a> {
    /// The values that a majority of the nodes has had.
    tokens: Vec<&'a Token<'a>>,
    holds: Vec<&'a Hold<'a>>,
    commands: Vec<&'a LoggedCommand>,
    scripts: &'a Scripts,
    majority: usize,
}

impl Lock<'_> {
    fn blind_spot(&self) -> Option<BlindSpot> {
        // Take the grants from the log, which also has the acquires that happened between two
        // polls.
        let grants: Vec<_> = self.commands.iter().copied().filter(|it| is_grant(it)).collect();

        // If the key is used with `WATCH`, don't blame the release: the client compares the token
        // itself, so its `DEL` is correct.
        let is_watched = self.commands.iter().any(|it| it.command.is("WATCH"));
        let unless_watched = |it| if is_watched { BlindSpot::Transaction } else { it };

        let is_reused = self.tokens.iter().any(|token| token.is_reused(self.majority));

        if self.is_released_by_plain_delete(&grants) {
            Some(unless_watched(BlindSpot::PlainDelete))
        } else if is_reused || self.repeats_value() {
            Some(BlindSpot::SameValue)
        } else if self.holds.iter().any(|hold| self.may_outlast_next_grant(hold)) {
            let lacks_token = self.commands.iter().any(|it| self.is_script_without_token(it));
            let cause =
                if lacks_token { BlindSpot::ScriptWithoutToken } else { BlindSpot::NoRelease };
            Some(unless_watched(cause))
        } else if self.tokens.iter().any(|token| token.commands.is_empty()) {
            Some(BlindSpot::NoToken)
        } else if self.holds.iter().any(|hold| self.has_rival(hold, &grants)) {
            Some(BlindSpot::BriefHolder)
        } else {
            None
        }
    }

    /// Returns `true` if the lock seems to be released with a plain `DEL` or `UNLINK`. Returns
    /// `false` if any holder has ended its hold with a command that contains its token: a plain
    /// deletion is then more likely a test's cleanup.
    fn is_released_by_plain_delete(&self, grants: &[&LoggedCommand]) -> bool {
        let polled = self.tokens.iter().map(|token| token.first_seen());
        let Some(first) = polled.chain(grants.iter().map(|grant| grant.seen)).min() else {
            return false;
        };

        let is_delete = |logged: &&LoggedCommand| {
            // A deletion that finds no key may be a test's cleanup, after a fault took the lock.
            let has_found_no_key = matches!(logged.reply, Some(Reply::Integer(0)));
            let is_plain = logged.command.is("DEL") || logged.command.is("UNLINK");
            logged.seen >= first && is_plain && !has_found_no_key
        };
        self.commands.iter().any(is_delete) && !self.tokens.iter().any(|it| it.has_known_end())
    }

    /// Returns `true` if `logged` calls a script that deletes keys, and passes it nothing but keys.
    fn is_script_without_token(&self, logged: &LoggedCommand) -> bool {
        let command = &logged.command;
        let removes = is_script(command) && Role::of(command, self.scripts) == Role::Removes;
        removes && Arguments::of(command).values.is_empty()
    }

    /// Returns `true` if a majority of the nodes has granted the lock twice with one value.
    ///
    /// A *repair* must not count as a second grant. In a repair, a holder whose renewal finds its
    /// key missing on a node sets it again with `SET NX`. Over time it may repair every node, but
    /// only a minority after each renewal. So the count of repeated grants for a value restarts at
    /// each script call that contains the value, since that call may be a renewal.
    fn repeats_value(&self) -> bool {
        let mut seen = HashSet::new();
        let mut repeats: Vec<&LoggedCommand> = Vec::new();
        for &logged in &self.commands {
            if is_script(&logged.command) {
                repeats
                    .retain(|grant| !logged.command.args().iter().any(|it| it == value_of(grant)));
            } else if is_grant(logged) && !seen.insert((logged.node, value_of(logged))) {
                repeats.push(logged);
                if self.has_majority(repeats.iter().copied()) {
                    return true;
                }
            }
        }
        false
    }

    /// Returns `true` if the end of `hold` is unknown, and another token appeared before its
    /// expiry. The holder may still have relied on its lock at that time.
    fn may_outlast_next_grant(&self, hold: &Hold<'_>) -> bool {
        let lease = hold.time.start..hold.expiry;
        let is_successor = |token: &&Token<'_>| {
            lease.contains(&token.first_seen()) && !token.includes(&hold.token)
        };
        !hold.token.has_known_end() && self.tokens.iter().any(is_successor)
    }

    /// Returns `true` if a majority of the nodes may have accepted another token during this hold.
    fn has_rival(&self, hold: &Hold<'_>, grants: &[&LoggedCommand]) -> bool {
        let scripts = self.commands.iter().filter(|it| hold.token.is_lost_before_acquire(it));
        let rivals = grants.iter().chain(scripts).filter(|rival| {
            let is_during_hold = rival.replied_at.is_some_and(|at| hold.time.contains(&at));
            is_during_hold && !rival.command.args().iter().any(|it| it == hold.token.argument)
        });
        self.has_majority(rivals.copied())
    }

    /// Returns `true` if `grants` have stored one and the same value on a majority of the nodes.
    fn has_majority<'a>(&self, grants: impl Iterator<Item = &'a LoggedCommand>) -> bool {
        let mut nodes_by_value: HashMap<&[u8], HashSet<usize>> = HashMap::new();
        for grant in grants {
            nodes_by_value.entry(value_of(grant)).or_default().insert(grant.node);
        }
        nodes_by_value.values().any(|nodes| nodes.len() >= self.majority)
    }
}

impl Token<'_> {
    /// Returns `true` if a command shows when the hold ended: the holder has removed its token, or
    /// has sent the token again after losing it on a node.
    fn has_known_end(&self) -> bool {
        let after_loss = self.first_removal_at().and_then(|at| self.last_command_after(at));
        after_loss.is_some() || self.removing_command_at().is_some()
    }

    /// Returns `true` if `logged` may be another acquire of this lock: it calls the same script
    /// that stored this token, on a node that had already lost the token.
    fn is_lost_before_acquire(&self, logged: &LoggedCommand) -> bool {
        let is_eval = logged.command.is("EVAL") || logged.command.is("EVALSHA");
        let is_lost = self.stored.removals.iter().any(|removal| {
            removal.node == logged.node && logged.replied_at >= Some(removal.between.start)
        });

        let script = logged.command.args().get(1);
        let mut acquires = self.commands.iter().take_while(|it| it.seen <= self.first_seen());
        is_eval && is_lost && acquires.any(|it| it.command.args().get(1) == script)
    }
}

/// Returns `true` if a command is a successful `SET NX`. Scripts never count, because their replies
/// could mean anything.
fn is_grant(logged: &LoggedCommand) -> bool {
    let LoggedCommand { command, reply, .. } = logged;
    let has_nx = command.args().iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"NX"));
    (command.is("SET") && has_nx && matches!(reply, Some(Reply::Status(it)) if it == "OK"))
        || (command.is("SETNX") && matches!(reply, Some(Reply::Integer(1))))
}

/// Returns the value in `SET key value`.
fn value_of(grant: &LoggedCommand) -> &[u8] {
    grant.command.args().get(2).map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::BlindSpot::{
        BriefHolder, NoRelease, NoToken, PlainDelete, SameValue, ScriptWithoutToken, Transaction,
    };
    use super::*;
    use crate::live::observe::{Seen, Sighting};

    #[test]
    fn a_lock_whose_second_holder_would_go_unnoticed_is_named() {
        // Steps are 10 ms apart. The text after `>` is what a poll finds, and `LOSE` is a fault.
        // A command replies `OK`, unless `= 0` follows it.
        for (history, expected) in [
            ("SET k a NX > a; LOSE > -", None),
            ("DEL k; SET k a NX > a; LOSE > -", None),
            ("SET k a NX > a; EVAL free 1 k a > -; SET k b NX > b; DEL k > -", None),
            ("SET k a NX > a; LOSE > -; EVAL free 1 k a; SET k b NX > b", None),
            ("SET k a NX > a; LOSE > -; PING; PING; PING; SET k b NX > b", None),
            ("SET k a NX > a; LOSE > -; SET k b NX > b; DEL k > -; DEL k", Some(PlainDelete)),
            ("SET k a NX; DEL k", Some(PlainDelete)),
            ("SET k a NX > a; LOSE > -; GET k; DEL k = 0", None),
            ("SET k a NX > a; GET k; UNLINK k > -", Some(PlainDelete)),
            ("SET k a NX > a; EVAL renew 1 k a; PING; DEL k > -", Some(PlainDelete)),
            ("SET k a NX > a; LOSE > -; SET k a NX > a; EVAL free 1 k a > -", Some(SameValue)),
            ("SET k a NX > a; LOSE; SET k a NX; EVAL free 1 k a > -", Some(SameValue)),
            ("SET k a NX > a; LOSE > -; SET k b NX > b", Some(NoRelease)),
            ("SET k a NX > a; LOSE > -; SET k b NX > b; EVAL free 1 k > -", Some(NoRelease)),
            ("SET k a NX > a; LOSE > -; SET k b NX > b; EVAL del 1 k b > -", Some(NoRelease)),
            ("SET k a NX > a; LOSE > -; SET k b NX > b; EVAL del 1 k", Some(ScriptWithoutToken)),
            ("EVAL take 1 k > a; LOSE > -; EVAL take 1 k > b", Some(NoToken)),
            ("SET k a NX > a; LOSE > -; SET k b NX; EVAL free 1 k a", Some(BriefHolder)),
            ("EVAL take 1 k a > a; LOSE > -; EVAL take 1 k b; EVAL free 1 k a", Some(BriefHolder)),
            ("EVAL take 1 k a > a; LOSE > -; EVAL peek 1 k b; EVAL free 1 k a", None),
            ("SET k a NX > a; WATCH k; GET k; DEL k > -", Some(Transaction)),
        ] {
            let ms = Duration::from_millis;
            let mut log = Vec::new();
            let mut sightings = Vec::new();
            for (step, text) in (1..).zip(history.split("; ")) {
                let at = ms(10 * step);
                let (command, value) = text.split_once(" > ").unwrap_or((text, ""));
                let (command, reply) = match command.strip_suffix(" = 0") {
                    Some(command) => (command, Some(Reply::Integer(0))),
                    None => (command, Some(Reply::Status("OK".to_owned()))),
                };
                log.push(LoggedCommand { reply, ..LoggedCommand::passed(at, command) });

                let seen = match value {
                    "" => continue,
                    "-" => Seen::Nobody,
                    _ => Seen::Value { value: value.into(), remaining: Some(ms(45)) },
                };
                sightings.push(Sighting { node: 0, key: 0, at, until: at, since: at, seen });
            }

            let keys = ["k".to_owned()];
            let holders = Holders::infer(&keys, &sightings, &log, 1, ms(99));
            let found = holders.find_blind_spot(&keys, &log, 1).map(|(blind_spot, _)| blind_spot);
            assert_eq!(found, expected, "{history}");
        }
    }

    #[test]
    fn only_a_lock_that_lacks_tokens_is_told_to_use_them() {
        for blind_spot in [PlainDelete, SameValue, ScriptWithoutToken] {
            assert!(blind_spot.describe("k").contains(REMEDY), "{blind_spot:?}");
        }
        assert!(!NoRelease.describe("k").contains(REMEDY));
    }

    #[test]
    fn a_repair_is_no_second_acquire_but_a_revival_is() {
        // As above, but each step begins with the nodes that it affects, of three.
        let renew = "012 EVAL renew 1 k a";
        let free = "012 EVAL free 1 k a > -";
        for take in ["SET k a NX", "EVAL take 1 k a"] {
            let repair = |node| format!("{node} LOSE > -; {renew}; {node} {take} > a");
            for (history, expected) in [
                (format!("{}; {free}", repair("0")), None),
                (format!("{}; {}; {}; {free}", repair("0"), repair("1"), repair("2")), None),
                // The repair lands after the release.
                (format!("0 LOSE > -; {renew}; {free}; 0 {take} > a"), None),
                (format!("{}; {free}", repair("01")), Some(SameValue)),
                (format!("{}; {free}", repair("012")), Some(SameValue)),
                (format!("0 LOSE > -; {renew}; {}; {free}", repair("1")), Some(SameValue)),
                (format!("{free}; 012 {take} > a; {free}"), Some(SameValue)),
            ] {
                let history = format!("012 {take} > a; {history}");
                let (log, sightings) = on_three_nodes(&history);

                let keys = ["k".to_owned()];
                let holders = Holders::infer(&keys, &sightings, &log, 2, Duration::from_secs(1));
                let found = holders.find_blind_spot(&keys, &log, 2).map(|(it, _)| it);
                assert_eq!(found, expected, "{history}");
                assert_eq!(holders.holds.len(), usize::from(expected.is_none()), "{history}");
            }
        }
    }

    #[test]
    fn a_constant_value_shows_in_the_log_although_the_polls_miss_the_release() {
        let history = "012 SET k a NX > a; 012 EVAL free 1 k a; 012 SET k a NX";
        let (log, sightings) = on_three_nodes(history);

        let keys = ["k".to_owned()];
        let holders = Holders::infer(&keys, &sightings, &log, 2, Duration::from_secs(1));
        assert_eq!(holders.find_blind_spot(&keys, &log, 2), Some((SameValue, 0)));
    }

    fn on_three_nodes(history: &str) -> (Vec<LoggedCommand>, Vec<Sighting>) {
        let ms = Duration::from_millis;
        let mut log = Vec::new();
        let mut sightings = Vec::new();
        for (step, text) in (1..).zip(history.split("; ")) {
            let sent_at = ms(10 * step);
            let (nodes, text) = text.split_once(' ').expect("nodes and a command");
            let (command, value) = text.split_once(" > ").unwrap_or((text, ""));

            for node in nodes.bytes().map(|digit| usize::from(digit - b'0')) {
                let reply = Some(Reply::Status("OK".to_owned()));
                log.push(LoggedCommand { node, reply, ..LoggedCommand::passed(sent_at, command) });

                let seen = match value {
                    "" => continue,
                    "-" => Seen::Nobody,
                    _ => Seen::Value { value: value.into(), remaining: Some(ms(500)) },
                };
                let at = sent_at + ms(1);
                sightings.push(Sighting { node, key: 0, at, until: at, since: sent_at, seen });
            }
        }
        (log, sightings)
    }
}
