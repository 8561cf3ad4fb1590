//! Words the verdict and the findings of one `live` run.

use redlatch_harness::live::count;
use redlatch_harness::live::judge::Found;
use redlatch_harness::live::run::{Judged, Rigor, Verdict};
use redlatch_harness::live::scale::Scale;
use redlatch_harness::report::{Case, CaseResult, Outcome};

/// Returns the verdict in the form that reports have.
pub(super) fn verdict(run: &Judged, case: &Case, rigor: Rigor) -> CaseResult {
    match run.verdict(rigor) {
        Verdict::Passed => CaseResult::Valid,
        Verdict::Warned => CaseResult::Skipped { why: warnings(run).join("; ") },
        Verdict::Untested(why) => CaseResult::Skipped { why: why.to_string() },
        Verdict::Unknown(why) => CaseResult::Unknown { why: why.to_owned() },
        // This is `Violated`, with the finding that the timeline shows.
        Verdict::Failed(_) => Outcome::of(case, None).told,
    }
}

/// Returns the headline and the story of each kind of violation.
pub(super) fn stories(run: &Judged) -> Vec<(&'static str, String)> {
    let groups = group_by_kind(run.violations());
    groups.iter().map(|group| (group.example.harm().headline(), group.story())).collect()
}

/// Describes what the clients did, as in "12 grants, 3 extensions".
pub(super) fn activity(run: &Judged) -> String {
    let counts = run.counts;
    let mut parts = vec![count(counts.grants, "grant")];
    for (number, noun) in [
        (counts.rejections, "rejection"),
        (counts.extensions, "extension"),
        (counts.losses_in_time, "loss report"),
        (counts.rejected_writes, "rejected late write"),
        (run.real_jumps, "real clock jump"),
    ] {
        if number > 0 {
            parts.push(count(number, noun));
        }
    }
    parts.join(", ")
}

/// Returns a line for each kind of violation.
pub(super) fn violations(run: &Judged) -> Vec<String> {
    group_by_kind(run.violations()).iter().map(|group| group.to_line("")).collect()
}

/// Returns a line for each kind of warning.
pub(super) fn warnings(run: &Judged) -> Vec<String> {
    let qualifier = ", which this client does not claim to prevent";
    group_by_kind(run.warnings()).iter().map(|group| group.to_line(qualifier)).collect()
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
    example: &'a Found,
    /// How many findings there are besides the example.
    repeats: usize,
}

impl Group<'_> {
    /// Formats `HEADLINE (INVARIANT): STORY`, with `qualifier` before the colon.
    fn to_line(&self, qualifier: &str) -> String {
        let finding = &self.example.finding;
        format!("{} ({}){qualifier}: {}", finding.headline(), finding.invariant, self.story())
    }

    fn story(&self) -> String {
        match self.repeats {
            0 => self.example.story(),
            repeats => format!("{} (and {repeats} more)", self.example.story()),
        }
    }
}

fn group_by_kind<'a>(findings: impl Iterator<Item = &'a Found>) -> Vec<Group<'a>> {
    let kind = |found: &'a Found| (found.harm(), found.finding.invariant, &found.cause);

    let mut groups: Vec<Group<'a>> = Vec::new();
    for found in findings {
        match groups.iter_mut().find(|group| kind(group.example) == kind(found)) {
            Some(group) => group.repeats += 1,
            None => groups.push(Group { example: found, repeats: 0 }),
        }
    }
    groups
}
