//! Who is measured.

mod ours;
mod peers;
mod raw;

use std::future::Future;
use std::time::Duration;

pub use ours::{Blocking, Ours};
pub use peers::{Redlock, Rslock};
pub use raw::{Apart, Raw};

/// How long every lock lives that is not held: longer than any measurement, so that none goes by
/// itself.
pub const TTL: Duration = Duration::from_secs(60);
/// How long a held lock lives that is renewed.
pub const TTL_HELD: Duration = Duration::from_secs(10);

/// A lock client in Rust, the way that its users call it.
pub trait Client: Clone + Send + Sync + 'static {
    /// A lock that is held.
    type Lock: Send + 'static;
    /// Whether its calls block, so that each worker needs a thread.
    const BLOCKS: bool = false;

    /// A client of the nodes at these URLs.
    fn connect(nodes: &[String]) -> impl Future<Output = Result<Self, String>> + Send;
    /// Takes the lock on the resource, waiting for it.
    fn acquire(&self, resource: &str) -> impl Future<Output = Result<Self::Lock, String>> + Send;
    /// Gives it back.
    fn release(&self, lock: Self::Lock) -> impl Future<Output = Result<(), String>> + Send;
    /// Whether a lock is still held. A client that cannot tell says yes.
    fn is_held(&self, _lock: &Self::Lock) -> bool {
        true
    }
    /// Waits for the client's work in the background.
    fn drain(self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// A subject's name, in the order of the report.
pub const OURS: [&str; 7] = [
    "ours-plain",
    "ours-fenced",
    "ours-unfenced",
    "ours-renewed",
    "ours-plain-here",
    "ours-fenced-here",
    "ours-blocking",
];
/// The floors: no library.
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

/// The numbers of tokio's threads with which a subject is measured. The report shows the best.
#[must_use]
pub fn threads(subject: &str) -> &'static [usize] {
    match subject {
        "raw-2t" | "redlock-rs" => &[2],
        "ours-blocking" | "ours-renewed" => &[1],
        _ if subject == "rslock" || OURS.contains(&subject) => &[1, 2],
        _ => &[1],
    }
}

/// All of them.
#[must_use]
pub fn all() -> Vec<&'static str> {
    let programs = PROGRAMS.iter().map(|(name, _)| *name);
    OURS.into_iter().chain(RAW).chain(RUST).chain(programs).collect()
}
