//! Errors that can be shown to a user as they are.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::node::Node;
use crate::inspection::{
    Content, FOREIGN_HOLDER, LATE_TEXT, QUARANTINE_TEXT, RECORD_HOLDER, is_late,
};
use crate::load::{OVERLOADED, Scope};
use crate::recipes::is_suspension;
use crate::recipes::job::Job;
use crate::recipes::once::Verdict;
use crate::restarts::{VETO_ADVICE, VETO_TEXT};
use crate::wire::diagnosis::Diagnosis;
use crate::{Cause, Response, Session};

pub(super) const NO_REPLY: &str = "no answer in time";
pub(super) const UNEXPECTED: &str = "its answer is not that of a Redis server to this command";
const MAX_QUOTED_CHARS: usize = 300;
/// Errors mask any run of at least this many hexadecimal digits, which may be part of a token.
const MIN_SECRET_DIGITS: usize = 12;

/// The reason why a lock was not acquired, or why a setting is invalid. It contains no password and
/// no token.
#[derive(Clone, PartialEq, Eq)]
pub struct Error {
    message: String,
    cause: Option<Cause>,
    is_denied: bool,
    verdict: Option<Verdict>,
}

impl Error {
    /// Returns why the acquire has failed; `None` for an invalid setting or call.
    #[must_use]
    pub const fn cause(&self) -> Option<Cause> {
        self.cause
    }

    /// Returns `true` if too many nodes deny authentication or an ACL permission, so that a retry
    /// will fail too.
    #[must_use]
    pub const fn is_denied(&self) -> bool {
        self.is_denied
    }

    /// Returns `true` if a [job](super::Endpoint::compete) was not run because another client has
    /// finished it.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        matches!(self.verdict, Some(Verdict::Done))
    }

    /// Returns `true` if a [job](super::Endpoint::compete) was not run because another client is
    /// running it. That client may still fail, or may have died.
    #[must_use]
    pub const fn is_running(&self) -> bool {
        matches!(self.verdict, Some(Verdict::Running))
    }

    pub(super) fn invalid(why: impl fmt::Display) -> Self {
        Self { message: why.to_string(), cause: None, is_denied: false, verdict: None }
    }

    pub(super) fn overloaded(resource: &str) -> Self {
        let message = format!("cannot lock {resource:?}: {OVERLOADED}");
        Self { message, cause: Some(Cause::DeadlineExceeded), is_denied: false, verdict: None }
    }

    pub(super) fn not_acquired(
        resource: &str,
        nodes: &[Node],
        session: &Job<Failure>,
        cause: Cause,
        has_met_other_list: bool,
    ) -> Self {
        let content = session.rejected_by();
        let holder = if content == Content::Record { RECORD_HOLDER } else { FOREIGN_HOLDER };
        let verdict = session.verdict();
        let reason = match cause {
            _ if let Some(verdict) = verdict => match verdict {
                Verdict::Done => "another client has run the job",
                Verdict::Running => "another client is running the job",
                Verdict::Blocked(obstacle) => obstacle.reason(),
                Verdict::Overloaded => return Self::overloaded(resource),
            },
            Cause::Contended { .. } if let Some(veto) = session.veto() => {
                let names: Vec<_> =
                    veto.restarted.iter().map(|it| &*nodes[it.index()].address).collect();
                let seconds = veto.remaining.as_millis().div_ceil(1_000);
                &format!("{} {VETO_TEXT} {seconds} s; {VETO_ADVICE}", names.join(", "))
            }
            Cause::Contended { .. } if content != Content::Lock => {
                &format!("it is held by {holder}")
            }
            Cause::Contended { .. } if has_met_other_list => {
                "it is locked, and another client uses different nodes; use one list for all clients"
            }
            Cause::Contended { .. } => "another client holds it",
            Cause::NoQuorum if has_late_replies(session) => LATE_TEXT,
            Cause::NoQuorum => "too many nodes have failed",
            Cause::TooLate => "the nodes took longer than the ttl allows",
            Cause::Quarantined { .. } => QUARANTINE_TEXT,
            Cause::DeadlineExceeded => "the wait ended before enough nodes accepted",
            Cause::Cancelled => "the acquire was cancelled",
        };

        let mut message = format!("cannot lock {resource:?}: {reason}");
        let mut advice = Vec::new();
        let mut is_suspended = false;
        for (node, response) in nodes.iter().zip(session.explanation()) {
            if let Response::Failed(Failure { text, diagnosis }) = response {
                message.extend(["; ", &node.address, ": ", text]);
                if let Some(diagnosis) = *diagnosis
                    && !advice.contains(&diagnosis)
                {
                    advice.push(diagnosis);
                }
                is_suspended |= is_suspension(text.as_bytes());
            } else if let Response::Overdue = response {
                message.extend(["; ", &node.address, ": ", NO_REPLY]);
            }
        }
        message.extend(advice.into_iter().flat_map(|it| ["; ", advice_for(it)]));

        // Do not report a suspension, such as an exhausted quota, as a denial. The session stops
        // waiting for both, but a suspension ends without any change to the client's settings.
        let is_denied = session.is_denied() && !is_suspended;
        Self { message, cause: Some(cause), is_denied, verdict }
    }
}

/// Returns the advice for a diagnosis. Where the general advice suggests the plain dialect or a
/// cluster client, it is replaced, because an endpoint has neither.
fn advice_for(diagnosis: Diagnosis) -> &'static str {
    if diagnosis == Diagnosis::OldServer {
        "fences need Redis 6.2 or later: upgrade the server"
    } else if diagnosis == Diagnosis::NoTime {
        "allow TIME (+time)"
    } else if diagnosis == Diagnosis::Cluster {
        "an endpoint cannot use a Redis Cluster; use one server, or a proxy in front of the cluster"
    } else {
        diagnosis.advice()
    }
}

fn has_late_replies(session: &Session<Failure>) -> bool {
    let accepted = session.explanation().filter(|it| matches!(it, Response::Accepted));
    let failed =
        session.explanation().filter(|it| matches!(it, Response::Failed(_) | Response::Overdue));
    is_late(session.explanation().count(), accepted.count(), failed.count())
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Prints only the message, because this is what users see if `main` returns the error.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl core::error::Error for Error {}

/// The error of one node or of its transport, without secrets.
pub(super) struct Failure {
    text: String,
    diagnosis: Option<Diagnosis>,
}

impl Failure {
    pub(super) const fn scope(&self) -> Scope {
        Scope::of(self.diagnosis)
    }

    pub(super) fn new(error: &str, nodes: &[Node]) -> Self {
        // Keep tokens out of the error: drop quoted arguments, and mask long runs of hexadecimal
        // digits. When Redis does not know a command, its error quotes the arguments, cut at 128
        // bytes (`commandCheckExistence` in `server.c` of Redis 7.0.15). So an error can contain
        // part of a token.
        let head = error.split(", with args").next().unwrap_or_default();
        let passwords = nodes.iter().flat_map(Node::secrets);
        let head = passwords.fold(String::from(head), |text, it| text.replace(&it, "***"));

        let words =
            head.trim().trim_end_matches('.').split_inclusive(|it: char| !it.is_ascii_hexdigit());
        let words = words.flat_map(|word| {
            let rest = word.trim_start_matches(|it: char| it.is_ascii_hexdigit());
            if word.len() - rest.len() < MIN_SECRET_DIGITS { ["", word] } else { ["***", rest] }
        });

        // Replace control characters with spaces, instead of dropping them. A secret that is split
        // by a control character has escaped the masking above, and dropping the character would
        // rejoin it.
        let printable = |it: char| if it.is_control() { ' ' } else { it };
        let text = words.flat_map(str::chars).map(printable).take(MAX_QUOTED_CHARS);
        Self { text: text.collect(), diagnosis: Diagnosis::of(error.as_bytes()) }
    }
}
