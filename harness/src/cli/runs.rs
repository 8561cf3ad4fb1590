//! The parts that the commands `live` and `rehearse` share to run plans and report the results.
//!
//! A command lists its plans in a `Schedule`, and implements `Runner` to execute them. Each plan
//! yields a `FinishedRun`, which the `Reporter` prints and adds to the reports.

mod excerpt;
mod reporter;
mod results;
mod summary;

use std::borrow::Cow;
use std::path::PathBuf;

use redlatch_simulator::internal::CaseResult;

use self::excerpt::gist;
use super::artefacts::OutputPaths;
use super::baseline::{Baseline, Failure, UNKNOWN, list_names};
use super::findings::{Entry, Severity};
use super::{Error, Verdict, read};
use crate::check::Invariant;
use crate::live::plan::Plan;
use crate::live::quotes;
use crate::report::Case;

pub(crate) use self::reporter::Reporter;

/// How many times each scenario runs when a baseline is written.
///
/// Five runs may miss a rare failure, but that does little harm. With `--baseline`, most failures
/// that the file lacks fail the command only if they happen three times in a row. A failure that
/// appeared in none of five runs is unlikely to do that.
const BASELINE_ROUNDS: u64 = 5;

const END_OF_OUTPUT: &str = "The end of the command's output:";

const NOT_STARTED: &str = "the client did not start";

/// The plans that a command will run, and the chosen scenarios that it cannot run.
pub(crate) struct Schedule {
    pub(crate) plans: Vec<Plan>,
    pub(crate) left_out: Vec<LeftOut>,
}

/// A scenario that cannot run, for example because it needs more nodes.
pub(crate) struct LeftOut {
    pub(crate) scenario: &'static str,
    pub(crate) reason: String,
}

/// A callback that gets each run as soon as it has ended.
pub(crate) type OnFinish<'a> = &'a mut dyn FnMut(FinishedRun);

/// Executes plans.
pub(crate) trait Runner {
    /// Runs the plans. If the command has a time budget, no plan starts after the budget is spent.
    fn run_plans(&self, plans: Vec<Plan>, on_finish: OnFinish<'_>) -> Result<(), Error>;

    /// Runs all plans, even if the time budget is spent. Used to confirm a failure.
    fn run_ignoring_budget(&self, plans: Vec<Plan>, on_finish: OnFinish<'_>) -> Result<(), Error> {
        self.run_plans(plans, on_finish)
    }

    /// Returns a plan of the same scenario, drawn with `seed`. A plan that was not drawn from a
    /// scenario, such as one from `--plan`, is returned unchanged.
    fn with_seed(&self, plan: &Plan, seed: u64) -> Plan;

    /// Returns the client's startup error, if the client has not started in any run so far.
    fn start_error(&self) -> Option<String> {
        None
    }
}

/// Creates the error with which a command ends if its client did not start. It is the last line of
/// the output.
pub(crate) fn not_started(error: &str) -> Error {
    format!("{NOT_STARTED}: {}", gist(error)).into()
}

/// The flags for verdicts and reports.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Reports {
    /// Accepts the failures in this file, and fails only for others
    ///
    /// Timing varies, so a new failure counts only if it repeats with two more seeds. But
    /// `rehearse` fails immediately, and so does `live` for `two holders` if no line accepts that
    /// failure.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Runs each scenario five times, and writes its failures to this file
    #[arg(long, value_name = "FILE", conflicts_with = "baseline")]
    write_baseline: Option<PathBuf>,
    /// Appends the verdicts, and the details of failures, to this file in Markdown
    #[arg(long, value_name = "FILE")]
    summary: Option<PathBuf>,
    /// Also quotes your command's output in timelines and JUnit reports; it may contain secrets
    ///
    /// Quotes hide URL passwords and token-like words. All reports hide the values of variables
    /// like `API_KEY` or `DATABASE_URL`, unless they are common, re-encoded, under 8 bytes, or
    /// outside the harness's environment.
    #[arg(long)]
    pub(crate) quote_output: bool,
    /// Also writes the timelines of runs that passed
    #[arg(long)]
    pub(crate) pictures: bool,
    #[command(flatten)]
    pub(crate) output: OutputPaths,
}

impl Reports {
    /// Returns how many times each scenario runs: `rounds`, unless a baseline is being written.
    pub(crate) fn rounds(&self, rounds: u64) -> u64 {
        if self.write_baseline.is_some() { BASELINE_ROUNDS } else { rounds }
    }

    /// Returns `run` as its timeline and the JUnit reports may show it.
    ///
    /// A CI service masks secrets in its log and in a job's summary, but not in the files that the
    /// job uploads. The harness cannot recognize every secret, so those files quote no output.
    fn for_upload<'a>(&self, run: &'a FinishedRun) -> Cow<'a, FinishedRun> {
        if self.quote_output { Cow::Borrowed(run) } else { Cow::Owned(run.without_output()) }
    }

    /// Reads the baseline to compare with or to update. It is empty if there is neither.
    fn read_baseline(&self) -> Result<Baseline, Error> {
        if let Some(path) = &self.baseline
            && !path.exists()
        {
            let message = format!("{} does not exist; --write-baseline creates it", path.display());
            return Err(message.into());
        }

        let to_update = self.write_baseline.as_ref().filter(|path| path.exists());
        match self.baseline.as_ref().or(to_update) {
            Some(path) => read(path, Baseline::parse),
            None => Ok(Baseline::default()),
        }
    }
}

/// A run that has ended.
///
/// A failure is *excused* if the baseline accepts it, or if it does not repeat in reruns. An
/// excused failure is still reported, but does not fail the command.
#[derive(Clone, Debug)]
pub(crate) struct FinishedRun {
    pub(crate) plan: Plan,
    pub(crate) result: CaseResult,
    /// The failures that fail the command. A failure is removed from this list if the baseline
    /// accepts it, or if it does not repeat.
    pub(crate) failures: Vec<Failure>,
    /// The invariant and the story of each kind of violation. Only `live` has them.
    pub(crate) stories: Vec<(Failure, Invariant, String)>,
    /// The failures, warnings and skipped checks to list at the end of the report.
    pub(crate) findings: Vec<Entry>,
    /// Activity counts for the run's first line of output, such as "12 grants, 3 extensions".
    pub(crate) counts: String,
    /// The details to print below the run's first line.
    pub(crate) lines: Vec<String>,
    /// A sentence about two workers that held a lock at once. Only `rehearse` sets it.
    ///
    /// Such a run can pass, because some faults defeat any lock. All reports still mention it.
    pub(crate) overlap: Option<String>,
    /// An explanation of what a passing run proves, for the summary. Only `rehearse` sets it.
    pub(crate) caveats: Option<String>,
    /// The end of the output of the user's command. Only `rehearse` sets it: in `live`, the
    /// findings quote the client.
    pub(crate) output: String,
    /// `None` if the run could not be carried out.
    pub(crate) artefacts: Option<Artefacts>,
    /// The command line that repeats the run.
    pub(crate) replay: String,
    /// Whether the run tested nothing, for example because a server did not start. A baseline
    /// cannot accept such a run.
    pub(crate) has_broken_setup: bool,
}

/// The data for a run's files, such as its timeline.
#[derive(Clone, Debug)]
pub(crate) struct Artefacts {
    /// The name of the artefacts' folder below `--out`.
    pub(crate) folder: String,
    pub(crate) case: Case,
}

impl FinishedRun {
    /// Creates the result of a run that could not be carried out.
    pub(crate) fn setup_failed(plan: &Plan, why: String, replay: String) -> Self {
        Self {
            plan: plan.clone(),
            result: CaseResult::Unknown { why: why.clone() },
            failures: Vec::new(),
            stories: Vec::new(),
            findings: Vec::new(),
            counts: String::new(),
            lines: vec![why],
            overlap: None,
            caveats: None,
            output: String::new(),
            artefacts: None,
            has_broken_setup: true,
            replay,
        }
    }

    /// Returns what to look up in the baseline: the failures, or `unknown` if inconclusive.
    ///
    /// If the run's setup was broken, the result omits `unknown`. A baseline that accepts
    /// inconclusive runs therefore cannot hide a broken setup.
    fn baseline_failures(&self) -> Vec<Failure> {
        let is_unknown = matches!(self.result, CaseResult::Unknown { .. });
        if is_unknown && !self.has_broken_setup {
            vec![Failure::named(UNKNOWN)]
        } else {
            self.failures.clone()
        }
    }

    /// Returns `true` if the run was skipped because nothing in it could be judged.
    fn is_untested(&self) -> bool {
        let has_only_gaps = self.findings.iter().all(|it| it.kind.severity == Severity::Untested);
        matches!(self.result, CaseResult::Skipped { .. }) && has_only_gaps
    }

    /// Returns the run's findings. A failure gets `Severity::Excused` if the baseline has accepted
    /// it, or if it did not repeat.
    fn findings_to_report(&self) -> Vec<Entry> {
        let mut entries = self.findings.clone();
        for Entry { kind, failure, .. } in &mut entries {
            // `failures` lacks the excused ones.
            let still_counts = failure.as_ref().is_some_and(|it| self.failures.contains(it));
            if kind.severity == Severity::Failure && !still_counts {
                kind.severity = Severity::Excused;
            }
        }

        // Create entries from the names in `failures`, because `rehearse` produces no findings for
        // a failed run.
        if entries.is_empty() {
            entries.extend(self.failures.iter().map(|it| Entry::new(Severity::Failure, it.name)));
        }
        if Verdict::of(&self.result) == Verdict::Unknown {
            entries.push(Entry::new(Severity::Untested, "A run proved nothing"));
        }
        entries
    }

    /// Returns `true` if the run's worst findings are known limitations, which any client with the
    /// same abilities would show.
    ///
    /// An example is a late write without fencing tokens. Always returns `false` if the run has
    /// `lines` to print, because the console omits a run for which this returns `true`.
    fn has_only_expected_findings(&self) -> bool {
        // `Severity` sorts the worst first.
        let worst = self.findings.iter().map(|entry| entry.kind.severity).min();
        self.lines.is_empty() && worst == Some(Severity::Expected)
    }

    /// Returns the reason for the run's verdict, for the summary.
    fn reason(&self) -> String {
        match &self.result {
            CaseResult::Valid => self.caveats.clone().unwrap_or_default(),
            CaseResult::Skipped { why } | CaseResult::Unknown { why } => why.clone(),
            CaseResult::Violated { story, .. } => {
                let story = self.first_unexcused().map_or(story, |(.., story)| story);
                format!("{}: {story}", list_names(&self.failures))
            }
        }
    }

    /// Returns the first violation that the baseline has not accepted.
    fn first_unexcused(&self) -> Option<&(Failure, Invariant, String)> {
        self.stories.iter().find(|(failure, ..)| self.failures.contains(failure))
    }

    /// Returns a copy whose result and artefacts quote nothing that the user's command has written.
    fn without_output(&self) -> Self {
        let mut run = Self { output: String::new(), ..self.clone() };
        match &mut run.result {
            CaseResult::Violated { story: text, .. }
            | CaseResult::Skipped { why: text }
            | CaseResult::Unknown { why: text } => *text = quotes::remove(text),
            CaseResult::Valid => {}
        }
        if let Some(Artefacts { case, .. }) = &mut run.artefacts {
            quotes::remove_from_case(case);
        }
        run
    }

    /// Returns `result` for the JUnit report, with the end of the command's output appended.
    fn result_with_output(&self) -> CaseResult {
        let output = match excerpt::end_of(&self.output).as_str() {
            "" => String::new(),
            end => format!("\n\n{END_OF_OUTPUT}\n{end}"),
        };

        let mut result = self.result.clone();
        match &mut result {
            // Append the output to `replay`. That field comes last in the report, and is the only
            // field whose line breaks are preserved.
            CaseResult::Violated { replay, .. } => {
                *replay = excerpt::without_passwords(replay) + &output;
            }
            CaseResult::Unknown { why } if !output.is_empty() => *why = format!("{why}.{output}"),
            CaseResult::Valid | CaseResult::Skipped { .. } | CaseResult::Unknown { .. } => {}
        }
        result
    }

    /// Returns the sentence about two holders, if it still has to be reported. Returns `None` for a
    /// failed run, because `reason` already mentions the overlap.
    fn unmentioned_overlap(&self) -> Option<&str> {
        let has_failed = Verdict::of(&self.result) == Verdict::Violation;
        if has_failed { None } else { self.overlap.as_deref() }
    }

    /// Marks the run as skipped for the reason `why`, and clears its failures.
    fn excused(mut self, why: String) -> Self {
        self.lines.push(why.clone());
        Self { result: CaseResult::Skipped { why }, failures: Vec::new(), ..self }
    }
}
