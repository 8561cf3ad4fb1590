//! The harness that tests Redlock clients: a simulator, an exhaustive model, embedded nodes, and
//! real servers that fail.
//!
//! | module | what |
//! | --- | --- |
//! | [`sim`] | a lock under test in a hostile world, in virtual time; one seed, one history |
//! | [`model`] | every interleaving of small worlds |
//! | `client` | the whole Rust client in the simulator (feature `client`) |
//! | `embedded` | nodes to test code that uses Redlatch, without Redis (feature `embedded`) |
//! | `live` | real Redis servers, faults between them and any lock client (feature `live`) |
//! | [`plan`], [`history`], [`check`], [`report`] | faults, events, invariants and timelines |
//!
//! The command `redlatch-harness` (feature `cli`) runs them all.
//!
//! # Glossary
//!
//! These are the terms of tests on real servers. [`redlatch_simulator`] defines its own.
//!
//! ## Setup
//!
//! - An *adapter* is a small program through which the harness drives a lock library. Each of its
//!   processes is a *client*. In its first reply, the *hello*, it declares its *capabilities*, such
//!   as fencing tokens.
//! - A *node* is a Redis server. A *backend* provides the nodes: as processes, as containers, or
//!   the user's own.
//! - A *link* joins one client to one node. Its *proxy* logs the commands, and can fail.
//! - A *token* is the unique value in a lock's key, which identifies its owner. A *fence*, or
//!   fencing token, is a number that grows with each grant. Redlatch's tokens begin with a *nonce*,
//!   the unique id of one call.
//!
//! ## Runs
//!
//! - A *fault* is one thing that goes wrong with a node, a link, a clock or a client. It may wait
//!   for a *cue*: a step of client 0, such as a grant. In an *outage*, no client reaches a
//!   majority of the nodes.
//! - A *scenario* is a named kind of failure, with what must hold in it. From a seed, it draws a
//!   *plan*: a workload and timed faults. A *run* carries out one plan.
//! - In the *workload*, a *worker* plays the application of each client. A *hold* lasts from a
//!   grant to its release.
//! - A *rule* is a requirement that a *trial* tests with a fixed sequence of calls. The judge and
//!   the proxy have rules of their own: checks of a record, and faults for chosen commands.
//! - A *rehearsal* runs the user's own code under faults, without an adapter.
//! - The *pace* is the default timing of a backend. The *scale* is a factor on all times of a plan.
//! - In a *stall*, the machine is too busy to run the harness, so a correct client can look slow.
//!
//! ## Results
//!
//! - The *record* has what clients and nodes did in a run. A *sighting* is a poll of a node that
//!   found a key changed.
//! - The *judge* turns a record into *findings*. Each has a *harm*, whose name is its *headline*,
//!   such as "two holders". Its *story* says what happened.
//! - A finding is a *violation* if the client's capabilities should have prevented it, and
//!   otherwise a *warning*.
//! - A run is *inconclusive*, or *unknown*, if it proves nothing, as when its fault came too late.
//! - A *baseline* is a file with the failures that a project accepts.
//! - A *case* is the content of a run's report, and the *timeline* its web page.

#[cfg(feature = "bugs")]
#[cfg_attr(not(all_promised), doc(hidden))]
pub use redlatch_simulator::bugs;
#[cfg(feature = "client")]
pub use redlatch_simulator::client;
#[cfg_attr(not(all_promised), doc(hidden))]
pub use redlatch_simulator::judge;
pub use redlatch_simulator::{check, history, model, plan, report, sim, system};

#[cfg(feature = "demo")]
#[cfg_attr(not(all_promised), doc(hidden))]
pub mod demo;
#[cfg(feature = "embedded")]
pub mod embedded;
#[cfg(any(feature = "embedded", feature = "live"))]
mod frames;
#[cfg(feature = "live")]
pub mod live;
#[cfg(any(feature = "embedded", feature = "live"))]
pub mod port;
