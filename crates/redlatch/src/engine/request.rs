//! Encodes commands, and delivers those that cannot simply be written to a socket.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use redlatch_core::wire::{
    Answer, Args, Compare, Dialect, Form, Value, Wire, WireError, node_time,
};
use redlatch_core::{Command, CommandId, Instant, NodeClock, Op, QueuePosition, Reply};
use redlatch_types::Resources;

use crate::clock;
use crate::node::{Connection, Node, NodeError, Try, run_script, send_script, value};
use crate::sync::lock;

/// What all commands of a lock need.
pub(crate) struct LockContext {
    pub(crate) nodes: Arc<[Arc<Node>]>,
    /// With the client's key prefix.
    pub(crate) resources: Resources,
    pub(crate) dialect: ClientDialect,
    /// Names the application to the restart guard.
    pub(crate) key_prefix: Arc<[u8]>,
    pub(crate) clock: Arc<Mutex<NodeClock>>,
    /// Set when the lock does not wait in the queues of the nodes any more.
    pub(crate) is_wait_over: AtomicBool,
}

impl LockContext {
    pub(crate) fn wire(&self, dialect: Dialect) -> Result<Wire<'_>, WireError> {
        Ok(Wire::new(self.resources.keys()?, dialect)?.of_application(&self.key_prefix))
    }

    pub(crate) fn encode(
        &self,
        dialect: Dialect,
        op: &Op,
        form: Form,
    ) -> Result<redis::Cmd, WireError> {
        let wire = self.wire(dialect)?;
        let mut buffer = vec![0; wire.buffer_len()];
        Ok(command(&wire.encode(op, form, &mut buffer)?))
    }

    /// The wall clock, corrected by those of the nodes.
    pub(crate) fn wall_micros(&self) -> u64 {
        lock(&self.clock).correct(clock::micros(clock::wall()))
    }

    /// The position of a waiter in the queues of the nodes.
    pub(crate) fn queue_position(&self, waiting_since: Instant) -> QueuePosition {
        let waited = clock::micros(clock::now().saturating_duration_since(waiting_since));
        QueuePosition::since_millis(self.wall_micros().saturating_sub(waited) / 1_000)
    }

    /// Decodes the answer to a command. Corrects the client's clock if the node includes its time.
    pub(crate) fn decode(
        &self,
        dialect: Dialect,
        id: &CommandId,
        op: &Op,
        answer: redis::RedisResult<redis::Value>,
    ) -> redis::RedisResult<Answer> {
        value::decode(answer, |value| {
            self.observe_clock(id, value);
            dialect.decode(op, value)
        })
    }

    fn observe_clock(&self, id: &CommandId, answer: &Value<'_>) {
        if let Some(time) = node_time(answer) {
            let round_trip = clock::now().saturating_duration_since(id.sent());
            let then = clock::wall().saturating_sub(round_trip / 2);
            lock(&self.clock).observe(id.node(), clock::micros(then), time);
        }
    }

    /// A release that was held up must not put its waiter into a queue after the wait is over
    /// (R18).
    fn without_stale_position(&self, op: &Op) -> Op {
        if let Op::Release { token, position: Some(_) } = *op
            && self.is_wait_over.load(Ordering::Relaxed)
        {
            return Op::Release { token, position: None };
        }
        *op
    }
}

/// The dialect of a client. Details of the plain dialect depend on the server.
#[derive(Clone, Copy)]
pub(crate) enum ClientDialect {
    Scripts(Dialect),
    Plain,
}

impl ClientDialect {
    pub(crate) const fn with(self, compare: Compare) -> Dialect {
        match self {
            Self::Scripts(dialect) => dialect,
            Self::Plain => Dialect::Plain { compare },
        }
    }
}

/// The answer to a command that was written to a socket, and could not be used.
pub(crate) struct FirstAnswer {
    pub(crate) connection: Connection,
    pub(crate) answer: redis::RedisResult<Answer>,
}

/// Sends one command and returns the reply, however late. Connects if necessary, sends the script
/// if the node does not have it, and tries again if the connection breaks. Continues from `first`
/// if there is one.
pub(crate) async fn deliver(
    context: Arc<LockContext>,
    command: Command,
    first: Option<FirstAnswer>,
) -> Result<Reply, NodeError> {
    let Some(node) = context.nodes.get(command.id.node().index()) else {
        return Err(NodeError::new("there is no such node"));
    };
    let first = match first {
        None => None,
        Some(FirstAnswer { connection, answer: Ok(Answer::ScriptMissing) }) => {
            Some(send(&context, node, &connection, &command, Form::Text).await)
        }
        Some(FirstAnswer { answer: Ok(Answer::Reply(_)), .. }) => Some(Err(unexpected())),
        Some(FirstAnswer { answer: Err(error), .. }) => Some(Err(error.into())),
    };
    let send = |connection, again| send_in_time(&context, node, connection, again, &command);
    node.ask_again(first, command.deadline, send).await
}

async fn send_in_time(
    context: &LockContext,
    node: &Node,
    connection: Connection,
    again: Try,
    command: &Command,
) -> Result<Reply, NodeError> {
    // Connecting may have taken so long that the client does not wait for the lock any more.
    if clock::now() >= command.deadline && !matches!(command.op, Op::Release { .. }) {
        return Err(NodeError::new("not connected in time"));
    }
    let reply = send(context, node, &connection, command, Form::Sha1).await?;
    if again == Try::First || !matches!(reply, Reply::Rejected { .. }) {
        return Ok(reply);
    }
    // The first try may have set the key that this one found, or deleted the one that it missed.
    match (context.dialect, command.op) {
        (ClientDialect::Plain, Op::Acquire { .. }) => Err(NodeError::new("the connection broke")),
        (_, Op::Release { position: None, .. }) => Ok(Reply::Accepted { fence: None }),
        (_, _) => Ok(reply),
    }
}

/// Sends the command, beginning with this form.
async fn send(
    context: &LockContext,
    node: &Node,
    connection: &Connection,
    Command { id, op, .. }: &Command,
    form: Form,
) -> Result<Reply, NodeError> {
    let dialect = context.dialect.with(connection.compare);
    let encode = |form| context.encode(dialect, &context.without_stale_position(op), form);
    let value = match form {
        Form::Sha1 => run_script(node, connection, encode).await?,
        Form::Text => send_script(node, connection, encode(form).map_err(NodeError::new)?).await?,
    };
    match context.decode(dialect, id, op, Ok(value))? {
        Answer::Reply(Reply::Unknown) | Answer::ScriptMissing => Err(unexpected()),
        Answer::Reply(reply) => Ok(reply),
    }
}

/// The error for an answer that no command of ours has.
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
