//! The decisions of admission control: how many attempts may be in flight, which queued call goes
//! next, and how long the nodes have been unavailable.

use core::time::Duration;

use super::order::{Order, Overtaken};
use super::outages::Outages;
use super::sample::Sample;
use super::size::{Bounds, Size};
use crate::time::Instant;

/// The most attempts that a client has in flight on sockets.
pub const MAX_ATTEMPTS_IN_FLIGHT: u32 = 512;

/// The transport between a client and its nodes.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// Connections that reply in order, where a command times out only after silence (R9).
    Sockets,
    /// HTTP, where commands that are ready together share a request.
    Pipelines,
    /// HTTP, with a request for each command.
    Requests,
    /// Any other transport, such as a pool of unknown connections.
    Unordered,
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

/// The admission control of one window. The driver counts the used slots, and keeps the queue.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    size: Size,
    outages: Outages,
    order: Order,
    #[cfg(feature = "fixed-window")]
    is_fixed: bool,
}

impl Policy {
    #[must_use]
    pub fn new(link: Link) -> Self {
        Self {
            size: Size::new(link.bounds(), link == Link::Sockets),
            outages: Outages::NONE,
            order: Order::FIFO,
            #[cfg(feature = "fixed-window")]
            is_fixed: super::fixed_window::is_set(),
        }
    }

    /// Records that the transport has turned out to be [`Link::Unordered`].
    pub const fn forget_order(&mut self) {
        self.size.is_ordered = false;
    }

    /// Returns how many slots both lanes may use together.
    #[must_use]
    pub fn limit(&self) -> u32 {
        #[cfg(feature = "fixed-window")]
        if self.is_fixed {
            return self.size.bounds.max;
        }
        if self.outage_confirmed_at().is_some() && self.size.is_too_narrow_for_probes() {
            return 1;
        }
        if self.outages.is_throttled() { self.size.bounds.probes } else { self.size.slots }
    }

    /// Returns `true` if `lane` may take a slot. `used` is the number of slots in use by first
    /// attempts and by retries.
    #[must_use]
    pub fn has_room(&self, lane: Lane, used: [u32; 2]) -> bool {
        let [first, retries] = used;
        let is_free = first + retries < self.limit();
        match lane {
            // Let first attempts use half of the limit even if the window is full. Retries may hold
            // their slots until they time out, and must not block all slots.
            Lane::First => is_free || first < self.limit() / 2,
            // Cap the retries during a partial outage. Otherwise, if one shard behind a proxy
            // hangs, the retries would pile up on that shard.
            Lane::Retry if self.outages.is_partial() => {
                is_free && retries < self.size.bounds.initial
            }
            Lane::Retry => is_free,
        }
    }

    /// Chooses the next call, if there is a slot for it.
    ///
    /// `queued` is the number of calls in each lane. Pass `overtaken` only if the newest call may
    /// go first: it is [`FRESH`](super::FRESH), and conflicts with no earlier call in the queue.
    pub fn next(
        &mut self,
        used: [u32; 2],
        queued: [u32; 2],
        overtaken: Option<Overtaken>,
    ) -> Option<Next> {
        // Let an overtaking call exceed the limit by a sixteenth. On a distant link, slots come
        // free in waves, and the call would otherwise have to wait for the next wave.
        let may_borrow = used[0] + used[1] < self.limit() + self.limit() / 16;
        if let Some(overtaken) = overtaken
            && (may_borrow || self.has_room(Lane::First, used))
            && self.order.try_overtake(overtaken, self.size.time_for(queued[0] + queued[1]))
        {
            return Some(Next::Newest);
        }

        let lanes = [Lane::Retry, Lane::First].into_iter();
        let open = lanes.filter(|lane| queued[*lane as usize] > 0 && self.has_room(*lane, used));
        open.min_by_key(|lane| used[*lane as usize]).map(Next::Oldest)
    }

    /// Returns `true` while new calls may overtake the queue.
    #[must_use]
    pub const fn is_lifo(&self) -> bool {
        self.order.is_lifo()
    }

    /// Records that a call has ended for lack of time, in the queue or in flight.
    pub fn on_abandoned(&mut self) {
        #[cfg(feature = "fixed-window")]
        if self.is_fixed {
            return;
        }
        self.order.on_abandoned();
        self.size.on_abandoned();
    }

    /// Records that a first attempt has left the queue without a slot, after this time.
    pub fn on_left(&mut self, age: Duration) {
        self.order.on_left(age);
    }

    /// Records that the queue is empty.
    pub const fn on_drained(&mut self) {
        self.order = Order::FIFO;
    }

    /// Records that a majority has replied to an attempt. `is_limited` means that calls are queued.
    pub fn on_reply(&mut self, now: Instant, sample: Sample, is_limited: bool) {
        self.end_outage(now);
        self.outages.on_reply(now, sample);
        self.size.on_reply(now, sample, is_limited, self.order.is_lifo());
    }

    /// Records that an attempt has failed because [too few nodes replied](super::has_met_outage).
    pub fn on_failure(&mut self, now: Instant, sample: Sample) {
        self.outages.on_failure(now, sample);
    }

    /// Records a reply that has missed its node timeout.
    pub fn on_late_reply(&mut self, now: Instant, node_timeout: Duration) {
        self.outages.on_late_reply(now, node_timeout);
    }

    /// Records that a new call has found no attempt in flight. The nodes may have recovered
    /// unnoticed while the client was idle, so any recorded outage ends now, unless an attempt has
    /// just failed.
    pub fn on_idle(&mut self, now: Instant) {
        if self.outages.is_stale(now) {
            self.end_outage(now);
        }
    }

    fn end_outage(&mut self, now: Instant) {
        if let Some(ending) = self.outages.end(now) {
            self.size.after_outage(now, ending);
        }
    }

    /// Returns when the current outage counts as confirmed, unless a reply arrives first. Returns
    /// `None` if there is no outage.
    #[must_use]
    pub fn outage_confirmed_at(&self) -> Option<Instant> {
        self.outages.confirmed_at()
    }

    /// Returns `true` during a confirmed outage.
    #[must_use]
    pub fn is_outage(&self, now: Instant) -> bool {
        self.outages.is_confirmed(now)
    }

    /// Returns the total length of all confirmed outages so far.
    #[must_use]
    pub fn outage_time(&self, now: Instant) -> Duration {
        self.outages.total(now)
    }
}

impl Link {
    const fn bounds(self) -> Bounds {
        match self {
            // A node runs 512 acquires in 10 ms. Four acquires in each millisecond fill a link of
            // 1 MB/s. With more, a burst would delay renewals on a narrow link that is not even
            // distant.
            Self::Sockets | Self::Unordered => Bounds {
                probes: 8,
                min: 4,
                initial: 32,
                max: MAX_ATTEMPTS_IN_FLIGHT,
                slots_per_ms: 4,
            },
            // Keep the window fixed at 64 attempts, whose commands fit into one request.
            Self::Pipelines => {
                Bounds { probes: 16, min: 64, initial: 64, max: 64, slots_per_ms: 0 }
            }
            // An invocation of a Cloudflare Worker has at most six connections at a time, so
            // further requests would spend their node timeout waiting. See "Simultaneous outgoing
            // connections" in <https://developers.cloudflare.com/workers/platform/limits/>.
            Self::Requests => Bounds { probes: 2, min: 4, initial: 4, max: 64, slots_per_ms: 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use super::*;

    const NODE_TIMEOUT: Duration = Duration::from_millis(500);

    fn at(millis: u64) -> Instant {
        Instant::from_duration(Duration::from_millis(millis))
    }

    fn sample(sent_at: u64, in_flight: u32) -> Sample {
        Sample { sent_at: at(sent_at), in_flight, node_timeout: NODE_TIMEOUT }
    }

    #[test]
    fn a_stall_throttles_the_window_only_until_its_late_replies_arrive() {
        let mut policy = Policy::new(Link::Sockets);
        policy.on_failure(at(500), sample(0, 32));
        assert_eq!(policy.limit(), 8);

        policy.on_late_reply(at(700), NODE_TIMEOUT);
        policy.on_failure(at(750), sample(250, 32));
        assert_eq!(policy.limit(), 32);

        policy.on_failure(at(1_200), sample(700, 32));
        assert_eq!(policy.limit(), 8);
    }

    #[test]
    fn a_quiet_client_has_room_for_a_burst_only_on_a_distant_socket() {
        let limit = |link, round_trip| {
            let mut policy = Policy::new(link);
            policy.on_reply(at(round_trip), sample(0, 1), false);
            policy.limit()
        };
        assert_eq!([1, 250].map(|millis| limit(Link::Sockets, millis)), [37, 512]);
        assert_eq!(limit(Link::Requests, 250), 5);
    }

    #[test]
    fn one_slow_reply_does_not_shrink_a_window_that_the_link_has_just_carried() {
        let mut policy = Policy::new(Link::Sockets);
        policy.on_reply(at(300), sample(0, 500), true);
        policy.on_reply(at(600), sample(300, 500), true);
        for (now, in_flight) in (1_000..).step_by(2).zip(32..80) {
            policy.on_reply(at(now), sample(700, in_flight), true);
        }
        assert_eq!(policy.limit(), 512);
    }

    #[test]
    fn a_stall_does_not_make_room_for_a_burst_on_a_full_link() {
        let mut policy = Policy::new(Link::Sockets);
        for (now, in_flight) in (300..).step_by(3).zip(1..=32) {
            policy.on_reply(at(now), sample(0, in_flight), true);
        }

        policy.on_failure(at(1_400), sample(900, 32));
        policy.on_late_reply(at(1_500), NODE_TIMEOUT);
        policy.on_reply(at(1_800), sample(1_500, 32), true);
        assert!(policy.limit() < 64, "{}", policy.limit());
    }

    #[test]
    fn a_latency_of_seconds_shrinks_the_window_whatever_has_caused_it() {
        let mut policy = Policy::new(Link::Sockets);
        policy.on_reply(at(300), sample(0, 1), false);
        policy.on_reply(at(4_000), sample(500, 512), true);
        assert!(policy.limit() < 256, "{}", policy.limit());
    }

    #[test]
    fn batches_do_not_hide_the_queue_of_a_backlog_whose_callers_run_out_of_time() {
        const BATCH: u32 = 32;
        /// The link carries a batch and its releases in this time, so a whole window within 320 ms.
        const BATCH_MS: u64 = 20;

        let mut policy = Policy::new(Link::Sockets);
        policy.on_reply(at(20), sample(0, BATCH), false);
        policy.on_failure(at(600), sample(100, BATCH));

        let (mut now, mut batches) = (3_000, std::collections::VecDeque::new());
        for _ in 0..100 {
            while batches.is_empty() || (batches.len() as u32 + 1) * BATCH <= policy.limit() {
                batches.push_back((now, batches.len() as u32 * BATCH));
            }

            let (sent_at, ahead) = batches.pop_front().expect("a batch is in flight");
            now += BATCH_MS;
            policy.on_abandoned();
            for place in 1..=BATCH {
                policy.on_reply(at(now), sample(sent_at, ahead + place), true);
            }
        }
        assert!(policy.limit() < 256, "{}", policy.limit());
    }

    #[test]
    fn jitter_does_not_empty_the_window_of_a_distant_link() {
        let (mut policy, mut now) = (Policy::new(Link::Sockets), 0);
        // Fills the window, and returns its size after all replies.
        let mut round_trip = |millis| {
            let sample = sample(now, policy.limit());
            now += millis;
            for _ in 0..sample.in_flight {
                policy.on_reply(at(now), sample, true);
            }
            policy.limit()
        };

        let sizes = [[300, 460, 460, 460]; 30].map(|phases| phases.map(&mut round_trip));
        // At 460 ms per round trip, the window needs 138 slots for 300 calls a second.
        assert!(sizes.as_flattened().iter().all(|size| *size >= 138), "{sizes:?}");
    }
}
