//! Reads and updates a baseline.
//!
//! With `--baseline`, only failures that are not in the baseline fail the command.
//! `--write-baseline` updates the file from a `Tally` of what happened. Users edit the file too, so
//! an update keeps their comments. Each line names a scenario, and the failures that are accepted
//! in it:
//!
//! ```text
//! # A comment.
//! node-hung: hangs  # in 5 of 5 runs
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::live::finding::Problem;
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
# Failures that this project accepts, as SCENARIO: FAILURE. With --baseline, redlatch-harness fails
# only for others. Remove a line when you have fixed its cause.
";

/// An entry of a baseline: one failure that is accepted in one scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Accepted {
    pub(crate) scenario: &'static str,
    pub(crate) failure: &'static str,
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

    pub(crate) fn accepts(&self, scenario: &str, failure: &str) -> bool {
        self.entries()
            .any(|entry| entry.scenario == scenario && is_same_failure(entry.failure, failure))
    }

    /// Returns whether `failure` is *critical*. A critical failure that is not in the baseline
    /// fails the command immediately. Any other new failure does so only if reruns fail too.
    ///
    /// A failure or a hang of the user's command is always critical. Broken mutual exclusion is
    /// critical unless the baseline accepts it in some scenario, which makes it a known weakness of
    /// the client.
    pub(crate) fn is_critical(&self, failure: &str) -> bool {
        if [COMMAND_FAILS, COMMAND_HANGS].contains(&failure) {
            return true;
        }

        let is_accepted_anywhere =
            self.entries().any(|entry| is_same_failure(entry.failure, failure));
        EXCLUSION_FAILURES.contains(&failure) && !is_accepted_anywhere
    }

    /// Returns the entries that may no longer be needed: their scenario had a conclusive run, and
    /// their failure never happened.
    pub(crate) fn obsolete_entries(&self, tally: &Tally) -> BTreeSet<Accepted> {
        self.entries().filter(|entry| tally.is_obsolete(*entry)).collect()
    }

    /// Returns the file's new text: drops each line whose entries are all obsolete, and appends the
    /// failures of `tally` that are not accepted yet.
    pub(crate) fn updated(&self, tally: &Tally) -> String {
        let mut text = if self.lines.is_empty() { HEADER.to_owned() } else { String::new() };
        for Line { text: line, entries } in &self.lines {
            let is_obsolete =
                !entries.is_empty() && entries.iter().all(|entry| tally.is_obsolete(*entry));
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

    fn entries(&self) -> impl Iterator<Item = Accepted> {
        self.lines.iter().flat_map(|line| &line.entries).copied()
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
    failures: BTreeMap<&'static str, usize>,
}

impl Tally {
    /// Counts one run.
    pub(crate) fn add(&mut self, scenario: &str, failures: &[&'static str]) {
        let counts = self.by_scenario.entry(scenario.to_owned()).or_default();
        counts.runs += 1;
        for failure in failures {
            *counts.failures.entry(failure).or_default() += 1;
        }
    }

    /// Returns whether the entry's scenario had a conclusive run, and never had that failure.
    fn is_obsolete(&self, entry: Accepted) -> bool {
        let Some(counts) = self.by_scenario.get(entry.scenario) else { return false };

        let inconclusive_runs = counts.failures.get(UNKNOWN).copied().unwrap_or(0);
        let has_happened =
            counts.failures.keys().any(|failure| is_same_failure(failure, entry.failure));
        counts.runs > inconclusive_runs && !has_happened
    }
}

fn is_same_failure(left: &str, right: &str) -> bool {
    let both_break_exclusion =
        EXCLUSION_FAILURES.contains(&left) && EXCLUSION_FAILURES.contains(&right);
    left == right || both_break_exclusion
}

/// Parses `SCENARIO: FAILURE, FAILURE  # comment`.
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

    let headlines = Problem::ALL.iter().map(|problem| problem.headline());
    let failure_names: Vec<_> = headlines.chain([COMMAND_FAILS, COMMAND_HANGS, UNKNOWN]).collect();
    let mut entries = Vec::new();
    for text in failures.trim_end_matches(',').split(',') {
        let failure = find_name("failure", text, &failure_names)?;
        entries.push(Accepted { scenario, failure });
    }
    Ok(entries)
}

/// Finds `text` among `names`, ignoring case and spacing.
fn find_name(what: &str, text: &str, names: &[&'static str]) -> Result<&'static str, String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let name = names.iter().find(|name| name.eq_ignore_ascii_case(&text));
    name.copied()
        .ok_or_else(|| format!("unknown {what} {text:?}; choose from {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_people_have_edited_is_read() {
        let text = "# ours\r\n\r\n  Node-Hung :\thangs,  no   lock # see: the tracker\r\ncalm: two holders";
        let baseline = Baseline::parse(text).expect("a baseline");
        assert!(baseline.accepts("node-hung", "hangs") && baseline.accepts("node-hung", "no lock"));
        assert!(baseline.accepts("calm", "holder without a majority"));
        assert!(!baseline.accepts("calm", "hangs") && !baseline.accepts("flush", "two holders"));
    }

    #[test]
    fn the_baselines_of_releases_accept_their_failures_and_no_others() {
        let released = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/promises/released");
        for commit in ["d5ddf26", "738f3016"] {
            let file = format!("{released}/{commit}/baseline.txt");
            let text = std::fs::read_to_string(file).expect("a record");
            let baseline = Baseline::parse(&text).expect("a baseline");

            assert!(baseline.accepts("calm", "two holders"), "{commit}");
            assert!(baseline.accepts("node-hung", "hangs"), "{commit}");
            assert!(!baseline.accepts("calm", "hangs"), "{commit}");
            assert_eq!(baseline.updated(&Tally::default()), text);
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (line, words) in [
            ("node-hang: hangs", "line 3: unknown scenario \"node-hang\""),
            ("calm: explodes", "line 3: unknown failure \"explodes\""),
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
        tally.add("calm", &["hangs", "unsafe command"]);
        tally.add("calm", &[]);
        tally.add("flush", &[UNKNOWN]);
        assert_eq!(
            baseline.obsolete_entries(&tally),
            [Accepted { scenario: "calm", failure: "no lock" }].into()
        );
        assert_eq!(
            baseline.updated(&tally),
            "# ours\ncalm: hangs # known\nflush: hangs\ncalm: unsafe command  # in 1 of 2 runs\n\
             flush: unknown  # in 1 of 1 runs\n"
        );
    }
}
