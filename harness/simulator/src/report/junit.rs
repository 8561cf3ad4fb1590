//! Writes the results of the harness as JUnit XML for CI systems, with one test case per scenario.
//!
//! A violation becomes a JUnit failure, and an inconclusive run a JUnit error.

use std::path::PathBuf;
use std::time::Duration;

use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};

use super::Case;
use super::files::Files;

/// A JUnit test suite: the outcomes of several scenarios.
#[derive(Clone, Debug, Default)]
pub struct Suite {
    /// The name of the suite.
    pub name: String,
    /// The outcome of each scenario.
    pub outcomes: Vec<Outcome>,
}

/// The outcome of one scenario.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The tier that ran the scenario, such as `sim`, `model`, `bugs` or `demo`.
    pub tier: String,
    /// The scenario.
    pub name: String,
    /// The duration of the run.
    pub elapsed: Duration,
    /// The verdict on the scenario.
    pub result: CaseResult,
    /// The files to attach to the test case.
    pub attachments: Vec<PathBuf>,
}

/// The verdict on a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CaseResult {
    /// No invariant was violated.
    Valid,
    /// An invariant was violated.
    Violated {
        /// The violated invariant, such as `I1 witness`.
        invariant: String,
        /// A description in one line.
        story: String,
        /// The command that reproduces the violation.
        replay: String,
    },
    /// The client violated an invariant that it does not claim to uphold.
    Skipped {
        /// The violation, with a note that the client does not promise to prevent it.
        why: String,
    },
    /// No invariant was violated, but the run is inconclusive.
    Unknown {
        /// The reason why the run is inconclusive.
        why: String,
    },
}

impl Outcome {
    /// Creates the outcome of `case`, with `files` as attachments.
    #[must_use]
    pub fn of(case: &Case, files: Option<&Files>) -> Self {
        let result = match &case.violation {
            None => CaseResult::Valid,
            Some(violation) => CaseResult::Violated {
                invariant: violation.invariant.to_string(),
                story: violation.story.clone(),
                replay: case.replay.clone(),
            },
        };
        let attachments = files.into_iter().flat_map(Files::attached).map(PathBuf::from).collect();

        Self {
            tier: case.tier.clone(),
            name: case.title.clone(),
            elapsed: case.elapsed,
            result,
            attachments,
        }
    }

    fn to_test_case(&self) -> TestCase {
        let mut case = TestCase::new(one_line(&self.name), self.status());
        case.set_classname(format!("redlatch.{}", self.tier));
        case.set_time(self.elapsed);

        // Jenkins and GitLab find attachments by this markup in a test's output.
        if !self.attachments.is_empty() {
            let line = |path: &PathBuf| format!("[[ATTACHMENT|{}]]\n", path.display());
            case.set_system_out(self.attachments.iter().map(line).collect::<String>());
        }
        case
    }

    fn status(&self) -> TestCaseStatus {
        match &self.result {
            CaseResult::Valid => TestCaseStatus::success(),
            CaseResult::Violated { invariant, story, replay } => {
                let mut status = TestCaseStatus::non_success(NonSuccessKind::Failure);
                status
                    .set_type(invariant.as_str())
                    .set_message(format!("{invariant}: {}", one_line(story)))
                    .set_description(format!("{invariant}\n{}\n{replay}\n", one_line(story)));
                status
            }
            CaseResult::Skipped { why } => {
                let mut status = TestCaseStatus::skipped();
                status.set_message(one_line(why));
                status
            }
            CaseResult::Unknown { why } => {
                let mut status = TestCaseStatus::non_success(NonSuccessKind::Error);
                status.set_type("unknown").set_message(one_line(why));
                status
            }
        }
    }
}

/// Renders `suite` as JUnit XML, with one test case per scenario.
#[must_use]
pub fn junit(suite: &Suite) -> String {
    let elapsed: Duration = suite.outcomes.iter().map(|outcome| outcome.elapsed).sum();

    let mut tests = TestSuite::new(suite.name.as_str());
    tests.set_time(elapsed);
    for outcome in &suite.outcomes {
        tests.add_test_case(outcome.to_test_case());
    }

    let mut report = Report::new("redlatch-harness");
    report.set_time(elapsed);
    report.add_test_suite(tests);

    // Writing to memory does not fail.
    report.to_string().unwrap_or_default()
}

/// Collapses all whitespace into single spaces, and replaces characters that are illegal in XML.
fn one_line(text: &str) -> String {
    let is_illegal = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace(is_illegal, "\u{fffd}")
}
