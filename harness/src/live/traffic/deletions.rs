//! Recognizes the commands that delete a key if it has their token.
//!
//! A client also sends them outside its releases: after a failed extension, or by mistake in place
//! of one. The timeline must not show them as extensions.

use std::collections::HashSet;

use super::Traffic;
use super::tokens::contains;
use crate::live::proxy::Command;
use crate::live::record::{Acquire, End};

/// The arguments of a command, without those that name the lock or have the token.
type Pattern<'a> = Vec<&'a [u8]>;

pub(super) struct Deletions<'a> {
    traffic: &'a Traffic<'a>,
    /// The commands with which the clients' releases have ended.
    of_releases: HashSet<Pattern<'a>>,
}

impl<'a> Deletions<'a> {
    /// Learns from the releases of a run which scripts delete, since a hash does not show it.
    pub(super) fn learn(traffic: &'a Traffic<'a>, acquires: &[Acquire]) -> Self {
        let mut of_releases = HashSet::new();
        for acquire in acquires {
            let End::Granted(hold) = &acquire.end else { continue };
            let (Some(began), Some((ended, true))) = (hold.given_up, hold.released) else {
                continue;
            };

            // Earlier commands may be those of a slow extension.
            let of_client = traffic.log.iter().rev().filter(|it| it.client == acquire.client);
            let mut commands = of_client.filter(|it| (began..=ended).contains(&it.seen));
            of_releases.extend(commands.find_map(|it| pattern_of(traffic, &it.command)));
        }
        Self { traffic, of_releases }
    }

    pub(super) fn contains(&self, command: &'a Command) -> bool {
        let pattern = pattern_of(self.traffic, command);
        only_deletes(command) || pattern.is_some_and(|it| self.of_releases.contains(&it))
    }
}

fn pattern_of<'a>(traffic: &Traffic<'a>, command: &'a Command) -> Option<Pattern<'a>> {
    let key = traffic.keys[traffic.resource_of(command)?].as_bytes();
    let token = traffic.token_in_command(command)?;

    let arguments = command.args().iter().map(Vec::as_slice);
    Some(arguments.filter(|it| *it != token && !contains(it, key)).collect())
}

/// Whether the name of a command, or the text of its script, shows that it can only delete.
fn only_deletes(command: &Command) -> bool {
    if !command.is("EVAL") {
        return command.is("DELEX") || command.is("DELIFEQ");
    }

    let script = command.arg(1).to_uppercase();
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
        let hold =
            Hold { given_up: Some(ms(9)), released: Some((ms(11), true)), ..Hold::default() };
        let end = End::Granted(hold);
        let acquires = [Acquire { client: 0, number: 1, resource: 0, asked: ms(0), end }];

        let passed = |text| LoggedCommand::passed(ms(10), text);
        let log =
            ["EVALSHA b0 1 lock first-token 500", "EVALSHA a0 1 lock first-token"].map(passed);
        let cases = [
            ("EVALSHA a0 1 lock second-token", true),
            ("EVAL call('del',k) 1 lock second-token 500", true),
            ("DELIFEQ lock second-token", true),
            ("EVALSHA b0 1 lock second-token 500", false),
            ("EVALSHA a0 1 lock second-token 500", false),
            ("EVAL call('del',q)call('pexpire',k) 1 lock second-token", false),
        ]
        .map(|(text, deletes)| (passed(text), text, deletes));

        let traffic = Traffic::new(&plan, &keys, (&[], &[]), &log, &acquires, &[]);
        let deletions = Deletions::learn(&traffic, &acquires);
        for (logged, text, deletes) in &cases {
            assert_eq!(deletions.contains(&logged.command), *deletes, "{text}");
        }
    }
}
