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

pub(crate) mod text;

use std::collections::{BTreeMap, BTreeSet};

use redlatch_harness::live::adapter::Ability;
use redlatch_harness::live::judge::{Finding, Problem};
use redlatch_harness::live::run::Run;
use redlatch_harness::live::scenario::{Breaks, Scenario};

use self::text::SkippedCheck;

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
    /// The finding's headline, or a sentence about a known limitation or a skipped check.
    pub(crate) title: String,
    /// Keeps different bugs with the same title apart. It is not printed.
    cause: Option<String>,
}

/// How serious a finding is, ordered from worst to mildest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Failure,
    /// A failure that the project's baseline file accepts, or that did not repeat.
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
    /// Notes that a finding occurred in `scenario`. Only the first story of each kind is kept.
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
    /// Creates an entry that has only a title, and no story.
    pub(crate) fn new(severity: Severity, title: &str) -> Self {
        let rank = Finding::headlines().iter().position(|(headline, _)| *headline == title);
        // Other titles, such as those of skipped checks, sort last.
        let rank = rank.unwrap_or(usize::MAX);
        Self { kind: Kind { severity, rank, title: title.to_owned(), cause: None }, story: None }
    }

    /// Returns the findings of a run, and the checks that it could not make.
    ///
    /// A run's *violations* are the findings that its client claims to prevent. All others are
    /// *warnings*, which fail only with `--strict`.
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

        entries.extend(text::skipped_checks(run).map(Self::from_skipped_check));
        entries
    }

    fn from_finding(severity: Severity, finding: &Finding) -> Self {
        let mut story = text::without_run_details(&finding.story).to_owned();
        if severity == Severity::Warning && finding.problem == Problem::KeyLeft {
            story = format!("{story}. {KEY_LEFT_ADVICE}");
        }

        let mut entry = Self::new(severity, finding.headline());
        entry.kind.cause = text::cause(finding);
        entry.story = Some(story);
        entry
    }

    fn from_skipped_check(check: SkippedCheck<'_>) -> Self {
        let story = check.reason.map(str::to_owned);
        Self { story, ..Self::new(Severity::Untested, check.title) }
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

/// Returns a title for a warning that any client without fencing or a restart guard would get.
///
/// Fencing tokens stop the late write of a former holder. A restart guard keeps a node that has
/// lost its keys from voting.
///
/// Returns `None` if the client's missing abilities do not explain the warning.
fn known_limitation(run: &Run, finding: &Finding) -> Option<&'static str> {
    let scenario = Scenario::named(&run.plan.scenario)?;
    let nodes_lose_keys = scenario.breaks != Breaks::Nothing;
    let breaks_safety = finding.problem == Problem::Violated;
    let is_due_to_lost_keys = nodes_lose_keys && breaks_safety;
    let is_late_write = finding.problem == Problem::LateWrite;
    if !is_due_to_lost_keys && !is_late_write {
        return None;
    }

    let claims = &run.hello;
    let has_fencing = claims.can(Ability::Fence);
    let has_restart_guard = claims.can(Ability::Guard);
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

    use redlatch_harness::check::Invariant;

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
