//! The extra checks of the scenario `calm`, which run after its workload.
//!
//! That scenario has no faults. It looks for bugs that a fixed sequence of calls reveals, such as a
//! release that deletes the keys of another client. In other scenarios, these checks do nothing.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use super::Stage;
use crate::live::adapter::rules::renewal::{self, Renewal};
use crate::live::adapter::rules::trial::{
    CheckError, Nodes, Outcome, RuleError, RuleResult, Trial,
};
use crate::live::adapter::rules::{RENEWAL_TITLE, RULES, Retry, Rule, START, Test};
use crate::live::finding::{Blame, Cause, Excuse, Finding, Problem, Skipped};
use crate::live::record::Record;
use crate::live::run::RunError;
use crate::live::run::context::Context;
use crate::live::run::pulse::Pulse;
use crate::live::scenario::Focus;
use crate::live::traffic::Keys;
use crate::live::workload::Worker;

/// How many tests run at a time. Each starts one or two processes.
const MAX_CONCURRENT_TESTS: usize = 4;
/// The maximum ttl of a lock that a test lets expire. Locks that must not expire during a test have
/// a longer ttl. This cap keeps the two ttls far enough apart that a key's ttl shows which kind of
/// lock it belongs to.
const MAX_SHORT_TTL: Duration = Duration::from_secs(8);
/// How many ttls a reply may take. Many clients derive their timeouts from the ttl.
const REPLY_TTLS: u32 = 2;
/// Additional time for a reply, in case the machine is busy.
const REPLY_MARGIN: Duration = Duration::from_secs(3);

type Results = Vec<(&'static Rule, RuleResult)>;

/// The result of one rule, as it is added to the run's context.
enum Entry {
    Found(Finding),
    /// The title of what went untested, and the reason.
    Untested(String, RuleError),
    /// The rule of this name hung, so the later rules were not judged.
    CutShort(&'static str),
}

impl Stage<'_> {
    /// Returns `true` if the scenario is `calm`, the only scenario that examines a client's
    /// individual commands.
    pub(super) fn is_calm(&self) -> bool {
        self.scenario.focus == Focus::Commands
    }

    /// Makes client 0 release its expired lock after client 1 has acquired the same resource.
    pub(super) async fn release_late_if_calm(&self, workers: &mut [Worker]) {
        let [late, next, ..] = workers else { return };
        if self.is_calm() && late.is_usable() && next.is_usable() {
            late.release_late(next).await;
        }
    }

    /// Tests fresh clients on the run's nodes, and adds their bugs to `context`.
    pub(super) async fn add_calm_checks(
        &self,
        record: &Record,
        context: &mut Context,
    ) -> Result<(), RunError> {
        // Skip the checks after a failed warm-up, which already makes the run inconclusive.
        if !self.is_calm() || context.warm_up_error.is_some() {
            return Ok(());
        }
        // Even `calm` can have faults, because a plan file can add them to any scenario.
        if !self.plan.faults.is_empty() {
            let reason = "they need healthy nodes, but the plan has faults.";
            context.skipped_trials.push(Skipped::new("The rules of `calm` were skipped", reason));
            return Ok(());
        }

        let stall_detector = Pulse::start(Arc::clone(&self.recorder));
        let (protocol, renewal) =
            tokio::join!(self.test_protocol(record), self.test_renewal(record.ttl));
        let protocol = protocol.map_err(|error| RunError::Plan(error.to_string()))?;
        let stalls = stall_detector.stop();

        for entry in protocol.into_iter().chain(judge_renewal(renewal)) {
            match entry {
                Entry::Found(found) => context.trial_findings.push(found),
                // If no key was seen at all, don't list each rule that needs one. A single note
                // about the missing key covers them all, except renewal, which few clients offer.
                Entry::Untested(what, RuleError::NoKey(_) | RuleError::WrongKey(_))
                    if context.keys == Keys::Absent && what != RENEWAL_TITLE => {}
                Entry::Untested(_, RuleError::NoRenewal(_)) => {}
                Entry::Untested(what, why) => {
                    let title = format!("{what} was skipped");
                    context.skipped_trials.push(Skipped::new(title, &format!("{why}.")));
                }
                Entry::CutShort(name) => {
                    let title = format!("The rules after `{name}` were skipped, because it hung");
                    context.skipped_trials.push(Skipped { title, reason: None });
                }
            }
        }

        // Record the stalls during these checks only if there is a violation that they may explain.
        if context.trial_findings.iter().any(|found| found.blame == Blame::Violation) {
            context.stalls.extend(stalls);
        }
        Ok(())
    }

    /// Tests and judges the rules that `calm` shares with `adapter check`.
    async fn test_protocol(&self, record: &Record) -> Result<Vec<Entry>, CheckError> {
        // The workload has ended, so the proxies of client 0 are free.
        let servers = &self.network.urls(0);
        let nodes = Nodes::connect(&servers[..record.nodes])?;
        let short_ttl = record.ttl.min(MAX_SHORT_TTL);
        let mut trial = Trial {
            command: &self.setup.adapter,
            servers,
            reply_timeout: short_ttl * REPLY_TTLS + REPLY_MARGIN,
            start_timeout: self.max_start(),
            start_time: Duration::ZERO,
            // Tolerate leftover keys on a minority of nodes: the next holder can still get a
            // majority.
            max_leftover_keys: record.nodes - nodes.majority(),
            nodes,
            // The test of `start` fills this in with the client's description of itself.
            hello: None,
            short_ttl,
        };

        let mut entries = Vec::new();
        for (rule, mut result) in test_concurrently(&mut trial).await {
            // Retry with no other test running: the load of the concurrent tests can make a correct
            // client miss a timeout.
            if rule.should_retry(&result) {
                result = weigh_attempts(&result, rule.check(&mut trial).await);
            }
            if let Err(RuleError::Fatal(error)) = result {
                return Err(error);
            }

            let problem = result.as_ref().err().and_then(RuleError::problem);
            if rule.only_for.zip(problem).is_some_and(|(counted, seen)| counted != seen) {
                continue;
            }
            entries.extend(judge_protocol(rule, result));

            // Stop after a hang: the second attempt at each further rule would hang for just as
            // long.
            if problem == Some(Problem::Hang) {
                entries.push(Entry::CutShort(rule.name));
                break;
            }
        }
        Ok(entries)
    }

    /// Tests the rules for holders that renew their locks, all concurrently. The results are in the
    /// reverse order of `RULES`.
    async fn test_renewal(&self, run_ttl: Duration) -> Results {
        // Use a multiple of the run's ttl, which is known to work: not every client can set every
        // ttl. Take the first multiple that is at least `renewal::TTL`.
        let mut multiples = (1..).map(|factor| run_ttl * factor);
        let ttl = multiples.find(|multiple| *multiple >= renewal::TTL).unwrap_or(renewal::TTL);

        let rules = RULES.iter().filter(|rule| rule.in_calm.is_some() && !rule.is_in_check());
        join_all(rules.rev().map(async |rule| (rule, self.test_holder(rule, ttl).await))).await
    }

    /// Tests one rule of renewal. A failure that `Rule::should_retry` selects, because a stall may
    /// have caused it, is reported only if a later attempt fails too.
    async fn test_holder(&self, rule: &Rule, ttl: Duration) -> RuleResult {
        let first = self.attempt(rule, 1, ttl).await;
        if !rule.should_retry(&first) {
            return first;
        }

        // Retry with twice the ttl, so that the lock outlasts a stall of the machine.
        let second = self.attempt(rule, 2, ttl * 2).await;
        let is_tie = matches!((first, &second), (Ok(Outcome::LibraryBug(..)), Ok(Outcome::Passed)));
        if !is_tie || rule.in_calm != Some(Retry::WithTieBreak) {
            return second;
        }

        // The first attempt failed and the second passed, so a third decides. It uses the original
        // ttl again: a holder that reports losses only after a fixed timeout may pass with the
        // doubled ttl, but fails with the original one.
        match self.attempt(rule, 3, ttl).await {
            third @ Ok(Outcome::LibraryBug(..)) => third,
            Ok(_) | Err(_) => second,
        }
    }

    async fn attempt(&self, rule: &Rule, number: u32, ttl: Duration) -> RuleResult {
        // Use a new resource for each attempt, because the keys of earlier attempts may still
        // exist.
        let resource = format!("{}-{}.{number}", self.setup.prefix, rule.name);
        let renewal = Renewal { adapter: &self.setup.adapter, nodes: &self.nodes, resource, ttl };
        match rule.test {
            Test::LostLock(loss) => renewal.inject_loss(loss).await,
            Test::FailedRelease => renewal.fail_release().await,
            Test::Protocol(_) | Test::Deployment(_) | Test::Wrapper(..) => {
                Err(RuleError::Skipped("it needs another setup".to_owned()))
            }
        }
    }
}

/// Makes the first attempt at each protocol rule, several at a time. The results are in the order
/// of `RULES`.
async fn test_concurrently(trial: &mut Trial<'_>) -> Results {
    // The other tests depend on `start`, so retry it immediately.
    let mut started = START.check(trial).await;
    if started.is_err() {
        started = START.check(trial).await;
    }

    // Start the rules in reverse order, because the last ones take longest.
    let others = RULES[1..].iter().filter(|rule| rule.in_calm.is_some() && rule.is_in_check());
    let tests = others.rev().map(|rule| {
        let mut trial = trial.clone();
        async move { (rule.name, rule.check(&mut trial).await) }
    });
    let mut results: HashMap<_, _> =
        stream::iter(tests).buffer_unordered(MAX_CONCURRENT_TESTS).collect().await;

    results.insert(START.name, started);
    RULES.iter().filter_map(|rule| Some((rule, results.remove(rule.name)?))).collect()
}

/// Combines two attempts at a rule. Normally the second attempt decides.
///
/// The exception is a pass that follows a bug with `Excuse::Freeze`, which means that the client
/// misbehaved for seconds. Either the machine froze during the first attempt, or a stall hid the
/// bug in the second. There is no telling which, so the rule is skipped.
fn weigh_attempts(first: &RuleResult, second: RuleResult) -> RuleResult {
    match (first, &second) {
        (Ok(Outcome::LibraryBug(_, Excuse::Freeze, _)), Ok(Outcome::Passed)) => {
            let why = "one of two attempts failed, so the machine may be too busy";
            Err(RuleError::Skipped(why.to_owned()))
        }
        _ => second,
    }
}

fn judge_protocol(rule: &Rule, result: RuleResult) -> Option<Entry> {
    let Rule { name, text, .. } = rule;
    let how_to_repeat = format!("`adapter check --rule {name}` tries the library again");
    let story = |seen: &str| format!("the rule is that {text} ({how_to_repeat}). Seen: {seen}");

    Some(Entry::Found(match result {
        Ok(Outcome::Passed | Outcome::Note(_)) => return None,
        Ok(Outcome::LibraryBug(problem, excuse, seen)) => {
            violation(rule, problem, excuse, story(&seen))
        }
        Ok(Outcome::SuspectedBug(problem, seen)) => warning(rule, problem, story(&seen)),
        // The client does not support an op that the rule uses. If the rule needs a capability, the
        // client has simply not declared that capability, so ignore the error. For any other rule,
        // report the error below.
        Err(RuleError::Unsupported(_)) if rule.needs.is_some() => return None,
        Err(error) => {
            // If the error shows no bug in the library, for example because only the adapter is at
            // fault, report the rule as untested.
            let Some((problem, excuse)) = error.bug() else {
                let feature = rule.title.filter(|_| error.advice().is_none());
                let title = feature.map_or_else(|| format!("The rule `{name}`"), str::to_owned);
                return Some(Entry::Untested(title, error));
            };
            violation(rule, problem, excuse, story(&error.to_string()))
        }
    }))
}

fn judge_renewal(results: Results) -> Vec<Entry> {
    // If no rule could be tested, return one note instead of one per rule.
    if results
        .iter()
        .all(|(_, it)| matches!(it, Err(RuleError::Unsupported(_) | RuleError::NoKey(_))))
    {
        let first_error = results.into_iter().filter_map(|(_, result)| result.err()).take(1);
        return first_error.map(|why| Entry::Untested(RENEWAL_TITLE.to_owned(), why)).collect();
    }

    // A missed loss is a violation only if the library has reported some other loss. Some libraries
    // cannot report losses at all, and only get a warning.
    let can_report = results
        .iter()
        .any(|(rule, it)| matches!((rule.test, it), (Test::LostLock(_), Ok(Outcome::Passed))));

    let judge = |(rule, result): (&Rule, RuleResult)| {
        let command = format!("`scripted {}`", rule.name);
        let hint =
            if rule.is_scripted() { format!(" ({command} repeats this)") } else { String::new() };
        let story = |seen: &str| format!("with renewal in the background, {seen}{hint}");

        Some(Entry::Found(match result {
            Ok(Outcome::Passed | Outcome::Note(_)) => return None,
            Ok(Outcome::LibraryBug(problem, excuse, seen))
                if can_report || problem != Problem::LossLate =>
            {
                violation(rule, problem, excuse, story(&seen))
            }
            Ok(Outcome::LibraryBug(problem, _, seen) | Outcome::SuspectedBug(problem, seen)) => {
                warning(rule, problem, story(&seen))
            }
            Err(seen @ RuleError::LostEarly) => {
                warning(rule, Problem::LossLate, story(&seen.to_string()))
            }
            Err(why) => return Some(Entry::Untested(rule.title.map_or(command, Into::into), why)),
        }))
    };
    results.into_iter().filter_map(judge).collect()
}

/// Creates a finding that `rule` has revealed. The verdict sets its time.
fn violation(rule: &Rule, problem: Problem, excuse: Excuse, story: String) -> Finding {
    Finding::new(problem, excuse, Duration::ZERO, None, story).caused_by(Cause::Rule(rule.name))
}

/// Creates a warning that `rule` has revealed. The `Excuse` is arbitrary: it only decides whether a
/// run is repeated, and a run is never repeated for a warning. The rule itself has already had a
/// second attempt.
fn warning(rule: &Rule, problem: Problem, story: String) -> Finding {
    violation(rule, problem, Excuse::ShortStall, story).only_suspected()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(name: &str) -> &'static Rule {
        RULES.iter().find(|rule| rule.name == name).expect("a rule")
    }

    #[test]
    fn an_error_of_renewal_is_quoted_but_an_undeclared_capability_is_not() {
        let error = || Err(RuleError::Unsupported("a typo".to_owned()));
        assert!(judge_protocol(rule("extend"), error()).is_none());

        let Some(Entry::Untested(title, why)) = judge_protocol(rule("renewal"), error()) else {
            panic!("the error is not reported")
        };
        assert_eq!(format!("{title}: {why}"), "Renewal in the background: a typo");
    }

    #[test]
    fn a_call_that_timed_out_is_retried_and_then_untested() {
        use crate::live::adapter::{Failure, FailureKind};

        let failure = Failure { kind: FailureKind::Timeout, text: String::new() };
        let result = Err(RuleError::Inconclusive { op: "extend", failure });
        assert!(rule("revive").should_retry(&result));
        assert!(matches!(judge_protocol(rule("revive"), result), Some(Entry::Untested(..))));
    }

    #[test]
    fn a_lasting_bug_that_does_not_recur_is_no_pass() {
        let bug = |excuse| Ok(Outcome::LibraryBug(Problem::NoLock, excuse, String::new()));
        let weigh = |excuse| weigh_attempts(&bug(excuse), Ok(Outcome::Passed));
        assert!(matches!(weigh(Excuse::Freeze), Err(RuleError::Skipped(_))));
        assert!(matches!(weigh(Excuse::LongStall), Ok(Outcome::Passed)));
        assert!(!rule("long-wait").should_retry(&bug(Excuse::Never)));
    }

    #[test]
    fn a_missed_loss_fails_only_a_client_that_has_reported_the_other() {
        let missed = || Ok(Outcome::LibraryBug(Problem::LossLate, Excuse::Freeze, String::new()));
        for (taken, silent, failures, warnings) in [
            (Ok(Outcome::Passed), Ok(Outcome::Passed), 0, 0),
            (Ok(Outcome::Passed), missed(), 1, 0),
            (missed(), Ok(Outcome::Passed), 1, 0),
            (missed(), missed(), 0, 2),
            (Err(RuleError::LostEarly), missed(), 0, 2),
            (Ok(Outcome::Passed), Err(RuleError::LostEarly), 0, 1),
            (
                Ok(Outcome::Passed),
                Ok(Outcome::SuspectedBug(Problem::LossLate, String::new())),
                0,
                1,
            ),
        ] {
            let results = vec![(rule("renewal-taken"), taken), (rule("renewal-silent"), silent)];
            let entries = judge_renewal(results);
            let count = |blame: Blame| {
                entries
                    .iter()
                    .filter(|it| matches!(it, Entry::Found(it) if it.blame == blame))
                    .count()
            };
            assert_eq!((count(Blame::Violation), count(Blame::Warning)), (failures, warnings));
        }
    }
}
