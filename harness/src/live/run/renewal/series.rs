//! Runs the renewal trials for the scenario `calm`, and turns their outcomes into bugs.
//!
//! A `Trial` tests one holder that renews its lock in the background. A busy machine can make a
//! correct client fail a trial, so a *series* repeats a failed one before it blames the client.
//! A *certain* bug fails the run, and a *doubtful* one is only a warning.

use std::sync::Arc;
use std::time::Duration;

use super::{LOST_EARLY, Loss, Outcome, TTL, Trial};
use crate::check::Invariant;
use crate::live::adapter::check::Bugs;
use crate::live::finding::{Blame, Problem};
use crate::live::node::Node;
use crate::live::run::{RunError, Setup};

/// How reports classify a holder that does not report its loss.
const UNREPORTED_LOSS: (Invariant, Problem) = (Invariant::Termination, Problem::LossLate);
/// How reports classify a holder that renews its lock after a release.
const ENDLESS_RENEWAL: (Invariant, Problem) = (Invariant::NoGhost, Problem::KeyBeyondTtl);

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

    // One note is enough for a client that never renews.
    if let [
        Ok(Outcome::NotAcquired(why)),
        Ok(Outcome::NotAcquired(_)),
        Ok(Outcome::NotAcquired(_)),
    ] = [&taken_outcome, &silent_outcome, &release_outcome]
    {
        let mut bugs = Bugs::default();
        bugs.skip_renewal(why);
        return bugs;
    }

    let mut bugs = judge_losses([(taken.name, taken_outcome), (silent.name, silent_outcome)]);
    match release_outcome {
        Ok(Outcome::Missed(symptom)) => {
            let story = format!("with renewal in the background, {symptom}");
            bugs.add(release.name, Blame::Violation, ENDLESS_RENEWAL, story, true);
        }
        Ok(Outcome::NotAcquired(why)) => {
            bugs.skip("A release that fails", &why);
        }
        Ok(_) => {}
        Err(error) => bugs.skip("A release that fails", &error.to_string()),
    }

    // Each of these bugs has lasted for more than a ttl, so no short stall explains it.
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
    /// Tests whether the holder reports `loss`. A failure counts only if a later attempt fails too.
    async fn test_loss(&self, loss: Loss) -> Result<Outcome, RunError> {
        let first = self.trial(1, self.ttl).inject_loss(loss).await;
        if matches!(first, Ok(Outcome::Correct)) {
            return first;
        }

        let second = self.longer_trial().inject_loss(loss).await;
        match (first, second) {
            (Ok(Outcome::Missed(_)), Ok(Outcome::Correct)) => Ok(self.break_tie(loss).await),
            (_, second) => second,
        }
    }

    /// Decides on a holder that missed `loss`, but reported it with a longer ttl. It may report
    /// losses only after a fixed timeout, and would then miss it again with the original ttl.
    async fn break_tie(&self, loss: Loss) -> Outcome {
        match self.trial(3, self.ttl).inject_loss(loss).await {
            Ok(Outcome::Missed(symptom)) => Outcome::Missed(symptom),
            Ok(_) | Err(_) => Outcome::Correct,
        }
    }

    /// Tests whether renewal stops after a failed release. A second attempt overrides a bad result.
    async fn test_failed_release(&self) -> Result<Outcome, RunError> {
        let first = self.trial(1, self.ttl).fail_release().await;
        match first {
            Ok(Outcome::Correct) => first,
            Ok(_) | Err(_) => self.longer_trial().fail_release().await,
        }
    }

    /// Sets up the second attempt, whose ttl is longer so that it outlasts a stall of the machine.
    fn longer_trial(&self) -> Trial<'_> {
        self.trial(2, self.ttl * 2)
    }

    /// Sets up an attempt. It locks a new resource, because earlier keys may still exist.
    fn trial(&self, attempt: u32, ttl: Duration) -> Trial<'_> {
        let resource = format!("{}-{}-{attempt}", self.setup.prefix, self.name);
        Trial { adapter: &self.setup.adapter, nodes: self.nodes, resource, ttl }
    }
}

/// Turns the outcomes of the two named series into bugs.
fn judge_losses(outcomes: [(&'static str, Result<Outcome, RunError>); 2]) -> Bugs {
    let can_report = outcomes.iter().any(|(_, outcome)| matches!(outcome, Ok(Outcome::Correct)));

    let mut bugs = Bugs::default();
    for (name, outcome) in outcomes {
        let title = format!("`scripted {name}`");
        let bug = |symptom: &str| {
            let hint = format!("`scripted {name}` repeats this");
            format!("with renewal in the background, {symptom} ({hint})")
        };

        match outcome {
            Ok(Outcome::Correct) => {}
            // Some libraries cannot report losses at all, but this one did in the other series.
            Ok(Outcome::Missed(symptom)) if can_report => {
                bugs.add(name, Blame::Violation, UNREPORTED_LOSS, bug(&symptom), true)
            }
            Ok(Outcome::Missed(symptom) | Outcome::Violated(symptom)) => {
                bugs.add(name, Blame::Warning, UNREPORTED_LOSS, bug(&symptom), true);
            }
            Ok(Outcome::LostEarly) => {
                bugs.add(name, Blame::Warning, UNREPORTED_LOSS, bug(LOST_EARLY), true)
            }
            Ok(Outcome::NotAcquired(why)) => bugs.skip(&title, &why),
            Err(error) => bugs.skip(&title, &error.to_string()),
        }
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
            let count = |blame| bugs.found.iter().filter(|it| it.blame == blame).count();
            assert_eq!((count(Blame::Violation), count(Blame::Warning)), (failures, warnings));
        }
    }
}
