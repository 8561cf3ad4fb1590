//! A TCP proxy that understands Redis commands, and injects network faults.
//!
//! A [`Link`] is the proxy between one client and one node. It can delay or cut all traffic, or
//! apply a [`Fault`] to the commands that a [`Match`] selects. Its [`Log`] records every command.

mod connection;
mod link;
mod log;
pub(super) mod reply;
mod rule;
mod shared;

pub use self::link::Link;
pub(crate) use self::log::Recorder;
pub use self::log::{Fate, Log, LoggedCommand, Reply};
pub use self::rule::{Command, Fault, Match, NoEffect, Rule, Then};
pub use self::shared::Connections;
pub(crate) use self::shared::LinkId;
