//! A deterministic simulator that runs a lock under injected faults, in virtual time.
//!
//! A *world* is built from a [`Plan`](crate::plan::Plan) and a [`System`]. It has clients with
//! independent clocks; links that drop, delay, duplicate and reorder messages; nodes that crash,
//! lose data, pause and drift; and a resource that the lock protects. The plan is the only source
//! of randomness, so equal plans give equal histories.
//!
//! [`check`] runs one plan, and [`Counterexample::shrunk`] simplifies a plan that fails.
//!
//! # Testing your own lock
//!
//! Any [`System`] can be checked, and [`plain`] provides the usual Redis commands. The following
//! example is `examples/toy_lock.rs`:
//!
//! ```
#![doc = include_str!("../../examples/toy_lock.rs")]
//! ```

mod access;
pub(crate) mod campaign;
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
mod restarts;
pub(crate) mod schedule;
mod settings;
mod stage;
mod worker;
pub(crate) mod world;

pub use crate::clock::TrueTime;
pub use crate::system::{Client, Environment, Input, Node, Outbox, Request, Shipped, System};
pub use failure::{Counterexample, Failure, check, check_only, replay};
pub use world::Outcome;
