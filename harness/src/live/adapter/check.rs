//! Implements `redlatch-harness adapter check`, which tests an adapter against the protocol.
//!
//! An *adapter* is a small program through which the harness drives a lock library. A *rule* is one
//! requirement of `docs/adapters.md`, such as "a free lock is granted". The module `rules` tests
//! each rule on real Redis nodes, and this one turns the results into the lines of a report.
//!
//! The module `library` runs some of the same tests for `redlatch-harness live`.

mod bugs;
mod library;
mod nodes;
mod rules;

use std::time::Duration;

pub(in crate::live) use self::bugs::Bugs;
pub(in crate::live) use self::library::find_bugs;
use self::nodes::Nodes;
use self::rules::{Checker, Outcome, RuleError, RuleResult, SHORT_TTL_MS, START_RULE};
use super::{AdapterCommand, AdapterError};

/// The outcome of one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The adapter follows the rule.
    Ok,
    /// The adapter follows the rule, but its author should read the details.
    Note,
    /// The rule was not tested.
    Skipped,
    /// The adapter breaks the rule.
    Wrong,
}

/// One line of the report: a rule and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Point {
    /// The rule's name, as in `docs/adapters.md`.
    pub name: &'static str,
    /// The rule: what was expected.
    pub rule: &'static str,
    /// Whether the adapter follows the rule.
    pub mark: Mark,
    /// The observation and its remedy, if there is any.
    pub details: String,
}

/// An error that prevented the check.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// The adapter's process could not be started.
    #[error(transparent)]
    NotStarted(AdapterError),
    /// A server could not be asked. It is named by its place in the list, because its URL may be
    /// secret.
    #[error("server {0} (they are counted from 0) does not answer: {1}")]
    Server(usize, redis::RedisError),
}

impl From<(usize, redis::RedisError)> for CheckError {
    fn from((index, error): (usize, redis::RedisError)) -> Self {
        Self::Server(index, error)
    }
}

/// The names of the rules, each with its text.
pub fn rules() -> impl Iterator<Item = (&'static str, &'static str)> {
    rules::RULES.iter().copied()
}

/// Tests each rule with fresh processes and keys, and passes its outcome to `report` at once.
///
/// `patience` is the timeout for each reply. `only` selects rules by name, or all if it is empty.
/// The first rule, `start`, is always tested.
///
/// # Errors
/// If the adapter cannot be started at all, or a server does not answer: then nothing is known.
pub async fn check(
    command: &AdapterCommand,
    servers: &[String],
    patience: Duration,
    only: &[String],
    report: &mut dyn FnMut(&Point),
) -> Result<(), CheckError> {
    let mut checker = Checker {
        command,
        servers,
        reply_timeout: patience,
        start_timeout: patience,
        // A release has to delete its key on every node.
        max_leftover_keys: 0,
        nodes: Nodes::connect(servers)?,
        // The test of `start` fills this in with the client's description of itself.
        hello: None,
        short_ttl: Duration::from_millis(SHORT_TTL_MS.into()),
    };

    let mut client_starts = true;
    for (name, rule) in rules() {
        if !is_selected(name, only) {
            continue;
        }

        let result = if client_starts {
            checker.test_rule(name).await
        } else {
            Err(RuleError::Skipped("it needs a client that starts".into()))
        };
        let point = to_point(name, rule, result)?;

        if name == START_RULE && point.mark == Mark::Wrong {
            client_starts = false;
        }
        report(&point);
    }
    Ok(())
}

fn is_selected(name: &str, only: &[String]) -> bool {
    name == START_RULE || only.is_empty() || only.iter().any(|selected| selected == name)
}

/// Converts the result of a rule's test into a line of the report.
fn to_point(
    name: &'static str,
    rule: &'static str,
    result: RuleResult,
) -> Result<Point, CheckError> {
    let (mark, details) = match result {
        Ok(Outcome::Passed) => (Mark::Ok, String::new()),
        Ok(Outcome::Note(text)) => (Mark::Note, text),
        // This command judges the adapter, so a bug of its library is only a note.
        Ok(Outcome::LibraryBug(_, text) | Outcome::SuspectedBug(_, text)) => (Mark::Note, text),
        Err(RuleError::Skipped(text) | RuleError::Unsupported(text)) => (Mark::Skipped, text),
        Err(RuleError::Broken { seen, advice, harm }) => {
            let mut details = format!("seen:  {seen}\nto do: {advice}");
            // `harm` is `None` if only the adapter can have caused the failure.
            if harm.is_some() {
                details.push_str("\nwhere: in the library, or else in its adapter");
            }
            (Mark::Wrong, details)
        }
        Err(RuleError::Fatal(error)) => return Err(error),
    };
    Ok(Point { name, rule, mark, details })
}
