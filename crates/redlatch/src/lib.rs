#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]
//! A distributed lock for Redis: Redlock, with fencing tokens and fair queues.
//!
//! You hold a lock when a majority of independent Redis nodes agree that you do.
//!
//! | name | is |
//! | --- | --- |
//! | [`Redlatch`] | the client. Create one, and clone it |
//! | [`Builder`] | its nodes and settings |
//! | [`Options`] | the ttl and the wait of a call; a `Duration` will do |
//! | [`Guard`] | a lock that you hold, from [`acquire`](Redlatch::acquire) |
//! | [`LeaseView`] | the lock as your work sees it, in [`using`](Redlatch::using) |
//! | [`Error`] | why there is no lock, or why it was lost |
//! | [`Outcome`] | whether a job ran here or elsewhere |
//! | [`Semaphore`] | N holders at a time |
//!
//! Besides plain locks, [`once`](Redlatch::once) runs a job on one replica,
//! [`lead`](Redlatch::lead) elects a leader, and [`semaphore`](Redlatch::semaphore) limits how many
//! work at a time.
//!
//! ```
//! use redlatch::{Error, Redlatch};
//! use std::time::Duration;
//!
//! # async fn write_report(_: Option<u64>) -> std::io::Result<usize> { Ok(1) }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let redlatch = Redlatch::builder()
//!     .nodes(["redis://a:6379", "redis://b:6379", "redis://c:6379"])
//!     .key_prefix("lock:")
//!     .build()?;
//! # #[cfg(feature = "test-util")] let (redlatch, _) = Redlatch::fake()?;
//! # if cfg!(not(feature = "test-util")) { return Ok(()) }
//!
//! // Renewed while the closure runs, which is stopped if the lock is lost.
//! let result = redlatch.using("report", Duration::from_secs(30), async |lock| {
//!     let pages = write_report(lock.fence()).await?;
//!     Ok::<_, std::io::Error>(pages) // `?` needs the type of the error
//! });
//! match result.await {
//!     Ok(Ok(pages)) => println!("{pages} pages"),
//!     Ok(Err(error)) => println!("the work has failed: {error}"),
//!     Err(Error::Contended { .. }) => println!("busy"),
//!     Err(error) => println!("the lock has failed: {error}"),
//! }
//!
//! // Or step by step.
//! let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
//! write_report(guard.fence()).await?;
//! guard.release().await?;
//!
//! redlatch.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! For programs without async, use [`blocking`]. To reach the nodes with another Redis client, a
//! pool or a tunnel, see [`transport`].
//!
//! # Fencing tokens
//!
//! A lock that expires cannot stop a client that was paused, and wakes up believing that it still
//! holds the lock. So every lock comes with a [fence](Guard::fence): a number that is higher each
//! time the lock changes hands. Store it with your data, and reject writes with a lower one. This
//! also protects you when the clock of a node jumps. If a node can forget its data, [claim](Guard)
//! your data before you read it.
//!
//! # Concepts
//!
//! - A **node** is a Redis server that fails independently of the others. A lock needs a majority:
//!   of five nodes, two may be down or hung, and locks are as fast as before.
//! - The **ttl** is how long nodes keep a lock whose holder is gone. The **validity** is how long
//!   the holder may rely on it: the ttl less 1 % and 2 ms for clocks, counted from before the
//!   request was sent.
//! - [`Redlatch::check_health`] finds problems with the nodes, and [`Builder::on_diagnostic`]
//!   reports those that are noticed during normal work.
//!
//! # Cancel safety
//!
//! You can drop a [`Guard`], or any future of this crate, at any point. A web framework does that
//! to a handler whose client has gone, and so do `select!` and `timeout`.
//!
//! - The lock is released in the background. [`Redlatch::shutdown`] waits for that.
//! - Your work stops at its `await`, and may be half done. A query that the work has sent still
//!   runs.
//! - Work in `spawn_blocking` or in a spawned task continues **without the lock**. Take the lock
//!   inside that task, with [`blocking`] if it blocks.
//! - A job of [`once`](Redlatch::once) does not count as done, so it is run again.
//!
//! To let the work finish, make the whole call in `tokio::spawn`.
//!
//! # Features
//!
//! - `tls` (default): `rediss://` URLs, with the certificates of the system. It enables the
//!   provider `ring` of rustls, and installs it unless you have installed one. `redis://` needs no
//!   feature. **If your redis-rs uses native-tls, set `default-features = false`**, and enable
//!   neither this feature nor `tls-no-provider`. Both switch redis-rs to rustls without
//!   certificates, so your own connections would fail. Without them, `rediss://` uses the TLS that
//!   you chose for redis-rs.
//! - `tls-no-provider`: the same, but it neither enables nor installs a provider. Use it with
//!   `default-features = false` if your program uses rustls with `aws-lc-rs`. If `ring` were
//!   enabled too, your own `ClientConfig::builder()` would panic. Call `install_default` on your
//!   provider first.
//! - `cluster`: `redis+cluster://` URLs, for a Redis Cluster as one node.
//! - `tracing`: a span for each lock, and events for locks and connections. Losses, missed
//!   renewals, failing nodes and diagnostics are warnings. Acquires, retries, releases and
//!   connections have the level `debug`, and extensions `trace`.
//! - `metrics-0_25`: counters, gauges and histograms for version 0.25 of the `metrics` crate.
//! - `metrics`: the same for version 0.24.
//! - `serde`: serializes [`LeaseParts`].
//! - `test-util`: `Redlatch::fake`, a client with nodes in memory for your unit tests.
//! - `clock-faults`: wrong clocks, for tests.
//!
//! # Types of other crates
//!
//! [`Builder`] takes clients, connections and resolvers of `redis` 1, and a runtime of `tokio` 1.
//! Features use `tracing` 0.1 and `serde` 1. Your program needs the same versions.
//!
//! # What it does not do
//!
//! - There are no re-entrant locks.
//! - A primary with replicas is one node. Locks may be forgotten in its failover.

pub mod blocking;
mod builder;
mod client;
mod clock;
#[cfg(feature = "clock-faults")]
pub mod clock_faults;
mod diagnostic;
mod ending;
mod engine;
pub mod environment;
#[cfg(feature = "test-util")]
pub mod fake;
mod guard;
mod health;
mod holder;
mod inspect;
mod lease;
#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
pub mod metrics;
mod node;
mod notify;
mod recipes;
mod recorder;
mod setup;
mod shutdown;
mod stream;
mod sync;
mod trace;
pub mod transport;

pub use builder::Builder;
pub use client::Redlatch;
pub use diagnostic::{Diagnostic, Problem, Property, Severity};
pub use guard::{Guard, LeaseView};
pub use health::{ClockReading, HealthReport, NodeHealth};
pub use lease::LeaseParts;
pub use node::Credentials;
#[cfg(fuzzing)]
pub use node::fuzz_answers;
pub use recipes::semaphore::Semaphore;
pub use redlatch_core::{Drift, Loss, Obstacle, Token};
#[doc(inline)]
pub use redlatch_types::{
    Error, Found, Holder, Inspection, InvalidInput, LockState, NodeInspection, NodeState, Options,
    Outcome, Resources, Vote, Votes, redact,
};
