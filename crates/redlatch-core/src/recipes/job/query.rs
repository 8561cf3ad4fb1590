//! The commands of a job that are no part of the lock's protocol.

use core::time::Duration;

use crate::command::Op;
use crate::quorum::NodeSet;

/// A command that a driver sends beside the session's, with a timeout of its own (R9). The driver
/// must report a result for each of the `nodes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Query {
    pub nodes: NodeSet,
    pub timeout: Duration,
    pub kind: QueryKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryKind {
    /// Read the key, and pass this number to [`handle_sighting`](super::Job::handle_sighting).
    Read(u32),
    /// Send `op`, and call [`handle_mark`](super::Job::handle_mark). Unless the mark
    /// `is_urgent`, the node has had one, and a connection that hangs should not get another.
    Mark { op: Op, is_urgent: bool },
}
