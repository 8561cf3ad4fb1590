//! Guesses what the Redis commands of a `live` run meant, and whether they succeeded.
//!
//! The report labels each command as an acquire, an extension or a release (`Asked`), and each
//! reply as accepted or rejected (`Answered`). The harness does not understand a library's scripts.
//! So it goes by the *token*, the value that a client stores in the key: the first command with a
//! token acquires, and a later one serves whatever the harness had asked of the client by then.

use std::collections::HashMap;
use std::time::Duration;

use super::Traffic;
use super::token_uses::TokenUse;
use crate::history::{Answered, Asked, TokenName};
use crate::live::proxy::{Answer, Command, Fate, LoggedCommand};
use crate::live::record::{Acquire, End, Extension, Hold};

/// The meaning of a command.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) operation: Asked,
    pub(super) token: TokenName,
}

/// Identifies the commands that one acquire sends to one node with one token.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Exchange<'a> {
    client: usize,
    node: usize,
    token: &'a [u8],
    acquire: u32,
}

impl<'a> Traffic<'a> {
    /// Returns the meaning of a command, or `None` if it is no operation on a lock.
    ///
    /// `acquires` are the harness's requests for locks. Call this for each command in order, with
    /// the same `last_operations`, in which it remembers the latest operation of each exchange.
    pub(super) fn interpret(
        &self,
        logged: &'a LoggedCommand,
        acquires: &[Acquire],
        last_operations: &mut HashMap<Exchange<'a>, Asked>,
    ) -> Option<Request> {
        let LoggedCommand { client, node, seen: sent_at, .. } = *logged;
        let resource = self.resource_of(&logged.command)?;
        let latest_acquire =
            acquires.iter().rfind(|acquire| acquire.client == client && acquire.asked <= sent_at);

        if let Some(token) = self.token_in_command(&logged.command)
            && let Some(usage) = self.token_use_at(token, resource, sent_at)
        {
            let exchange = Exchange { client, node, token, acquire: usage.acquire };
            let operation = match last_operations.get(&exchange) {
                None => Asked::Acquire,
                // A fault has duplicated the previous command.
                Some(previous) if logged.fate == Fate::Copied => *previous,
                Some(_) => classify_later_command(logged, &usage, latest_acquire),
            };
            last_operations.insert(exchange, operation);
            return Some(Request { operation, token: token_name(usage.client, usage.acquire) });
        }

        // A command without a token, such as `DEL`, belongs to the client's latest acquire.
        let operation = tokenless_operation(&logged.command)?;
        Some(Request { operation, token: token_name(client, latest_acquire?.number) })
    }
}

/// Returns the name that stands for a token in the report, since the token itself is secret.
pub(super) const fn token_name(client: usize, acquire: u32) -> TokenName {
    // A client does not report which attempt of an acquire it was.
    TokenName { client: client as u8, acquire, attempt: 1 }
}

/// Classifies a command that changes a key without checking its token.
pub(super) fn tokenless_operation(command: &Command) -> Option<Asked> {
    match &*command.name() {
        "DEL" | "UNLINK" => Some(Asked::Release),
        "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" => Some(Asked::Extend),
        _ => None,
    }
}

/// Classifies a command whose token was sent before, by what its client was doing at the time.
fn classify_later_command(
    logged: &LoggedCommand,
    usage: &TokenUse,
    latest_acquire: Option<&Acquire>,
) -> Asked {
    // A client may retry its acquire with the same token.
    let has_nx = logged.command.args().iter().any(|argument| argument.eq_ignore_ascii_case(b"NX"));
    if logged.command.name() == "SET" && has_nx {
        return Asked::Acquire;
    }

    // Without a grant, the client is removing the keys of a failed attempt.
    let Some(Acquire { end: End::Granted(hold), .. }) = latest_acquire else {
        return Asked::Release;
    };

    let sent_at = logged.seen;
    if is_extending(hold, sent_at) {
        Asked::Extend
    } else if is_sealing(hold, usage, sent_at) {
        Asked::Seal
    } else {
        Asked::Release
    }
}

/// Whether the harness was waiting for an extension of this lock at that time.
fn is_extending(hold: &Hold, sent_at: Duration) -> bool {
    hold.extensions.iter().any(|extension| {
        let Extension { asked: started, at: ended, .. } = *extension;
        (started..=ended).contains(&sent_at)
    })
}

/// Whether a command is a *seal*: the second step of an acquire, which stores the lock's *fence*, a
/// number that grows with each grant.
fn is_sealing(hold: &Hold, usage: &TokenUse, sent_at: Duration) -> bool {
    let granted_at = hold.at;
    // The cleanup of a failed attempt also precedes the grant. But only the token of the attempt
    // that succeeded appears in commands after the grant.
    let is_granted_token = usage.last_run >= granted_at;
    sent_at < granted_at && hold.fence.is_some() && is_granted_token
}

/// Classifies the answer to any script. Nil and 0 mean that it was rejected.
pub(super) fn classify_answer(answer: Option<&Answer>) -> Answered {
    match answer {
        None | Some(Answer::Error(_)) => Answered::Unknown,
        Some(Answer::Nil | Answer::Integer(0)) => Answered::Rejected,
        // A script that returns several values usually puts its status first.
        Some(Answer::Array(answers)) => match answers.first() {
            Some(Answer::Integer(first)) if *first <= 0 => Answered::Rejected,
            Some(_) | None => Answered::Accepted,
        },
        Some(Answer::Status(_) | Answer::Integer(_) | Answer::Text(_) | Answer::Other) => {
            Answered::Accepted
        }
    }
}
