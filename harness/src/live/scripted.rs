//! The tests of `redlatch-harness scripted`. Each follows fixed steps to cause a fault that a
//! `Plan` cannot express, such as an HTTP proxy that mixes up responses.
//!
//! Each function starts its own servers, and returns a description of the bug that it has found or
//! suspects, or `None` if the client has passed. A function returns an error if the client does not
//! work before the fault.

use super::adapter::AdapterCommand;
use super::adapter::rules::renewal::Loss;
use super::adapter::rules::trial::{Outcome, RuleError, RuleResult};
use super::adapter::rules::{RULES, Test, deployment, wrapper};
use super::run::RunError;

/// Returns the name and the text of each rule. For a rule that tests a wrapper, the third element
/// is the help text for the wrapper argument.
#[doc(hidden)]
pub fn rules() -> impl Iterator<Item = (&'static str, &'static str, Option<&'static str>)> {
    RULES.iter().filter(|rule| rule.is_scripted()).map(|rule| {
        let help = if let Test::Wrapper(_, help) = rule.test { Some(help) } else { None };
        (rule.name, rule.text, help)
    })
}

/// Tests the rule `name`. `command` starts the adapter or the wrapper.
#[doc(hidden)]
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

/// Lets Webdis-style proxies replay one client's responses to another client.
pub async fn mixed_answers(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    to_violation(deployment::mixed_answers(adapter).await)
}

/// Configures one client with servers 0 to 2, and another with servers 2 to 4.
pub async fn different_lists(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    to_violation(deployment::different_lists(adapter).await)
}

/// Silently drops a client's idle connections, while new connections work.
pub async fn idle_connection_dropped(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    to_violation(deployment::idle_connection_dropped(adapter).await)
}

/// Makes a renewing holder's links to a majority of the nodes unresponsive.
pub async fn renewal_silent(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    to_violation(Loss::Silent.test(adapter).await)
}

/// Gives a renewing holder's keys on a majority of the nodes to another holder.
pub async fn renewal_taken(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    to_violation(Loss::Taken.test(adapter).await)
}

/// Deletes the keys of a renewing holder.
pub async fn renewal_gone(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    to_violation(Loss::Gone.test(adapter).await)
}

/// Checks that a lock is held until a command's orphaned child has exited. The command is appended
/// to `wrapper`, which finds the servers in `REDLATCH_NODES`.
pub fn orphans(wrapper: &[String]) -> Result<Option<String>, RunError> {
    to_violation(wrapper::orphans(wrapper))
}

/// Checks that readers share a lock and exclude a writer. `reader` is a wrapper with `--shared`.
pub fn readers(reader: &[String]) -> Result<Option<String>, RunError> {
    to_violation(wrapper::readers(reader))
}

fn to_violation(result: RuleResult) -> Result<Option<String>, RunError> {
    match result {
        Ok(Outcome::Passed | Outcome::Note(_)) => Ok(None),
        Ok(Outcome::LibraryBug(_, _, seen) | Outcome::SuspectedBug(_, seen)) => Ok(Some(seen)),
        Err(RuleError::Adapter(error)) => Err(error.into()),
        Err(RuleError::Nodes(error)) => Err(error.into()),
        Err(RuleError::Io(error)) => Err(error.into()),
        Err(why @ (RuleError::Unsupported(_) | RuleError::NoKey(_))) => Err(RunError::Plan(
            format!("c0 got no lock by the op `acquire_renewed`, on healthy nodes: {why}"),
        )),
        Err(error) => Err(RunError::Plan(error.to_string())),
    }
}
