//! The size of the windows that do not follow [`Policy`](super::Policy).

use core::time::Duration;

use super::Link;
use crate::time::nanos;

/// The size of a window.
///
/// A slow network needs a large window, and a process that is slowed by its own attempts a small
/// one. Only a comparison tells them apart: in the second case, attempts take longer as the window
/// grows. A window of the usual size keeps measuring, so an earlier, faster network is forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSize {
    pub slots: u32,
    /// How long an attempt took before the window grew.
    pub base_micros: u32,
}

impl WindowSize {
    #[must_use]
    pub const fn new(link: Link) -> Self {
        Self { slots: Self::bounds(link)[1], base_micros: u32::MAX }
    }

    /// Returns the size after an attempt that `took` so long, or that has met an outage. It grows
    /// beyond the usual only while `calls_wait`.
    #[must_use]
    pub fn after(
        self,
        link: Link,
        took: Option<Duration>,
        timeout: Duration,
        calls_wait: bool,
    ) -> Self {
        let micros = |time| u32::try_from(nanos(time) / 1_000).unwrap_or(u32::MAX);
        let [fewest, usual, most] = Self::bounds(link);
        let Some(took) = took.map(micros) else {
            return Self { slots: fewest.max(self.slots - 1), ..self };
        };
        // Raise the base slowly: the first attempts of a burst are slow even without overload.
        let rise = if self.slots <= usual { took.saturating_sub(self.base_micros) / 32 } else { 0 };
        let base_micros = took.min(self.base_micros + rise);
        // The base is the quickest attempt, and those to a distant node scatter far above it.
        let scatter = (micros(timeout) / 8).max(base_micros / 2);
        let allowance = scatter.min(micros(timeout).saturating_sub(base_micros) / 2);
        let goal = match (took - base_micros < allowance, calls_wait) {
            (true, true) => most,
            (true, false) => self.slots.max(usual),
            (false, _) => usual,
        };
        Self { slots: goal.max(self.slots - 1).min(self.slots + 1), base_micros }
    }

    /// The fewest, the usual and the most slots.
    const fn bounds(link: Link) -> [u32; 3] {
        match link {
            Link::Sockets => [8, 32, 256],
            // The commands of 64 attempts fit into one request.
            Link::Pipelines => [16, 64, 64],
            // An invocation of a Cloudflare Worker has at most six connections at a time, so
            // further requests would spend their node timeout waiting. See "Simultaneous outgoing
            // connections" in <https://developers.cloudflare.com/workers/platform/limits/>.
            Link::Requests => [2, 4, 64],
        }
    }
}
