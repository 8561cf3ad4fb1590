//! The closing lines of a report: each distinct finding once, the worst first.
//!
//! A *finding* is a problem that the judge saw in a run. It has a short *headline*, such as
//! "hangs", and a *story* that says what happened. One bug usually shows in many runs, so findings
//! of the same `Kind` share a line, with the first story as an example:
//!
//! ```text
//! failure   hangs, in: node-hung, two-hung
//!           c0 hung
//! ```

use std::collections::{BTreeMap, BTreeSet};

use redlatch_harness::check::Invariant;
use redlatch_harness::live::adapter::Ability;
use redlatch_harness::live::judge::{Finding, Problem};
use redlatch_harness::live::run::Run;
use redlatch_harness::live::scenario::{Breaks, Scenario};

const KEY_LEFT_ADVICE: &str = "Such a key blocks others until it expires. To fail on this, claim \
                        `cleanup` in the adapter, or use --strict";

/// The findings of all runs.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    by_kind: BTreeMap<Kind, Occurrences>,
}

/// A finding of one run.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) kind: Kind,
    story: Option<String>,
}

/// The key that groups findings into one report line. The field order defines the sort order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind {
    pub(crate) severity: Severity,
    /// The position of `title` among the judge's headlines, which are sorted by gravity.
    rank: usize,
    pub(crate) title: String,
    /// Keeps different bugs with the same title apart. It is not printed.
    cause: Option<String>,
}

/// How serious a finding is, ordered from worst to mildest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Failure,
    /// A failure that the baseline accepts, or that did not repeat.
    Excused,
    /// A problem that the client does not claim to prevent.
    Warning,
    /// A problem that no client with the same abilities can prevent.
    Expected,
    /// The harness could not judge something.
    Untested,
}

#[derive(Debug)]
struct Occurrences {
    /// The description of the first occurrence, if it has one.
    story: Option<String>,
    scenarios: BTreeSet<String>,
}

impl Findings {
    pub(crate) fn add(&mut self, scenario: &str, Entry { kind, story }: Entry) {
        let seen =
            self.by_kind.entry(kind).or_insert(Occurrences { story, scenarios: BTreeSet::new() });
        seen.scenarios.insert(scenario.to_owned());
    }

    /// Returns the line of each finding, and an example of it.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (String, Option<&str>)> {
        self.by_kind.iter().map(|(Kind { severity, title, .. }, seen)| {
            let scenarios = Vec::from_iter(seen.scenarios.iter().cloned()).join(", ");
            (format!("{:<10}{title}, in: {scenarios}", severity.label()), seen.story.as_deref())
        })
    }
}

impl Entry {
    pub(crate) fn new(severity: Severity, title: &str) -> Self {
        let rank = Finding::headlines().iter().position(|(headline, _)| *headline == title);
        let rank = rank.unwrap_or(usize::MAX);
        Self { kind: Kind { severity, rank, title: title.to_owned(), cause: None }, story: None }
    }

    /// Returns the findings of a run, and the checks that it could not make.
    pub(crate) fn all_from_run(run: &Run, is_strict: bool) -> Vec<Self> {
        let mut entries = Vec::new();
        for violation in &run.violations {
            entries.push(Self::from_finding(Severity::Failure, violation));
        }

        for warning in &run.warnings {
            let entry = if is_strict {
                Self::from_finding(Severity::Failure, warning)
            } else if let Some(title) = known_limitation(run, warning) {
                Self::new(Severity::Expected, title)
            } else {
                Self::from_finding(Severity::Warning, warning)
            };
            entries.push(entry);
        }

        entries.extend(skipped_checks(run).map(Self::untested));
        entries
    }

    fn from_finding(severity: Severity, finding: &Finding) -> Self {
        let mut story = without_run_details(&finding.story).to_owned();
        if severity == Severity::Warning && finding.problem == Problem::KeyLeft {
            story = format!("{story}. {KEY_LEFT_ADVICE}");
        }

        let mut entry = Self::new(severity, finding.headline());
        entry.kind.cause = cause(finding);
        entry.story = Some(story);
        entry
    }

    /// Parses a note about a skipped check, of the form `TITLE: REASON` or `TITLE.`.
    fn untested(note: &str) -> Self {
        let (title, story) = match note.split_once(": ") {
            Some((title, reason)) => (title, Some(reason.to_owned())),
            None => (note, None),
        };
        Self { story, ..Self::new(Severity::Untested, title.trim_end_matches('.')) }
    }
}

impl Severity {
    /// Returns the label that starts a finding's line.
    ///
    /// Labels differ from verdicts such as `passed`, so that scripts can count runs by verdict.
    const fn label(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Excused => "excused",
            Self::Warning => "warning",
            Self::Expected => "expected",
            Self::Untested => "untested",
        }
    }
}

/// Returns the broken rule or the mistake in a command, worded the same in every run.
///
/// This keeps different bugs with the same headline apart. `None` if the finding names no cause.
pub(crate) fn cause(finding: &Finding) -> Option<String> {
    // A crashing client fails every rule, so the rule does not identify the bug.
    if finding.problem == Problem::Stuck && finding.invariant == Invariant::Termination {
        return None;
    }

    if let Some(command) = quoted_check_command(&finding.story) {
        return Some(command.to_owned());
    }

    // For an unsafe command or a failed renewal, the first sentence describes the bug itself.
    let sentence = finding.story.split(". ").next()?;
    let is_unsafe_command = finding.invariant == Invariant::LeaseSound;
    let is_failed_renewal = sentence.starts_with("with renewal");
    if !is_unsafe_command && !is_failed_renewal {
        return None;
    }

    // Times and the numbers of clients differ between runs.
    Some(sentence.replace(char::is_numeric, ""))
}

/// Finds the subcommand that repeats a failed check, which a story quotes in backticks.
fn quoted_check_command(story: &str) -> Option<&str> {
    story
        .split('`')
        .find(|part| part.starts_with("adapter check ") || part.starts_with("scripted "))
}

/// Cuts off the list of faults and the client's output, which are specific to one run.
fn without_run_details(story: &str) -> &str {
    let first_line = story.lines().next().unwrap_or_default();
    first_line.split_once(". Faults: ").map_or(first_line, |(description, _faults)| description)
}

/// Returns the run's notes about checks that it could not make.
fn skipped_checks(run: &Run) -> impl Iterator<Item = &str> {
    let notes = run.case.proven.as_deref().unwrap_or_default();
    // The note that the whole run was inconclusive is reported separately.
    notes.lines().filter(|note| !note.starts_with("Unknown: "))
}

/// Returns a title for a warning that any client without fencing or a restart guard would get.
///
/// Returns `None` if the client's missing abilities do not explain the warning.
fn known_limitation(run: &Run, finding: &Finding) -> Option<&'static str> {
    let loses_keys = Scenario::named(&run.plan.scenario)?.breaks != Breaks::Nothing;
    let follows_loss = loses_keys && finding.problem == Problem::Violated;
    if !follows_loss && finding.problem != Problem::LateWrite {
        return None;
    }

    let has_fencing = run.hello.can(Ability::Fence);
    let has_restart_guard = run.hello.can(Ability::Guard);
    match (has_fencing, has_restart_guard) {
        (false, false) => {
            Some("two holders or a late write, for lack of fencing tokens and a restart guard")
        }
        (false, true) => Some("two holders or a late write, for lack of fencing tokens"),
        (true, false) => Some("two holders or a repeated fence, for lack of a restart guard"),
        (true, true) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_distinct_finding_has_one_line_and_the_worst_is_first() {
        use Invariant::{LeaseSound, Mutex, Termination};
        use Problem::{Hung, LossLate, Violated};
        use Severity::{Failure, Warning};

        let mut findings = Findings::default();
        for (scenario, severity, problem, invariant, story) in [
            ("calm", Warning, LossLate, Termination, "`scripted one`"),
            ("calm", Warning, LossLate, Termination, "`scripted two`"),
            ("two-hung", Failure, Hung, Termination, "c0 hung. Faults: n1"),
            ("node-hung", Failure, Hung, Termination, "c1 hung"),
            ("calm", Failure, Violated, LeaseSound, "c0 sent DEL"),
            ("calm", Failure, Violated, LeaseSound, "c1 sent DEL"),
            ("calm", Failure, Violated, LeaseSound, "c1 sent PEXPIRE"),
            ("calm", Failure, Violated, Mutex, "both"),
        ] {
            let story = story.to_owned();
            let finding = Finding { invariant, problem, at: Duration::ZERO, client: None, story };
            findings.add(scenario, Entry::from_finding(severity, &finding));
        }

        let expected = [
            ("failure   two holders, in: calm", "both"),
            ("failure   unsafe command, in: calm", "c0 sent DEL"),
            ("failure   unsafe command, in: calm", "c1 sent PEXPIRE"),
            ("failure   hangs, in: node-hung, two-hung", "c0 hung"),
            ("warning   late loss report, in: calm", "`scripted one`"),
            ("warning   late loss report, in: calm", "`scripted two`"),
        ];
        let expected = expected.map(|(line, story)| (line.to_owned(), Some(story)));
        assert_eq!(Vec::from_iter(findings.lines()), expected);
    }
}
