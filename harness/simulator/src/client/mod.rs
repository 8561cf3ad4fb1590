//! The client for Rust in the simulator.
//!
//! [`Native`] is the crate `redlatch` as a [`System`]: its engine, tasks, sockets and parsers run
//! unchanged, on a simulated machine. The simulator's plans, faults, invariants, shrinking and
//! timelines therefore all apply to it.
//!
//! The simulator decides each reply, and the client receives it as the RESP bytes that Redis would
//! send. A *batch* is one script call that carries several commands.
//!
//! ```
//! use redlatch_simulator::client::Native;
//! use redlatch_simulator::plan::{Plan, Profile};
//! use redlatch_simulator::sim::check;
//!
//! let plan = Plan::draw(7, Profile::Synchronous);
//! let outcome = check(&plan, &Native::default())?;
//! println!("{} locks granted", outcome.grants);
//! # Ok::<(), redlatch_simulator::sim::Failure>(())
//! ```

mod application;
mod command;
mod connection;
mod driver;
mod machine;
mod node;
mod servers;
mod tokens;
mod variation;

use std::borrow::Cow;

use redlatch_core::Config;

pub use self::command::Command;
pub use self::driver::NativeClient;
pub use self::node::NativeNode;
use crate::plan::Plan;
use crate::system::{Environment, System};

/// A planted bug in the Rust client, which the harness must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A lock is not released if its caller drops the future that would return it.
    ForgottenRelease,
    /// A renewed lease counts from when the nodes replied, not from when the commands were sent.
    LateRenewal,
    /// Each acquire command gets the reply to the previous one.
    SwappedAnswers,
}

impl Bug {
    /// Every bug.
    #[doc(hidden)]
    pub const ALL: [Self; 3] = [Self::ForgottenRelease, Self::LateRenewal, Self::SwappedAnswers];
}

/// The client for Rust, and the model of its nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Native {
    /// The planted bug, if any.
    pub bug: Option<Bug>,
}

impl System for Native {
    type Request = Command;
    type Client = NativeClient;
    type Node = NativeNode;

    fn client(&self, config: &Config) -> NativeClient {
        NativeClient::new(config, self.bug)
    }

    fn node(&self) -> NativeNode {
        NativeNode::default()
    }

    fn environment(&self) -> Environment {
        Environment { has_connections: true, ..Environment::CORRECT }
    }

    /// Enables queues, because the client always waits in the nodes' queues. Disables random
    /// duplication, because a connection does not duplicate messages. Only `Duplicate` faults still
    /// repeat commands, as a proxy could.
    fn adapt<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        let mut plan = plan.clone();
        plan.shape.queues = true;
        plan.shape.network.duplicate_permille = 0;
        Cow::Owned(plan)
    }
}

/// The client with a planted bug in its batches. This is a separate type, because adding a variant
/// to the public enum [`Bug`] would be a breaking change.
#[cfg(test)]
pub(crate) struct ShiftedBatches;

#[cfg(test)]
impl System for ShiftedBatches {
    type Request = Command;
    type Client = NativeClient;
    type Node = NativeNode;

    fn client(&self, config: &Config) -> NativeClient {
        let mut client = Native::default().client(config);
        client.servers.bugs.shifts_batches = true;
        client
    }

    fn node(&self) -> NativeNode {
        NativeNode::default()
    }

    fn environment(&self) -> Environment {
        Native::default().environment()
    }

    fn adapt<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        Native::default().adapt(plan)
    }
}
