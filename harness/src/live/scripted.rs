//! The tests of `redlatch-harness scripted`. Each follows fixed steps to cause a fault that a
//! `Plan` cannot express, such as an HTTP proxy that mixes up responses.
//!
//! Each test starts its own servers, and returns a description of the bug that it has found or
//! suspects, or `None` if the client has passed. It returns an error if the client does not work
//! before the fault.

use super::adapter::AdapterCommand;
use super::adapter::rules::trial::{Outcome, RuleError, RuleResult};
use super::adapter::rules::{RULES, Test};
use super::run::RunError;

/// Returns the name and the text of each rule. For a rule that tests a wrapper, the third element
/// is the help text for the wrapper argument.
pub(crate) fn rules() -> impl Iterator<Item = (&'static str, &'static str, Option<&'static str>)> {
    RULES.iter().filter(|rule| rule.is_scripted()).map(|rule| {
        let help = if let Test::Wrapper(_, help) = rule.test { Some(help) } else { None };
        (rule.name, rule.text, help)
    })
}

/// Tests the rule `name`. `command` starts the adapter or the wrapper.
pub async fn run(name: &str, command: &AdapterCommand) -> Result<Option<String>, RunError> {
    match RULES.iter().find(|rule| rule.name == name).map(|rule| rule.test) {
        Some(Test::LostLock(loss)) => to_violation(loss.test(command).await),
        Some(Test::Deployment(test)) => to_violation(test(command).await),
        Some(Test::Wrapper(test, _)) => to_violation(test(&command.argv)),
        Some(Test::Protocol(_) | Test::FailedRelease) | None => {
            Err(RunError::Plan(format!("`scripted` has no rule {name}")))
        }
    }
}

fn to_violation(result: RuleResult) -> Result<Option<String>, RunError> {
    match result {
        Ok(Outcome::Passed | Outcome::Note(_)) => Ok(None),
        Ok(Outcome::LibraryBug(_, _, seen) | Outcome::SuspectedBug(_, seen)) => Ok(Some(seen)),
        Err(RuleError::Adapter(error)) => Err(error.into()),
        Err(RuleError::Nodes(error)) => Err(error.into()),
        Err(RuleError::Io(error)) => Err(error.into()),
        Err(why @ (RuleError::Unsupported(_) | RuleError::NoRenewal(_) | RuleError::NoKey(_))) => {
            Err(RunError::Plan(format!(
                "c0 got no lock by the op `acquire_renewed`, on healthy nodes: {why}"
            )))
        }
        Err(error) => Err(RunError::Plan(error.to_string())),
    }
}
