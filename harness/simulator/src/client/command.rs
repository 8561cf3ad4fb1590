//! A command of the real Rust client, in the form that the simulator's network carries.
//!
//! The simulator's replies have no room for details. So a node writes those into the [`Command`],
//! which comes back with the reply, and both together are then encoded for the client.

use redlatch_core::{Op, Standing, Token};
use redlatch_node::{WallMillis, correct_proposal};

use crate::history::Asked;
use crate::system::{Request, asked, is_poll};

/// A Redis command of the client, as it travels to a simulated node and back with the reply.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(all_promised), doc(hidden))]
pub struct Command {
    /// The number of the connection on which the client has sent the command.
    pub(super) connection: u32,
    /// The command's sequence number on its connection.
    pub(super) number: u32,
    pub(super) kind: Kind,
    /// The node's wall clock when it ran this lock command; `None` until then.
    pub(super) time: Option<WallMillis>,
    /// Whether the node replaced the client's timestamp with its own time.
    pub(super) is_corrected: bool,
    /// The client's place in the node's queue; `None` unless the client polls.
    pub(super) standing: Option<Standing>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// A script that acts on the lock.
    Lock(Op),
    /// A command that changes no lock, such as a login or a subscription. The token only identifies
    /// the client's latest acquire.
    Connect(Token),
}

impl Command {
    /// Creates a command that no node has run yet.
    pub(super) const fn new(connection: u32, number: u32, kind: Kind) -> Self {
        Self { connection, number, kind, time: None, is_corrected: false, standing: None }
    }
}

impl Request for Command {
    fn asked(&self) -> Asked {
        match self.kind {
            Kind::Lock(op) => asked(&op),
            Kind::Connect(_) => Asked::Connect,
        }
    }

    fn token(&self) -> Token {
        match self.kind {
            Kind::Lock(op) => op.token(),
            Kind::Connect(token) => token,
        }
    }

    fn connection(&self) -> u32 {
        self.connection
    }

    fn with_correct_proposal(self, now: WallMillis) -> Self {
        match self.kind {
            Kind::Lock(op) => {
                // The simulator calls this just before a node runs the command, so `now` is also
                // the time that the node reports.
                let corrected = correct_proposal(now, op);
                let is_corrected = corrected != op;
                Self { kind: Kind::Lock(corrected), time: Some(now), is_corrected, ..self }
            }
            Kind::Connect(_) => self,
        }
    }

    fn is_poll(&self) -> bool {
        matches!(&self.kind, Kind::Lock(op) if is_poll(op))
    }
}
