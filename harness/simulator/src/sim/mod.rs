//! The simulator: a lock under test in a hostile world, in virtual time.
//!
//! A [`World`] is made of a [`Plan`](crate::plan::Plan) and a [`System`]: clients with clocks of
//! their own, links that lose, delay, repeat and reorder messages, nodes that crash, forget, pause
//! and drift, and a resource that the lock is to guard. Nothing in it is random but the plan; equal
//! plans give equal histories.
//!
//! [`check`] runs one plan, [`Campaign`] runs many, and [`shrink()`] simplifies a plan that fails.
//!
//! # A lock of one's own
//!
//! Any [`System`] can be checked; [`plain`] has the usual Redis commands for it. This is
//! `examples/toy_lock.rs`:
//!
//! ```
#![doc = include_str!("../../examples/toy_lock.rs")]
//! ```

mod access;
mod campaign;
#[cfg_attr(not(all_promised), doc(hidden))]
pub mod contention;
mod driver;
mod execution;
mod failure;
mod faults;
mod inspection;
mod link;
mod network;
mod node;
pub mod plain;
mod process;
mod recovery;
mod schedule;
mod settings;
mod stage;
mod worker;
mod world;

pub use crate::system::{
    Client, Environment, Input, Node, Outbox, Request, Sessions, Shipped, System,
};
pub use campaign::{Campaign, Report, Verdict};
pub use failure::{Counterexample, Failure, check, check_only, replay, shrink};
pub use schedule::Schedule;
pub use world::{Outcome, World};

/// Clocks that drift, jump and stop.
pub mod clock {
    pub use crate::clock::{Clock, TrueTime};
}

/// Randomness that depends on nothing but its arguments.
#[cfg_attr(not(all_promised), doc(hidden))]
pub mod dice {
    pub use crate::dice::{Dice, fate, happens, mix, part};
}
