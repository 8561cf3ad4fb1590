//! The closing lines of a report: each distinct finding once. Failures come before warnings, and
//! causes before their symptoms.
//!
//! One bug usually shows in many runs, so findings of the same `Kind` share a line. The description
//! (*story*) of the first such finding follows as an example:
//!
//! ```text
//! failure   hangs, in: node-hung, two-hung
//!           c0 hung
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::baseline::Failure;
use crate::live::adapter::Ability;
use crate::live::finding::{Cause, Finding, Problem, Skipped};
use crate::live::run::{Rigor, Run};
use crate::live::scenario::{Breaks, Scenario};

const KEY_LEFT_ADVICE: &str = "Such a key blocks others until it expires. To fail on this, declare \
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
    /// The finding's name in a baseline. `None` if the entry has only a title.
    pub(crate) failure: Option<Failure>,
    story: Option<String>,
}

/// The key that groups findings into one report line. The field order defines the sort order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind {
    pub(crate) severity: Severity,
    is_symptom: bool,
    /// The position of `title` among the judge's headlines, which are sorted by severity.
    rank: usize,
    /// The finding's headline, or a sentence about a known limitation or a skipped check.
    pub(crate) title: String,
    /// Keeps different bugs with the same title apart. It is not printed.
    cause: Option<Cause>,
}

/// How serious a finding is, ordered from worst to mildest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Failure,
    /// A failure that the project's baseline file accepts, or that did not repeat.
    Excused,
    /// A problem that the client does not claim to prevent.
    Warning,
    /// A known limitation. The client lacks an ability, such as fencing, and any client without
    /// that ability has the same problem.
    Expected,
    /// A check that a run could not make, or a run that was inconclusive.
    Untested,
}

#[derive(Debug)]
struct Occurrences {
    /// The description of the first occurrence, if it has one.
    story: Option<String>,
    scenarios: BTreeSet<String>,
}

impl Findings {
    /// Records that a finding occurred in `scenario`. Only the first story of each kind is kept.
    pub(crate) fn add(&mut self, scenario: &str, Entry { kind, story, .. }: Entry) {
        let seen =
            self.by_kind.entry(kind).or_insert(Occurrences { story, scenarios: BTreeSet::new() });
        seen.scenarios.insert(scenario.to_owned());
    }

    /// Returns the report line for each kind of finding, with the story of its first occurrence, if
    /// it has one.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (String, Option<&str>)> {
        self.by_kind.iter().map(|(Kind { severity, title, .. }, seen)| {
            let scenarios = Vec::from_iter(seen.scenarios.iter().cloned()).join(", ");
            (format!("{:<10}{title}, in: {scenarios}", severity.label()), seen.story.as_deref())
        })
    }
}

impl Entry {
    /// Creates an entry that has only a title, and no story.
    pub(crate) fn new(severity: Severity, title: &str) -> Self {
        let rank = Problem::rank_of(title);
        let kind = Kind { severity, is_symptom: true, rank, title: title.to_owned(), cause: None };
        Self { kind, failure: None, story: None }
    }

    /// Returns the findings of a run, and the checks that it could not make.
    pub(crate) fn all_from_run(run: &Run, rigor: Rigor) -> Vec<Self> {
        let mut entries = Vec::new();
        for violation in run.violations() {
            entries.push(Self::from_finding(Severity::Failure, violation));
        }

        for warning in run.warnings() {
            let entry = if rigor == Rigor::Strict {
                Self::from_finding(Severity::Failure, warning)
            } else if let Some(title) = known_limitation(run, warning) {
                Self::new(Severity::Expected, title)
            } else {
                Self::from_finding(Severity::Warning, warning)
            };
            entries.push(entry);
        }

        for Skipped { title, reason } in run.skipped() {
            entries.push(Self { story: reason, ..Self::new(Severity::Untested, &title) });
        }
        entries
    }

    fn from_finding(severity: Severity, found: &Finding) -> Self {
        let mut story = found.summary();
        if severity == Severity::Warning && found.problem == Problem::KeyLeft {
            story = format!("{story}. {KEY_LEFT_ADVICE}");
        }

        let mut entry = Self::new(severity, found.problem.headline());
        entry.kind.cause.clone_from(&found.cause);
        entry.kind.is_symptom = found.is_symptom();
        entry.failure = Some(Failure::of(found));
        entry.story = Some(story);
        entry
    }
}

impl Severity {
    /// Returns the label that starts a finding's line.
    ///
    /// The labels differ from the verdicts, such as `passed`. A script may count runs by searching
    /// the output for a verdict, and must not match these lines.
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

/// If a warning is a known limitation of the client, returns the title under which to list it.
/// Returns `None` for any other warning.
///
/// A known limitation is a problem that follows from a missing ability. Without fencing tokens,
/// nothing stops the late write of a former holder. Without a restart guard, a node that has lost
/// its keys can vote for a second holder.
fn known_limitation(run: &Run, found: &Finding) -> Option<&'static str> {
    let scenario = Scenario::named(&run.plan.scenario)?;
    // Two holders fail such a run, so they must not be listed as expected too.
    if run.plan.survivable_restart().is_some() {
        return None;
    }

    let nodes_lose_keys = scenario.breaks != Breaks::Nothing;
    let breaks_safety = found.problem.is_unsafe();
    let is_due_to_lost_keys = nodes_lose_keys && breaks_safety;
    let is_late_write = found.problem == Problem::LateWrite;
    if !is_due_to_lost_keys && !is_late_write {
        return None;
    }

    let claims = &run.hello;
    let has_fencing = claims.can(Ability::Fence);
    let has_restart_guard = claims.can(Ability::Guard) && !run.plan.is_unguarded;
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

    use crate::live::finding::Excuse;

    use super::*;

    #[test]
    fn each_distinct_finding_has_one_line_and_causes_come_before_symptoms() {
        use Problem::{Hang, LossLate, TwoHolders, UnsafeCommand};
        use Severity::{Failure, Warning};

        let sent = |name: &str| Some(Cause::Command(name.to_owned()));
        let mut findings = Findings::default();
        for (scenario, severity, problem, cause, story) in [
            ("calm", Warning, LossLate, Some(Cause::Rule("one")), "`scripted one`"),
            ("calm", Warning, LossLate, Some(Cause::Rule("two")), "`scripted two`"),
            ("two-hung", Failure, Hang, None, "c0 hung\nits output"),
            ("node-hung", Failure, Hang, None, "c1 hung"),
            ("calm", Failure, UnsafeCommand, sent("DEL"), "c0 sent DEL"),
            ("calm", Failure, UnsafeCommand, sent("DEL"), "c1 sent DEL"),
            ("calm", Failure, UnsafeCommand, sent("PEXPIRE"), "c1 sent PEXPIRE"),
            ("calm", Failure, TwoHolders, None, "both"),
        ] {
            let mut found =
                Finding::new(problem, Excuse::Never, Duration::ZERO, None, story.to_owned());
            found.cause = cause;
            findings.add(scenario, Entry::from_finding(severity, &found));
        }

        let expected = [
            ("failure   unsafe command, in: calm", "c0 sent DEL"),
            ("failure   unsafe command, in: calm", "c1 sent PEXPIRE"),
            ("failure   two holders, in: calm", "both"),
            ("failure   hangs, in: node-hung, two-hung", "c0 hung"),
            ("warning   late loss report, in: calm", "`scripted one`"),
            ("warning   late loss report, in: calm", "`scripted two`"),
        ];
        let expected = expected.map(|(line, story)| (line.to_owned(), Some(story)));
        assert_eq!(Vec::from_iter(findings.lines()), expected);
    }
}
