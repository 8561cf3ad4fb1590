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
//! Use `embed::Endpoint`; without an allocator, [`Session`]. An endpoint needs the feature `alloc`,
//! and is a complete sans-I/O lock client. You move bytes and read a clock:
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
//! You have six duties: send to the nodes concurrently, release each lock and exit only when the
//! endpoint is quiet, never reconnect under an old id, round timer delays up, give the endpoint
//! fresh random bytes, and read a monotonic clock that counts suspended time, which rules out
//! `SystemTime` and `std::time::Instant`. The folder `examples` has three drivers to copy, and
//! `docs/embedding.md` explains how to turn one of them into a tested driver of your own.
//!
//! # What Redlock does not promise
//!
//! A lease is a promise about time. It is broken by a node whose wall clock jumps (Redis expires
//! keys by the wall clock), and by a node that loses keys (restarted without its data, flushed,
//! replaced by a replica), unless that node is kept from voting for a while (R16). And a lease
//! cannot stop a holder that was paused from acting after the lease has ended. A [`Fence`] stops
//! late writes in all three cases, if the resource rejects a fence lower than the highest it has
//! seen. R15 states the assumptions behind the order of fences.
//!
//! # Without an allocator
//!
//! A [`Session`] decides for one lock which commands to send to which node, and what the replies
//! mean. [`wire`] encodes commands and decodes replies. [One example](Session#example) combines
//! them. A driver built on these two has more duties:
//!
//! - **Send a script's source (`EVAL`) if a node lacks it.** [`wire::ScriptCall`] explains how.
//! - **Keep driving after the outcome.** Report [`Event::Granted`] or [`Event::Failed`]
//!   immediately, and continue in the background until [`Session::is_over`]: releases are retried
//!   until a node confirms them (R12), and a node that accepts a lock too late is sent a release
//!   (R6). A driver that stops early leaves keys behind that block other clients until they expire.
//! - **Send to the nodes concurrently, and complete each command once.** A client library may
//!   buffer a command while it connects, and may replay it if it does not know whether it arrived:
//!   commands can arrive late and twice. Validity counts from when the session handed the command
//!   out. A reply that comes after the command's deadline is still useful.
//! - **Read a monotonic clock that counts suspended time.** On Linux that is
//!   `rustix::time::clock_gettime(ClockId::Boottime)`, a safe function, whose result
//!   [`Instant::from_duration`] takes. `std::time::Instant` stops while the machine sleeps there,
//!   and `SystemTime` can be set back.
//! - **Publish the end of a lease before you send its release.** If other threads work with a copy
//!   of the lease, update that copy first. Otherwise another client can get the lock while they
//!   rely on it.
//! - **Read [`Session::lease`] after each input.** The lease's end can move without an event.
//!   Compare `valid_until` with the clock before each step that must not happen twice; timers fire
//!   a millisecond late or more, so stop working a little earlier.
//!
//! ## Waiting in the nodes' queues
//!
//! A session started with [`Session::acquire_on`] has a position in the queues while it waits
//! (R18). Its driver only has to send commands: the session is then a *poller*, which polls for its
//! position within the budget of [`Session::set_max_commands`]. A driver that can subscribe makes
//! the session a *listener*, and saves the polling commands:
//!
//! 1. Choose 8 random bytes for the client, [mark](NodeList::mark) them, and begin each nonce with
//!    them. The other 8 bytes are new for each call.
//! 2. Subscribe on each node to `redlatch:notify:` followed by these 8 bytes in lowercase
//!    hexadecimal digits. Pass the nodes that have confirmed the subscription to
//!    [`Session::handle_listening`].
//! 3. Each message is a nonce in hexadecimal digits. Pass it to [`Session::handle_notification`] of
//!    the lock that was acquired with it, with the node that it came from.
//!
//! When the lock is released, each node reserves the key for its first waiter, for 500 ms. If a
//! listening client misses its reservation, the node drops that client's waiters, up to 100 at a
//! time. So a crashed client delays the others only once. The node also drops a poller that misses
//! its turn. Live waiters join again.
//!
//! A client that has waited longer can take over a poller's reservation.
//!
//! No script reads more than 100 listeners and 100 pollers, so a long queue does not slow a node
//! down.
//!
//! A listener also retries about once a second. A poller must renew its position at least every 6
//! s. On five nodes, a contended lock costs about 20 commands.
//!
//! ## Transient failures
//!
//! A driver that can reconnect lets a call survive a restart or a dead connection (R21):
//!
//! - If a node has no connection, or its error [is transient](wire::is_passing), call
//!   [`Session::handle_absence`] in place of `handle_failure`.
//! - After `acquire` and `release`, call [`Session::note_cold`] for each node whose connection is
//!   closed or has been idle.
//! - If a command is a [reminder](Session::reminder) and the connection is unresponsive, send it on
//!   a new connection.
//!
//! The session retries a release to an unavailable node every 50 ms until the node timeout, and
//! then every second. After other errors, and when it cleans up a failed attempt, it uses
//! exponential backoff.
//!
//! ## Late acquires
//!
//! An acquire that arrives after its release keeps its key for one ttl, unless its reply reaches
//! the session (R6). So if an acquire is in flight on an unresponsive connection, send its release
//! on that connection too, or wait for the late reply. If redis-rs has dropped that reply after its
//! own timeout, the reply to a later command on that connection can stand in for it: Redis runs a
//! connection's commands in order, so the acquire is no longer in flight by then. A late key can
//! still stay for one ttl in these cases:
//!
//! - Over REST, a request stalls for longer than the node timeout. Its release cannot follow it on
//!   the same connection.
//! - A stalled connection delivers the acquire after the release has run on another one, and then
//!   breaks or turns read-only. In a simulation of `Endpoint` where connections fail every few
//!   seconds, also during stalls, that affects fewer than 1 in 100 calls.
//! - A connection, or a transport of your own, is closed during a stall, and its bytes arrive
//!   afterwards.
//! - The connection breaks after a node has accepted, and the program exits before it can connect
//!   again.
//!
//! ## Clients with other nodes
//!
//! To detect a holder whose node list differs from yours (R20), keep one [`NodeList`] for the
//! client. Encode commands [with hints](wire::Wire::with_hints), and call [`Session::acquire_on`]
//! and [`Session::handle_answer`] in place of `acquire` and `handle_reply`.
//!
//! The session then takes these steps:
//!
//! 1. Each token identifies its client's list, so a rejection can report the holder's list.
//! 2. If a node reports another list, the attempt fails. Later attempts wait for that node's
//!    reply, up to the node timeout.
//! 3. Each node that reports the other list belongs to both lists. The client accepts that list
//!    once it has found enough shared nodes for all majorities to overlap.
//! 4. A new client has seen no other lists yet, so its first acquire waits briefly for all nodes.
//!
//! # Test your driver
//!
//! The crate `redlatch-harness` runs any client against real servers that fail. Write a small
//! adapter, and `redlatch-harness live --smoke -- ./my-adapter` reports what your driver gets
//! wrong.
//!
//! # The rules
//!
//! A **quorum** is q = ⌊n/2⌋ + 1 of n **nodes**. A **resource** is locked by a **token**; a
//! **lease** is a token, its **fence**, and the instant `valid_until`. An **attempt** is one set of
//! acquire commands to all nodes, and a **round** is one set of commands of any kind. A node
//! replies *accepted* or *rejected*, or its reply is *unknown*. The code that implements a rule
//! cites it, and so does at least one test.
//!
//! | rule | |
//! | --- | --- |
//! | R1 | A lease is a promise of each node. An acceptance of a command that was sent at `s` (read before its first byte could leave) promises until `s + ttl − drift(ttl)`, and never shortens an earlier promise. `valid_until` is the q-th largest promise. Acquire, late replies, partial and full extension are all this one rule. |
//! | R2 | A lease is granted only while `now + min_validity < valid_until`, counting only nodes that may count (R15, R16). |
//! | R3 | Every attempt has its own token, so that a late command or reply of an earlier attempt can neither remove nor fake a vote of a later attempt. |
//! | R4 | An attempt that does not end in a grant sends a release to every node that was sent an acquire, including nodes that rejected or never replied. The release undoes the earlier attempts as well: each was abandoned before the next began. |
//! | R5 | An unknown reply is neither an acceptance nor a rejection: never counted towards a quorum, never counted as released. |
//! | R6 | When an acceptance arrives after its attempt was abandoned, or confirms a queue position after the waiter has left, that node gets one more release. No transport is assumed to keep commands in order. |
//! | R7 | A reply counts once, for the attempt, round and node that it belongs to. |
//! | R8 | The decision is total: for every n, every split and any set of unresponsive nodes, a round is decided as soon as its outcome is certain, at the latest at its deadline. An attempt fails as contended only if a majority has accepted or rejected it, so it waits for the replies that can tell contention from an outage. A tie fails, and the attempt is retried a few times, even if only one attempt was requested, because possibly no client has the lock. |
//! | R9 | Each command has its own deadline, whatever its kind; the attempt's limit bounds them all. |
//! | R10 | An extension keeps the token, never creates a key, never shortens a key's ttl, never releases. A missing reply changes nothing: the lease is at risk, and the extension is retried until `valid_until`. A node that rejects an extension or a seal withdraws its promise. |
//! | R11 | A loss is reported no later than `valid_until`, by a deadline that no network can delay, and is final. Validity is computed, never stored. |
//! | R12 | A release drops the lease before its first command is handed out, whatever the nodes reply. The release is retried on nodes without a usable reply, a bounded number of times, until the token has expired. |
//! | R13 | Retries are bounded by attempts, by a wait, or both; the delay has jitter and is no shorter than useful; there is no sleep after the last try; the last cause is the one reported. |
//! | R14 | Renewal is opt-in, starts early enough for several tries, and ends at the maximum hold time, if the lock has one. The winner of a job also renews at least every 10 s, as a sign of life; over REST in a Worker, until that has cost 12 commands. |
//! | R15 | Fences are unique, and increase from any grant to any acquire that begins after it, while nodes keep the last number: until their clock is past it by the retention, five minutes by default. If nodes lose their data, or a clock is set back by more than that, only the nodes' clocks order fences, and grants have to be 0.5 s and the difference between these clocks apart. A lease that requested a fence is not granted without it, and only nodes registered for exactly that fence count. |
//! | R16 | A node that may have lost keys does not vote until every key that it may have lost has expired. |
//! | R17 | `now` never goes backwards inside the machine. |
//! | R18 | Waiters that listen and waiters that poll share one queue order. A notification, or the reply to a peek, is a hint: it can start an attempt, never decide one. A key that a node reserves for the next waiter rejects all other clients for at most 500 ms, and does not count as a vote. |
//! | R19 | A node votes for one writer or for any number of readers. Its key lasts as long as its last reader. A reader's fence is below every later writer's fence and, while nodes keep the last number, above every earlier writer's fence. In case the nodes have lost that number, a node without readers raises its number to at least the current whole second. Readers share one fence, unless no responsive majority has it. A reader is admitted unless a waiting writer is ahead of it. |
//! | R20 | An attempt fails like a split vote, even with a majority, if a node has the key of a client whose node list is not known to overlap ours in every majority. A client that has seen such a list waits for the nodes that reported it; a client's first acquire waits briefly for all nodes. This rule never ends a lock that was granted. |
//! | R21 | A driver may report that a node is unavailable, or needs a new connection. While a released lease blocks a majority, the release is retried on an unavailable node after a short delay. A release or a single-attempt acquire that times out on new connections gets more time; the attempt is retried once, after a majority has replied to its release. |
//! | R22 | After a renewal that a majority has accepted, a writer repairs each node that rejected it: the node stores the token again if its key is free or reserved, unless it is quarantined. The node is then on probation, and neither promises nor votes, until it and a majority without it have accepted an extension that began after it showed the token. The node confirms no release while its latest repair has no reply. If the lock is renewed, the application's extension counts as a renewal once a third of the validity has passed since the last one. |
//!
//! `docs/protocol.md` explains why these rules suffice, and what they assume of clocks and nodes.
//!
//! # Features
//!
//! The crate has no dependencies, and is `no_std`. The feature `alloc`, which is off by default,
//! adds the module `embed`. Nothing else allocates.
//!
//! # Non-features
//!
//! - Upgrading a shared lock to an exclusive lock: two readers that tried would deadlock.
//! - Re-entrant locks: a second `acquire` is another holder.
//! - Quorums below a majority: two such quorums need not overlap.
//! - Guaranteed fairness: waiters in the nodes' queues get the lock in arrival order, but a waiter
//!   that misses its turn is skipped, and a client that does not queue comes last.

#[cfg(feature = "alloc")]
extern crate alloc;

mod agreement;
mod clock;
mod command;
mod config;
#[doc(hidden)]
pub mod connecting;
#[cfg(feature = "alloc")]
pub mod embed;
mod event;
#[doc(hidden)]
pub mod inspection;
mod lease;
pub mod lists;
#[doc(hidden)]
pub mod load;
mod lock;
#[doc(hidden)]
pub mod names;
mod node_list;
mod queue;
mod quorum;
#[doc(hidden)]
pub mod recipes;
mod renewal;
mod retry;
mod session;
#[doc(hidden)]
pub mod settings;
mod time;
pub mod wire;

pub use agreement::Agreement;
pub use clock::NodeClock;
pub use command::{Command, CommandId, Hints, Op, Question, Reply};
pub use config::{Config, ConfigError};
pub use event::{Cause, Event, Loss, Released, WrongPhase};
pub use lease::{Drift, Fence, Lease, Proposal, ProposalError, Token, TokenError, Ttl, TtlError};
pub use lock::Lock;
pub use node_list::{NodeList, OtherList};
pub use queue::{QueuePosition, Standing, Waiting};
pub use quorum::{MAX_NODES, NodeId, NodeSet, Nodes, Quorum, QuorumError, Tally, Verdict};
pub use recipes::once::Obstacle;
pub use renewal::Renewal;
pub use retry::Retry;
pub use session::Session;
pub use session::recovery::{Execution, Reminder};
pub use session::responses::Response;
pub use time::Instant;
