//! Removes the findings that only duplicate a more basic finding, so that one bug is reported once.
//!
//! Most trials acquire, wait or release as part of their setup, and some wait for the report of a
//! loss. If such a step is broken, each of those trials fails in the same way.

use crate::live::finding::{Blame, Cause, Finding, Problem};

/// The rules that test the steps which other trials use as setup, such as an acquire or a release.
/// Each rule's trial may rely on the rules before it in this list.
const BASIC_RULES: [&str; 5] = ["free", "release", "key", "wait", "renewal-taken"];

/// Removes each finding that only repeats the failure of one of the `BASIC_RULES`. At least one
/// finding of each `Problem` remains, because baselines record which problems a run has.
pub(super) fn remove(findings: &mut Vec<Finding>) {
    for name in BASIC_RULES {
        let broken = findings.iter().find(|found| found.cause == Some(Cause::Rule(name)));
        if let Some(basic) = broken.cloned() {
            findings.retain(|found| !is_echo(found, &basic));
        }
    }
}

fn is_echo(found: &Finding, basic: &Finding) -> bool {
    // Never drop a safety violation as a duplicate: different bugs cause the same few safety
    // problems, and each bug needs its own fix.
    if found.problem.is_unsafe() {
        return false;
    }

    // Only a trial's finding, or a `NoLock` finding of the workload, can be a duplicate. Keep the
    // workload's other findings: they come with a timeline, which shows more than the trial's text.
    let can_repeat =
        matches!(found.cause, Some(Cause::Rule(_))) || found.problem == Problem::NoLock;
    let is_same_symptom =
        can_repeat && found.problem == basic.problem && found.cause != basic.cause;

    let may_decide_run = found.blame == Blame::Violation
        && (basic.blame != Blame::Violation || found.excuse > basic.excuse);
    is_same_symptom && !may_decide_run
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::live::finding::Excuse;

    /// Creates a finding for the rule that `word` names. A trailing `?` makes it a warning, and a
    /// trailing `!` a violation that no stall explains.
    fn found(word: &'static str) -> Finding {
        let excuse = if word.ends_with('!') { Excuse::Never } else { Excuse::ShortStall };
        let found = Finding::new(Problem::NoLock, excuse, Duration::ZERO, None, word.to_owned())
            .caused_by(Cause::Rule(word.trim_matches(['?', '!'])));
        if word.ends_with('?') { found.only_suspected() } else { found }
    }

    #[test]
    fn a_broken_step_is_named_once_but_hides_nothing_graver() {
        for (before, after) in [
            ("key taken wait long-wait? release extend check stale", "release"),
            ("wait? long-wait? wake?", "wait?"),
            ("wait? extend", "wait? extend"),
            ("release wake!", "release wake!"),
            ("extend check", "extend check"),
        ] {
            let mut findings = before.split(' ').map(found).collect();
            remove(&mut findings);
            assert_eq!(Vec::from_iter(findings.iter().map(Finding::story)).join(" "), after);
        }
    }
}
