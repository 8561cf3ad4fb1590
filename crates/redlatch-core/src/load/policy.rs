//! The decisions of admission control: how many attempts may be in flight, which queued call goes
//! next, and how long the nodes have been unavailable.

use core::time::Duration;

use crate::time::{Instant, nanos};

/// The most attempts that a client has in flight on sockets.
pub const MAX_ATTEMPTS_IN_FLIGHT: u32 = 512;
/// Only a call that has been queued for less than this may overtake others.
///
/// With a higher limit, overtaking would start calls whose callers are about to time out. With a
/// limit below one round trip, even a new call could be too old to overtake by the time a slot is
/// free.
pub const FRESH: Duration = Duration::from_millis(1000);

/// Each time a caller cancels a queued call, this many newer calls may overtake the queue.
///
/// With a lower value, at 90 % load, the queue would return to FIFO before the backlog from a hang
/// has drained, and callers would time out again. With a much higher value, a single cancellation
/// would delay a whole burst.
const OVERTAKES_PER_ABANDONED: u32 = 64;

/// The initial slow-start threshold: a new window doubles in each round trip up to this size.
///
/// On a distant link, replies take long to show that the link is full. A window that kept doubling
/// in the meantime could make hundreds of attempts time out.
const INITIAL_THRESHOLD: u32 = 256;

/// The transport between a client and its nodes.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Sockets,
    /// HTTP, where commands that are ready together share a request.
    Pipelines,
    /// HTTP, with a request for each command.
    Requests,
}

/// Whether a queued call waits to make its first attempt or a retry. The lanes share the slots, so
/// that waiters' retries cannot block calls for free locks, and new calls cannot starve retries.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    First,
    Retry,
}

/// The queued call that gets a free slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Oldest(Lane),
    /// The newest call of [`Lane::First`].
    Newest,
}

/// The measurements of one attempt that had a slot.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub sent_at: Instant,
    /// The slots that were in use at `sent_at`, including this attempt's.
    pub in_flight: u32,
    pub node_timeout: Duration,
}

/// The admission control of one window. The driver counts the used slots, and keeps the queue.
///
/// **Size.** As in TCP Vegas, the size follows the queueing delay: the smoothed latency minus the
/// base latency of an empty link. Each reply moves the size by one slot, towards the size that has
/// the target delay. So the window is large on a distant link, and small on a low-bandwidth link or
/// in a busy process.
///
/// **Outages.** A timeout says nothing about the link's capacity, so it does not change the size.
/// Instead the window is *throttled*: [`limit`](Self::limit) drops to a few probe attempts, until
/// the first reply ends the outage. If the outage was confirmed, the size then shrinks by up to
/// half. An outage is *spurious* if a reply arrives before the outage is confirmed. After a
/// spurious outage on a distant link, the next outage must be confirmed before the limit drops.
/// Such a link may stall intermittently, and throttling would stop the attempts just when they can
/// succeed.
///
/// **Order.** If callers have deadlines, a FIFO queue is metastable: after a hang, it starts only
/// calls that are about to be cancelled, and never drains (Bronson et al., "Metastable Failures in
/// Distributed Systems"). Adaptive LIFO prevents that (Maurer, "Fail at Scale").
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    link: Link,
    /// The number of slots, between `min` and `max` of the link's [`Bounds`].
    size: u32,
    /// The slow-start threshold, as in TCP: while `size` is below it, the window doubles in each
    /// round trip. The threshold is at least `size`, and falls by only one slot per slow reply. So
    /// a window that has shrunk in a stall grows back quickly.
    threshold: u32,
    smoothed_nanos: u64,
    /// The base latency, without queueing: the lowest `smoothed_nanos` since the last reset. It is
    /// reset when the link is nearly empty, or has stayed slow for over three node timeouts. It is
    /// `u64::MAX` before the first reply.
    base_nanos: u64,
    /// The lowest latency of any reply. Unlike `base_nanos`, it never rises.
    lowest_nanos: u64,
    /// Whether the link has a long round trip: its latency exceeds half the node timeout, and yet
    /// many attempts can succeed concurrently. A slow transport can have the same latency, but
    /// would queue that many attempts past their timeout.
    is_distant: bool,
    /// Since when every reply has been slower than the target latency; `None` if the latest was
    /// not.
    slow_since: Option<Instant>,
    /// The latest send time of any attempt to which a majority has replied.
    newest_replied: Instant,
    /// When the commands of the latest outage will have drained from the link.
    settled_at: Instant,
    /// Set from a failed attempt until the next reply.
    outage: Option<Outage>,
    /// Whether the latest outage ended before it was confirmed.
    was_spurious: bool,
    /// Until when a partial outage is assumed, or `None`. An outage is partial if an attempt fails
    /// although a later attempt got its replies. Each such failure moves this time to one node
    /// timeout ahead.
    partial_outage_until: Option<Instant>,
    /// The total length of the confirmed outages before `outage`.
    past_outage_nanos: u64,
    /// How many more calls may overtake. Zero if the queue is empty.
    overtakes: u32,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    began_at: Instant,
    /// When the outage counts as confirmed, unless a reply arrives first. One failure proves
    /// nothing: if the client's process stalls, its attempts time out even though the nodes are up.
    confirmed_at: Instant,
    /// One node timeout after the latest failure. From then on, that failure is too old to show
    /// that the nodes are still down, and `on_idle` ends the outage.
    stale_at: Instant,
    /// Whether the nodes do reply, but after the timeout. Only one slot may be used then.
    is_congested: bool,
    /// Whether `Policy::limit` has dropped to `Bounds::probes`.
    is_throttled: bool,
}

/// The slot limits of one kind of link.
struct Bounds {
    /// How many attempts may be in flight during an outage, to probe the nodes.
    probes: u32,
    min: u32,
    initial: u32,
    max: u32,
}

impl Policy {
    #[must_use]
    pub const fn new(link: Link) -> Self {
        Self {
            link,
            size: link.bounds().initial,
            threshold: INITIAL_THRESHOLD,
            smoothed_nanos: 0,
            base_nanos: u64::MAX,
            lowest_nanos: u64::MAX,
            is_distant: false,
            slow_since: None,
            newest_replied: Instant::ZERO,
            settled_at: Instant::ZERO,
            outage: None,
            was_spurious: false,
            partial_outage_until: None,
            past_outage_nanos: 0,
            overtakes: 0,
        }
    }

    /// Returns how many slots both lanes may use together.
    #[must_use]
    pub const fn limit(&self) -> u32 {
        match self.outage {
            Some(Outage { is_congested: true, .. }) => 1,
            None | Some(Outage { is_throttled: false, .. }) => self.size,
            Some(_) => self.link.bounds().probes,
        }
    }

    /// Returns `true` if `lane` may take a slot. `used` is the number of slots in use by first
    /// attempts and by retries.
    #[must_use]
    pub const fn has_room(&self, lane: Lane, used: [u32; 2]) -> bool {
        let [first, retries] = used;
        let is_free = first + retries < self.limit();
        match lane {
            // Let first attempts use half of the limit even if the window is full. Retries may hold
            // their slots until they time out, and must not block all slots.
            Lane::First => is_free || first < self.limit() / 2,
            // Cap the retries during a partial outage. Otherwise, if one shard behind a proxy
            // hangs, the retries would pile up on that shard.
            Lane::Retry if self.partial_outage_until.is_some() => {
                is_free && retries < self.link.bounds().initial
            }
            Lane::Retry => is_free,
        }
    }

    /// Chooses the next call, if there is a slot for it.
    ///
    /// `is_queued` says which lanes have calls. Pass `true` for `may_overtake` only if all of these
    /// hold: the newest call is [`FRESH`], no earlier call for its lock is queued, and no queued
    /// call has waited for [`max_overtaken`].
    pub fn next(
        &mut self,
        used: [u32; 2],
        is_queued: [bool; 2],
        may_overtake: bool,
    ) -> Option<Next> {
        // Let an overtaking call exceed the limit by a sixteenth. On a distant link, slots come
        // free in waves, and the call would otherwise have to wait for the next wave.
        let may_borrow = used[0] + used[1] < self.limit() + self.limit() / 16;
        if may_overtake && self.is_lifo() && (may_borrow || self.has_room(Lane::First, used)) {
            self.overtakes -= 1;
            return Some(Next::Newest);
        }

        let lanes = [Lane::Retry, Lane::First].into_iter();
        let open = lanes.filter(|lane| is_queued[*lane as usize] && self.has_room(*lane, used));
        open.min_by_key(|lane| used[*lane as usize]).map(Next::Oldest)
    }

    /// Returns `true` while new calls may overtake the queue.
    #[must_use]
    pub const fn is_lifo(&self) -> bool {
        self.overtakes > 0
    }

    /// Records that a caller has cancelled a call that was queued, or had just left the queue.
    pub const fn on_abandoned(&mut self) {
        self.overtakes = self.overtakes.saturating_add(OVERTAKES_PER_ABANDONED);
    }

    /// Records that the queue is empty.
    pub const fn on_drained(&mut self) {
        self.overtakes = 0;
    }

    /// Records that a majority has replied to an attempt. `is_limited` means that first attempts
    /// are queued.
    pub fn on_reply(&mut self, now: Instant, sample: Sample, is_limited: bool) {
        if self.outage.is_some() {
            self.end_outage(now);
            self.settled_at = now.saturating_add(sample.node_timeout);
            self.slow_since = None;
        }
        self.newest_replied = self.newest_replied.max(sample.sent_at);
        self.partial_outage_until.take_if(|until| now >= *until);

        let latency = now.nanos_since(sample.sent_at);
        self.measure(now, sample, latency);
        self.resize(now, sample, latency, is_limited);
    }

    fn measure(&mut self, now: Instant, sample: Sample, latency: u64) {
        // Update the moving average. It spans up to 8 samples, but no more than there were attempts
        // in flight. The first attempt of a burst is alone in flight, so its latency replaces the
        // average of an earlier burst.
        let weight = if self.smoothed_nanos == 0 { 1 } else { sample.in_flight.clamp(1, 8).into() };
        self.smoothed_nanos = self.smoothed_nanos - self.smoothed_nanos / weight + latency / weight;

        // The base latency falls freely, but rises only if the network itself has become slower.
        // There are two signs of that. Latency is high although few attempts are in flight
        // (`is_link_empty`). Or it has stayed above the target for longer than any stall lasts,
        // although the window was shrinking (`stays_slow`).
        let Bounds { probes, min, initial, .. } = self.link.bounds();
        let few = min.max(probes.min(self.size / 2));
        let is_link_empty = sample.in_flight <= few && sample.sent_at >= self.settled_at;
        let grace = nanos(sample.node_timeout).saturating_mul(3);
        let stays_slow = self.slow_since.is_some_and(|since| now.nanos_since(since) > grace);

        if is_link_empty || stays_slow || self.smoothed_nanos < self.base_nanos {
            self.base_nanos = self.smoothed_nanos;
        }

        // Decide whether the link is distant. Queueing on a slow transport can inflate the base
        // latency, so trust it only if more than `initial` attempts were in flight. Otherwise use
        // the lowest latency, which queueing does not inflate. This fallback is needed because a
        // link that stalls from the start is throttled, and never has that many attempts in flight.
        self.lowest_nanos = self.lowest_nanos.min(latency);
        let trusted = if sample.in_flight > initial { self.base_nanos } else { self.lowest_nanos };
        self.is_distant |= sample.in_flight > min && trusted > nanos(sample.node_timeout) / 2;
    }

    fn resize(&mut self, now: Instant, sample: Sample, latency: u64, is_limited: bool) {
        let Bounds { min, initial, max, .. } = self.link.bounds();

        // The smoothed latency lags behind the link. So shrink the window only if both the smoothed
        // latency and this sample exceed the target, and grow it only if neither does.
        let (base, target) = (self.base_nanos, self.target_nanos(sample.node_timeout));
        let lower = latency.min(self.smoothed_nanos);
        let upper = latency.max(self.smoothed_nanos);
        self.slow_since = (lower > target).then(|| self.slow_since.unwrap_or(now));

        if lower > target {
            // If the base latency is close to the timeout, shrink no further than the initial size.
            // Jitter alone then exceeds the target, and must not empty the window.
            let floor = if base > nanos(sample.node_timeout) / 3 * 2 { initial } else { min };
            if self.size > floor.max(fitting_size(sample, target, lower)) {
                self.size -= 1;
            }
            self.threshold -= 1;
        } else if upper <= target && is_limited {
            // Compare `size` and `fitting_size` with `<=`. `fitting_size` rounds down, so with `<`
            // a small window would never grow.
            if self.size < self.threshold || self.size <= fitting_size(sample, target, upper) {
                self.size = max.min(self.size + 1);
            }
        } else if upper <= base + (target - base) / 4 {
            // Latency is low, so grow the window to `initial` slots more than were in flight.
            // Behind a proxy that shards, calls for a hung shard would otherwise fill the window
            // and block the calls for other shards.
            self.size = self.size.max(sample.in_flight + initial).min(max);
        }

        // On a distant link, keep the slow-start threshold at the initial size or above. Without
        // slow start, a small window there grows by only a few slots a second.
        let floor = if self.is_distant { initial } else { min };
        self.threshold = self.threshold.max(self.size).max(floor);
    }

    /// Records that an attempt has failed because too few nodes replied: see
    /// [`is_outage`](super::is_outage).
    pub fn on_failure(&mut self, now: Instant, sample: Sample) {
        // If a later attempt got its replies, the outage is only partial: it affects only this
        // attempt's key or request.
        let later = now.saturating_add(sample.node_timeout);
        if sample.sent_at < self.newest_replied {
            self.partial_outage_until = Some(later);
            return;
        }

        // Throttle immediately, unless the link is distant and the previous outage was spurious. On
        // a nearby link, a probe restores the limit so quickly that throttling costs little.
        let new = Outage {
            began_at: sample.sent_at,
            confirmed_at: later,
            stale_at: later,
            is_congested: false,
            is_throttled: !(self.was_spurious && self.is_distant),
        };
        let outage = self.outage.get_or_insert(new);
        outage.stale_at = later;
        // Throttle if this attempt was sent after the outage's first attempt had timed out.
        outage.is_throttled |=
            sample.sent_at >= outage.began_at.saturating_add(sample.node_timeout);
    }

    /// Records a reply that has missed its node timeout.
    ///
    /// In an outage, a late reply suggests that the nodes are up, and are only working through this
    /// client's own backlog. On a very slow transport, even the probe attempts can keep that
    /// backlog from draining. So the limit may drop to one attempt, and confirming the outage is
    /// postponed, to at most ten node timeouts after it began.
    pub fn on_late_reply(&mut self, now: Instant, node_timeout: Duration) {
        let Some(outage) = &mut self.outage else { return };
        // Tell congestion from a hang by the latency before the outage. Before a hang, replies are
        // fast. Before congestion, their latency approaches the timeout.
        outage.is_congested = self.smoothed_nanos > self.base_nanos.midpoint(nanos(node_timeout));

        if now < outage.confirmed_at {
            let latest = outage.began_at.saturating_add(node_timeout.saturating_mul(10));
            outage.confirmed_at = now.saturating_add(node_timeout).min(latest);
        }
    }

    /// Records that a new call has found no attempt in flight. The nodes may have recovered
    /// unnoticed while the client was idle, so any recorded outage ends now, unless an attempt has
    /// just failed.
    pub fn on_idle(&mut self, now: Instant) {
        if self.outage.is_some_and(|outage| now >= outage.stale_at) {
            self.end_outage(now);
        }
    }

    fn end_outage(&mut self, now: Instant) {
        self.was_spurious = !self.is_outage(now);
        // After a confirmed outage, shrink the window by up to half. A full window sent in one
        // burst would queue on the link until its attempts time out.
        if !self.was_spurious {
            self.size = self.size.min(self.link.bounds().initial).max(self.size / 2);
        }

        self.past_outage_nanos = nanos(self.outage_time(now));
        self.outage = None;
    }

    /// Returns when the current outage counts as confirmed, unless a reply arrives first. Returns
    /// `None` if there is no outage.
    #[must_use]
    pub fn outage_confirmed_at(&self) -> Option<Instant> {
        self.outage.map(|outage| outage.confirmed_at)
    }

    /// Returns `true` during a confirmed outage.
    #[must_use]
    pub fn is_outage(&self, now: Instant) -> bool {
        self.outage_confirmed_at().is_some_and(|at| now >= at)
    }

    /// Returns the total length of all confirmed outages so far.
    #[must_use]
    pub fn outage_time(&self, now: Instant) -> Duration {
        let confirmed = self.outage.filter(|_| self.is_outage(now));
        let current = confirmed.map_or(0, |outage| now.nanos_since(outage.began_at));
        Duration::from_nanos(self.past_outage_nanos.saturating_add(current))
    }

    /// Returns the latency above which the window shrinks.
    fn target_nanos(&self, node_timeout: Duration) -> u64 {
        let (base, timeout) = (self.base_nanos, nanos(node_timeout));

        // The target is the base latency plus an allowed queueing delay. That delay is at most a
        // quarter of `timeout - base`. The rest stays in reserve, because the window's size
        // overshoots for a round trip. Allowing a third would be too much: on a link with 300 ms of
        // latency, proposed fences would arrive too late. A proposed fence is a wall-clock time,
        // and a node replaces it if it is too far from the node's own clock. The nodes would then
        // report different fences, and each grant would need a round of seals to make them agree.
        let reserve_limit = timeout.saturating_sub(base) / 4;
        base.saturating_add((timeout / 8).max(base / 2).min(reserve_limit))
    }
}

/// Returns the window size at which a full link would have the target latency. By Little's law,
/// that is `in_flight * target / latency`.
///
/// The formula uses the sample's `in_flight` rather than the current size. Other replies have
/// already adjusted the size since the sample's attempt was sent. Applying the same correction
/// again for each sample would make the size oscillate.
fn fitting_size(sample: Sample, target_nanos: u64, latency_nanos: u64) -> u32 {
    let size = u64::from(sample.in_flight).saturating_mul(target_nanos) / latency_nanos.max(1);
    size.try_into().unwrap_or(u32::MAX)
}

impl Link {
    const fn bounds(self) -> Bounds {
        match self {
            // A node runs 512 acquires in 10 ms, so even a full window of `max` attempts completes
            // within the node timeout.
            Self::Sockets => Bounds { probes: 8, min: 4, initial: 32, max: MAX_ATTEMPTS_IN_FLIGHT },
            // Keep the window fixed at 64 attempts, whose commands fit into one request.
            Self::Pipelines => Bounds { probes: 16, min: 64, initial: 64, max: 64 },
            // An invocation of a Cloudflare Worker has at most six connections at a time, so
            // further requests would spend their node timeout waiting. See "Simultaneous outgoing
            // connections" in <https://developers.cloudflare.com/workers/platform/limits/>.
            Self::Requests => Bounds { probes: 2, min: 4, initial: 4, max: 64 },
        }
    }
}

/// Returns how long newer calls may overtake a queued call with this `wait`: three quarters of the
/// wait, so that the rest remains for the call's attempts.
///
/// `wait` is first clamped to between 10 s and 40 s. The lower bound is needed because all
/// overtaking stops once one queued call has reached its limit. Calls with a short wait would soon
/// reach theirs, and the queue would stay FIFO although callers have deadlines. The upper bound is
/// needed because only the oldest call of each lane is checked: if that call had a long limit, it
/// would hide the shorter limits of the calls behind it.
#[must_use]
pub fn max_overtaken(wait: Duration) -> Duration {
    const SECOND: u64 = 1_000_000_000;
    Duration::from_nanos(nanos(wait).clamp(10 * SECOND, 40 * SECOND) / 4 * 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_link_that_stalls_from_the_start_is_throttled_only_once() {
        let mut policy = Policy::new(Link::Sockets);
        let at = |millis| Instant::from_duration(Duration::from_millis(millis));
        let node_timeout = Duration::from_millis(500);

        policy.on_failure(at(500), Sample { sent_at: at(0), in_flight: 32, node_timeout });
        let in_flight = policy.limit();
        assert_eq!(in_flight, 8);
        policy.on_reply(at(800), Sample { sent_at: at(500), in_flight, node_timeout }, true);

        policy.on_failure(at(1300), Sample { sent_at: at(800), in_flight: 32, node_timeout });
        assert!(policy.limit() >= 32, "{policy:?}");
    }

    #[test]
    fn a_window_that_jitter_has_emptied_grows_again_on_a_distant_link() {
        let (mut policy, mut now) = (Policy::new(Link::Sockets), Instant::ZERO);
        let node_timeout = Duration::from_millis(500);
        // Fills the window, and returns its size after all replies.
        let mut round_trip = |millis| {
            let sample = Sample { sent_at: now, in_flight: policy.limit(), node_timeout };
            now = now.saturating_add(Duration::from_millis(millis));
            for _ in 0..sample.in_flight {
                policy.on_reply(now, sample, true);
            }
            policy.limit()
        };

        for _ in 0..30 {
            for millis in [300, 460, 460, 460] {
                round_trip(millis);
            }
        }
        let sizes = [300; 15].map(round_trip);
        // At 300 ms per round trip, the window needs at least 90 slots for 300 calls a second.
        assert!(sizes[14] >= 90, "{sizes:?}");
    }
}
