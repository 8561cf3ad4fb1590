//! A TCP proxy that understands Redis commands, for faults of the network.

mod connection;
mod link;
mod log;
pub(super) mod reply;
mod rule;
mod shared;

pub use self::link::Link;
pub(crate) use self::log::Recorder;
pub use self::log::{Answer, Fate, Log, LoggedCommand};
pub use self::rule::{Command, Fault, Match, NoEffect, Rule, Then};
pub use self::shared::Connections;
pub(crate) use self::shared::Place;
