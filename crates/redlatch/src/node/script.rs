//! Runs a script on a node that may not have it loaded. [`ScriptCall`] defines the fallback.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use redlatch_core::Instant;
use redlatch_core::internal::wire::{MISSING_SCRIPT, REQUIRED_SCRIPTS};
use redlatch_core::wire::{ScriptCall, ScriptFailure};

use super::{Connection, Node, NodeError, NodeErrorKind};
use crate::clock;
use crate::diagnostic::Problem;
use crate::sync::lock;

/// Sends `command`, an `EVALSHA`. If the node lacks the script or forbids the command, retries with
/// the script's source.
pub(crate) async fn run_script(
    node: &Arc<Node>,
    connection: &Connection,
    command: redis::Cmd,
) -> Result<redis::Value, NodeError> {
    let mut call = ScriptAttempt::to(node);
    loop {
        match node.send(connection, call.adapt(command.clone())).await {
            Ok(reply) => {
                call.worked(node);
                return Ok(reply);
            }
            Err(error) => call.failed(&command, error.into())?,
        }
    }
}

/// Tracks how one command calls its script, across retries.
pub(crate) struct ScriptAttempt {
    way: ScriptCall,
    /// The error that made the command fall back, or `None` if no try has failed. The first
    /// permission error takes priority over later errors.
    refusal: Option<NodeError>,
    /// Whether the command was already resent as `EVALSHA`, relying on another command that carries
    /// the script's source.
    has_followed: bool,
}

impl ScriptAttempt {
    pub(crate) fn to(node: &Node) -> Self {
        let way = ScriptCall::from_bits(node.script_call.load(Ordering::Relaxed));
        Self { way, refusal: None, has_followed: false }
    }

    /// Returns `true` if commands are sent unchanged, as `EVALSHA`.
    pub(crate) fn is_usual(&self) -> bool {
        self.way == ScriptCall::HASH
    }

    pub(crate) fn adapt(&self, command: redis::Cmd) -> redis::Cmd {
        if self.is_usual() {
            return command;
        }

        let args = args(&command);
        match self.way.head(sha1(&args)) {
            Some(head) => redis::Cmd::new().arg(&head).arg(&args[2..]).clone(),
            None => command,
        }
    }

    /// As [`failed`](Self::failed), for a command that was `sent` on this connection.
    ///
    /// After a restart, all commands of a burst get `NOSCRIPT` together. If each carried the
    /// script's source, they would fill a slow link with megabytes, and time out. So only the first
    /// command sends the source, and the others resend their SHA behind it.
    pub(crate) fn failed_on(
        &mut self,
        node: &Node,
        connection: &Connection,
        sent: Instant,
        command: &redis::Cmd,
        error: NodeError,
    ) -> Result<(), NodeError> {
        let may_follow = self.is_usual() && !self.has_followed && error.text.contains("NOSCRIPT");
        if may_follow && !connection.claim_source(sha1(&args(command)), sent) {
            self.has_followed = true;
            return Ok(());
        }

        // Also report a missing script as a diagnostic, because no caller sees the error of a
        // background release.
        let args = args(command);
        if self.way.after(sha1(&args), error.text.as_bytes()) == Err(ScriptFailure::Missing) {
            let missing = REQUIRED_SCRIPTS.iter().filter(|it| it.1.sha1.as_bytes() == sha1(&args));
            node.report(Problem::MissingScripts { scripts: missing.map(|it| it.0).collect() });
        }
        self.failed(command, error)
    }

    /// Handles the `error` of a try. Returns `Ok` after switching to the next way of calling the
    /// script, and the caller should resend. Returns the error to report if no fallback can help.
    pub(crate) fn failed(
        &mut self,
        command: &redis::Cmd,
        error: NodeError,
    ) -> Result<(), NodeError> {
        let next = self.way.after(sha1(&args(command)), error.text.as_bytes());
        if next == Err(ScriptFailure::Other) {
            return Err(error);
        }

        let error = match self.refusal.take() {
            Some(earlier) if earlier.kind == NodeErrorKind::Forbidden => earlier,
            Some(_) | None => error,
        };
        match next {
            Ok(way) => {
                self.way = way;
                self.refusal = Some(error);
            }
            Err(ScriptFailure::Missing) => {
                return Err(error.explained(MISSING_SCRIPT));
            }
            Err(ScriptFailure::Forbidden | ScriptFailure::Other) => return Err(error),
        }
        Ok(())
    }

    /// Remembers the way of calling the script that worked, so that the node's next commands take
    /// one round trip.
    pub(crate) fn worked(&self, node: &Node) {
        if self.refusal.is_some() {
            node.script_call.store(self.way.remembered().to_bits(), Ordering::Relaxed);
        }
    }
}

pub(crate) fn args(command: &redis::Cmd) -> Vec<&[u8]> {
    let bytes = |arg| if let redis::Arg::Simple(bytes) = arg { Some(bytes) } else { None };
    command.args_iter().filter_map(bytes).collect()
}

/// Returns the SHA of the script that a command calls; empty if it calls none.
fn sha1<'a>(args: &[&'a [u8]]) -> &'a [u8] {
    if let [b"EVALSHA", sha1, ..] = args { sha1 } else { b"" }
}

impl Connection {
    /// Decides whether a command that got `NOSCRIPT` has to be resent with the script's source.
    /// `sent` is when the command was first sent. Returns `false` if another command has carried
    /// the source since then.
    fn claim_source(&self, sha1: &[u8], sent: Instant) -> bool {
        // Behind a cluster or a proxy, always send the source: another command may have carried it
        // to a different server.
        let Some(sources) = &self.sources else { return true };

        let mut sources = lock(sources);
        let is_needed = sources.get(sha1).is_none_or(|claimed| *claimed <= sent);
        if is_needed {
            sources.insert(sha1.to_vec(), clock::now());
        }
        is_needed
    }

    /// Fails if this user cannot run the script that releases a lock. Writes nothing.
    pub(crate) async fn check_scripts(&self) -> Result<(), NodeError> {
        let sha1 = redlatch_core::internal::wire::RELEASE.sha1;
        let mut call = ScriptAttempt { way: ScriptCall::HASH, refusal: None, has_followed: false };
        let command = without_keys("EVALSHA", sha1);

        while let Some(error) = self.error_of(call.adapt(command.clone())).await {
            match call.failed(&command, error) {
                Ok(()) => {}
                Err(error) if error.kind == NodeErrorKind::Forbidden => {
                    let kind = NodeErrorKind::NoScripts;
                    return Err(NodeError { kind, is_denied: true, ..error });
                }
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Returns the names of the scripts that the server lacks. Returns an empty list if the
    /// user may run `EVAL`, because the client can then send the scripts itself.
    pub(crate) async fn missing_scripts(&self) -> Vec<&'static str> {
        let refusal = self.error_of(without_keys("EVAL", "return 1")).await;
        if refusal.is_none_or(|error| error.kind != NodeErrorKind::Forbidden) {
            return Vec::new();
        }

        // Call each script to see if it is loaded. `SCRIPT EXISTS` is no option: a user who may not
        // run `EVAL` may not run that command either.
        let calls =
            REQUIRED_SCRIPTS.iter().map(|(_, it)| self.error_of(without_keys("EVALSHA", it.sha1)));
        let is_missing = |error: &NodeError| error.text.starts_with("NOSCRIPT");
        let scripts = REQUIRED_SCRIPTS.iter().zip(join_all(calls).await);
        let missing = scripts.filter(|(_, error)| error.as_ref().is_some_and(is_missing));
        missing.map(|((name, _), _)| *name).collect()
    }

    async fn error_of(&self, command: redis::Cmd) -> Option<NodeError> {
        let reply = self.channel.send(command.into()).await;
        reply.and_then(redis::Value::extract_error).err().map(NodeError::from)
    }
}

/// Builds a script call that has no effect. Without keys, each script fails before it writes.
fn without_keys(name: &str, script: &str) -> redis::Cmd {
    redis::cmd(name).arg(script).arg(0).clone()
}
