//! Looks for bugs in a lock library with the tests of `adapter check`, as part of a `live` run.
//!
//! The workload of `live` misses some bugs: it may never extend an expired lock, for example. The
//! test of a *rule*, which is one requirement of `docs/adapters.md`, sets up such a case directly.
//!
//! The tests first run concurrently, to save time. The load can make a correct client miss a
//! timeout, so a test is repeated alone if the load may explain its result.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::CheckError;
use super::nodes::Nodes;
use super::rules::{Checker, Harm, Outcome, RULES, RuleError, RuleResult, START_RULE};
use crate::live::adapter::AdapterCommand;
use crate::live::problem::Problem;

/// A lock that is granted after a long wait is valid.
const LONG_WAIT_RULE: &str = "long-wait";
/// A waiter gets a lock that expires. The test gives it several seconds for that.
const WAKE_RULE: &str = "wake";
/// A background renewal does not restore a deleted key.
const RENEWAL_RULE: &str = "renewal";
/// No lock is granted while all nodes are unreachable.
const NO_NODES_RULE: &str = "nobody";

/// The rules that a library can break without failing in the workload of `live`.
const LIBRARY_RULES: [&str; 15] = [
    "free",
    "key",
    "taken",
    "wait",
    LONG_WAIT_RULE,
    WAKE_RULE,
    "refused",
    "release",
    "extend",
    "revive",
    "check",
    "stale",
    "own-next",
    RENEWAL_RULE,
    NO_NODES_RULE,
];

/// How many tests run at a time. Each starts one or two processes.
const MAX_CONCURRENT_TESTS: usize = 4;
/// The limit for the ttl of locks that a test lets expire. It keeps their keys distinguishable
/// from those of locks that must not expire.
const MAX_SHORT_TTL: Duration = Duration::from_secs(8);
/// How many ttls a reply may take. Many clients derive their timeouts from the ttl.
const REPLY_TTLS: u32 = 2;
/// Additional time for a reply, in case the machine is busy.
const REPLY_MARGIN: Duration = Duration::from_secs(3);

/// The bugs that were found in a library, each with its description.
#[derive(Default)]
pub(in crate::live) struct Bugs {
    /// The bugs that fail the client.
    pub(in crate::live) certain: Vec<(Harm, String)>,
    /// How many certain bugs have lasted for seconds, which no short stall explains.
    pub(in crate::live) lasting: usize,
    /// The findings that are only warnings, because a correct library can look the same.
    pub(in crate::live) doubtful: Vec<(Harm, String)>,
    /// A sentence about each rule that could not be tested.
    pub(in crate::live) skipped: Vec<String>,
}

/// Tests the library behind an adapter. Its clients lock on the first `used_nodes` servers.
pub(in crate::live) async fn find_bugs(
    command: &AdapterCommand,
    (servers, used_nodes): (&[String], usize),
    (ttl, start_timeout): (Duration, Duration),
) -> Result<Bugs, CheckError> {
    let nodes = Nodes::connect(&servers[..used_nodes])?;
    let short_ttl = ttl.min(MAX_SHORT_TTL);
    let mut checker = Checker {
        command,
        servers,
        reply_timeout: short_ttl * REPLY_TTLS + REPLY_MARGIN,
        start_timeout,
        // Leftover keys do not block the next holder as long as a majority is free.
        max_leftover_keys: used_nodes - nodes.majority(),
        nodes,
        hello: None,
        short_ttl,
    };

    let mut first_results = test_concurrently(&mut checker).await;

    let mut bugs = Bugs::default();
    for &(name, rule) in RULES {
        let Some(mut result) = first_results.remove(name) else { continue };
        if needs_second_attempt(name, &result) {
            result = checker.test_rule(name).await;
        }
        if name == NO_NODES_RULE && is_acceptable_without_nodes(&result) {
            continue;
        }

        let has_hung = problem_of(&result) == Some(Problem::Hung);
        bugs.record(name, rule, result)?;

        // The second attempt at each further rule would hang for just as long.
        if has_hung {
            bugs.skipped.push(format!("The rules after `{name}` were skipped, because it hung."));
            break;
        }
    }
    Ok(bugs)
}

impl Bugs {
    /// Adds the result of a test to the list in which it belongs. `rule` is the rule's text.
    fn record(&mut self, name: &str, rule: &str, result: RuleResult) -> Result<(), CheckError> {
        if name == WAKE_RULE && matches!(result, Ok(Outcome::LibraryBug(..))) {
            self.lasting += 1;
        }

        match result {
            Ok(Outcome::Passed | Outcome::Note(_)) | Err(RuleError::Unsupported(_)) => {}
            Ok(Outcome::LibraryBug(harm, seen))
            | Err(RuleError::Broken { harm: Some(harm), seen, .. }) => {
                self.certain.push((harm, describe_bug(name, rule, &seen)));
            }
            Ok(Outcome::SuspectedBug(harm, seen)) => {
                self.doubtful.push((harm, describe_bug(name, rule, &seen)));
            }
            Err(RuleError::Skipped(why)) if name == RENEWAL_RULE => {
                self.skipped.push(format!("Renewal in the background was skipped: {why}."));
            }
            // A mistake of the adapter alone says nothing about the library.
            Err(RuleError::Skipped(why) | RuleError::Broken { harm: None, seen: why, .. }) => {
                self.skipped.push(format!("The rule `{name}` was skipped: {why}."));
            }
            Err(RuleError::Fatal(error)) => return Err(error),
        }
        Ok(())
    }
}

/// Tests `start`, and then all of `LIBRARY_RULES`. Returns the results by the name of the rule.
async fn test_concurrently(checker: &mut Checker<'_>) -> HashMap<&'static str, RuleResult> {
    // This test records the client's abilities, which the other tests need.
    let mut start_result = checker.test_rule(START_RULE).await;
    if start_result.is_err() {
        start_result = checker.test_rule(START_RULE).await;
    }

    // The last rules take longest, so they begin first.
    let tests = LIBRARY_RULES.into_iter().rev().map(|name| {
        let mut checker = checker.clone();
        async move { (name, checker.test_rule(name).await) }
    });
    let mut results: HashMap<_, _> =
        stream::iter(tests).buffer_unordered(MAX_CONCURRENT_TESTS).collect().await;

    results.insert(START_RULE, start_result);
    results
}

/// Whether the load of the concurrent tests may have caused this result.
fn needs_second_attempt(name: &str, result: &RuleResult) -> bool {
    let measures_time = matches!(name, LONG_WAIT_RULE | WAKE_RULE);
    match result {
        Ok(Outcome::Passed) => false,
        Err(RuleError::Broken { .. }) => true,
        Ok(_) | Err(_) => measures_time,
    }
}

/// A client that reaches no node may hang, exit or fail to start. It must only stay safe.
fn is_acceptable_without_nodes(result: &RuleResult) -> bool {
    let is_fatal = matches!(result, Err(RuleError::Fatal(_)));
    !is_fatal && problem_of(result) != Some(Problem::Violated)
}

/// Returns the consequence for users of the lock, if the result points to a bug in the library.
fn problem_of(result: &RuleResult) -> Option<Problem> {
    let (_invariant, problem) = match result {
        Ok(Outcome::LibraryBug(harm, _) | Outcome::SuspectedBug(harm, _)) => harm,
        Err(RuleError::Broken { harm: Some(harm), .. }) => harm,
        Ok(_) | Err(_) => return None,
    };
    Some(*problem)
}

fn describe_bug(name: &str, rule: &str, seen: &str) -> String {
    let how_to_repeat = format!("`adapter check --rule {name}` tries the library again");
    format!("the rule is that {rule} ({how_to_repeat}). Seen: {seen}")
}
