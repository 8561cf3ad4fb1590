//! Extracts facts from the descriptions of findings.
//!
//! A *finding* is a problem that a run of `live` revealed, and its *story* says what happened. Some
//! facts, such as which test failed, have no field in `Finding` or `Run`, so we parse them out of
//! the text. Each constant names the module that writes its phrase.

use redlatch_harness::check::Invariant;
use redlatch_harness::live::judge::{Finding, Problem};
use redlatch_harness::live::run::Run;

/// Begins the story of a bug in background renewal. From `live::run::renewal`.
const RENEWAL_PREFIX: &str = "with renewal";
/// Begins a command that repeats a test of renewal. From `live::run::renewal`.
const SCRIPTED_COMMAND: &str = "scripted ";
/// Begins a command that repeats the test of one rule. From `live::adapter::check`.
const CHECK_COMMAND: &str = "adapter check ";
/// Separates a story from its list of faults. From `live::run::verdict`.
const FAULTS_SEPARATOR: &str = ". Faults: ";
/// Begins the note that a whole run was inconclusive. From `live::run::verdict`.
const INCONCLUSIVE_PREFIX: &str = "Unknown: ";

/// A check that a run could not make.
#[derive(Clone, Copy)]
pub(super) struct SkippedCheck<'a> {
    pub(super) title: &'a str,
    pub(super) reason: Option<&'a str>,
}

/// Returns a key that is equal for findings of the same bug, or `None` if the story names no bug.
///
/// For example, "c0 sent DEL" and "c1 sent DEL" have one cause, and "c1 sent PEXPIRE" has another.
pub(crate) fn cause(finding: &Finding) -> Option<String> {
    // A client that crashes fails every test, so the test does not identify the bug.
    let is_crash = finding.problem == Problem::Stuck && finding.invariant == Invariant::Termination;
    if is_crash {
        return None;
    }

    if let Some(command) = command_of_failed_test(&finding.story) {
        return Some(command.to_owned());
    }

    // For an unsafe command or a failed renewal, the first sentence describes the bug itself.
    let first_sentence = finding.story.split(". ").next()?;
    let is_unsafe_command = finding.invariant == Invariant::LeaseSound;
    let is_failed_renewal = first_sentence.starts_with(RENEWAL_PREFIX);
    if !is_unsafe_command && !is_failed_renewal {
        return None;
    }

    // Times and the numbers of clients differ between runs.
    Some(first_sentence.replace(char::is_numeric, ""))
}

/// Finds a command in backticks, as in "… (`scripted renewal-gone` repeats this)".
fn command_of_failed_test(story: &str) -> Option<&str> {
    let mut parts = story.split('`');
    parts.find(|part| part.starts_with(CHECK_COMMAND) || part.starts_with(SCRIPTED_COMMAND))
}

/// Cuts off the faults and the client's output: "c0 hung. Faults: …" becomes "c0 hung".
pub(super) fn without_run_details(story: &str) -> &str {
    let first_line = story.lines().next().unwrap_or_default();
    match first_line.split_once(FAULTS_SEPARATOR) {
        Some((description, _faults)) => description,
        None => first_line,
    }
}

/// Finds the first printed line about one of these failures, and returns its story.
///
/// Such a line has the form `FAILURE (INVARIANT): STORY`.
pub(crate) fn first_story<'a>(lines: &'a [String], failures: &[&str]) -> Option<&'a str> {
    let line = lines.iter().find(|line| failures.iter().any(|name| line.starts_with(name)))?;
    let (_failure, story) = line.split_once("): ")?;
    Some(story)
}

/// Returns the checks that a run could not make.
///
/// `live` stores its notes on a run in `Case::proven`: a line for each skipped check, and possibly
/// one that calls the whole run inconclusive.
pub(super) fn skipped_checks(run: &Run) -> impl Iterator<Item = SkippedCheck<'_>> {
    let notes = run.case.proven.as_deref().unwrap_or_default();
    notes.lines().filter(|note| !note.starts_with(INCONCLUSIVE_PREFIX)).map(parse_skipped_check)
}

/// Parses `TITLE: REASON` or `TITLE.`.
fn parse_skipped_check(note: &str) -> SkippedCheck<'_> {
    let (title, reason) = match note.split_once(": ") {
        Some((title, reason)) => (title, Some(reason)),
        None => (note, None),
    };
    SkippedCheck { title: title.trim_end_matches('.'), reason }
}
