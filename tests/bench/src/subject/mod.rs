//! The clients that the benchmark measures.

mod ours;
mod peers;
mod raw;

use std::future::Future;
use std::time::Duration;

pub use ours::{Blocking, Ours};
pub use peers::{Redlock, Rslock};
pub use raw::{Apart, Raw};

/// The ttl of locks that are not renewed. It is longer than any measurement, so that no lock
/// expires.
pub const TTL: Duration = Duration::from_secs(60);
/// The ttl of locks that are held and renewed.
pub const TTL_HELD: Duration = Duration::from_secs(10);

/// A lock client in Rust, called as its users would call it.
pub trait Client: Clone + Send + Sync + 'static {
    /// A lock that is held.
    type Lock: Send + 'static;
    /// Whether its calls block, so that each worker needs a thread.
    const BLOCKS: bool = false;

    /// Creates a client for the nodes at these URLs.
    fn connect(nodes: &[String]) -> impl Future<Output = Result<Self, String>> + Send;
    /// Acquires the lock on `resource`, and waits for it if necessary.
    fn acquire(&self, resource: &str) -> impl Future<Output = Result<Self::Lock, String>> + Send;
    /// Releases the lock.
    fn release(&self, lock: Self::Lock) -> impl Future<Output = Result<(), String>> + Send;
    /// Returns `true` if a lock is still held, or if the client cannot tell.
    fn is_held(&self, _lock: &Self::Lock) -> bool {
        true
    }
    /// Waits for the client's background work.
    fn drain(self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// The names of Redlatch's subjects in Rust, in the order of the report.
pub const OURS: [&str; 7] = [
    "ours-plain",
    "ours-fenced",
    "ours-unfenced",
    "ours-renewed",
    "ours-plain-here",
    "ours-fenced-here",
    "ours-blocking",
];
/// The floors, which use redis-rs without a lock library.
pub const RAW: [&str; 3] = ["raw-2t", "raw-1t", "raw-apart"];
/// Other libraries in Rust.
pub const RUST: [&str; 2] = ["rslock", "redlock-rs"];
/// Programs in other languages, and the adapters of the harness that install their libraries.
pub const PROGRAMS: [(&str, &str); 4] = [
    ("npm", "connect"),
    ("node-redlock", "node-redlock"),
    ("redlock-py", "redlock-py"),
    ("pottery", "pottery"),
];

/// Returns the tokio thread counts with which a subject is measured. The report shows the best.
#[must_use]
pub fn threads(subject: &str) -> &'static [usize] {
    match subject {
        "raw-2t" | "redlock-rs" => &[2],
        "ours-blocking" | "ours-renewed" => &[1],
        _ if subject == "rslock" || OURS.contains(&subject) => &[1, 2],
        _ => &[1],
    }
}

/// Returns the names of all subjects.
#[must_use]
pub fn all() -> Vec<&'static str> {
    let programs = PROGRAMS.iter().map(|(name, _)| *name);
    OURS.into_iter().chain(RAW).chain(RUST).chain(programs).collect()
}
