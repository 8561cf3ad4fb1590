//! Turns the commands of the session into Redis commands, and their replies into votes.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use super::error::Failure;
use super::{Client, Error, micros};
use crate::wire::{self, Answer, Form, ScriptCall, ScriptFailure, Value};
use crate::{Command, CommandId, Instant, Op, Reply};

/// Beyond so many requests without a reply, the oldest counts as failed.
const MAX_OPEN: usize = 1_024;
pub(super) const UNEXPECTED: &str = "its answer is not that of a Redis server to this command";

/// One Redis command for one node.
#[non_exhaustive]
pub struct Request {
    /// Pass it back with the reply or the error.
    pub id: RequestId,
    /// The node's place in the list, from 0.
    pub node: usize,
    /// The name of the command, and its arguments. Do not log them: they have the lock's token.
    pub args: Vec<Vec<u8>>,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("node", &self.node).finish_non_exhaustive()
    }
}

/// Names a [`Request`], also among those of other locks. A client ignores an id that is not its
/// own, or that was answered before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId {
    command: CommandId,
    number: u64,
}

/// The requests without a reply, oldest first.
#[derive(Default)]
pub(super) struct Requests {
    open: Vec<Open>,
    count: u64,
}

#[derive(Clone, Copy)]
struct Open {
    id: RequestId,
    command: Command,
    call: ScriptCall,
    is_sent: bool,
}

impl Requests {
    pub(super) fn add(&mut self, command: Command, call: ScriptCall) {
        self.count += 1;
        let id = RequestId { command: command.id, number: self.count };
        self.open.push(Open { id, command, call, is_sent: false });
    }

    pub(super) fn pop_surplus(&mut self) -> Option<CommandId> {
        (self.open.len() > MAX_OPEN).then(|| self.open.remove(0).command.id)
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = CommandId> {
        self.open.drain(..).map(|open| open.command.id)
    }

    fn take(&mut self, id: RequestId) -> Option<Open> {
        let place = self.open.iter().position(|open| open.id == id)?;
        Some(self.open.remove(place))
    }
}

/// For a transport of requests, which logs in and selects the database itself.
impl Client {
    /// Returns the next command to send. Do not wait for its reply before you send the next one.
    pub fn poll_request(&mut self) -> Option<Request> {
        loop {
            let open = self.requests.open.iter_mut().find(|open| !open.is_sent)?;
            open.is_sent = true;
            let Open { id, command, call, .. } = *open;
            match self.encode(&command.op, call) {
                Ok(args) => return Some(Request { id, node: command.id.node().index(), args }),
                Err(error) => self.fail(self.now, id, &error.to_string(), false),
            }
        }
    }

    /// Takes the reply to a request, which is always an array of integers. Replies may come in any
    /// order. Pass on late ones too: they can show a key that has to be released.
    pub fn handle_reply(&mut self, now: Instant, id: RequestId, reply: &[i64]) {
        let Some(Open { command, call, .. }) = self.requests.take(id) else { return };
        let Command { id, op, .. } = command;
        let items: Vec<_> = reply.iter().copied().map(Value::Int).collect();
        let value = Value::Array(&items);
        match self.dialect.decode(&op, &value) {
            Answer::Reply(Reply::Unknown) | Answer::ScriptMissing => {
                self.session.handle_failure(now, id, Failure::new(UNEXPECTED, &[]), false);
            }
            Answer::Reply(reply) => {
                self.nodes[id.node().index()].call = call.remembered();
                if let (Op::Acquire { .. }, Some(millis)) = (op, wire::node_time(&value)) {
                    let (began, unix_time) = self.began;
                    let wall = |at: Instant| {
                        micros(unix_time.saturating_add(at.saturating_duration_since(began)))
                    };
                    self.clock.observe(id.node(), wall(id.sent()).midpoint(wall(now)), millis);
                }
                let hints = self.dialect.hints(&op, &value);
                self.session.handle_answer(now, &mut self.list, id, reply, hints);
            }
        }
        self.advance(now);
    }

    /// Takes the error of a request: that of the transport, or that of the server with its code,
    /// such as `NOSCRIPT`.
    pub fn handle_error(&mut self, now: Instant, id: RequestId, error: &str) {
        let open = self.requests.open.iter().find(|open| open.id == id);
        let Some(&Open { command, call, .. }) = open else { return };
        let args = self.encode(&command.op, ScriptCall::HASH).unwrap_or_default();
        match call.after(args.get(1).map_or(&[], Vec::as_slice), error.as_bytes()) {
            Ok(next) => {
                self.requests.take(id);
                self.requests.add(command, next);
                self.handle_timeout(now);
            }
            Err(ScriptFailure::Missing) => {
                self.fail(now, id, "it has no scripts, and this user may not send them", true);
            }
            Err(ScriptFailure::Forbidden | ScriptFailure::Other) => {
                self.fail(now, id, error, wire::is_denied(error.as_bytes()));
            }
        }
    }

    pub(super) fn fail(&mut self, now: Instant, id: RequestId, error: &str, is_denied: bool) {
        if self.requests.take(id).is_some() {
            self.session.handle_failure(
                now,
                id.command,
                Failure::new(error, &self.nodes),
                is_denied,
            );
            self.advance(now);
        }
    }

    fn encode(&self, op: &Op, call: ScriptCall) -> Result<Vec<Vec<u8>>, Error> {
        let wire = self.wire()?;
        let mut buffer = vec![0; wire.buffer_len()];
        let args = wire.encode(op, Form::Sha1, &mut buffer).map_err(Error::invalid)?;
        let mut args: Vec<_> = args.as_slice().iter().map(|arg| arg.to_vec()).collect();
        if let Some(head) = args.get(1).and_then(|sha1| call.head(sha1)) {
            args.splice(..2, head.map(Vec::from));
        }
        Ok(args)
    }
}
