//! The exhaustive model: every interleaving of clients and nodes, within bounds.
//!
//! Each client runs the shipped [`Lock`](redlatch_core::internal::Lock) (or a lock with a planted
//! bug), and each node is a [`Cell`](redlatch_node::internal::Cell). A step is one of these: an
//! application acquires, extends, releases or cancels; a node runs a request; a client receives
//! replies; a timer fires; a key expires; a node crashes; a millisecond passes. Every
//! [`Invariant`](crate::check::Invariant) that the [`Bounds`] list is checked after each step. The
//! search is breadth first, so the trace of a violation (its *story*) is as short as possible.
//!
//! The modules build on each other: `client` and `node` define what one process does, `space`
//! combines the processes into states and steps, `explore` searches the state space, and `story`
//! explains a violation. `repair` and `restart` are narrower models with a search of their own,
//! `narrow`: for a lock that is renewed and repaired, and for a restart without the guard.
//!
//! # Time without clocks
//!
//! Clocks matter to the protocol through two numbers only: the minimum time that a node keeps a
//! key, and the maximum time that a client relies on the key. Time passes in *ticks* of one
//! millisecond.
//!
//! For example, with a ttl of 4 ms and a margin for drift of 2 ms, a lease is valid for 2 ticks.
//! The model assumes that drift may use up the whole margin: the key may expire 2 ticks after the
//! node ran the request, or later, or never. So a run without a violation covers all clocks within
//! their bounds. The search finds a client that relies on its lease one tick too long, and a
//! quarantine that ends one tick too early.
//!
//! The untimed model has no bounds on clocks: keys expire at any moment, and timers fire at any
//! moment. It checks only fences.
//!
//! # Reductions
//!
//! The model treats a lost message as a message that is delayed forever. The [`Reductions`] omit
//! states that differ only by names or by the origin of time, and steps that commute with all other
//! steps. Disabling the reductions does not change the verdict.
//!
//! The checks do not reuse the core's arithmetic: a client relies on a lease until the lease's
//! deadline, and a node backs the lease if the node currently has its token.
//!
//! ```
//! use redlatch_simulator::model::{Bounds, Budget, explore};
//! use redlatch_simulator::sim::Shipped;
//!
//! let outcome = explore(&Shipped, &Bounds::exclusion(3, 1), &Budget::default())?;
//! assert!(outcome.complete && outcome.violation.is_none(), "{outcome}");
//! # Ok::<(), redlatch_simulator::model::BoundsError>(())
//! ```

mod bounds;
mod client;
mod dissect;
pub(crate) mod explore;
mod interner;
mod narrow;
mod node;
pub(crate) mod presets;
pub(crate) mod repair;
pub(crate) mod restart;
mod space;
pub(crate) mod story;
mod visited;

#[cfg(feature = "bugs")]
pub(crate) use bounds::FOREVER;
pub use bounds::{Bounds, BoundsError, Fences, Keep, Reductions, Time};
pub use explore::{Budget, Outcome, explore};
#[cfg(feature = "bugs")]
pub(crate) use presets::{only_readers, poller_and_reader, reader_and_writer};
#[cfg(feature = "bugs")]
pub(crate) use repair::{RepairBug, RepairModel};
#[cfg(feature = "bugs")]
pub(crate) use restart::{RestartBug, RestartModel};
pub use story::Story;
