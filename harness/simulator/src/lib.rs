//! Tests lock protocols: a simulator and an exhaustive model checker, in virtual time.
//!
//! | module | contents |
//! | --- | --- |
//! | [`sim`] | a deterministic simulator that runs a lock under injected faults |
//! | [`model`] | every interleaving of small worlds |
//! | `client` | the whole Rust client as a lock under test (feature `client`) |
//! | [`plan`], [`history`], [`check`], [`report`] | faults, events, invariants and timelines |
//!
//! To test your own lock, start at [`sim`]. `redlatch-harness` adds real servers, and a CLI.
//!
//! # Glossary
//!
//! Tests:
//!
//! - A *tier* is a way to run a test: for example simulated, on embedded nodes, or on real servers.
//! - A *plan* describes one simulated *run*: a seed, a *shape* (the parameters of the world) and
//!   faults. Its *profile* says which assumptions the faults keep.
//! - Faults end at the plan's *horizon*. In the *recovery* that follows, the lock must work again.
//! - The *history* is the list of a run's events.
//! - The *checker* watches a run, and reports the first *violation* of an invariant.
//! - A *campaign* is a series of runs with random plans. Its *coverage* says which *situations*,
//!   such as the crash of a holder, they have reached.
//! - A *planted bug* is a deliberate mistake that the harness must find.
//! - A *worker* is the simulated application on a client.
//! - *True time* is the simulator's own. A *reading* is a time on the clock of a client or a node,
//!   which may drift.
//! - A *fingerprint* is the 64-bit hash by which the model checker recognizes a state.
//!
//! Locks:
//!
//! - An acquire consists of *attempts*. Each has a *token*: the *nonce*, 16 bytes that identify the
//!   acquire, plus the number of the attempt. A *budget* limits the commands of one acquire.
//! - A *session* is the state machine of one acquire, from its first attempt until its last key is
//!   released. It wraps the lock, cleans up after it, and explains its errors.
//! - A *round* is the commands that a lock sends to all nodes concurrently.
//! - A *lease* is the token and the fence of a grant, and the time until which the application may
//!   rely on it. Its *validity* is the ttl of its keys, less a margin for clock drift.
//! - A *belief* is a lease that a client thinks it holds. A node *backs* it if no rival can get
//!   that node's vote: the node has the client's key, or may not vote.
//! - A *fence*, or fencing token, is a number that grows with each grant, so that the *resource*
//!   behind the lock can reject a former holder. Its *floor* is the largest fence that was granted
//!   before its acquire began.
//! - A *seal* is the second round of an acquire, which raises the nodes to one fence if they
//!   replied with different fences.
//! - A *writer* holds a lock alone. *Readers* hold it together, and their tokens are *shared*.
//!
//! Nodes:
//!
//! - A *cell* is a node's data for one resource: the lock key, the queue, and the *fence number*,
//!   which is the largest fence that it has seen.
//! - A *waiter* is a client in the queue, and its queue *position* is a timestamp. A *listener*
//!   gets a *notification* when it is its turn, and a *poller* has to poll.
//! - A *reservation* is a key that a node keeps for the next waiter.
//! - The *restart guard* puts a node that may have lost keys into *quarantine*, where it does not
//!   vote until those keys would have expired.

pub mod check;
#[cfg(feature = "client")]
pub mod client;
pub mod history;
pub mod model;
pub mod plan;
pub mod report;
pub mod sim;

#[doc(hidden)]
pub mod internal;

#[cfg(feature = "bugs")]
mod bugs;
mod clock;
mod dice;
mod invariant;
mod judge;
mod system;
