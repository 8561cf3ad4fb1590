//! Why a node gave no usable reply.

use std::fmt;
use std::sync::Arc;

use redlatch_core::internal::load::Scope;
use redlatch_core::internal::wire::Diagnosis;
use redlatch_types::redact;

/// A human-readable error, without credentials, lock tokens or control characters.
#[derive(Clone, Debug)]
pub(crate) struct NodeError {
    pub(crate) text: Arc<str>,
    pub(crate) kind: NodeErrorKind,
    /// Whether the node denied access, so that a retry would get the same error.
    pub(crate) is_denied: bool,
    pub(crate) scope: Scope,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeErrorKind {
    /// The connection broke. The command may have run.
    Disconnected,
    /// No reply arrived within our timeout, or within the connection's own timeout.
    TimedOut,
    /// The node rejects the user or the password.
    Denied,
    /// The user may not run the command, or the server does not have it.
    Forbidden,
    /// The node runs no scripts for this user.
    NoScripts,
    /// The server that sentinels name is a replica.
    Replica,
    /// The node is the same server as the named node.
    SameServer(Arc<str>),
    Other,
}

impl NodeError {
    pub(crate) fn new(text: impl fmt::Display) -> Self {
        Self::of_kind(NodeErrorKind::Other, &text.to_string())
    }

    pub(crate) fn same_server(other: Arc<str>) -> Self {
        let text = format!("is the same server as {other}; nodes must be independent servers");
        Self::of_kind(NodeErrorKind::SameServer(other), &text).denied_if(true)
    }

    /// Combines the errors of several failed attempts into one.
    pub(crate) fn joined(errors: &[Self]) -> Self {
        let texts: Vec<_> = errors.iter().map(|error| &*error.text).collect();
        let is_denied = !errors.is_empty() && errors.iter().all(|error| error.is_denied);
        Self::new(texts.join("; ")).denied_if(is_denied)
    }

    fn denied_if(self, is_denied: bool) -> Self {
        Self { is_denied, scope: if is_denied { Scope::OneLock } else { self.scope }, ..self }
    }

    pub(crate) fn of_kind(kind: NodeErrorKind, text: &str) -> Self {
        Self { text: redact(text).into(), kind, is_denied: false, scope: Scope::AllLocks }
    }

    /// Converts an authentication error, and hides the password, which a server may echo.
    pub(crate) fn of_auth(error: &redis::RedisError, password: Option<&str>) -> Self {
        let error = Self::from(error);
        let Some(password) = password.filter(|it| !it.is_empty()) else { return error };
        Self { text: error.text.replace(password, "***").into(), ..error }
    }

    /// Puts an explanation before the text.
    pub(crate) fn explained(self, explanation: &str) -> Self {
        Self { text: format!("{explanation}: {self}").into(), ..self }
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<redis::RedisError> for NodeError {
    fn from(error: redis::RedisError) -> Self {
        Self::from(&error)
    }
}

impl From<&redis::RedisError> for NodeError {
    fn from(error: &redis::RedisError) -> Self {
        // Build the text from the server's code and detail. The `Display` of redis-rs 1.8.5
        // (`errors/server_error.rs`) prints `NoScript:` for `NOSCRIPT`, and puts quotes around a
        // code that it does not know. Callers that look for the server's code in the text would
        // miss it.
        let text = match (error.code(), error.detail()) {
            (Some(code), Some(detail)) => format!("{code} {detail}"),
            (_, _) => error.to_string(),
        };
        // Cut off the arguments that Redis repeats for an unknown command. They would put a lock
        // token into our error. See `commandCheckExistence` in `server.c` of Redis 7.0.15.
        let text = text.split(", with args beginning with").next().unwrap_or_default();
        // Remove two parts that tell the user nothing. redis-rs 1.8.5 adds its `ErrorKind`
        // (`Display` in `errors/redis_error.rs`), and Redis 7.0.15 the SHA and the line number of
        // the script (`luaCallFunction` in `script_lua.c`).
        let text = text.replacen(&format!(" - {:?}", error.kind()), "", 1);
        let text = match text.rsplit_once(" script: ") {
            Some((error, place)) if place.contains("@user_script") => error,
            Some(_) | None => &text,
        };
        let text = match Diagnosis::of(text.as_bytes()) {
            // Keep only the start of the error about protected mode. The rest is a page of advice,
            // mostly on how to turn the protection off (`clientAcceptHandler` in `networking.c` of
            // Redis 7.0.15).
            Some(Diagnosis::Protected) => text.split(" because").next().unwrap_or_default(),
            Some(Diagnosis::Cluster) => {
                &format!("{text} (a cluster's address begins with redis+cluster://)")
            }
            Some(_) | None => text,
        };
        let diagnosis = Diagnosis::of(text.as_bytes());
        let kind = match error.code() {
            // Recognize a wrong password by the error text, not by the `ErrorKind`. redis-rs 1.8.5
            // reports any error of `AUTH` as `AuthenticationFailed` (`check_resp2_auth` in
            // `connection.rs`), so an outage would look like a wrong password.
            _ if diagnosis == Some(Diagnosis::Login) => NodeErrorKind::Denied,
            // A user who is denied the database gets this error for every command. So don't
            // classify it as `Forbidden`, which means that one particular command is denied.
            _ if diagnosis == Some(Diagnosis::DatabaseDenied) => NodeErrorKind::Other,
            Some("NOPERM") => NodeErrorKind::Forbidden,
            _ if text.contains("unknown command") => NodeErrorKind::Forbidden,
            _ if error.is_unrecoverable_error() => NodeErrorKind::Disconnected,
            _ if error.is_timeout() => NodeErrorKind::TimedOut,
            _ => NodeErrorKind::Other,
        };
        let error = Self { scope: Scope::of(diagnosis), ..Self::of_kind(kind, text.trim()) };
        error.denied_if(diagnosis.is_some_and(Diagnosis::is_lasting))
    }
}

/// Returns `true` if the connection has broken or timed out, so that the error is not a reply from
/// the server.
pub(crate) fn is_transport_error(error: &redis::RedisError) -> bool {
    error.is_unrecoverable_error() || error.is_timeout()
}

/// Returns `true` if a server rejects writes because it is a replica.
///
/// This checks the error's detail as well as its code. Redis 6.2 wraps the `READONLY` of a script
/// in `ERR Error running script` (`scripting.c` of 6.2.14), so a check of the code alone would
/// leave the client on a former primary.
pub(crate) fn is_read_only(error: &redis::RedisError) -> bool {
    let is_read_only = |text: &str| Diagnosis::of(text.as_bytes()) == Some(Diagnosis::ReadOnly);
    error.code().into_iter().chain(error.detail()).any(is_read_only)
}
