#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]
//! The Redlock protocol as a pure state machine: no I/O, no clock, no randomness, no allocation.
//!
//! Redlock takes a lock on a majority of n independent Redis nodes. Every nondeterministic input is
//! an argument here, so the code that runs in production also runs in a simulator and a model
//! checker.
//!
//! # Embed it
//!
//! Use `embed::Endpoint`, a complete sans-I/O lock client that needs the feature `alloc`. Without
//! an allocator, use [`Session`]. With an endpoint, you move bytes and read a clock:
//!
//! ```
//! # #[cfg(feature = "alloc")] {
//! use redlatch_core::embed::{Action, Endpoint};
//! use redlatch_core::{Config, Ttl};
//! # use {redlatch_core::{Instant, embed::ConnectionId as Id}, std::time::{Duration, UNIX_EPOCH}};
//! # struct Net(Vec<Id>);
//! # impl Net {
//! #     fn connect(&mut self, _: Id, _: &str) {}
//! #     fn send(&mut self, id: Id, _: &[u8]) { self.0.push(id) }
//! #     fn close(&mut self, _: Id) {}
//! #     fn receive_until(&mut self, _: Option<Instant>) -> Vec<(Id, Result<Vec<u8>, String>)> {
//! #         self.0.drain(..).map(|id| (id, Err("refused".into()))).collect()
//! #     }
//! # }
//! # let (nodes, mut net) = (["a:1"], Net(vec![]));
//! # let (time, random_bytes) = (std::cell::Cell::new(0), || [7; 16]);
//! # let now = || Instant::from_nanos(time.replace(time.get() + 100_000_000));
//!
//! let endpoint = Endpoint::new(&nodes)?.with_key_prefix("lock:");
//! let mut endpoint = endpoint.with_max_idle(Duration::from_secs(30));
//! let config = Config::new(endpoint.quorum(), Ttl::from_millis(30_000)?)?;
//! let lock = endpoint.acquire(now(), "report", config, random_bytes(), UNIX_EPOCH.elapsed()?)?;
//! # let application = |endpoint: &mut Endpoint| {
//! #     endpoint.outcome(lock).inspect(|_| endpoint.release(now(), lock));
//! #     if endpoint.is_quiet() { std::process::exit(0) }
//! # };
//! loop {
//!     endpoint.handle_timeout(now()); // on each turn, or steady input starves the timers
//!     application(&mut endpoint); // acquires and releases any number of locks
//!     while let Some(action) = endpoint.poll_action() {
//!         match action {
//!             Action::Connect(id, address) => net.connect(id, &address),
//!             Action::Send(id, bytes) => net.send(id, &bytes),
//!             Action::Close(id) => net.close(id),
//!         }
//!     }
//!     // Waits until the timeout at most, and returns all messages that have arrived.
//!     for (id, message) in net.receive_until(endpoint.poll_timeout()) {
//!         match message {
//!             Ok(bytes) => endpoint.handle_bytes(now(), id, &bytes),
//!             Err(why) => endpoint.handle_closed(now(), id, &why),
//!         }
//!     }
//! }
//! # }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! You have seven duties: send to the nodes concurrently, release each lock and exit only when the
//! endpoint is quiet, never reconnect under an old id, never deliver a request twice, round timer
//! delays up, give the endpoint fresh random bytes, and read a monotonic clock that counts
//! suspended time, which rules out `SystemTime` and `std::time::Instant`. The folder `examples` has
//! three drivers to copy, and `docs/embedding.md` explains how to turn one of them into your own.
//!
//! Test your driver with the crate `redlatch-harness`, which runs it against real servers that
//! fail.
//!
//! A lease cannot stop a paused holder, and it breaks if a node's clock jumps or a node loses its
//! keys. A [`Fence`] stops late writes in these cases, if the resource rejects a fence lower than
//! the highest it has seen. `docs/protocol.md` has the rules R1 to R23 that the code cites, and
//! what they assume.
//!
//! The crate has no dependencies, and is `no_std`. The feature `alloc`, which is off by default,
//! adds the module `embed`. Nothing else allocates.

#[cfg(feature = "alloc")]
extern crate alloc;

#[cfg(feature = "alloc")]
#[expect(missing_docs, reason = "internal")]
mod address;
mod agreement;
mod clock;
mod command;
mod config;
#[expect(missing_docs, reason = "internal")]
mod connecting;
#[cfg(feature = "alloc")]
pub mod embed;
mod event;
#[expect(missing_docs, reason = "internal")]
mod inspection;
#[doc(hidden)]
pub mod internal;
mod lease;
#[cfg(feature = "alloc")]
#[expect(missing_docs, reason = "internal")]
mod lease_text;
mod lists;
#[expect(missing_docs, reason = "internal")]
mod load;
mod lock;
#[expect(missing_docs, reason = "internal")]
mod names;
mod node_list;
mod queue;
mod quorum;
#[expect(missing_docs, reason = "internal")]
mod recipes;
mod renewal;
#[cfg(feature = "alloc")]
#[expect(missing_docs, reason = "internal")]
mod resp;
mod restarts;
mod retry;
mod session;
mod settings;
mod silence;
mod time;
pub mod wire;

pub use command::{Command, CommandId, Hints, Op, Pattern, Question, Reply};
pub use config::{Config, ConfigError};
pub use event::{Cause, Event, Loss, Released, WrongPhase};
pub use lease::{Drift, Fence, Lease, Proposal, ProposalError, Token, TokenError, Ttl, TtlError};
pub use node_list::{NodeList, OtherList};
pub use queue::{QueuePosition, Standing};
pub use quorum::{MAX_NODES, NodeId, NodeSet, Nodes, Quorum, QuorumError, Tally, Verdict};
pub use recipes::once::Obstacle;
pub use renewal::Renewal;
pub use restarts::{ServerStart, Veto};
pub use retry::Retry;
pub use session::Session;
pub use session::recovery::{Execution, Reminder};
pub use session::responses::Response;
pub use time::Instant;
