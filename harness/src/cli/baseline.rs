//! Reads and updates a baseline.
//!
//! With `--baseline`, only failures that are not in the baseline fail the command.
//! `--write-baseline` updates the file from a `Tally` of what happened. Users edit the file too, so
//! an update keeps their comments. Each line names a scenario, and the failures that are accepted
//! in it:
//!
//! ```text
//! # A comment.
//! calm: unsafe command (command DEL)  # in 5 of 5 runs
//! node-hung: hangs
//! ```
//!
//! An entry accepts its failure only with the cause in parentheses. Without one, it accepts any.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};

use crate::live::finding::{Cause, Finding, Problem};
use crate::live::scenario::SCENARIOS;

/// The scenario name that all random plans share.
const RANDOM: &str = "random";
/// The failure name for an inconclusive run.
pub(crate) const UNKNOWN: &str = "unknown";
/// The failure name if the user's command under `rehearse` exits with an error.
pub(crate) const COMMAND_FAILS: &str = "command fails";
/// The failure name if the user's command is stopped at its timeout.
pub(crate) const COMMAND_HANGS: &str = "command hangs";
pub(crate) const TWO_HOLDERS: &str = Problem::TwoHolders.headline();
/// The two failures that mean broken mutual exclusion. They are symptoms of the same bug, so a
/// baseline that accepts one also accepts the other.
///
/// Either symptom can appear in a run: it depends on whether another client tries to acquire while
/// the lock is unprotected.
const EXCLUSION_FAILURES: [&str; 2] = [TWO_HOLDERS, Problem::NoMajority.headline()];

const HEADER: &str = "\
# Failures that this project accepts, as SCENARIO: FAILURE (CAUSE). With --baseline,
# redlatch-harness fails only for others. Remove a line when you have fixed its cause.
";

/// A failure as a baseline names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Failure {
    pub(crate) name: &'static str,
    /// `Some` for each failure that `live` finds. In an entry, `None` stands for any cause.
    cause: Option<String>,
}

impl Failure {
    pub(crate) const fn named(name: &'static str) -> Self {
        Self { name, cause: None }
    }

    pub(crate) fn of(found: &Finding) -> Self {
        let cause = match &found.cause {
            Some(Cause::Rule(name)) => format!("rule {name}"),
            Some(Cause::Command(name)) => format!("command {name}"),
            Some(Cause::SharedToken) => "shared token".to_owned(),
            // These get a cause too, or their entry would accept all rules and commands. The wall
            // clock is only a guess, which can differ between two runs of the same client.
            Some(Cause::WallClock) | None => "workload".to_owned(),
        };
        Self { name: found.problem.headline(), cause: Some(cause) }
    }

    /// Returns whether an entry with this failure accepts `seen`.
    fn covers(&self, seen: &Self) -> bool {
        let has_same_cause = match (&self.cause, &seen.cause) {
            (None, _) => true,
            (Some(accepted), Some(seen)) => accepted.eq_ignore_ascii_case(seen),
            (Some(_), None) => false,
        };
        has_same_cause && is_same_name(self.name, seen.name)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Some(cause) => write!(f, "{} ({cause})", self.name),
            None => f.write_str(self.name),
        }
    }
}

/// Lists the names of `failures`, each once and without its causes.
pub(crate) fn list_names(failures: &[Failure]) -> String {
    let mut names = Vec::new();
    for Failure { name, .. } in failures {
        if !names.contains(name) {
            names.push(*name);
        }
    }
    names.join(", ")
}

/// Lists `failures` with their causes.
pub(crate) fn list_with_causes(failures: &[Failure]) -> String {
    Vec::from_iter(failures.iter().map(Failure::to_string)).join(", ")
}

/// An entry of a baseline: one failure that is accepted in one scenario.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Accepted {
    pub(crate) scenario: &'static str,
    pub(crate) failure: Failure,
}

#[derive(Debug, Default)]
pub(crate) struct Baseline {
    lines: Vec<Line>,
}

#[derive(Debug)]
struct Line {
    /// The line as it was written, including any comment.
    text: String,
    /// Empty for a blank line, or one that has only a comment.
    entries: Vec<Accepted>,
}

impl Baseline {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut lines = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let entries = parse_line(line).map_err(|why| format!("line {}: {why}", index + 1))?;
            lines.push(Line { text: line.to_owned(), entries });
        }
        Ok(Self { lines })
    }

    pub(crate) fn accepts(&self, scenario: &str, failure: &Failure) -> bool {
        self.entries().any(|entry| entry.scenario == scenario && entry.failure.covers(failure))
    }

    /// Returns whether `failure` is *critical*. A critical failure that is not in the baseline
    /// fails the command immediately. Any other new failure does so only if reruns fail too.
    ///
    /// A failure or a hang of the user's command is always critical. Broken mutual exclusion is
    /// critical unless the baseline accepts it in some scenario and for some cause, which makes it
    /// a known weakness of the client.
    pub(crate) fn is_critical(&self, failure: &str) -> bool {
        if [COMMAND_FAILS, COMMAND_HANGS].contains(&failure) {
            return true;
        }

        let is_accepted_anywhere =
            self.entries().any(|entry| is_same_name(entry.failure.name, failure));
        EXCLUSION_FAILURES.contains(&failure) && !is_accepted_anywhere
    }

    /// Returns the entries that may no longer be needed: their scenario had a conclusive run, and
    /// their failure never happened.
    pub(crate) fn obsolete_entries(&self, tally: &Tally) -> BTreeSet<Accepted> {
        self.entries().filter(|entry| tally.is_obsolete(entry)).cloned().collect()
    }

    /// Returns the file's new text: drops each line whose entries are all obsolete, and appends the
    /// failures of `tally` that are not accepted yet.
    pub(crate) fn updated(&self, tally: &Tally) -> String {
        let mut text = if self.lines.is_empty() { HEADER.to_owned() } else { String::new() };
        for Line { text: line, entries } in &self.lines {
            let is_obsolete =
                !entries.is_empty() && entries.iter().all(|entry| tally.is_obsolete(entry));
            if !is_obsolete {
                let _ = writeln!(text, "{line}");
            }
        }

        for (scenario, Counts { runs, failures }) in &tally.by_scenario {
            for (failure, seen) in failures {
                if !self.accepts(scenario, failure) {
                    let _ = writeln!(text, "{scenario}: {failure}  # in {seen} of {runs} runs");
                }
            }
        }
        text
    }

    fn entries(&self) -> impl Iterator<Item = &Accepted> {
        self.lines.iter().flat_map(|line| &line.entries)
    }
}

/// How often each scenario was run, and how often it had each failure.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    by_scenario: BTreeMap<String, Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    runs: usize,
    /// How many of the runs had each failure.
    failures: BTreeMap<Failure, usize>,
}

impl Tally {
    /// Counts one run.
    pub(crate) fn add(&mut self, scenario: &str, failures: &[Failure]) {
        let counts = self.by_scenario.entry(scenario.to_owned()).or_default();
        counts.runs += 1;
        for failure in failures {
            *counts.failures.entry(failure.clone()).or_default() += 1;
        }
    }

    /// Returns whether the entry's scenario had a conclusive run, and never had that failure.
    fn is_obsolete(&self, entry: &Accepted) -> bool {
        let Some(counts) = self.by_scenario.get(entry.scenario) else { return false };

        let inconclusive_runs = counts.failures.get(&Failure::named(UNKNOWN)).copied().unwrap_or(0);
        let has_happened = counts.failures.keys().any(|failure| entry.failure.covers(failure));
        counts.runs > inconclusive_runs && !has_happened
    }
}

fn is_same_name(left: &str, right: &str) -> bool {
    let both_break_exclusion =
        EXCLUSION_FAILURES.contains(&left) && EXCLUSION_FAILURES.contains(&right);
    left == right || both_break_exclusion
}

/// Parses `SCENARIO: FAILURE, FAILURE (CAUSE)  # comment`.
fn parse_line(line: &str) -> Result<Vec<Accepted>, String> {
    let line = line.split('#').next().unwrap_or_default().trim();
    if line.is_empty() {
        return Ok(Vec::new());
    }
    let Some((scenario, failures)) = line.split_once(':') else {
        return Err(format!(
            "expected SCENARIO: FAILURE, as in `node-hung: hangs`, but found {line:?}"
        ));
    };

    let scenario_names: Vec<_> =
        SCENARIOS.iter().map(|scenario| scenario.name).chain([RANDOM]).collect();
    let scenario = find_name("scenario", scenario, &scenario_names)?;

    let mut entries = Vec::new();
    for text in failures.trim_end_matches(',').split(',') {
        entries.push(Accepted { scenario, failure: parse_failure(text)? });
    }
    Ok(entries)
}

/// Parses `FAILURE` or `FAILURE (CAUSE)`. A cause that the harness does not know is no error, so
/// that a baseline outlives a rule. It accepts nothing, and is reported as obsolete.
fn parse_failure(text: &str) -> Result<Failure, String> {
    let with_cause = text.trim_end().strip_suffix(')').and_then(|text| text.split_once('('));
    let (name, cause) = match with_cause {
        Some((name, cause)) => (name, Some(with_single_spaces(cause))),
        None => (text, None),
    };

    let headlines = Problem::ALL.iter().map(|problem| problem.headline());
    let names: Vec<_> = headlines.chain([COMMAND_FAILS, COMMAND_HANGS, UNKNOWN]).collect();
    Ok(Failure { name: find_name("failure", name, &names)?, cause })
}

/// Finds `text` among `names`, ignoring case and spacing.
fn find_name(what: &str, text: &str, names: &[&'static str]) -> Result<&'static str, String> {
    let text = with_single_spaces(text);
    let name = names.iter().find(|name| name.eq_ignore_ascii_case(&text));
    name.copied()
        .ok_or_else(|| format!("unknown {what} {text:?}; choose from {}", names.join(", ")))
}

fn with_single_spaces(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::live::finding::Excuse;

    fn failure(text: &str) -> Failure {
        parse_failure(text).expect(text)
    }

    fn found(problem: Problem, cause: Option<Cause>) -> Failure {
        let mut found = Finding::new(problem, Excuse::Never, Duration::ZERO, None, String::new());
        found.cause = cause;
        Failure::of(&found)
    }

    fn bare(command: &str) -> Failure {
        found(Problem::UnsafeCommand, Some(Cause::Command(command.to_owned())))
    }

    #[test]
    fn a_new_baseline_accepts_only_the_causes_that_it_has_seen() {
        let broken = |rule| found(Problem::NoLock, Some(Cause::Rule(rule)));
        let seen = [bare("DEL"), broken("wait"), found(Problem::TwoHolders, None)];
        let mut tally = Tally::default();
        tally.add("calm", &seen);
        let baseline = Baseline::parse(&Baseline::default().updated(&tally)).expect("a baseline");

        assert!(seen.iter().all(|failure| baseline.accepts("calm", failure)));
        assert!(baseline.accepts("calm", &found(Problem::NoMajority, Some(Cause::WallClock))));
        assert!(baseline.obsolete_entries(&tally).is_empty());
        for new in [
            bare("EXPIRE"),
            broken("release"),
            found(Problem::NoLock, None),
            found(Problem::UnsafeCommand, Some(Cause::SharedToken)),
            found(Problem::TwoHolders, Some(Cause::Rule("taken"))),
        ] {
            assert!(!baseline.accepts("calm", &new), "{new}");
        }
    }

    #[test]
    fn an_update_replaces_a_cause_that_is_gone_and_keeps_an_entry_without_one() {
        let mut tally = Tally::default();
        tally.add("calm", &[bare("EXPIRE")]);
        let updated = |old| Baseline::parse(old).expect(old).updated(&tally);

        assert_eq!(
            updated("calm: unsafe command (command DEL)"),
            "calm: unsafe command (command EXPIRE)  # in 1 of 1 runs\n"
        );
        for kept in ["calm: unsafe command\n", "calm: hangs, Unsafe command( Command  expire )\n"] {
            assert_eq!(updated(kept), kept);
        }
    }

    #[test]
    fn a_file_that_people_have_edited_is_read() {
        let text = "# ours\r\n\r\n  Node-Hung :\thangs,  no   lock # see: the tracker\r\ncalm: two holders";
        let baseline = Baseline::parse(text).expect("a baseline");
        assert!(
            baseline.accepts("node-hung", &failure("hangs"))
                && baseline.accepts("node-hung", &failure("no lock"))
        );
        assert!(baseline.accepts("calm", &failure("holder without a majority")));
        assert!(
            !baseline.accepts("calm", &failure("hangs"))
                && !baseline.accepts("flush", &failure("two holders"))
        );
    }

    #[test]
    fn the_baselines_of_releases_accept_their_failures_and_no_others() {
        let released = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/promises/released");
        for commit in ["d5ddf26", "738f3016"] {
            let file = format!("{released}/{commit}/baseline.txt");
            let text = std::fs::read_to_string(file).expect("a record");
            let baseline = Baseline::parse(&text).expect("a baseline");

            assert!(baseline.accepts("calm", &failure("two holders")), "{commit}");
            assert!(baseline.accepts("node-hung", &failure("hangs")), "{commit}");
            assert!(!baseline.accepts("calm", &failure("hangs")), "{commit}");
            assert_eq!(baseline.updated(&Tally::default()), text);

            // Their entries name no cause, so they accept each.
            for any_cause in [
                bare("DEL"),
                bare("EXPIRE"),
                found(Problem::TwoHolders, None),
                found(Problem::TwoHolders, Some(Cause::Rule("taken"))),
            ] {
                assert!(baseline.accepts("calm", &any_cause), "{commit}: {any_cause}");
            }
        }
    }

    #[test]
    fn a_released_baseline_with_causes_accepts_only_these() {
        let released = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/promises/released");
        let file = format!("{released}/804073c4/baseline.txt");
        let text = std::fs::read_to_string(file).expect("a record");
        let baseline = Baseline::parse(&text).expect("a baseline");
        let broken = |rule| found(Problem::NoMajority, Some(Cause::Rule(rule)));

        for accepted in [bare("DEL"), broken("extend"), found(Problem::TwoHolders, None)] {
            assert!(baseline.accepts("calm", &accepted), "{accepted}");
        }
        for other in [bare("EXPIRE"), broken("taken")] {
            assert!(!baseline.accepts("calm", &other), "{other}");
        }
        assert_eq!(baseline.updated(&Tally::default()), text);
    }

    #[test]
    fn an_error_names_its_line() {
        for (line, words) in [
            ("node-hang: hangs", "line 3: unknown scenario \"node-hang\""),
            ("calm: explodes", "line 3: unknown failure \"explodes\""),
            ("calm: hangs (rule wait", "line 3: unknown failure \"hangs (rule wait\""),
            ("calm", "line 3: expected SCENARIO: FAILURE"),
        ] {
            let error = Baseline::parse(&format!("# ours\n\n{line}")).expect_err(line);
            assert!(error.starts_with(words), "{error}");
        }
    }

    #[test]
    fn an_update_keeps_comments_and_the_scenarios_that_were_not_run() {
        let old = "# ours\ncalm: hangs # known\ncalm: no lock\nflush: hangs\n";
        let baseline = Baseline::parse(old).expect("a baseline");
        let mut tally = Tally::default();
        tally.add("calm", &["hangs", "unsafe command"].map(failure));
        tally.add("calm", &[]);
        tally.add("flush", &[failure(UNKNOWN)]);
        assert_eq!(
            baseline.obsolete_entries(&tally),
            [Accepted { scenario: "calm", failure: failure("no lock") }].into()
        );
        assert_eq!(
            baseline.updated(&tally),
            "# ours\ncalm: hangs # known\nflush: hangs\ncalm: unsafe command  # in 1 of 2 runs\n\
             flush: unknown  # in 1 of 1 runs\n"
        );
    }
}
