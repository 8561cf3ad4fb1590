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

use self::command::Command;
use self::driver::NativeClient;
use self::node::NativeNode;
use crate::plan::Plan;
use crate::system::{Environment, System};

/// A planted bug in the Rust client, which the harness must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// A lock is not released if its caller drops the future that would return it.
    ForgottenRelease,
    /// A renewed lease counts from when the nodes replied, not from when the commands were sent.
    LateRenewal,
    /// Each acquire command gets the reply to the previous one.
    SwappedReplies,
    /// Each command in a batch gets the reply to the previous one.
    ShiftedBatches,
}

impl Bug {
    /// Every bug.
    pub const ALL: [Self; 4] =
        [Self::ForgottenRelease, Self::LateRenewal, Self::SwappedReplies, Self::ShiftedBatches];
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
