//! Whether an adapter keeps to the protocol: each rule of `docs/adapters.md` tried on real nodes.

mod nodes;
mod rules;

use std::time::Duration;

use super::{AdapterCommand, AdapterError};
use nodes::Nodes;

/// The outcome of one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// It is kept.
    Ok,
    /// It is kept, and there is something to know.
    Note,
    /// It was not tried.
    Skipped,
    /// It is not kept.
    Wrong,
}

/// One rule, and what came of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Point {
    /// The rule's name, as in `docs/adapters.md`.
    pub name: &'static str,
    /// The rule: what was expected.
    pub rule: &'static str,
    /// Whether it is kept.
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

/// Tries the rules with fresh processes on fresh keys, and reports each as soon as it is known.
/// `only` are names of rules, none for all; the first one, `start`, is always tried.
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
    let mut trial = rules::Trial {
        command,
        servers,
        patience,
        nodes: Nodes::connect(servers)?,
        hello: None,
        short: Duration::ZERO,
    };
    let mut has_started = true;
    let is_chosen = |(name, _): &(&str, &str)| {
        *name == "start" || only.is_empty() || only.iter().any(|it| it == name)
    };
    for (name, rule) in rules().filter(is_chosen) {
        let outcome = match has_started {
            true => trial.attempt(name).await,
            false => Err(rules::Trouble::Skipped("it needs a client that starts".into())),
        };
        let (mark, details) = match outcome {
            Ok(rules::Found::Kept) => (Mark::Ok, String::new()),
            Ok(rules::Found::Note(text)) => (Mark::Note, text),
            Err(rules::Trouble::Skipped(text)) => (Mark::Skipped, text),
            Err(rules::Trouble::Wrong { seen, advice }) => {
                (Mark::Wrong, format!("seen:  {seen}\nto do: {advice}"))
            }
            Err(rules::Trouble::Ended(error)) => return Err(error),
        };
        has_started &= name != "start" || mark != Mark::Wrong;
        report(&Point { name, rule, mark, details });
    }
    Ok(())
}
