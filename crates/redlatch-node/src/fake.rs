//! The nodes of the fake clients for Rust. They behave like Redis unless a test overrides that.

use std::collections::HashSet;

use redlatch_core::{Fence, Op, Reply, Token, Ttl};

use crate::command::Command;
use crate::node::encode;
use crate::{Key, Node, Notify, Value, WallMillis, no_listener};

/// The smallest number of nodes for which a majority is not all nodes.
pub const NODES: usize = 3;

/// The token of an imaginary other client, which holds the locks that the test assigns to it.
pub const STRANGER: Token = Token::new([1; 16], 1);

/// The token of an imaginary winner of a job that has crashed.
pub const CRASHED: Token = Token::new([2; 16], 1);

/// How long the other client's lock seems to last. It is renewed for ever.
const BUSY_MS: i64 = 30_000;
/// How long the lock of a crashed winner lasts.
const CRASHED_MS: u64 = 600_000;
/// How long restarted nodes are quarantined.
const QUARANTINE_MS: i64 = 60_000;

/// How `Fake::fail` makes every acquire fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// `Error::Contended`: all nodes reject the acquire.
    Contended,
    /// `Error::NoQuorum`: all nodes reply with an error, also to extensions and releases. Locks
    /// that are held become at risk, and are lost at the end of their validity.
    NoQuorum,
    /// `Error::Quarantined`: all nodes have restarted, and do not vote until `Fake::reset`.
    Quarantined,
}

/// Whether the nodes behave like Redis, grant every lock (`Bypass`), or fail every acquire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Redis,
    Bypass,
    Fail(Cause),
}

/// The test's overrides, which make the nodes behave differently from Redis.
#[derive(Debug, Default)]
pub struct Behavior {
    pub mode: Mode,
    /// The keys that another client has locked.
    pub taken: HashSet<Box<[u8]>>,
}

/// All nodes of one fake client.
#[derive(Debug)]
pub struct Nodes {
    pub behavior: Behavior,
    nodes: [Node; NODES],
}

impl Default for Nodes {
    fn default() -> Self {
        let nodes = std::array::from_fn(|index| Node::new(index as u64 + 1));
        Self { behavior: Behavior::default(), nodes }
    }
}

impl Nodes {
    /// Sets these keys on all nodes, or deletes them if `token` is `None`. Only the key of
    /// [`CRASHED`] expires within a test.
    pub fn set_keys<'a>(
        &mut self,
        now: WallMillis,
        names: impl Iterator<Item = &'a [u8]>,
        token: Option<Token>,
    ) {
        let ttl = if token == Some(CRASHED) { CRASHED_MS } else { Ttl::LIMIT.millis() };
        let key = token.map(|token| Key { token, expires_at: now + ttl });
        for name in names {
            self.nodes.iter_mut().for_each(|node| node.set_key(name, key));
        }
    }

    /// Returns `true` if the test has made the lock `name` unavailable to the client. Either the
    /// nodes are set to reject the lock, or the test has marked its job as running elsewhere.
    #[must_use]
    pub fn withholds(&self, name: &[u8]) -> bool {
        let is_running = |node| holds(node, 0, &STRANGER, &[name]);
        self.behavior.rejects(&[name]) || self.nodes.iter().any(is_running)
    }

    /// Runs a command on one node.
    ///
    /// # Errors
    /// Returns the reason why the node does not reply.
    pub fn execute(
        &mut self,
        now: WallMillis,
        index: usize,
        args: &[&[u8]],
        notify: Notify<'_>,
    ) -> Result<Value, &'static str> {
        let node = self.nodes.get_mut(index).ok_or("there is no such node")?;
        match Command::parse(args) {
            Ok(command) => self.behavior.run(node, now, &command, notify),
            Err(_) => Ok(node.execute(now, args, &mut no_listener)),
        }
    }
}

impl Behavior {
    fn rejects(&self, names: &[&[u8]]) -> bool {
        match self.mode {
            Mode::Redis => names.iter().any(|name| self.taken.contains(*name)),
            Mode::Bypass => false,
            Mode::Fail(_) => true,
        }
    }

    fn run(
        &self,
        node: &mut Node,
        now: WallMillis,
        command: &Command<'_>,
        notify: Notify<'_>,
    ) -> Result<Value, &'static str> {
        if let Command::Op { guard: Some(guard), .. } = command {
            // Declare the node fresh, so that the restart guard does not quarantine it. Fake nodes
            // never restart.
            let fresh = Command::DeclareFresh { marker: guard.marker };
            node.run(now, &fresh, &mut no_listener);
        }

        match (self.mode, command) {
            (
                Mode::Fail(Cause::NoQuorum),
                Command::Op { .. } | Command::Inspect { .. } | Command::SetIfFree { .. },
            ) => {
                return Err("the test makes this node fail");
            }
            (Mode::Bypass, Command::SetIfFree { name, .. }) => node.set_key(name, None),
            (_, Command::SetIfFree { name, .. }) if self.rejects(&[name]) => {
                return Ok(Value::Nil);
            }
            (Mode::Bypass, Command::Op { op, .. }) if op.token().is_shared() => {
                let reply = Reply::Accepted { fence: Fence::new(1) };
                return Ok(encode(op, &reply, None));
            }
            (Mode::Bypass, Command::Op { op, names, .. }) => take_over(node, now, op, names),
            (
                mode,
                Command::Op {
                    op: Op::Acquire { token, .. } | Op::Repair { token, .. }, names, ..
                },
            ) if self.rejects(names) && !holds(node, now, token, names) => {
                return Ok(match mode {
                    Mode::Fail(Cause::Quarantined) => Value::ints([2, QUARANTINE_MS]),
                    Mode::Redis | Mode::Bypass | Mode::Fail(_) => Value::ints([0, BUSY_MS, 0, 0]),
                });
            }
            (Mode::Redis | Mode::Fail(Cause::Contended), Command::Inspect { names, .. })
                if self.rejects(names)
                    && names.iter().all(|name| node.key(now, name).is_none()) =>
            {
                let holder = Value::Bytes(STRANGER.to_hex().to_vec());
                return Ok(Value::Array(vec![holder, Value::Int(BUSY_MS), Value::Int(0)]));
            }
            // Hide that the node has no append-only file, or the client would warn of that.
            (_, Command::Info) => {
                return Ok(Value::Bytes(node.info(now).replace("aof_enabled:0\r\n", "").into()));
            }
            // The stranger is alive, so it keeps renewing the lock of its job.
            (_, Command::Inspect { names, .. }) if holds(node, now, &STRANGER, names) => {
                let key = Key { token: STRANGER, expires_at: now + Ttl::LIMIT.millis() };
                names.iter().for_each(|name| node.set_key(name, Some(key)));
            }
            _ => {}
        }
        Ok(node.run(now, command, notify))
    }
}

fn holds(node: &Node, now: WallMillis, token: &Token, names: &[&[u8]]) -> bool {
    names.iter().all(|name| node.key(now, name).is_some_and(|key| key.token == *token))
}

/// Gives the lock to the client that sent `op`, so that `op` succeeds.
fn take_over(node: &mut Node, now: WallMillis, op: &Op, names: &[&[u8]]) {
    let (token, key) = match *op {
        Op::Acquire { token, .. } | Op::Repair { token, .. } => (token, None),
        Op::Seal { token, .. }
        | Op::Extend { token, .. }
        | Op::Release { token, .. }
        | Op::Mark { token, .. } => (token, Some(Key { token, expires_at: now })),
        Op::Peek { .. } | Op::Replace { .. } => return,
    };
    if !holds(node, now, &token, names) {
        for name in names {
            node.set_key(name, key);
        }
    }
}
