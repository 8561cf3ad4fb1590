#![forbid(unsafe_code)]
//! A small in-memory model of a Redis node that runs Redlatch's commands.
//!
//! Redlatch's simulator, its model checker, its embedded nodes and the test double of its client
//! all run this model. The project's tests send the same random commands to the model and to real
//! Redis and Valkey servers, and compare every reply.
//!
//! A [`Node`] stores any number of resources, and runs commands as they are sent to Redis.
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
#[expect(missing_docs, reason = "internal")]
mod fake;
mod guard;
mod node;
mod queue;
mod readers;
mod resp;

pub use cell::{Key, WallMillis};
pub use command::Value;
pub use node::Node;
pub use queue::{Nonce, Notified, Notify, no_listener};

/// The parts of a node, for Redlatch's simulator, model checker and test doubles. Any release may
/// change them.
#[doc(hidden)]
pub mod internal {
    pub use crate::cell::{
        Cell, RESERVATION_MS, apply, correct_proposal, is_reservation, reservation,
    };
    pub use crate::command::{Command, GuardArgs};
    pub use crate::guard::Guard;
    pub use crate::node::encode;
    pub use crate::queue::{QUEUE_MS, WaitQueue};
    pub use crate::readers::{Readers, WANTED_MS};

    pub mod fake {
        pub use crate::fake::*;
    }

    pub mod resp {
        pub use crate::resp::*;
    }
}
