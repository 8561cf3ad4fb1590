//! Tests background renewal: a holder must notice a loss, and stop renewing after a release.
//!
//! Many libraries can keep a lock alive by extending it in the background. Each `Trial` starts one
//! such holder, called `c0`, and then takes its lock away or makes its release fail. The scenario
//! `calm` runs the trials through `find_bugs`, and the command `scripted` runs them one at a time.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{MAX_START, RunError, Setup};
use crate::check::Invariant;
use crate::live::PATIENCE;
use crate::live::adapter::check::Bugs;
use crate::live::adapter::{Adapter, AdapterCommand, FailureKind, Handle, Init, Options};
use crate::live::node::{Node, ask};
use crate::live::problem::Problem;
use crate::live::proxy::Link;
use crate::plan::Direction;

/// The base ttl of renewed locks. Some libraries renew no lock that is shorter than a second.
pub(in crate::live) const TTL: Duration = Duration::from_secs(3);

/// Puts a list in the place of a lock's key, so that reading its token is an error. A broken
/// connection would not do: many Redis clients send the command again.
const HIDE_KEY: &str = "if redis.call('EXISTS', KEYS[1]) == 1 then
    redis.call('RENAME', KEYS[1], KEYS[2])
    redis.call('RPUSH', KEYS[1], 'hidden')
    redis.call('PEXPIRE', KEYS[1], redis.call('PTTL', KEYS[2]))
end";
/// Undoes `HIDE_KEY`, unless the list was deleted. The key keeps its original expiry.
const RESTORE_KEY: &str = "if redis.call('EXISTS', KEYS[1], KEYS[2]) == 2 then
    redis.call('RENAME', KEYS[2], KEYS[1])
end";

/// How the holder loses its lock.
#[derive(Clone, Copy)]
pub(in crate::live) enum Loss {
    /// Its links go silent.
    Silent,
    /// Another holder gets its keys.
    Taken,
    /// Its keys are deleted.
    Gone,
}

/// The result of a trial.
pub(in crate::live) enum Outcome {
    Correct,
    /// The holder went on as if nothing had happened.
    Missed(String),
    /// The holder misbehaved in another way.
    Violated(String),
    /// The adapter has answered `acquire_renewed` as an op that it does not know.
    Unsupported(String),
    /// `acquire_renewed` gave no usable lock, for this reason.
    NotAcquired(String),
    /// The holder did not keep its lock until the fault.
    LostEarly,
}

/// The description of `Outcome::LostEarly`.
pub(in crate::live) const LOST_EARLY: &str = "c0 ended or lost its lock on healthy nodes";

/// The setup for one test of one holder.
pub(in crate::live) struct Trial<'a> {
    pub(in crate::live) adapter: &'a AdapterCommand,
    pub(in crate::live) nodes: &'a [Arc<dyn Node>],
    pub(in crate::live) resource: String,
    pub(in crate::live) ttl: Duration,
}

/// A client with a lock that it renews.
struct Holder {
    adapter: Adapter,
    links: Vec<Link>,
    handle: Handle,
    key: String,
}

/// Runs the renewal tests of the scenario `calm`.
pub(super) async fn find_bugs(setup: &Setup, nodes: &[Arc<dyn Node>], usual_ttl: Duration) -> Bugs {
    // A multiple of the run's ttl is one that the client can set.
    let mut multiples = (1..).map(|factor| usual_ttl * factor);
    let ttl = multiples.find(|multiple| *multiple >= TTL).unwrap_or(TTL);

    let taken = TrialSeries { name: "renewal-taken", setup, nodes, ttl };
    let silent = TrialSeries { name: "renewal-silent", ..taken };
    let release = TrialSeries { name: "renewal-released", ..taken };
    let (taken_outcome, silent_outcome, release_outcome) = tokio::join!(
        taken.test_loss(Loss::Taken),
        silent.test_loss(Loss::Silent),
        release.test_failed_release()
    );

    let mut bugs = judge_losses([(taken.name, taken_outcome), (silent.name, silent_outcome)]);
    match release_outcome {
        Ok(Outcome::Missed(symptom)) => {
            let story = format!("with renewal in the background, {symptom}");
            bugs.certain.push(((Invariant::NoGhost, Problem::KeyBeyondTtl), story));
        }
        // The other trials say why a client cannot renew.
        Ok(_) => {}
        Err(error) => bugs.skipped.push(format!("A release that fails was skipped: {error}.")),
    }

    // Each of these bugs has lasted for more than a ttl, so no short stall explains it.
    bugs.lasting = bugs.certain.len();
    bugs
}

/// Repeats a trial that fails, because a busy machine can fail a correct client.
struct TrialSeries<'a> {
    name: &'static str,
    setup: &'a Setup,
    nodes: &'a [Arc<dyn Node>],
    ttl: Duration,
}

impl TrialSeries<'_> {
    /// A repeated trial has a longer ttl, so that it outlasts a stall of the machine.
    const RETRY_TTL_FACTOR: u32 = 2;

    async fn test_loss(&self, loss: Loss) -> Result<Outcome, RunError> {
        let first = self.trial(1, self.ttl).inject_loss(loss).await;
        if matches!(first, Ok(Outcome::Correct | Outcome::Unsupported(_))) {
            return first;
        }

        let second = self.trial(2, self.ttl * Self::RETRY_TTL_FACTOR).inject_loss(loss).await;
        let trials_disagree =
            matches!(first, Ok(Outcome::Missed(_))) && matches!(second, Ok(Outcome::Correct));
        if !trials_disagree {
            return second;
        }

        // The longer ttl can hide a client that reports a loss only after a fixed timeout.
        let third = self.trial(3, self.ttl).inject_loss(loss).await;
        if matches!(third, Ok(Outcome::Missed(_))) { third } else { second }
    }

    async fn test_failed_release(&self) -> Result<Outcome, RunError> {
        let first = self.trial(1, self.ttl).fail_release().await;
        if matches!(first, Ok(Outcome::Correct | Outcome::Unsupported(_) | Outcome::NotAcquired(_)))
        {
            return first;
        }
        self.trial(2, self.ttl * Self::RETRY_TTL_FACTOR).fail_release().await
    }

    /// Each attempt locks a new resource, because the keys of earlier ones may still exist.
    fn trial(&self, attempt: u32, ttl: Duration) -> Trial<'_> {
        let resource = format!("{}-{}-{attempt}", self.setup.prefix, self.name);
        Trial { adapter: &self.setup.adapter, nodes: self.nodes, resource, ttl }
    }
}

/// Turns the outcomes into bugs. Some libraries cannot report losses at all, so a missed loss is a
/// certain bug only if the client reported the other one.
fn judge_losses(outcomes: [(&str, Result<Outcome, RunError>); 2]) -> Bugs {
    let can_report = outcomes.iter().any(|(_, outcome)| matches!(outcome, Ok(Outcome::Correct)));

    let mut bugs = Bugs::default();
    for (name, outcome) in outcomes {
        let is_certain = can_report && matches!(outcome, Ok(Outcome::Missed(_)));
        let symptom = match outcome {
            Ok(Outcome::Correct | Outcome::Unsupported(_)) => continue,
            Ok(Outcome::NotAcquired(why)) => {
                bugs.skipped.push(format!("`scripted {name}` was skipped: {why}."));
                continue;
            }
            Ok(Outcome::Missed(symptom) | Outcome::Violated(symptom)) => symptom,
            Ok(Outcome::LostEarly) => LOST_EARLY.to_owned(),
            Err(error) => {
                bugs.skipped.push(format!("`scripted {name}` was skipped: {error}."));
                continue;
            }
        };

        let story =
            format!("with renewal in the background, {symptom} (`scripted {name}` repeats this)");
        let list = if is_certain { &mut bugs.certain } else { &mut bugs.doubtful };
        list.push(((Invariant::Termination, Problem::LossLate), story));
    }
    bugs
}

impl Trial<'_> {
    /// Takes the lock away from a holder, which then has to report the loss.
    pub(in crate::live) async fn inject_loss(&self, loss: Loss) -> Result<Outcome, RunError> {
        let Self { nodes, ttl, .. } = *self;
        let limit = self.max_reaction_time();
        let Holder { adapter: mut holder, links, key, .. } = match self.start_holder().await? {
            Ok(holder) => holder,
            Err(outcome) => return Ok(outcome),
        };

        // First wait for more than a ttl, to see that renewal works on healthy nodes.
        if timeout(limit, holder.lost()).await.is_ok() {
            return Ok(Outcome::LostEarly);
        }
        if !self.has_key(&key) {
            let symptom = "the keys of c0 expired on healthy nodes, and it reported no loss";
            return Ok(Outcome::Violated(symptom.to_owned()));
        }

        // Leave just under a majority of nodes intact, so that the holder has to count its votes.
        let affected = match loss {
            Loss::Silent | Loss::Taken => nodes.len().div_ceil(2),
            Loss::Gone => nodes.len(),
        };
        // The keys of another holder must not expire while this one has time to react.
        let rival_ttl = limit * 2;
        for (node, link) in nodes.iter().zip(&links).take(affected) {
            loss.inject(&**node, link, &key, rival_ttl)?;
        }

        let fault = loss.description();
        let advice = loss.advice();
        Ok(match timeout(limit, holder.lost()).await {
            Ok(Some(_)) => Outcome::Correct,
            Ok(None) => {
                Outcome::Violated(format!("c0 ended after {fault}, instead of reporting the loss"))
            }
            Err(_) => Outcome::Missed(format!(
                "c0 still believed in its lock {} s after {fault}, with a ttl of {} s. {advice}",
                limit.as_secs(),
                ttl.as_secs()
            )),
        })
    }

    /// Lets the nodes answer a release with an error. The keys then have to expire.
    async fn fail_release(&self) -> Result<Outcome, RunError> {
        let mut holder = match self.start_holder().await? {
            Ok(holder) => holder,
            Err(outcome) => return Ok(outcome),
        };
        if !self.expires_within_ttl(&holder.key) {
            return Err(RunError::Plan("the keys of c0 do not have their ttl".to_owned()));
        }

        // The keys are back before the first renewal is due, even if the release retries.
        let max_hidden_time = self.ttl / 6;
        self.run_on_nodes(HIDE_KEY, &holder.key)?;
        let mut releasing = pin!(holder.adapter.release(&holder.handle, self.ttl + PATIENCE));
        let answer = timeout(max_hidden_time, &mut releasing).await;
        self.run_on_nodes(RESTORE_KEY, &holder.key)?;
        match answer {
            Ok(answer) => answer?,
            Err(_) => releasing.await?,
        };

        sleep(self.max_reaction_time()).await;
        if !self.expires_within_ttl(&holder.key) {
            return Ok(Outcome::Correct);
        }
        Ok(Outcome::Missed(format!(
            "c0 still renewed its lock {} s after the nodes had answered its release with an \
             error, so no other client can get it. Stop the renewal before the release is sent",
            self.max_reaction_time().as_secs()
        )))
    }

    /// Starts a client with a renewed lock. If it gets no lock, returns the trial's outcome.
    async fn start_holder(&self) -> Result<Result<Holder, Outcome>, RunError> {
        let Self { adapter, nodes, ref resource, ttl } = *self;
        let links = nodes.iter().map(|node| Link::alone(&node.url(), node.addr()));
        let links = links.collect::<Result<Vec<_>, _>>()?;

        // 400 ms for the base ttl, so that a renewal times out long before the lock expires.
        let node_timeout = ttl * 2 / 15;
        let options =
            Options { max_ttl: ttl, node_timeout: Some(node_timeout), ..Options::default() };
        let init =
            Init { nodes: links.iter().map(Link::url).collect(), client: "c0".into(), options };
        let (mut adapter, hello) = Adapter::start(adapter, &init, MAX_START).await?;

        let answer = adapter.acquire_renewed(resource, ttl, ttl, ttl + PATIENCE).await?;
        let handle = match answer.outcome {
            Ok(grant) => grant.handle,
            Err(failure) if failure.kind == FailureKind::Other => {
                return Ok(Err(Outcome::Unsupported(failure.to_string())));
            }
            Err(failure) => return Ok(Err(Outcome::NotAcquired(failure.to_string()))),
        };

        let key = hello.key_of(resource);
        if !self.has_key(&key) {
            let why = "no node has the `key` that the reply to init names";
            return Ok(Err(Outcome::NotAcquired(why.to_owned())));
        }
        Ok(Ok(Holder { adapter, links, handle, key }))
    }

    /// Returns how long a holder may take to react.
    fn max_reaction_time(&self) -> Duration {
        let busy_machine_margin = self.ttl / 3;
        self.ttl + busy_machine_margin
    }

    /// Whether any node has the key. A node that does not answer may have it.
    fn has_key(&self, key: &str) -> bool {
        self.nodes.iter().any(|node| node.query(&["EXISTS", key]).unwrap_or(true))
    }

    /// Whether a node has the key, for no longer than the ttl.
    fn expires_within_ttl(&self, key: &str) -> bool {
        let answers = self.nodes.iter().filter_map(|node| node.query::<i64>(&["PTTL", key]).ok());
        // A negative answer means that the key is missing, or never expires.
        let mut remaining_ms = answers.filter_map(|answer| u64::try_from(answer).ok());
        remaining_ms.any(|millis| Duration::from_millis(millis) <= self.ttl)
    }

    fn run_on_nodes(&self, script: &str, key: &str) -> Result<(), RunError> {
        let hidden = format!("{key}-hidden");
        self.nodes.iter().try_for_each(|node| send(&**node, &["EVAL", script, "2", key, &hidden]))
    }
}

impl Loss {
    fn inject(
        self,
        node: &dyn Node,
        link: &Link,
        key: &str,
        rival_ttl: Duration,
    ) -> Result<(), RunError> {
        match self {
            Self::Silent => link.cut(Some(Direction::Both)),
            Self::Taken => send(
                node,
                &["SET", key, "the next holder", "EX", &rival_ttl.as_secs().to_string()],
            )?,
            Self::Gone => send(node, &["DEL", key])?,
        }
        Ok(())
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Silent => "its links to most nodes went silent",
            Self::Taken => "another holder got its keys on most nodes",
            Self::Gone => "its keys were deleted",
        }
    }

    /// Returns the advice for a client that has not noticed this loss.
    const fn advice(self) -> &'static str {
        match self {
            Self::Silent => {
                "Give each renewal a deadline, and report the loss by a timer when the validity ends"
            }
            Self::Taken => {
                "Compare the token in each renewal, and report the loss if no majority accepts it"
            }
            Self::Gone => {
                "Never set a key again that is gone: another client may have had the lock since"
            }
        }
    }
}

fn send(node: &dyn Node, args: &[&str]) -> Result<(), RunError> {
    ask(node.url(), args, PATIENCE).map_err(|error| RunError::Plan(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_loss_fails_only_a_client_that_has_reported_the_other() {
        let missed = || Outcome::Missed(String::new());
        for (taken, silent, failures, warnings) in [
            (Outcome::Correct, Outcome::Correct, 0, 0),
            (Outcome::Correct, missed(), 1, 0),
            (missed(), Outcome::Correct, 1, 0),
            (missed(), missed(), 0, 2),
            (Outcome::LostEarly, missed(), 0, 2),
            (Outcome::Correct, Outcome::LostEarly, 0, 1),
            (Outcome::Correct, Outcome::Violated(String::new()), 0, 1),
        ] {
            let bugs = judge_losses([("taken", Ok(taken)), ("silent", Ok(silent))]);
            assert_eq!((bugs.certain.len(), bugs.doubtful.len()), (failures, warnings));
        }
    }
}
