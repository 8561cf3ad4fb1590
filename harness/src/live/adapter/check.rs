//! Implements `redlatch-harness adapter check`, which tests an adapter against the protocol.

use std::time::Duration;

use super::AdapterCommand;
pub(crate) use super::rules::table;
pub(crate) use super::rules::trial::CheckError;
use super::rules::trial::{MAX_START, Nodes, Outcome, RuleError, RuleResult, SHORT_TTL_MS, Trial};
use super::rules::{RULES, Rule, START};

/// The outcome of one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// The adapter follows the rule.
    Ok,
    /// The adapter follows the rule, but the details have a remark, or describe a possible bug in
    /// its library.
    Note,
    /// The rule was not tested.
    Skipped,
    /// The adapter breaks the rule.
    Wrong,
}

/// One line of the report: a rule and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    /// The rule's name, as in `adapter check --help`.
    pub name: &'static str,
    /// The rule: what was expected.
    pub rule: &'static str,
    /// Whether the adapter follows the rule.
    pub mark: Mark,
    /// What the test observed, and how to fix it. Empty if there is nothing to report.
    pub details: String,
}

/// Returns the name and the text of each rule that `adapter check` tests.
pub fn rules() -> impl Iterator<Item = (&'static str, &'static str)> {
    RULES.iter().filter(|rule| rule.is_in_check()).map(|rule| (rule.name, rule.text))
}

/// Tests each rule with fresh processes and keys, and passes its outcome to `report` immediately.
///
/// `patience` is the timeout for each reply. `only` selects rules by name, or all if it is empty.
/// The first rule, `start`, is always tested.
///
/// # Errors
/// If the adapter cannot be started at all, or a server does not reply. The check is then
/// inconclusive.
pub(crate) async fn check(
    command: &AdapterCommand,
    servers: &[String],
    patience: Duration,
    only: &[String],
    report: &mut dyn FnMut(&Point),
) -> Result<(), CheckError> {
    let mut trial = Trial {
        command,
        servers,
        reply_timeout: patience,
        start_timeout: patience.max(MAX_START),
        start_time: Duration::ZERO,
        // A release has to delete its key on every node.
        max_leftover_keys: 0,
        nodes: Nodes::connect(servers)?,
        // The test of the rule `start` stores the client's reply to `init` here.
        hello: None,
        short_ttl: Duration::from_millis(SHORT_TTL_MS.into()),
    };

    let mut client_starts = true;
    for rule in RULES.iter().filter(|rule| rule.is_in_check() && is_selected(rule.name, only)) {
        let result = if client_starts {
            rule.check(&mut trial).await
        } else {
            Err(RuleError::Skipped("it needs a client that starts".into()))
        };
        let point = to_point(rule, result)?;

        if rule.name == START.name {
            match point.mark {
                Mark::Ok | Mark::Note => {}
                Mark::Skipped => return Err(CheckError::SlowStart(point.details)),
                Mark::Wrong => client_starts = false,
            }
        }
        report(&point);
    }
    Ok(())
}

fn is_selected(name: &str, only: &[String]) -> bool {
    name == START.name || only.is_empty() || only.iter().any(|selected| selected == name)
}

/// Converts the result of a rule's test into a line of the report.
fn to_point(rule: &Rule, result: RuleResult) -> Result<Point, CheckError> {
    let (mark, details) = match result {
        Ok(Outcome::Passed) => (Mark::Ok, String::new()),
        Ok(Outcome::Note(text)) => (Mark::Note, text),
        // Report a bug in the library only as a note, because this command judges the adapter.
        Ok(Outcome::LibraryBug(_, _, text) | Outcome::SuspectedBug(_, text)) => (Mark::Note, text),
        Err(RuleError::Fatal(error)) => return Err(error),
        Err(error) => match error.advice() {
            Some(advice) => {
                let mut details = format!("seen:  {error}\nto do: {advice}");
                if error.problem().is_some() {
                    details.push_str("\nwhere: in the library, or else in its adapter");
                }
                (Mark::Wrong, details)
            }
            None => (Mark::Skipped, error.to_string()),
        },
    };
    Ok(Point { name: rule.name, rule: rule.text, mark, details })
}
