//! A human-readable description of the client that holds a lock.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use redlatch_core::Fence;
use redlatch_core::internal::inspection::{Content, FOREIGN_HOLDER, RECORD_HOLDER};

use crate::human::Human;

/// The client that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The name of the client, such as `worker-7 (pid 4211)`. Set with `Builder::client_name`.
    pub name: Arc<str>,
    /// When the client acquired the lock, by the nodes' clocks. The time is read from the lock's
    /// fence, so it is `None` if the lock has no fence, or is older than the fence retention.
    pub since: Option<SystemTime>,
    /// `true` if no client will renew the key, because it holds a "done" mark, a "revoked" mark, or
    /// an application's record.
    is_mark: bool,
}

impl Holder {
    pub(crate) const fn may_renew(&self) -> bool {
        !self.is_mark
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl Holder {
    /// Creates a holder from the client's name and the fence with which it acquired the lock.
    #[must_use]
    pub fn new(name: Arc<str>, fence: Option<Fence>) -> Self {
        // Read the fence as a timestamp: it is the time of the grant in microseconds, or a little
        // more.
        let since = fence.map(|fence| Duration::from_micros(fence.get()));
        Self { name, since: since.map(|since| SystemTime::UNIX_EPOCH + since), is_mark: false }
    }

    /// Returns the holder that stands for the calling client.
    #[must_use]
    pub fn this_client() -> Self {
        Self::new("this client".into(), None)
    }

    /// Describes a holder that is not one Redlatch client, such as readers or a finished job.
    /// Returns `None` if the key is free, reserved, or an ordinary lock.
    #[must_use]
    pub fn of_content(content: Content) -> Option<Self> {
        let (name, is_mark) = match content {
            Content::Readers => ("readers", false),
            Content::Done => ("a job that is finished", true),
            Content::Revoked => ("an operator who has revoked it", true),
            Content::Foreign => (FOREIGN_HOLDER, false),
            Content::Record => (RECORD_HOLDER, true),
            Content::Free | Content::Reserved | Content::Lock => return None,
        };
        Some(Self { name: name.into(), since: None, is_mark })
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        match self.since.and_then(|since| now()?.duration_since(since).ok()) {
            Some(elapsed) => write!(f, " for {}", Human(elapsed)),
            None => Ok(()),
        }
    }
}

/// Reads the system's clock. `None` in JavaScript engines, where `SystemTime::now` panics.
#[expect(clippy::disallowed_methods, reason = "called only where there is a clock")]
fn now() -> Option<SystemTime> {
    let has_clock = !cfg!(all(target_family = "wasm", target_os = "unknown"));
    has_clock.then(SystemTime::now)
}
