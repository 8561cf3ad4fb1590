//! The base ttl and node timeout of a run, from which scenarios derive most other times.

use std::time::Duration;

/// The default timing of a backend. Servers in containers are slower to kill and to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pace {
    /// For local processes, and for servers that are never restarted.
    Quick,
    /// For containers.
    Containers,
}

impl Pace {
    /// Returns the ttl of most scenarios.
    pub(super) const fn ttl_ms(self) -> u32 {
        match self {
            Self::Quick => 500,
            Self::Containers => 1_600,
        }
    }

    /// Returns the per-node timeout of most scenarios.
    pub(super) const fn node_timeout_ms(self) -> u32 {
        match self {
            Self::Quick => 80,
            Self::Containers => 200,
        }
    }
}

/// The timeout when waiting for a server or a thread. Requests to Docker have longer timeouts.
///
/// A server starts in about 20 ms and a container in 400 ms, and both reply within 1 ms. The rest
/// is a margin for busy machines.
pub const PATIENCE: Duration = Duration::from_secs(10);
