//! Fixtures for tests that need a real Redis: servers, sets of servers, and network faults.
//!
//! [`RedisServer`] is one `redis-server` process and [`Cluster`] is n of them. [`FaultProxy`] sits
//! in front of a server and injects network faults into single commands: it is a link of
//! `redlatch_harness::live`. [`Sentinels`] monitor a server and its replicas, and
//! [`redis_cluster()`] starts a node that consists of several servers. [`Certificates`] are
//! generated for TLS, [`unique_resource`] names a lock that no other test touches, and
//! [`eventually`] waits for a condition.
//!
//! A test in which a ttl or a timeout has to expire runs [`in_virtual_time`]. Any other test uses
//! timeouts that only a hang can reach.
//!
//! Before a fixture reads or breaks a node, it waits for the replies to the commands that clients
//! in this process have sent there.
//!
//! A fixture never skips a test: without `redis-server` the test fails and says how to install it.
//! A fixture panics on any failure, because the test cannot continue without the fixture. Every
//! wait is bounded by [`PATIENCE`] or less.
//!
//! Calls on servers block the calling thread, at most for a few seconds and normally for less than
//! a millisecond. A proxy runs on a separate thread, so it keeps working while a test blocks.

mod builder;
mod client;
mod cluster;
mod in_flight;
mod proxy;
mod redis_cluster;
mod sentinel;
mod server;
mod tls;
mod virtual_time;
mod wait;

pub use builder::RedisServerBuilder;
pub use client::{client_builder, connect, counted_client_builder, new_client, without_timeouts};
pub use cluster::Cluster;
pub use proxy::{FaultProxy, Rule};
pub use redis_cluster::redis_cluster;
pub use redlatch_harness::live::proxy::{Command, Connections, Fault, Match, Then};
pub use sentinel::Sentinels;
pub use server::{Owner, RedisServer};
pub use tls::{Certificates, ClientAuth};
pub use virtual_time::{in_virtual_time, timers_started};
pub use wait::{PATIENCE, eventually, eventually_blocking};

/// Names a resource that no other test, in this process or another, ever uses.
///
/// The label only tells a reader which test the key belongs to.
#[must_use]
pub fn unique_resource(label: &str) -> String {
    format!("{label}:{}", uuid::Uuid::new_v4())
}
