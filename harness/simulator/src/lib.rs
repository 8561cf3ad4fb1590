//! Tests lock protocols: a simulator and an exhaustive model checker, in virtual time.
//!
//! | module | what |
//! | --- | --- |
//! | [`sim`] | a lock under test in a hostile world; one seed, one history |
//! | [`model`] | every interleaving of small worlds |
//! | `bugs` | planted bugs, each of which has to be found (feature `bugs`) |
//! | `client` | the whole Rust client as a lock under test (feature `client`) |
//! | [`judge`] | the rules of safety, for simulated and for real runs |
//! | [`plan`], [`history`], [`check`], [`report`] | faults, events, invariants and timelines |
//!
//! `redlatch-harness` exports all of it, and adds real servers.

#[cfg(feature = "bugs")]
pub mod bugs;
pub mod check;
#[cfg(feature = "client")]
pub mod client;
mod clock;
mod dice;
pub mod history;
mod invariant;
pub mod judge;
pub mod model;
pub mod plan;
pub mod report;
pub mod sim;
pub mod system;
