//! Whether the nodes are unavailable, and for how long they have been.

use core::time::Duration;

use super::sample::Sample;
use crate::time::{Instant, nanos};

/// Tracks the outages that a window's attempts meet.
///
/// An outage lasts from a failed attempt until the next reply. Meanwhile the window is *throttled*
/// to a few attempts, which probe the nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outages {
    current: Option<Outage>,
    /// The total length of the confirmed outages before `current`.
    past_nanos: u64,
    /// The latest send time of any attempt to which a majority has replied.
    newest_replied: Instant,
    /// Until when a partial outage is assumed, or `None`. An outage is partial if an attempt fails
    /// although a later attempt got its replies. Each such failure moves this time to one node
    /// timeout ahead.
    partial_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    began_at: Instant,
    /// When the outage counts as confirmed, unless a reply arrives first. One failure proves
    /// nothing: if the client's process stalls, its attempts time out even though the nodes are up.
    confirmed_at: Instant,
    /// One node timeout after the latest failure. From then on, that failure is too old to show
    /// that the nodes are still down.
    stale_at: Instant,
    /// When a late reply has last lifted the throttle, or `None`.
    resumed_at: Option<Instant>,
    is_throttled: bool,
}

/// What an outage has turned out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// It was over before it was confirmed.
    Stall,
    /// It was confirmed, or attempts failed again after late replies had lifted the throttle.
    Outage,
}

impl Outages {
    pub(super) const NONE: Self =
        Self { current: None, past_nanos: 0, newest_replied: Instant::ZERO, partial_until: None };

    pub(super) const fn is_throttled(&self) -> bool {
        matches!(self.current, Some(Outage { is_throttled: true, .. }))
    }

    pub(super) const fn is_partial(&self) -> bool {
        self.partial_until.is_some()
    }

    pub(super) fn confirmed_at(&self) -> Option<Instant> {
        self.current.map(|outage| outage.confirmed_at)
    }

    pub(super) fn is_confirmed(&self, now: Instant) -> bool {
        self.confirmed_at().is_some_and(|at| now >= at)
    }

    /// Returns `true` if there is an outage, but no attempt has failed lately.
    pub(super) fn is_stale(&self, now: Instant) -> bool {
        self.current.is_some_and(|outage| now >= outage.stale_at)
    }

    /// Returns the total length of all confirmed outages so far.
    pub(super) fn total(&self, now: Instant) -> Duration {
        let confirmed = self.current.filter(|_| self.is_confirmed(now));
        let current = confirmed.map_or(0, |outage| now.nanos_since(outage.began_at));
        Duration::from_nanos(self.past_nanos.saturating_add(current))
    }

    pub(super) fn on_reply(&mut self, now: Instant, sample: Sample) {
        self.newest_replied = self.newest_replied.max(sample.sent_at);
        self.partial_until.take_if(|until| now >= *until);
    }

    /// Records a failed attempt.
    pub(super) fn on_failure(&mut self, now: Instant, sample: Sample) {
        // If a later attempt got its replies, the outage is only partial: it affects only this
        // attempt's key or request.
        let later = now.saturating_add(sample.node_timeout);
        if sample.sent_at < self.newest_replied {
            self.partial_until = Some(later);
            return;
        }

        let outage = self.current.get_or_insert(Outage {
            began_at: sample.sent_at,
            confirmed_at: later,
            stale_at: later,
            resumed_at: None,
            is_throttled: true,
        });
        outage.stale_at = later;

        // An attempt from before `resumed_at` has only met the stall that is already over.
        outage.is_throttled |= Some(sample.sent_at) >= outage.resumed_at;
    }

    /// Records a reply that has missed its node timeout.
    ///
    /// A late reply suggests that the nodes are up, and that the link or the client has only
    /// stalled. So an outage that is not confirmed yet stops throttling, because the calls would
    /// lose a round trip to the probes. It does so only once, or a congested link could never
    /// drain. Confirming the outage is postponed, to at most ten node timeouts after it began.
    pub(super) fn on_late_reply(&mut self, now: Instant, node_timeout: Duration) {
        let Some(outage) = self.current.as_mut().filter(|it| now < it.confirmed_at) else { return };

        let latest = outage.began_at.saturating_add(node_timeout.saturating_mul(10));
        outage.confirmed_at = now.saturating_add(node_timeout).min(latest);
        if outage.resumed_at.is_none() {
            outage.resumed_at = Some(now);
            outage.is_throttled = false;
        }
    }

    /// Ends the current outage. Returns `None` if there is none.
    pub(super) fn end(&mut self, now: Instant) -> Option<Ending> {
        let outage = self.current?;
        let has_failed_again = outage.resumed_at.is_some() && outage.is_throttled;
        let is_stall = !has_failed_again && !self.is_confirmed(now);

        self.past_nanos = nanos(self.total(now));
        self.current = None;
        Some(if is_stall { Ending::Stall } else { Ending::Outage })
    }
}
