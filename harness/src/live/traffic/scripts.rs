//! Analyzes the clients' scripts enough to label their calls in the timeline.
//!
//! It is not enough to know which operation the harness had requested at the time. A client also
//! deletes keys outside its releases: after a failed extension, or by mistake in place of an
//! extension. And it may retry an acquire with the same token.

use std::collections::{HashMap, HashSet};

use super::Traffic;
use super::tokens::contains;
use crate::live::proxy::Command;
use crate::live::record::{Acquire, End};

/// The arguments of a command, without the token and any argument that contains the lock's key. Two
/// calls of the same kind have the same pattern, even for different locks.
type Pattern<'a> = Vec<&'a [u8]>;

pub(super) struct Scripts<'a> {
    traffic: &'a Traffic<'a>,
    /// The script sources that the clients have sent, by SHA.
    sources: HashMap<Vec<u8>, &'a [u8]>,
    /// The patterns of the commands with which the clients release locks. Each comes from the last
    /// command of a release that the client confirmed.
    of_releases: HashSet<Pattern<'a>>,
}

impl<'a> Scripts<'a> {
    pub(super) fn learn(traffic: &'a Traffic<'a>, acquires: &[Acquire]) -> Self {
        let sent = traffic.log.iter().filter_map(|logged| sent_source(&logged.command));
        let hashed = |source| (sha1_smol::Sha1::from(source).hexdigest().into_bytes(), source);
        let sources = HashSet::<_>::from_iter(sent).into_iter().map(hashed).collect();

        let mut scripts = Self { traffic, sources, of_releases: HashSet::new() };
        scripts.of_releases = acquires.iter().filter_map(|it| scripts.release_of(it)).collect();
        scripts
    }

    /// Returns `true` if `command` is a deletion: `DELEX` or `DELIFEQ`, a script that can only
    /// delete, or a command with the pattern of a known release.
    pub(super) fn deletes(&self, command: &'a Command) -> bool {
        let is_release = self.pattern_of(command).is_some_and(|it| self.of_releases.contains(&it));
        let is_by_name = command.is("DELEX") || command.is("DELIFEQ");
        is_release || is_by_name || self.script_of(command).is_some_and(only_deletes)
    }

    /// Returns `true` if two commands have the same `Pattern`. `EVAL` with a script's source
    /// matches `EVALSHA` with its hash.
    pub(super) fn is_same_call(&self, one: &'a Command, other: &'a Command) -> bool {
        self.pattern_of(one) == self.pattern_of(other)
    }

    fn release_of(&self, acquire: &Acquire) -> Option<Pattern<'a>> {
        let End::Granted(hold) = &acquire.end else { return None };
        let (Some(began), Some((ended, true))) = (hold.release_requested_at, hold.released) else {
            return None;
        };

        // Take the last command that the client sent during the release, because earlier commands
        // may belong to a slow extension.
        let of_client = self.traffic.log.iter().rev().filter(|it| it.client == acquire.client);
        let mut commands = of_client.filter(|it| (began..=ended).contains(&it.seen));
        commands.find_map(|it| self.pattern_of(&it.command))
    }

    fn pattern_of(&self, command: &'a Command) -> Option<Pattern<'a>> {
        let key = self.traffic.keys[self.traffic.resource_of(command)?].as_bytes();
        let token = self.traffic.token_in_command(command)?;

        let mut pattern: Pattern<'a> = command.args().iter().map(Vec::as_slice).collect();
        if let Some(script) = self.script_of(command) {
            pattern.splice(..2, [script]);
        }
        pattern.retain(|argument| *argument != token && !contains(argument, key));
        Some(pattern)
    }

    /// Returns the source of the script that a command runs, if that is known.
    fn script_of(&self, command: &'a Command) -> Option<&'a [u8]> {
        let first = command.args().get(1)?;
        match &*command.name() {
            "EVAL" => Some(first),
            "EVALSHA" => self.sources.get(first).copied(),
            _ => None,
        }
    }
}

fn sent_source(command: &Command) -> Option<&[u8]> {
    let index = match &*command.name() {
        "EVAL" => 1,
        "SCRIPT" if command.arg(1).eq_ignore_ascii_case("LOAD") => 2,
        _ => return None,
    };
    command.args().get(index).map(Vec::as_slice)
}

fn only_deletes(script: &[u8]) -> bool {
    let script = String::from_utf8_lossy(script).to_uppercase();
    let mut words = script.split(|it: char| !it.is_ascii_alphabetic());
    let may_prolong = script.contains("EXPIRE") || script.contains("SET");
    !may_prolong && words.any(|word| word == "DEL" || word == "UNLINK")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::live::proxy::LoggedCommand;
    use crate::live::record::Hold;
    use crate::live::scenario::{Pace, SCENARIOS, Sizes};

    #[test]
    fn a_deletion_is_known_by_its_text_or_from_a_release() {
        let ms = Duration::from_millis;
        let keys = ["lock".to_owned()];
        let plan = SCENARIOS[0].plan(1, Sizes { nodes: 1, clients: 2, pace: Pace::Quick });
        let hold = Hold {
            release_requested_at: Some(ms(9)),
            released: Some((ms(11), true)),
            ..Hold::default()
        };
        let end = End::Granted(hold);
        let acquires = [Acquire { client: 0, number: 1, resource: 0, requested_at: ms(0), end }];

        let passed = |text| LoggedCommand::passed(ms(10), text);
        let log = [
            "SCRIPT LOAD call('del',k)",
            "EVALSHA b0 1 lock first-token 500",
            "EVALSHA a0 1 lock first-token",
        ]
        .map(passed);
        let hash = sha1_smol::Sha1::from("call('del',k)").hexdigest();
        let by_hash = format!("EVALSHA {hash} 1 lock second-token 500");
        let cases = [
            ("EVALSHA a0 1 lock second-token", true),
            ("EVAL call('del',k) 1 lock second-token 500", true),
            (&by_hash, true),
            ("DELIFEQ lock second-token", true),
            ("EVALSHA b0 1 lock second-token 500", false),
            ("EVALSHA a0 1 lock second-token 500", false),
            ("EVAL call('del',q)call('pexpire',k) 1 lock second-token", false),
        ]
        .map(|(text, deletes)| (passed(text), text, deletes));

        let traffic = Traffic::new(&plan, &keys, (&[], &[]), &log, &acquires, &[]);
        let scripts = Scripts::learn(&traffic, &acquires);
        for (logged, text, deletes) in &cases {
            assert_eq!(scripts.deletes(&logged.command), *deletes, "{text}");
        }
        assert!(scripts.is_same_call(&cases[1].0.command, &cases[2].0.command));
    }
}
