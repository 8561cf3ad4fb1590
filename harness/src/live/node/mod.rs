//! Redis servers that a run starts, stops and injects faults into.
//!
//! A [`Backend`] provides independent [`Node`]s: local [`Processes`], [`Containers`] (feature
//! `containers`), or [`External`] servers. Faults that need only Redis commands are methods of
//! `dyn Node`: [`flush`](trait.Node.html#method.flush), memory limits, and shifting all expiries.
//! [`Node::can`] reports which faults a node supports; the others fail with a reason.
//!
//! Calls block, normally for milliseconds; from async code, use a blocking thread. Each wait for a
//! server times out after 10 s, but one call may wait several times. A
//! request to Docker may take a minute, and pulling an image five minutes.
//!
//! Dropping a node stops and removes what the harness started for it. See `workspace` for the
//! cleanup after the harness is killed.

pub(crate) mod ask;
pub(crate) mod clock;
mod commands;
#[cfg(feature = "containers")]
mod containers;
mod external;
mod home;
pub(crate) mod launch;
mod processes;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;

pub(super) use self::ask::ask;
pub use self::commands::{Eviction, Fsync};
#[cfg(feature = "containers")]
pub use self::containers::Containers;
pub use self::external::External;
pub use self::processes::Processes;
pub use super::pace::Pace;
pub use crate::plan::Keep;

/// One Redis server, independent of all others.
///
/// All calls take `&self` and may come from any thread.
pub trait Node: Send + Sync + fmt::Debug {
    /// Returns the node's name in reports, such as `n0`.
    fn name(&self) -> &str;

    /// Returns the address that the node listens on, which stays the same across restarts.
    fn addr(&self) -> SocketAddr;

    /// Returns the address at which other nodes of the backend, such as replicas, reach this node.
    ///
    /// A restart may change it.
    ///
    /// # Errors
    ///
    /// If the node is down, and its backend gives addresses only to running nodes.
    fn addr_among_nodes(&self) -> Result<SocketAddr, NodeError> {
        Ok(self.addr())
    }

    /// Returns the node's direct `redis://` URL. It may contain credentials, so never print it.
    fn url(&self) -> String;

    /// Returns whether the node supports this kind of fault.
    fn can(&self, ability: Ability) -> bool;

    /// Kills the server with SIGKILL, even if it is paused, and waits until it has exited.
    ///
    /// Does nothing if the node is down.
    ///
    /// # Errors
    ///
    /// If the node lacks [`Ability::Process`], or the server could not be killed.
    fn kill(&self) -> Result<(), NodeError>;

    /// Stops the server with SIGTERM, and waits until it has exited.
    ///
    /// Does nothing if the node is down.
    ///
    /// # Errors
    ///
    /// As [`kill`](Self::kill); also if the server is still running after 10 s, or is paused.
    fn stop(&self) -> Result<(), NodeError>;

    /// Restarts the server at the same address, and waits until it responds.
    ///
    /// A running server is killed first.
    ///
    /// # Errors
    ///
    /// If the node lacks an ability that `keep` needs ([`Ability::Process`], [`Ability::Wipe`] or
    /// [`Ability::PowerLoss`]), or does not respond within 10 s.
    fn start(&self, keep: Keep) -> Result<(), NodeError>;

    /// Pauses the server with SIGSTOP, and waits until it is suspended.
    ///
    /// The kernel still accepts connections and data for it, so clients get neither replies nor
    /// errors.
    ///
    /// # Errors
    ///
    /// If the node lacks [`Ability::Pause`], or is down.
    fn pause(&self) -> Result<(), NodeError>;

    /// Resumes a paused server, which then handles the requests that arrived meanwhile.
    ///
    /// Does nothing if the node is running.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause).
    fn resume(&self) -> Result<(), NodeError>;

    /// Sets the server's own wall clock: from now on it is `ahead_ms` ahead of true time (behind,
    /// if negative), and runs `rate_ppm` faster than true time (slower, if negative). Both survive
    /// restarts.
    ///
    /// # Errors
    ///
    /// If the node lacks [`Ability::ClockShift`], or lacks [`Ability::ClockRate`] and the rate is
    /// not 0, or if its clock file cannot be written.
    fn set_clock(&self, ahead_ms: i64, rate_ppm: i32) -> Result<(), NodeError>;

    /// Saves a setting that was changed with `CONFIG SET`, so that it survives a restart.
    ///
    /// The default does nothing, which suits nodes that the harness cannot restart.
    fn remember(&self, _name: &str, _value: &str) {}
}

/// A fault that a node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ability {
    /// Stopping and restarting: [`Node::kill`], [`Node::stop`], [`Node::start`] with [`Keep::All`].
    Process,
    /// Pausing the server: [`Node::pause`], [`Node::resume`].
    Pause,
    /// Restarting without data: [`Keep::Nothing`].
    Wipe,
    /// Restarting with only the data that was synced to disk: [`Keep::Synced`].
    PowerLoss,
    /// Commands that affect the whole server: flushing, changing settings, and shifting expiries.
    Command,
    /// Setting the wall clock ahead or back: [`Node::set_clock`].
    ClockShift,
    /// Making the wall clock run faster or slower.
    ClockRate,
}

impl Ability {
    /// All abilities.
    pub const ALL: &[Self] = &[
        Self::Process,
        Self::Pause,
        Self::Wipe,
        Self::PowerLoss,
        Self::Command,
        Self::ClockShift,
        Self::ClockRate,
    ];
}

impl fmt::Display for Ability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Process => "be killed and started",
            Self::Pause => "be paused",
            Self::Wipe => "start without its data",
            Self::PowerLoss => "lose what it had not synced",
            Self::Command => "be flushed or configured",
            Self::ClockShift => "have a wall clock of its own",
            Self::ClockRate => "have a wall clock that runs at another rate",
        })
    }
}

/// A provider of nodes, such as local processes or containers.
pub trait Backend: fmt::Debug {
    /// Returns the backend's name in reports, such as `processes`.
    fn name(&self) -> &'static str;

    /// Starts `count` nodes in parallel, named from `n0` onwards, and waits until all respond.
    ///
    /// # Errors
    ///
    /// If the backend has too few servers, or a node does not start. The other nodes are then
    /// dropped.
    fn start(&self, count: usize) -> Result<Vec<Arc<dyn Node>>, NodeError>;

    /// Like `start`, for runs without clock faults. May omit libfaketime, which slows nodes down.
    fn start_with_true_clocks(&self, count: usize) -> Result<Vec<Arc<dyn Node>>, NodeError> {
        self.start(count)
    }

    /// Returns the pace, which sets the base ttl and node timeout, for this backend's nodes.
    fn pace(&self) -> Pace {
        Pace::Quick
    }
}

/// Starts a node to learn which faults the nodes of this backend support.
///
/// # Errors
/// If the node does not start.
pub(crate) fn abilities(backend: &dyn Backend) -> Result<Vec<Ability>, NodeError> {
    let nodes = backend.start(1)?;
    let can = |ability: &Ability| nodes.iter().all(|node| node.can(*ability));
    Ok(Ability::ALL.iter().copied().filter(can).collect())
}

/// An error from an operation on a node. It never contains credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node does not support the operation.
    #[error("{node} cannot {ability}: {why}")]
    Unable {
        /// The name of the node.
        node: String,
        /// The missing ability.
        ability: Ability,
        /// The reason, and how to fix it.
        why: String,
    },
    /// The operation was attempted, and failed.
    #[error("{node}: {what}: {why}")]
    Failed {
        /// The name of the node or the backend.
        node: String,
        /// The action that failed.
        what: String,
        /// The cause of the failure, and how to fix it.
        why: String,
    },
}

impl NodeError {
    fn unable(node: &str, ability: Ability, why: &str) -> Self {
        Self::Unable { node: node.to_owned(), ability, why: why.to_owned() }
    }

    fn failed(node: &str, what: &str, why: impl fmt::Display) -> Self {
        Self::Failed { node: node.to_owned(), what: what.to_owned(), why: why.to_string() }
    }
}

/// Calls `make` for each index in parallel. If one call fails, the other results are dropped.
fn in_parallel<T: Send>(
    count: usize,
    make: impl Fn(usize) -> Result<T, NodeError> + Sync,
) -> Result<Vec<T>, NodeError> {
    let make = &make;
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|index| scope.spawn(move || make(index))).collect();
        let joined = threads.into_iter().map(|thread| {
            let panicked = |_| Err(NodeError::failed("a node", "start", "its thread panicked"));
            thread.join().unwrap_or_else(panicked)
        });

        // Join all threads before returning the first error.
        let results: Vec<_> = joined.collect();
        results.into_iter().collect()
    })
}
