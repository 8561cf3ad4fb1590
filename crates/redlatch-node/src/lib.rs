#![forbid(unsafe_code)]
//! A small in-memory model of a Redis node that runs Redlatch's commands.
//!
//! Redlatch's simulator, its model checker, its embedded nodes and the test double of its client
//! all run this model. The project's tests send the same random commands to the model and to real
//! Redis and Valkey servers, and compare every reply.
//!
//! - [`Cell`] is a node's data for one resource. It is small and `Copy + Eq + Hash`, so that a
//!   model checker can store many cells. [`apply`] runs one [`Op`](redlatch_core::Op) on a cell.
//! - [`Readers`] adds shared locks to a cell (R19).
//! - [`Guard`] keeps a restarted node from voting too early (R16).
//! - [`Node`] stores any number of resources and runs commands as they are sent to Redis.
//!   [`Command`] is a parsed command, for test doubles that override the replies to some commands.
//!
//! Nothing here reads a clock or does I/O: the time on the node's wall clock is an argument.
//!
//! ```
//! use redlatch_core::wire::{Dialect, Form, Keys, Wire};
//! use redlatch_core::{Op, Token, Ttl};
//! use redlatch_node::{Node, Value, no_listener};
//!
//! let mut node = Node::new(1);
//! let wire = Wire::new(Keys::new(&[b"report"])?, Dialect::SCRIPTS)?;
//! let (token, ttl) = (Token::new([7; 16], 1), Ttl::from_millis(500)?);
//! let op = Op::Acquire { token, ttl, proposal: None };
//! let mut buffer = [0; 256];
//! let args = wire.encode(&op, Form::Sha1, &mut buffer)?;
//!
//! let reply = node.execute(1_000, args.as_slice(), &mut no_listener);
//! assert_eq!(reply, Value::Array(vec![Value::Int(1), Value::Int(0)]));
//! assert!(node.key(1_500, b"report").is_some());
//! assert!(node.key(1_501, b"report").is_none());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod cell;
mod command;
pub mod fake;
mod guard;
mod node;
mod queue;
mod readers;
pub mod resp;

pub use cell::{
    Cell, Key, RESERVATION_MS, WallMillis, apply, correct_proposal, is_reservation, reservation,
};
pub use command::{Command, GuardArgs, Value};
pub use guard::Guard;
pub use node::{Node, encode};
pub use queue::{Nonce, Notified, Notify, QUEUE_MS, WaitQueue, no_listener};
pub use readers::{Readers, WANTED_MS};
