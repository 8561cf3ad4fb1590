//! Encodes the commands of a lock, and decodes their replies.

use std::sync::{Arc, Mutex};

use redlatch_core::internal::NodeClock;
use redlatch_core::internal::wire::{RELEASE, node_time};
use redlatch_core::wire::{Answer, Args, Compare, Dialect, Form, Value, Wire, WireError};
use redlatch_core::{Command, CommandId, Hints, NodeSet, Op};
use redlatch_types::Resources;

use crate::clock;
use crate::node::script::args;
use crate::node::{ListRegistry, Node, NodeError, Query, resp};
use crate::sync::lock;

/// The context that all commands of a lock share.
#[derive(Clone)]
pub(crate) struct LockContext {
    pub(crate) nodes: Arc<[Arc<Node>]>,
    /// The resources, with the client's key prefix.
    pub(crate) resources: Resources,
    pub(crate) dialect: ClientDialect,
    /// The client's key prefix. Each prefix has its own restart guard on the nodes.
    pub(crate) key_prefix: Arc<[u8]>,
    pub(crate) clock: Arc<Mutex<NodeClock>>,
    pub(crate) settings: Arc<ListRegistry>,
}

fn encode(wire: Wire<'_>, op: &Op) -> Result<redis::Cmd, NodeError> {
    let mut buffer = vec![0; wire.buffer_len()];
    Ok(command(&wire.encode(op, Form::Sha1, &mut buffer).map_err(NodeError::new)?))
}

impl LockContext {
    /// Returns a query about this lock, which `nodes` get.
    pub(crate) fn query(&self, nodes: NodeSet) -> Query {
        Query::new(self.resources.names().next().unwrap_or_default(), self.settings.quorum, nodes)
    }

    pub(crate) fn wire(&self, dialect: Dialect) -> Result<Wire<'_>, WireError> {
        Ok(Wire::new(self.resources.keys()?, dialect)?
            .of_application(&self.key_prefix)
            .with_hints())
    }

    /// Encodes a command. Scripts are called by their SHA (`EVALSHA`).
    pub(crate) fn encode(&self, dialect: Dialect, op: &Op) -> Result<redis::Cmd, NodeError> {
        encode(self.wire(dialect).map_err(NodeError::new)?, op)
    }

    /// As [`encode`](Self::encode), for a command of the lock's session.
    pub(super) fn encode_command(
        &self,
        dialect: Dialect,
        command: &Command,
    ) -> Result<redis::Cmd, NodeError> {
        encode(self.wire(dialect).map_err(NodeError::new)?.for_command(&command.id), &command.op)
    }

    /// Returns the wall clock time, corrected by the nodes' clocks.
    pub(crate) fn wall_micros(&self) -> u64 {
        lock(&self.clock).correct(clock::micros(clock::wall()))
    }

    /// Decodes the reply to a command. Corrects the client's clock if the node includes its time.
    pub(crate) fn decode(
        &self,
        dialect: Dialect,
        id: &CommandId,
        op: &Op,
        raw: &redis::Value,
    ) -> (Answer, Hints) {
        resp::with_value(raw, |value| {
            if op.takes_key() {
                self.observe_clock(id, value);
            }
            (dialect.decode(op, value), dialect.hints(op, value))
        })
    }

    fn observe_clock(&self, id: &CommandId, value: &Value<'_>) {
        if let Some(time) = node_time(value) {
            let round_trip = clock::now().saturating_duration_since(id.sent());
            let then = clock::wall().saturating_sub(round_trip / 2);
            lock(&self.clock).observe(id.node(), clock::micros(then), time);
        }
    }
}

/// The dialect that a client is configured with. `Plain` has no parameters here, because the
/// command that compares tokens is chosen separately for each server.
#[derive(Clone, Copy)]
pub(crate) enum ClientDialect {
    Scripts(Dialect),
    Plain,
}

impl ClientDialect {
    /// Returns `true` if the client sends scripts to a server that compares tokens by `compare`.
    /// Even the plain dialect does so if `compare` is `Compare::Script`.
    pub(crate) const fn has_scripts(self, compare: Compare) -> bool {
        matches!((self, compare), (Self::Scripts(_), _) | (_, Compare::Script))
    }

    pub(crate) const fn with(self, compare: Compare) -> Dialect {
        match self {
            Self::Scripts(dialect) => dialect,
            Self::Plain => Dialect::Plain { compare },
        }
    }
}

/// Returns the error for a reply that does not match the command.
pub(crate) fn unexpected() -> NodeError {
    NodeError::new("unexpected answer")
}

/// Creates a command of redis-rs.
pub(crate) fn command(args: &Args<'_>) -> redis::Cmd {
    let args = args.as_slice();
    let mut command = redis::Cmd::with_capacity(args.len(), args.iter().map(|arg| arg.len()).sum());
    for arg in args {
        command.arg(*arg);
    }
    command
}

/// Removes the queue key from the release command for a single resource.
///
/// While a Redis Cluster migrates a slot, it replies `TRYAGAIN` to a command if only some of the
/// command's keys exist (`getNodeByQuery` in `cluster.c`, Redis 7.2). A lock's queue seldom exists,
/// so its release would fail until the migration ends, and the lock would stay held.
pub(crate) fn without_queue(command: redis::Cmd) -> redis::Cmd {
    match args(&command).as_slice() {
        [name, sha1, b"2", lock, _queue, rest @ ..] if *sha1 == RELEASE.sha1.as_bytes() => {
            redis::Cmd::new().arg(name).arg(sha1).arg(1).arg(lock).arg(rest).clone()
        }
        _ => command,
    }
}
