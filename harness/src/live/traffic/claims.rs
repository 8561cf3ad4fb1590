//! Refines the times that clients have reported in a `live` run, with the help of their commands.
//!
//! With each grant and extension, a client *claims* that its lock is valid until some time. The
//! run's record has only when the harness asked and when it read the reply. The log of Redis
//! commands shows what the client knew and did in between, and afterwards.

use std::collections::HashMap;
use std::time::Duration;

use super::Traffic;
use crate::live::judge::PIPE as MAX_PIPE_DELAY;
use crate::live::plan::{MIN_RATE_PPM, TRUE_SPEED_PPM};
use crate::live::record::{Acquire, End, Hold};

/// One request of the harness to acquire or extend a lock.
struct Call {
    client: usize,
    resource: usize,
    started: Duration,
    ended: Duration,
    /// The end of the validity that the client claimed. `None` if the call failed.
    valid_until: Option<Duration>,
}

/// The commands that one call has sent with one token.
struct Attempt<'a> {
    token: &'a [u8],
    /// When the attempt's first command was sent.
    sent: Duration,
    /// When the first answer of each node was delivered.
    answers: HashMap<usize, Duration>,
}

impl<'a> Traffic<'a> {
    /// Records in the fields `knew` when a majority had answered the grant and each extension. That
    /// is the earliest time at which the client can have made its claim.
    pub(in crate::live) fn record_majority_times(&self, acquire: &mut Acquire) {
        let End::Granted(hold) = &mut acquire.end else { return };
        let majority = self.used_nodes() / 2 + 1;

        let grant = Call {
            client: acquire.client,
            resource: acquire.resource,
            started: acquire.asked,
            ended: hold.at,
            valid_until: Some(hold.until),
        };
        hold.knew = self.majority_answered_at(&grant, majority);

        for extension in &mut hold.extensions {
            let call = Call {
                started: extension.asked,
                ended: extension.at,
                valid_until: extension.until,
                ..grant
            };
            extension.knew = self.majority_answered_at(&call, majority);
        }
    }

    /// Returns when the client got the answer that completed a majority for its last attempt.
    fn majority_answered_at(&self, call: &Call, majority: usize) -> Option<Duration> {
        let attempt = self.last_attempt(call)?;
        let mut answer_times: Vec<Duration> = attempt.answers.into_values().collect();
        answer_times.sort_unstable();
        let answered_at = *answer_times.get(majority - 1)?;

        // An adapter that counts from the start of the call may report zero validity after a slow
        // connect. If the keys are fresh, that must not look like the grant of an expired lock.
        let claims_no_validity = call.valid_until.is_some_and(|until| until <= call.ended);
        let are_keys_fresh = answered_at < attempt.sent + self.plan.ttl();
        if claims_no_validity && are_keys_fresh {
            return None;
        }
        Some(answered_at)
    }

    /// Groups the commands of a call by token, since each attempt usually has its own, and returns
    /// the last group.
    fn last_attempt(&self, call: &Call) -> Option<Attempt<'a>> {
        let commands = self.log.iter().filter(|logged| {
            logged.client == call.client
                && (call.started..=call.ended).contains(&logged.seen)
                && self.is_for_resource(logged, call.resource)
        });

        let mut attempts: Vec<Attempt<'a>> = Vec::new();
        for logged in commands {
            let Some(token) = self.token_of(&logged.command) else { continue };
            let known = attempts.iter().position(|attempt| attempt.token == token);
            let index = known.unwrap_or_else(|| {
                attempts.push(Attempt { token, sent: logged.seen, answers: HashMap::new() });
                attempts.len() - 1
            });

            if let Some(delivered) = logged.delivered
                && delivered <= call.ended
            {
                attempts[index].answers.entry(logged.node).or_insert(delivered);
            }
        }
        attempts.pop()
    }

    /// Undoes the stretching of a lock's validity if the client ended the lock by a timer.
    ///
    /// The harness cannot slow the clock of most clients. To imitate a slow clock, it *stretches*
    /// the validity that they claim. But their timers still run at normal speed, so a client may
    /// rightly give up its lock before the stretched end.
    pub(in crate::live) fn unstretch_if_ended_by_timer(&self, acquire: &mut Acquire) {
        let Acquire { client, resource, .. } = *acquire;
        let End::Granted(hold) = &mut acquire.end else { return };
        let drift_ppm = self.plan.client_rate(client);
        if drift_ppm >= 0 {
            return;
        }

        let speed = 1.0 + f64::from(drift_ppm.max(MIN_RATE_PPM)) / TRUE_SPEED_PPM;
        // The claims reach the harness through a pipe, which blurs both ends.
        let earliest = unstretched_end(hold, speed).saturating_sub(MAX_PIPE_DELAY);
        let around_end = earliest..hold.max_until() + MAX_PIPE_DELAY;

        let has_reported_loss = hold.lost.is_some_and(|at| around_end.contains(&at));
        let has_sent_command = self.log.iter().any(|logged| {
            logged.client == client
                && around_end.contains(&logged.seen)
                && self.is_for_resource(logged, resource)
        });
        if !has_reported_loss && !has_sent_command {
            return;
        }

        hold.until = unstretch(hold.at, hold.until, speed);
        for extension in &mut hold.extensions {
            extension.until = extension.until.map(|until| unstretch(extension.at, until, speed));
        }
    }
}

/// Returns the latest end of validity that the client really claimed for a lock.
fn unstretched_end(hold: &Hold, speed: f64) -> Duration {
    let mut end = unstretch(hold.at, hold.until, speed);
    for extension in &hold.extensions {
        if let Some(until) = extension.until {
            end = end.max(unstretch(extension.at, until, speed));
        }
    }
    end
}

fn unstretch(claimed_at: Duration, stretched_end: Duration, speed: f64) -> Duration {
    claimed_at + stretched_end.saturating_sub(claimed_at).mul_f64(speed)
}
