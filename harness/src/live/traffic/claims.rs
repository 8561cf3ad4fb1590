//! Finds the earliest time at which a client of a `live` run can have known that it had a lock.
//!
//! With each grant and extension, a client *claims* that its lock is valid for some time. The
//! harness sees only when its call started and ended. The log of Redis commands narrows that down:
//!
//! ```text
//! call started      commands sent      a majority has replied       call ended
//!      |-----------------|----------------------|=======================|
//!                                                 the claim is made here
//! ```
//!
//! The client cannot have made its claim before a majority had replied. So if its keys had expired
//! by then, the checks know that it has granted an expired lock.

use std::collections::HashMap;
use std::time::Duration;

use super::Traffic;
use crate::live::proxy::{Command, LoggedCommand};
use crate::live::record::{Acquire, End};

/// One request of the harness to acquire or extend a lock.
struct Call {
    client: usize,
    resource: usize,
    started: Duration,
    ended: Duration,
    /// The end of the validity that the client claimed. `None` if the call failed.
    valid_until: Option<Duration>,
}

impl<'a> Traffic<'a> {
    /// Sets the field `majority_at` of the acquire's hold and of each extension: the time at which
    /// the client had replies from a majority of nodes.
    pub(in crate::live) fn record_majority_times(&self, acquire: &mut Acquire) {
        let End::Granted(hold) = &mut acquire.end else { return };
        let majority = self.used_nodes() / 2 + 1;

        let grant = Call {
            client: acquire.client,
            resource: acquire.resource,
            started: acquire.requested_at,
            ended: hold.at,
            valid_until: Some(hold.until),
        };
        hold.majority_at = self.majority_replied_at(&grant, majority);

        for extension in &mut hold.extensions {
            let call = Call {
                started: extension.requested_at,
                ended: extension.at,
                valid_until: extension.until,
                ..grant
            };
            extension.majority_at = self.majority_replied_at(&call, majority);
        }
    }

    /// Returns when the client got the reply that completed a majority for its last attempt.
    ///
    /// `None` means that the log does not narrow down the time of the claim.
    fn majority_replied_at(&self, call: &Call, majority: usize) -> Option<Duration> {
        let attempt = self.last_attempt(call);
        let replied_at = *reply_times(&attempt, call).get(majority - 1)?;

        // Return `None` if the client claims zero validity although its keys cannot have expired
        // yet. If we returned the time of the reply, the judge would conclude that the client has
        // granted an expired lock. This case arises after a slow connect, if the adapter counts the
        // validity from the start of the call.
        let claims_zero_validity = call.valid_until.is_some_and(|until| until <= call.ended);
        let earliest_key_expiry = attempt.first()?.seen + self.plan.ttl();
        if claims_zero_validity && replied_at < earliest_key_expiry {
            return None;
        }
        Some(replied_at)
    }

    /// Returns the commands of a call's last attempt.
    ///
    /// Each new token begins an attempt.
    fn last_attempt(&self, call: &Call) -> Vec<&'a LoggedCommand> {
        let mut tokens = Vec::new();
        let mut attempt = Vec::new();
        for logged in self.log.iter().filter(|logged| self.belongs_to_call(logged, call)) {
            let Some(token) = self.token_in_command(&logged.command) else { continue };
            if !tokens.contains(&token) {
                tokens.push(token);
                attempt.clear();
            }
            // Keep only the commands with the newest token. Older tokens may still appear while the
            // client cleans up after failed attempts.
            if tokens.last() == Some(&token) {
                attempt.push(logged);
            }
        }
        attempt
    }

    fn belongs_to_call(&self, logged: &LoggedCommand, call: &Call) -> bool {
        logged.client == call.client
            && (call.started..=call.ended).contains(&logged.seen)
            && self.is_for_resource(logged, call.resource)
    }
}

/// Returns when the vote of each node reached the client, sorted by time.
///
/// A node's vote is its reply to the attempt's first command, or to the last retry of that command.
/// The content of the replies cannot identify the vote, because some scripts return nil for
/// success.
///
/// Retries matter because a waiting client may use one token for all its attempts. The judge counts
/// the claimed validity from the majority's votes. So if the replies to the first attempt counted
/// as votes, the lease would seem to end too soon, by the length of the whole wait.
fn reply_times(attempt: &[&LoggedCommand], call: &Call) -> Vec<Duration> {
    let mut votes = HashMap::new();
    for logged in attempt {
        // The claim can only rest on replies that arrived during the call.
        let Some(delivered) = logged.delivered.filter(|at| *at <= call.ended) else { continue };

        let (first, voted_at) = votes.entry(logged.node).or_insert((&logged.command, delivered));
        if is_retry_of(&logged.command, first) {
            *voted_at = delivered;
        }
    }

    let mut times: Vec<Duration> = votes.into_values().map(|(_, voted_at)| voted_at).collect();
    times.sort_unstable();
    times
}

/// Returns `true` if `command` looks like a retry of `first`.
///
/// Both must have the same number of arguments, the same command name, and the same first argument,
/// which is a script or a key. The other arguments are not compared, because they may contain a
/// time that changes with each retry.
fn is_retry_of(command: &Command, first: &Command) -> bool {
    let (arguments, earlier) = (command.args(), first.args());
    arguments.len() == earlier.len() && arguments.get(..2) == earlier.get(..2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_counts_from_the_vote_and_not_from_earlier_refusals() {
        let ms = Duration::from_millis;
        let call =
            Call { client: 0, resource: 0, started: ms(0), ended: ms(90), valid_until: None };
        for (scripts, expected) in
            [("take seal", 10), ("take take take", 30), ("take undo take", 30)]
        {
            let log = Vec::from_iter((1..).zip(scripts.split(' ')).map(|(index, script)| {
                let (at, text) = (ms(10 * index), format!("EVAL {script} 1 k one-token {index}"));
                LoggedCommand { delivered: Some(at), ..LoggedCommand::passed(at, &text) }
            }));
            assert_eq!(reply_times(&Vec::from_iter(&log), &call), [ms(expected)], "{scripts}");
        }
    }
}
