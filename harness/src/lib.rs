//! The harness that tests Redlock clients: a simulator, an exhaustive model, embedded nodes, and
//! real servers that fail.
//!
//! | module | what |
//! | --- | --- |
//! | [`sim`] | deterministic simulation of a lock under faults, in virtual time |
//! | [`model`] | a model checker that explores every interleaving of small systems |
//! | `client` | the whole Rust client in the simulator (feature `client`) |
//! | `embedded` | nodes to test code that uses Redlatch, without Redis (feature `embedded`) |
//! | `live` | real Redis servers, faults between them and any lock client (feature `live`) |
//! | [`plan`], [`history`], [`check`], [`report`] | faults, events, invariants and timelines |
//!
//! The CLI `redlatch-harness` (feature `cli`) runs them all.
//!
//! # Glossary
//!
//! These are the terms of tests on real servers. [`redlatch_simulator`] has a separate glossary.
//!
//! ## Setup
//!
//! - An *adapter* is a small program through which the harness drives a lock library. Each adapter
//!   process is a *client*. In its first reply, the *hello*, a client declares its *capabilities*
//!   (or *abilities*), such as fencing tokens.
//! - A *node* is a Redis server. A *backend* provides the nodes: as processes, as containers, or as
//!   the user's existing servers.
//! - A *link* joins one client to one node. Its *proxy* logs the commands, and injects network
//!   faults.
//! - A *token* is the unique value in a lock's key, which identifies its owner. A *fence*, or
//!   fencing token, is a number that grows with each grant. Redlatch's tokens begin with a *nonce*,
//!   the unique id of one call.
//!
//! ## Runs
//!
//! - A *fault* is one thing that goes wrong with a node, a link, a clock or a client. It may wait
//!   for a *cue*, which triggers it: a step of client 0, such as a grant. In an *outage*, no client
//!   reaches a majority of the nodes.
//! - A *scenario* is a named kind of failure, with the guarantees that must hold under it. From a
//!   seed, it generates a *plan*: a workload and timed faults. A *run* carries out one plan.
//! - In the *workload*, a *worker* acts as the application of each client. A *hold* lasts from a
//!   grant to its release.
//! - A *rule* is a requirement that a *trial* tests with a fixed sequence of calls. The judge and
//!   the proxy use the word differently: a judge's rule checks a record, and a proxy's rule injects
//!   a fault into matching commands.
//! - A *rehearsal* runs the user's own code under faults, without an adapter.
//! - The *pace* is the default timing of a backend. The *scale* multiplies all times in a plan.
//! - In a *stall*, the machine is too busy to run the harness, so a correct client can look slow.
//!
//! ## Results
//!
//! - The *record* is the history of what clients and nodes did in a run. A *sighting* is a poll of
//!   a node that found a key changed.
//! - The *judge* is the checker that turns a record into *findings*. Each finding has a *problem*,
//!   whose name is its *headline*, such as "two holders". A finding's *story* describes what
//!   happened.
//! - A finding is a *violation* if the client's capabilities should have prevented it, and
//!   otherwise a *warning*. It is neither if the faults were bound to cause it, or if a stall may
//!   have caused it.
//! - A run is *inconclusive*, or *unknown*, if it proves nothing, as when its fault came too late.
//! - A *baseline* is a file with the failures that a project accepts.
//! - A *case* is the content of a run's report, and the *timeline* is the web page that shows it.

#![cfg_attr(
    not(feature = "cli"),
    allow(dead_code, unused_imports, unreachable_pub, reason = "the CLI uses the rest")
)]

#[cfg(feature = "client")]
pub use redlatch_simulator::client;
pub use redlatch_simulator::{check, history, model, plan, report, sim};

#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "demo")]
mod demo;
#[cfg(feature = "embedded")]
pub mod embedded;
#[cfg(any(feature = "embedded", feature = "live"))]
mod frames;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "live")]
pub mod live;
#[cfg(any(feature = "embedded", feature = "live"))]
pub mod port;
