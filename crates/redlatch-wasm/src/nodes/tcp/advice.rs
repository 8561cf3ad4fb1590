//! Adds advice to the errors from each step of connecting.

use redlatch_core::internal::load::Scope;
use std::time::Duration;

use redlatch_core::internal::Server;
use redlatch_core::internal::address::decode;
use redlatch_core::internal::connecting::{
    CHECK_BINDING, CHECK_NETWORK, CHECK_SERVER, OMIT_USER, TRY_TLS, TRY_WITHOUT_TLS, TURNS_TLS_ON,
    WORKER_CLUSTER, WORKER_HANDSHAKES, WORKER_NETWORK, WORKER_SHORT_TIMEOUT, WORKER_TLS,
};
use redlatch_types::Vote;

use crate::nodes::{NodeError, gateway};

/// The step that a connection has reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Connection,
    Auth,
    Reply,
}

pub(super) fn of_timeout(wait: Option<String>) -> NodeError {
    let Some(wait) = wait else { return NodeError::new(Vote::TIMED_OUT) };
    let text = format!("{}, {wait}", Vote::TIMED_OUT);
    NodeError { text, is_denied: false, scope: Scope::AllLocks, is_disconnection: false }
}

/// Names the handshake that is still pending, and its likely cause. `has_replied` says that the
/// isolate has had a reply from this address, so TLS is not the cause.
pub(super) fn of_wait(
    server: &Server,
    has_binding: bool,
    has_replied: bool,
    step: Step,
    timeout: Duration,
) -> Option<String> {
    let without_tls = match server.tls_parameter {
        Some(name) => format!("the parameter `{name}` {TURNS_TLS_ON}"),
        None => TRY_WITHOUT_TLS.to_owned(),
    };
    let awaited = match (step, server.node.needs_tls) {
        (Step::Connection, _) if has_binding => format!("the connection ({CHECK_BINDING})"),
        (Step::Auth, _) if has_binding => format!("the login ({CHECK_BINDING})"),
        (Step::Connection, true) => {
            format!("the connection and TLS ({CHECK_NETWORK}; {without_tls})")
        }
        (Step::Connection, false) => format!("the connection ({CHECK_NETWORK})"),
        (Step::Auth, false) if !has_replied => {
            format!("its first reply ({CHECK_SERVER}; {TRY_TLS})")
        }
        (Step::Auth, _) => format!("its first reply ({CHECK_SERVER})"),
        (Step::Reply, _) => return None,
    };

    let mut text = format!("waiting for {awaited}");
    if timeout < WORKER_HANDSHAKES {
        text = format!("{text}; {WORKER_SHORT_TIMEOUT}");
    }
    Some(text)
}

/// Builds an error from a socket failure, with advice for all likely causes. We cannot tell which
/// one applies: workerd 1.20260426 discards the cause, and says only "connection attempt failed"
/// (`api/sockets.c++`).
pub(super) fn of_socket(server: &Server, has_binding: bool, step: Step, text: &str) -> NodeError {
    let advice: &[&str] = match (step, server.node.needs_tls) {
        (Step::Connection | Step::Auth, _) if has_binding => &[CHECK_BINDING],
        (Step::Connection, true) => &[WORKER_NETWORK, WORKER_TLS],
        (Step::Connection, false) => &[WORKER_NETWORK],
        (Step::Auth, true) => &[WORKER_TLS],
        (Step::Auth, false) => &[TRY_TLS],
        (Step::Reply, _) => &[],
    };
    with_advice(text, advice)
}

/// Builds an error from the server's reply to authentication, which may quote the password.
pub(super) fn of_auth(server: &Server, text: &str) -> NodeError {
    let user = decode(&server.node.login.user);
    let mut advice = Vec::new();
    if text.starts_with("WRONGPASS") {
        advice.push("in an address, percent-encode the special characters of a password");
    }
    let is_refused = text.starts_with("WRONGPASS") || text.starts_with("NOAUTH");
    if !user.is_empty() && ((is_refused && user != b"default") || text.contains("wrong number")) {
        advice.push(OMIT_USER);
    }

    // Shorten the error of Redis's protected mode: the rest of it is a long guide to turning that
    // mode off.
    let text = text.split(" because protected").next().unwrap_or_default();
    let secrets = Vec::from_iter(server.node.secrets());
    let secrets = Vec::from_iter(secrets.iter().map(String::as_str));
    with_advice(&gateway::hide(text, &secrets), &advice)
}

/// Builds an error from the server's error reply to a command.
pub(super) fn of_command(text: &str) -> NodeError {
    let is_redirection = text.starts_with("MOVED ") || text.starts_with("ASK ");
    with_advice(text, if is_redirection { &[WORKER_CLUSTER] } else { &[] })
}

fn with_advice(text: &str, advice: &[&str]) -> NodeError {
    let error = NodeError::new(text);
    if advice.is_empty() {
        return error;
    }
    NodeError { text: format!("{error} ({})", advice.join("; ")), ..error }
}
