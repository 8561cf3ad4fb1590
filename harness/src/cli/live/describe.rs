//! Turns the findings of one `live` run into a verdict and lines of output.
//!
//! A finding is a *violation* if the client claims to prevent it, and otherwise a *warning*.
//! Warnings fail a run only with `--strict`.

use redlatch_harness::live::count;
use redlatch_harness::live::judge::Finding;
use redlatch_harness::live::run::Run;
use redlatch_harness::live::scale::Scale;
use redlatch_harness::report::{Case, CaseResult, Outcome};

use crate::cli::findings::text::cause;

/// Returns the names of the findings that fail a run, such as "two holders", each once.
pub(super) fn failure_names(run: &Run, is_strict: bool) -> Vec<&'static str> {
    let warnings = if is_strict { run.warnings.as_slice() } else { &[] };

    let mut names = Vec::new();
    for finding in run.violations.iter().chain(warnings) {
        if !names.contains(&finding.headline()) {
            names.push(finding.headline());
        }
    }
    names
}

/// Returns the verdict on a run. One that has only warnings counts as skipped.
pub(super) fn verdict(run: &Run, case: &Case, failures: &[&str]) -> CaseResult {
    if !failures.is_empty() {
        // `case` has the run's main violation, or else its main warning. `Outcome::of` turns either
        // into `CaseResult::Violated`.
        let attachments = None;
        let Outcome { told: failure, .. } = Outcome::of(case, attachments);
        failure
    } else if let Some(why) = &run.unknown {
        CaseResult::Unknown { why: why.clone() }
    } else if let Some(why) = run.untested() {
        CaseResult::Skipped { why: why.to_owned() }
    } else if run.warnings.is_empty() {
        CaseResult::Valid
    } else {
        CaseResult::Skipped { why: warnings(run).join("; ") }
    }
}

/// Describes what the clients did, as in "12 grants, 3 extensions".
pub(super) fn activity(run: &Run) -> String {
    let counts = run.judgement.counts;
    let mut parts = vec![count(counts.grants, "grant")];
    for (number, noun) in [
        (counts.rejections, "rejection"),
        (counts.extensions, "extension"),
        (counts.losses_in_time, "loss report"),
        (counts.rejected_writes, "rejected late write"),
        (run.real_jumps(), "real clock jump"),
    ] {
        if number > 0 {
            parts.push(count(number, noun));
        }
    }
    parts.join(", ")
}

/// Returns a line for each kind of violation.
pub(super) fn violations(run: &Run) -> Vec<String> {
    group_by_kind(&run.violations).iter().map(|group| group.to_line("")).collect()
}

/// Returns a line for each kind of warning.
pub(super) fn warnings(run: &Run) -> Vec<String> {
    let qualifier = ", which this client does not claim to prevent";
    group_by_kind(&run.warnings).iter().map(|group| group.to_line(qualifier)).collect()
}

/// Explains that a run was repeated with the longer times of `scale`, because the machine stalled.
pub(super) fn slower_repetition(scale: Scale) -> String {
    let explanation = "the machine stood still too long, so this ran again with";
    match scale.ttl() {
        Some(ttl) => format!("{explanation} --ttl {}ms", ttl.as_millis()),
        None => explanation.to_owned(),
    }
}

/// Findings of one kind. They share a line, because a broken lock repeats its mistake many times.
struct Group<'a> {
    example: &'a Finding,
    /// How many findings there are besides the example.
    repeats: usize,
}

impl Group<'_> {
    /// Formats `HEADLINE (INVARIANT): STORY`, with `qualifier` before the colon.
    fn to_line(&self, qualifier: &str) -> String {
        let Finding { invariant, story, .. } = self.example;
        let line = format!("{} ({invariant}){qualifier}: {story}", self.example.headline());
        match self.repeats {
            0 => line,
            repeats => format!("{line} (and {repeats} more)"),
        }
    }
}

fn group_by_kind(findings: &[Finding]) -> Vec<Group<'_>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    for finding in findings {
        match groups.iter_mut().find(|group| is_same_kind(group.example, finding)) {
            Some(group) => group.repeats += 1,
            None => groups.push(Group { example: finding, repeats: 0 }),
        }
    }
    groups
}

fn is_same_kind(left: &Finding, right: &Finding) -> bool {
    left.problem == right.problem
        && left.invariant == right.invariant
        && cause(left) == cause(right)
}
