//! A TCP proxy that understands Redis commands, for faults of the network.

mod connection;
mod link;
mod log;
pub(super) mod reply;
mod rule;

pub(crate) use self::link::Place;
pub use self::link::{Connections, Link};
pub(crate) use self::log::Recorder;
pub use self::log::{Answer, Fate, Log, LoggedCommand};
pub use self::rule::{Command, Fault, Match, NoEffect, Rule, Then};
