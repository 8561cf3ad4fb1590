//! Planted bugs: realistic mistakes in a lock, one at a time, which the harness must find.
//!
//! A [`Planted`] system is the shipped lock and the shipped model of a node, with one [`LockBug`],
//! one [`NodeBug`], or a wrong [`Environment`]. [`BUGS`] lists all bugs, with the invariant that
//! finds each bug and the [`Place`] where it does so. [`run_one`] searches for one bug.
//!
//! The letter of an id names the area: M for the protocol, L for liveness, Q for queues, S for
//! sessions, W for readers and writers, P for repair and probation, and D for the doubt about a
//! restarted node. The X bugs ensure that no check can be removed unnoticed. With them, every
//! invariant has a bug that only this invariant finds in the bug's `Place` ([`Seen::Once`]), so
//! that bug would be missed without the check.
//!
//! No planted bug lets an acquire take a key that is reserved for another client. Such an acquire
//! violates no invariant, because a reservation is not a lock; it only makes waiting unfair.

mod environment;
mod lock;
mod models;
mod node;
mod planted_lock;
mod planted_node;
mod registry;
mod repair;
mod restart;
mod results;
mod runner;
mod session;
mod shared;

use std::sync::LazyLock;

use redlatch_core::Config;

pub use lock::LockBug;
pub use node::NodeBug;
use planted_lock::PlantedLock;
use planted_node::PlantedNode;
pub use registry::{Entry, Place, Seen};
pub use results::{Evidence, Finding, Report, Row, Verdict};
pub use runner::run_one;

use crate::system::{CoreRequest, Environment, System};

/// The first letters of the bug ids, in the order in which [`BUGS`] lists them.
const AREAS: &str = "MLQSWPDX";

/// All planted bugs: M01, M02 and so on, then L, Q, S, W, P, D and X.
pub static BUGS: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let tables = [
        lock::BUGS,
        node::BUGS,
        session::BUGS,
        shared::BUGS,
        repair::BUGS,
        restart::BUGS,
        environment::BUGS,
    ];
    let mut bugs = tables.concat();

    // An id such as `M21b` sorts by its area, and then by its number without the suffix.
    bugs.sort_by_key(|bug| {
        let (letter, number) = bug.id.split_at(1);
        let number = number.trim_end_matches(char::is_alphabetic);
        (AREAS.find(letter), number.parse::<u8>().ok())
    });
    bugs
});

/// The shipped lock and nodes with a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Planted {
    /// The bug in each client.
    pub lock: LockBug,
    /// The bug in each node.
    pub node: NodeBug,
    /// The behaviour of the simulator's resources, nodes and network, which can have a bug too.
    pub environment: Environment,
}

impl Planted {
    /// No bug.
    pub const NONE: Self =
        Self { lock: LockBug::None, node: NodeBug::None, environment: Environment::CORRECT };

    /// Creates a system with this bug in each client.
    #[must_use]
    pub const fn lock(lock: LockBug) -> Self {
        Self { lock, ..Self::NONE }
    }

    /// Creates a system with this bug in each node.
    #[must_use]
    pub const fn node(node: NodeBug) -> Self {
        Self { node, ..Self::NONE }
    }
}

impl System for Planted {
    type Request = CoreRequest;
    type Client = PlantedLock;
    type Node = PlantedNode;

    fn client(&self, config: &Config) -> PlantedLock {
        PlantedLock::new(self.lock, config)
    }

    fn node(&self) -> PlantedNode {
        PlantedNode::new(self.node)
    }

    fn environment(&self) -> Environment {
        self.environment
    }
}
