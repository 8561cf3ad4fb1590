//! The client's state for one node.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use redlatch_core::ServerStart;
use redlatch_core::internal::wire::MISSING_SCRIPT;
use redlatch_core::wire::{ScriptCall, ScriptFailure};

use crate::nodes::{AnyNode, Node, NodeError, Progress, Purpose, Value};

pub(super) struct Peer {
    pub(super) name: Arc<str>,
    /// Empty if the node does not report its address.
    pub(super) address: String,
    node: Box<dyn AnyNode>,
    /// The way of calling scripts that last succeeded.
    script_call: Cell<ScriptCall>,
    /// Whether the node seems to be down. Set when both a command and its replay lose their
    /// connection, and cleared by the node's next reply. Commands are not replayed while this is
    /// set.
    ///
    /// The error alone cannot show that a node is down: workerd 1.20260426 says "Network connection
    /// lost" for both refused and broken connections (`jsg/util.c++`). Replaying every command
    /// would double the requests of an invocation, which Cloudflare limits: see `requests.rs`.
    is_down: Cell<bool>,
}

impl Peer {
    pub(super) fn new(index: usize, node: impl Node) -> Self {
        let script_call = if node.prefers_hashes() { ScriptCall::HASH } else { ScriptCall::TEXT };
        Self {
            name: node.name().unwrap_or_else(|| format!("node {}", index + 1)).into(),
            address: node.address().unwrap_or_default(),
            script_call: Cell::new(script_call),
            is_down: Cell::new(false),
            node: Box::new(node),
        }
    }

    pub(super) fn explain_wait(&self, timeout: Duration) -> Option<String> {
        self.node.explain_wait(timeout)
    }

    pub(super) fn progress(&self) -> Option<Progress> {
        self.node.progress()
    }

    pub(super) fn watch_server(&self) -> Option<ServerStart> {
        self.node.watch_server()
    }

    /// Sends a command that changes no lock.
    pub(super) async fn send(
        &self,
        command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        self.send_for(Purpose::Other, command, timeout, &|| true).await
    }

    /// Sends a command. If it is an `EVALSHA` that the node refuses, tries `EVAL`.
    ///
    /// If the connection breaks, the command is replayed once on a new connection, because the old
    /// one may have been dead before the command was sent. The lock's own retries are not enough:
    /// they need a timer, which never fires in a serverless function that is frozen after its
    /// response (see `Host::may_leave_keys`). Mirrors `peers/retry.ts` in the npm package.
    pub(super) async fn send_for(
        &self,
        purpose: Purpose,
        command: Vec<Vec<u8>>,
        timeout: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Value, NodeError> {
        match self.run(purpose, &command, timeout).await {
            Err(error) if error.is_disconnection() && !self.is_down.get() && is_wanted() => {}
            reply => return reply.inspect(|_| self.is_down.set(false)),
        }

        let reply = self.replay(purpose, &command, timeout).await;
        self.is_down.set(reply.as_ref().is_err_and(NodeError::is_disconnection));
        reply
    }

    /// Sends a command again after its connection broke. The first send may have run, and commands
    /// are not idempotent. This function therefore corrects a reply that may only reflect the
    /// effect of the first send.
    async fn replay(
        &self,
        purpose: Purpose,
        command: &[Vec<u8>],
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        let reply = self.run(purpose, command, timeout).await?;

        // Report a release that found no key as successful. The first send may have deleted the
        // key, and the lock would mistake the missing key for a loss.
        let deleted = |count| Value::Array(vec![Value::Int(count)]);
        if purpose == Purpose::Release && reply == deleted(0) {
            return Ok(deleted(1));
        }

        // If a replayed `SET NX` is rejected, check whether the key holds our own token: the first
        // send may have set it.
        let [name, key, token, flags @ ..] = command else { return Ok(reply) };
        let is_set_nx = name == b"SET" && flags.iter().any(|it| it == b"NX");
        if !is_set_nx || reply != Value::Nil {
            return Ok(reply);
        }

        let holder = self.node.send(purpose, owned(&[b"GET", key]), timeout).await?;
        let is_ours = matches!(holder, Value::Text(text) if text == *token);
        Ok(if is_ours { Value::Text(b"OK".into()) } else { Value::Nil })
    }

    async fn run(
        &self,
        purpose: Purpose,
        command: &[Vec<u8>],
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        let sha1 = match command {
            [name, sha1, ..] if name == b"EVALSHA" => sha1,
            _ => return self.node.send(purpose, command.to_vec(), timeout).await,
        };

        let mut call = self.script_call.get();
        loop {
            let head = call.head(sha1).into_iter().flatten().map(Vec::from);
            let args = head.chain(command[2..].iter().cloned()).collect();
            let error = match self.node.send(purpose, args, timeout).await {
                Ok(value) => {
                    self.script_call.set(call.remembered());
                    return Ok(value);
                }
                Err(error) => error,
            };

            call = match call.after(sha1, error.to_string().as_bytes()) {
                Ok(next) => next,
                Err(ScriptFailure::Missing) => {
                    let text = format!("{MISSING_SCRIPT}: {error}");
                    return Err(NodeError::new(text).denied());
                }
                Err(ScriptFailure::Forbidden | ScriptFailure::Other) => return Err(error),
            };
        }
    }
}

pub(super) fn owned(args: &[&[u8]]) -> Vec<Vec<u8>> {
    args.iter().map(|arg| arg.to_vec()).collect()
}
