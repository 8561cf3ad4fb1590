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
use super::bugs::Bugs;
use super::nodes::Nodes;
use super::rules::{
    Checker, LONG_WAIT_RULE, NO_NODES_RULE, Outcome, RENEWAL_RULE, RULES, RuleError, RuleResult,
    START_RULE, WAKE_RULE,
};
use crate::live::adapter::AdapterCommand;
use crate::live::finding::{Problem, Skipped};

/// The rules that a library can break without failing in the workload of `live`.
///
/// `RULES` has their texts. A name has a constant only if some code treats that rule specially.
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

/// Tests the library behind an adapter. Its clients lock on the first `used_nodes` servers.
///
/// `ttl` is that of the run's locks, and `start_timeout` is how long a client may take to start.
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
        // The test of `start` fills this in with the client's description of itself.
        hello: None,
        short_ttl,
    };

    let first_results = test_concurrently(&mut checker).await;
    confirm_results(&mut checker, first_results).await
}

/// Repeats tests alone where necessary, and collects the bugs in the order of the rules.
async fn confirm_results(
    checker: &mut Checker<'_>,
    mut first_results: HashMap<&str, RuleResult>,
) -> Result<Bugs, CheckError> {
    let mut bugs = Bugs::default();
    for &(name, requirement) in RULES {
        // Only `start` and the `LIBRARY_RULES` have been tested.
        let Some(mut result) = first_results.remove(name) else { continue };
        if needs_second_attempt(name, &result) {
            result = checker.test_rule(name).await;
        }
        if name == NO_NODES_RULE && is_acceptable_without_nodes(&result) {
            continue;
        }

        let has_hung = problem_of(&result) == Some(Problem::Hung);
        bugs.record(name, requirement, result)?;

        // The second attempt at each further rule would hang for just as long.
        if has_hung {
            let title = format!("The rules after `{name}` were skipped, because it hung");
            bugs.skipped.push(Skipped { title, reason: None });
            break;
        }
    }
    Ok(bugs)
}

/// Tests `start`, and then all of `LIBRARY_RULES`. Returns the results by the name of the rule.
async fn test_concurrently(checker: &mut Checker<'_>) -> HashMap<&'static str, RuleResult> {
    // This test records the client's abilities, which the other tests need. So it gets its second
    // attempt at once.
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
        // Any request may have timed out.
        Err(RuleError::Broken { .. }) => true,
        Ok(_) | Err(_) => measures_time,
    }
}

/// Whether a client that reaches no node may have this result. It may hang, exit or fail to start.
/// It must not grant a lock, which the test reports as `Problem::Violated`.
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
