//! How many attempts may be in flight.

use core::time::Duration;

use super::outages::Ending;
use super::sample::Sample;
use crate::time::{Instant, nanos};

/// How long the size stays careful, or the link counts as full, after the latest sign. This bridges
/// the moments in an overload at which the queue is empty. With much more, a healthy link would
/// stay limited for no reason.
const MEMORY: Duration = Duration::from_secs(1);

/// The slot limits of one kind of link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// How many attempts may be in flight during an outage, to probe the nodes.
    pub(super) probes: u32,
    pub(super) min: u32,
    pub(super) initial: u32,
    pub(super) max: u32,
    /// How many slots a burst gets for each millisecond of the round trip.
    pub(super) slots_per_ms: u32,
}

/// The size of a window, which keeps the queue in the client instead of on the link. There, callers
/// with deadlines can leave it, and renewals can pass it.
///
/// High latency does not prove that the link is full: the network, the server or the client's own
/// event loop may be slow. A window that shrinks then only fails calls, which is the known weakness
/// of TCP Vegas. So the size has two modes:
///
/// - Normally it is **generous**. It grows while commands hardly queue, and shrinks only if they
///   queue for long.
/// - It is **careful** just after an outage, and while callers run out of time behind a queue. It
///   then follows the queueing delay, as in Vegas.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) bounds: Bounds,
    /// Without order, a command times out while it queues, so the size must also prevent that.
    pub(super) is_ordered: bool,
    /// Between `min` and `max` of `bounds`.
    pub(super) slots: u32,
    /// The slow-start threshold of the careful mode, as in TCP: below it, the window may double in
    /// each round trip. It falls by one slot for each slow reply, but not below `slots`.
    threshold: u32,
    careful_until: Instant,
    /// Until when the link counts as full, because the client's commands have queued on it.
    full_until: Instant,
    /// `None` before the first reply.
    latest: Option<Measurement>,
}

/// What the replies up to one have shown about the link. Times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: Instant,
    /// The attempts that were in flight when this one was sent. At least 1.
    in_flight: u32,
    latency: u64,
    timeout: u64,
    /// The part of `latency` that the client's own commands do not cause.
    base: u64,
    /// An upper bound on the time that the link needs for one attempt. By Little's law, each reply
    /// gives such a bound: its latency divided by the attempts in flight. At least 1.
    pace: u64,
}

impl Size {
    pub(super) const fn new(bounds: Bounds, is_ordered: bool) -> Self {
        Self {
            bounds,
            is_ordered,
            slots: bounds.initial,
            threshold: bounds.max,
            careful_until: Instant::ZERO,
            full_until: Instant::ZERO,
            latest: None,
        }
    }

    /// Records a reply. `is_limited` means that calls are queued, and `is_lifo` that their callers
    /// are running out of time.
    pub(super) fn on_reply(
        &mut self,
        now: Instant,
        sample: Sample,
        is_limited: bool,
        is_lifo: bool,
    ) {
        let is_full = now < self.full_until;
        let link = Measurement::new(now, sample, self.latest, is_full);
        self.latest = Some(link);

        if !is_lifo && now >= self.careful_until {
            return self.resize_generously(link, is_limited, is_full);
        }

        self.resize_carefully(link, is_limited);
        if is_limited && (is_lifo || !self.is_ordered) {
            self.be_careful(now);
        }
        if is_limited && is_full {
            self.full_until = now.saturating_add(MEMORY);
        }
    }

    fn resize_generously(&mut self, link: Measurement, is_limited: bool, is_full: bool) {
        let Bounds { min, initial, max, slots_per_ms, .. } = self.bounds;
        // The first replies to a burst say nothing about queueing, so wait for a whole window.
        let is_loaded = link.in_flight >= initial.min(self.slots);
        let is_quiet = !is_limited && link.in_flight <= min;

        let allowed = if is_limited { link.idle_limit() } else { link.target() };
        if is_loaded && link.exceeds(allowed) {
            // Let commands queue for half a node timeout, which even a lock with a short ttl can
            // spare for its renewal, or for half of what the base leaves of a timeout that runs. If
            // no call is queued, the cause may be a slow network, so allow most of the timeout.
            let longest = (link.timeout + link.base * if self.is_ordered { 2 } else { 1 }) / 2;
            let longest = if is_limited { longest } else { longest.max(link.timeout / 100 * 85) };
            // Grow towards that latency too. Jitter looks like a queue, and a window that could
            // only shrink here would stay small on a healthy link.
            let grown = self.slots + u32::from(is_limited);
            // On a wide link, go by its pace, not by this reply. The first attempts of a burst are
            // slow if releases are queued ahead of them, although few attempts were in flight.
            let is_wide = link.pace.saturating_mul(max.into()) < link.timeout;
            let by_pace = u32::try_from(longest / link.pace).unwrap_or(u32::MAX);
            let fitting = if is_wide { by_pace } else { link.slots_for(longest) };
            self.slots = grown.min(fitting.max(self.floor())).min(max);
            self.threshold = self.slots;
            self.full_until = link.at.saturating_add(MEMORY);
        } else if is_full {
            // Releases queue too, so the base of a full link is too high for a large step.
            let has_room = is_limited && self.slots <= link.slots_for(link.idle_limit());
            self.slots = max.min(self.slots + u32::from(has_room));
        } else if is_quiet || (link.latency <= link.idle_limit() && (is_loaded || !is_limited)) {
            // Leave room for a burst, and more of it on a distant link, where each round trip of a
            // slow start would cost the callers much of their deadline. If the link turns out to be
            // narrow, the burst delays all other calls too. So a busy client risks half as much.
            let base_ms = u32::try_from(link.base / 1_000_000).unwrap_or(u32::MAX);
            let spare = base_ms.saturating_mul(slots_per_ms).saturating_add(initial);
            let spare = spare.min(if is_quiet || is_limited { max } else { max / 2 });

            let least = min.max(self.slots - u32::from(!is_limited));
            self.slots = link.in_flight.saturating_add(spare).clamp(least, max);
            self.threshold = max;
        }
    }

    /// Moves the size by one slot, towards the size that has the target latency.
    fn resize_carefully(&mut self, link: Measurement, is_limited: bool) {
        let target = link.target();
        let fitting = link.slots_for(target);

        if link.latency > target {
            if self.slots > fitting.max(self.floor()) {
                self.slots -= 1;
            }
            self.threshold = self.threshold.saturating_sub(1).max(self.slots);
            return;
        }

        // `fitting` is rounded down, so with `<` a small window would never grow.
        if is_limited && (self.slots < self.threshold || self.slots <= fitting) {
            self.slots = self.bounds.max.min(self.slots + 1);
        }
    }

    /// Records that a call has ended for lack of time. If commands queue on the link, they may have
    /// used up that time.
    pub(super) fn on_abandoned(&mut self) {
        if let Some(link) = self.latest.filter(|link| link.latency > link.target()) {
            self.be_careful(link.at);
        }
    }

    /// Goes back to the size that the link has carried before an outage. The backlog would fill a
    /// larger window in one burst, and queue on a narrow link ahead of the renewals.
    ///
    /// A stall changes nothing, unless the client's own commands may have caused it, or it has
    /// delayed replies beyond the timeout while calls are failing anyway. The next stall would then
    /// bury a whole window on the link.
    pub(super) fn after_outage(&mut self, now: Instant, ending: Ending) {
        let was_full = self.latest.is_some_and(|link| link.at < self.full_until);
        let is_careful = now < self.careful_until;
        let is_too_large =
            |link: Measurement| link.is_congested() || (is_careful && link.is_late());
        let must_shrink = ending == Ending::Outage || self.latest.is_some_and(is_too_large);

        // The backlog fills any link. If it did not count as full, jitter and the latency's jumps
        // from batch to batch would raise the base, and the window would grow into the queue. And
        // during a stall, no reply could show that a narrow link is still full.
        if must_shrink || was_full {
            self.full_until = now.saturating_add(MEMORY);
        }

        if must_shrink {
            let carried = self.latest.map_or(0, |link| link.carried());
            self.slots = self.slots.min(carried.max(self.bounds.initial));
            self.be_careful(now);
        }
    }

    /// Returns `true` if even the probes of an outage would time out behind each other.
    pub(super) fn is_too_narrow_for_probes(&self) -> bool {
        let is_narrow = |link: Measurement| {
            link.is_congested() && nanos(self.time_for(self.bounds.probes)) > link.timeout / 4
        };
        !self.is_ordered && self.latest.is_some_and(is_narrow)
    }

    /// Returns how long the link needs for this many calls, at most.
    pub(super) fn time_for(&self, calls: u32) -> Duration {
        let pace = self.latest.map_or(0, |link| link.pace);
        Duration::from_nanos(pace.saturating_mul(calls.into()))
    }

    /// Returns the size below which queueing does not shrink the window. Renewals and heartbeats
    /// look like a queue too, which no window could shorten.
    const fn floor(&self) -> u32 {
        if self.is_ordered { self.bounds.initial } else { self.bounds.min }
    }

    const fn be_careful(&mut self, now: Instant) {
        self.careful_until = now.saturating_add(MEMORY);
    }
}

impl Measurement {
    fn new(now: Instant, sample: Sample, previous: Option<Self>, is_full: bool) -> Self {
        let in_flight = sample.in_flight.max(1);
        let count = u64::from(in_flight);
        let latency = now.nanos_since(sample.sent_at).max(1);
        let timeout = nanos(sample.node_timeout);
        let pace = latency.div_ceil(count);
        let first = Self { at: now, in_flight, latency, timeout, base: latency, pace };
        let Some(previous) = previous else { return first };

        // Forget an earlier bound by an eighth in each round trip, because the link may have become
        // slower.
        let pace = previous.pace.saturating_add(previous.pace.div_ceil(8 * count)).min(pace);

        // From one reply to the next, the client's queue usually grows by at most an attempt and a
        // release. On a full link, releases come in waves. Any further rise has another cause.
        let rise = latency.saturating_sub(previous.latency);
        let own = if is_full { count / 2 } else { 2 };
        // With few attempts in flight, `pace` is far too high, and would explain any jitter. So
        // assume that the link carries a hundred attempts within the timeout.
        let own_rise = previous.pace.min(timeout / 100).saturating_mul(own);
        let foreign_rise = rise.saturating_sub(own_rise);

        // Latency that all attempts together cannot explain is part of the base too. On a full
        // link, as many releases may be queued beside them.
        let longest_queue = (count * pace).saturating_mul(if is_full { 2 } else { 1 });
        let lowest = latency.saturating_sub(longest_queue);
        let base = previous.base.saturating_add(foreign_rise).clamp(lowest, latency);
        // Seals and renewals can make the base seem to rise without end, until attempts outlast
        // the time for which progress prolongs them.
        let base = base.min(2 * timeout);

        Self { base, pace, ..first }
    }

    /// Returns the latency of a careful window: the base, plus a quarter of what remains of the
    /// timeout. The rest stays in reserve, because the size overshoots for a round trip.
    ///
    /// With a third, proposed fences would arrive too late on a link with 300 ms of latency. A
    /// proposed fence is a wall-clock time, and a node replaces it if it is too far from the node's
    /// own clock. The nodes would then report different fences, and each grant would need a round
    /// of seals to make them agree.
    ///
    /// If the base is close to the timeout, that quarter is less than the error of the base. The
    /// delay may then be an eighth of the base, up to half of what remains.
    fn target(&self) -> u64 {
        let room = self.timeout.saturating_sub(self.base);
        self.base + (self.base / 8).clamp(room / 4, room / 2)
    }

    /// Returns the latency up to which the link counts as idle: half the target's queueing delay.
    fn idle_limit(&self) -> u64 {
        self.base.midpoint(self.target())
    }

    /// Returns `true` if the latency exceeds `limit`, and the base by more than its error.
    fn exceeds(&self, limit: u64) -> bool {
        self.latency > limit.max(self.base + self.base / 8)
    }

    /// Returns `true` if the queueing delay has used half of what the base leaves of the timeout.
    fn is_congested(&self) -> bool {
        self.exceeds(self.base.midpoint(self.timeout))
    }

    /// Returns how many attempts the link has carried in time. A reply that took longer than the
    /// timeout proves only a part of its `in_flight`, and each of those attempts brings a release.
    fn carried(&self) -> u32 {
        if self.is_late() { self.slots_for(self.timeout / 2) } else { self.in_flight }
    }

    const fn is_late(&self) -> bool {
        self.latency > self.timeout
    }

    /// Returns the size at which a full link would have this `latency`, by Little's law.
    ///
    /// The formula uses the attempt's `in_flight` rather than the current size. Other replies have
    /// already adjusted the size since the attempt was sent. Applying the same correction again for
    /// each reply would make the size oscillate.
    fn slots_for(&self, latency: u64) -> u32 {
        let slots = u64::from(self.in_flight).saturating_mul(latency) / self.latency;
        slots.try_into().unwrap_or(u32::MAX)
    }
}
