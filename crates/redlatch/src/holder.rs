//! Human-readable names for the holders of locks.
//!
//! Every token begins with the id of its client. Each client stores its name on the nodes under
//! this id, so that others can look up the holder of a token. The name is written once an hour, not
//! for each lock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlatch_core::Instant;
use redlatch_core::internal::wire::CLIENT_NAME_RETENTION;
use redlatch_types::internal::client_key;
use redlatch_types::redact;

use crate::node::{Node, lookup};
use crate::sync::lock;

/// Writes and reads the names of clients.
pub(crate) struct ClientNames {
    key_prefix: Arc<[u8]>,
    /// This client's name. `None` for an anonymous client.
    own: Option<String>,
    /// When to write the name again.
    due: Mutex<Instant>,
}

impl ClientNames {
    pub(crate) const fn new(key_prefix: Arc<[u8]>, own: Option<String>) -> Self {
        Self { key_prefix, own, due: Mutex::new(Instant::ZERO) }
    }

    /// Returns `true` once an hour, beginning with the first call.
    pub(crate) fn must_write(&self, now: Instant) -> bool {
        let mut due = lock(&self.due);
        let is_due = now >= *due;
        if is_due {
            *due = now.saturating_add(Duration::from_hours(1));
        }
        is_due
    }

    /// Writes the name of this client to all nodes.
    pub(crate) async fn write(&self, nodes: &[Arc<Node>], client: u64) {
        if let Some(name) = &self.own {
            let mut command = redis::cmd("SET");
            command.arg(client_key(&self.key_prefix, client)).arg(name);
            command.arg("EX").arg(CLIENT_NAME_RETENTION.as_secs());
            lookup::query_all(nodes, &command).await;
        }
    }

    pub(crate) async fn read(&self, nodes: &[Arc<Node>], client: u64) -> Option<Arc<str>> {
        let mut command = redis::cmd("GET");
        command.arg(client_key(&self.key_prefix, client));
        Some(redact(&lookup::query_any(nodes, &command).await?).into())
    }
}

/// Returns the default name of a client.
pub(crate) fn process_name() -> String {
    format!("{} (pid {})", host_name(), std::process::id())
}

#[cfg(unix)]
fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_else(|_| "unknown host".to_owned())
}
