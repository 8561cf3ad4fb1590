//! Runs the renewal trials for the scenario `calm`, and turns their outcomes into bugs.
//!
//! A `Trial` tests one holder that renews its lock in the background. A busy machine can make a
//! correct client fail a trial, so a *series* repeats a failed one before it blames the client.
//! A *certain* bug fails the run, and a *doubtful* one is only a warning.
//!
//! Each bug is listed as `((violated invariant, problem), description)`.

use std::sync::Arc;
use std::time::Duration;

use super::{LOST_EARLY, Loss, Outcome, TTL, Trial};
use crate::check::Invariant;
use crate::live::adapter::check::Bugs;
use crate::live::node::Node;
use crate::live::problem::Problem;
use crate::live::run::{RunError, Setup};

/// Runs three series at the same time: two in which the lock is lost, and one whose release fails.
pub(in crate::live::run) async fn find_bugs(
    setup: &Setup,
    nodes: &[Arc<dyn Node>],
    run_ttl: Duration,
) -> Bugs {
    // Not every client can set every ttl, so round `TTL` up to a multiple of one that has worked.
    let mut multiples = (1..).map(|factor| run_ttl * factor);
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
        // The client is correct, or got no renewed lock, which `judge_losses` has dealt with.
        Ok(_) => {}
        Err(error) => bugs.skipped.push(format!("A release that fails was skipped: {error}.")),
    }

    // Each of these bugs has lasted for more than a ttl, so no short stall explains it.
    bugs.lasting = bugs.certain.len();
    bugs
}

/// The settings that the attempts at one trial share.
struct TrialSeries<'a> {
    /// Names the series in resources and messages.
    name: &'static str,
    setup: &'a Setup,
    nodes: &'a [Arc<dyn Node>],
    ttl: Duration,
}

impl TrialSeries<'_> {
    /// A repeated trial has a longer ttl, so that it outlasts a stall of the machine.
    const RETRY_TTL_FACTOR: u32 = 2;

    /// Tests whether the holder reports `loss`. A failure counts only if a later attempt fails too.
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

        // The longer ttl can hide a client that reports a loss only after a fixed timeout. So
        // a third attempt, with the original ttl, decides.
        let third = self.trial(3, self.ttl).inject_loss(loss).await;
        if matches!(third, Ok(Outcome::Missed(_))) { third } else { second }
    }

    /// Tests whether renewal stops after a failed release. A second attempt overrides a bad result.
    async fn test_failed_release(&self) -> Result<Outcome, RunError> {
        let first = self.trial(1, self.ttl).fail_release().await;
        if matches!(first, Ok(Outcome::Correct | Outcome::Unsupported(_) | Outcome::NotAcquired(_)))
        {
            return first;
        }
        self.trial(2, self.ttl * Self::RETRY_TTL_FACTOR).fail_release().await
    }

    /// Sets up an attempt. It locks a new resource, because earlier keys may still exist.
    fn trial(&self, attempt: u32, ttl: Duration) -> Trial<'_> {
        let resource = format!("{}-{}-{attempt}", self.setup.prefix, self.name);
        Trial { adapter: &self.setup.adapter, nodes: self.nodes, resource, ttl }
    }
}

/// Turns the outcomes of the two named series into bugs. Some libraries cannot report losses at
/// all, so a missed loss is a certain bug only if the client passed the other series.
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
