//! Finds the earliest time at which a client of a `live` run can have known that it had a lock.
//!
//! With each grant and extension, a client *claims* that its lock is valid for some time. The
//! harness sees only when its call started and ended. The log of Redis commands narrows that down:
//!
//! ```text
//! call started      commands sent      a majority has answered      call ended
//!      |-----------------|----------------------|=======================|
//!                                                 the claim is made here
//! ```
//!
//! This lets the checks detect a client that grants a lock whose keys have already expired.

use std::collections::HashMap;
use std::time::Duration;

use super::Traffic;
use crate::live::proxy::LoggedCommand;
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

/// The commands that one call has sent with one *token*, the value that it stores in the key.
struct Attempt<'a> {
    token: &'a [u8],
    /// When the attempt's first command was sent.
    sent: Duration,
    /// When the first answer of each node was delivered.
    answers: HashMap<usize, Duration>,
}

impl<'a> Traffic<'a> {
    /// Records when a majority had answered the grant and each extension, in their field `knew`.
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
    ///
    /// `None` means that the log does not narrow down the time of the claim.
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
        let mut attempts: Vec<Attempt<'a>> = Vec::new();
        for logged in self.log {
            let LoggedCommand { client, node, seen: sent, delivered, .. } = *logged;
            let belongs_to_call = client == call.client
                && (call.started..=call.ended).contains(&sent)
                && self.is_for_resource(logged, call.resource);
            if !belongs_to_call {
                continue;
            }

            let Some(token) = self.token_in_command(&logged.command) else { continue };
            let known = attempts.iter().position(|attempt| attempt.token == token);
            let index = known.unwrap_or_else(|| {
                attempts.push(Attempt { token, sent, answers: HashMap::new() });
                attempts.len() - 1
            });

            // The claim cannot rest on an answer that reached the client after the call.
            if let Some(delivered) = delivered
                && delivered <= call.ended
            {
                attempts[index].answers.entry(node).or_insert(delivered);
            }
        }
        attempts.pop()
    }
}
