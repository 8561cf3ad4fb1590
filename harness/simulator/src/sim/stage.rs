//! The stages of a simulated run: how long each may take, and how workers behave in it.
//!
//! Faults are injected only in the first stage. The other stages check that the lock works again;
//! `recovery` moves a run from one stage to the next. All times are in nanoseconds.

use redlatch_core::internal::restarts::MIN_DOUBT;
use redlatch_node::internal::QUEUE_MS;

use crate::clock::MILLISECOND;
use crate::sim::settings::Settings;

/// The maximum number of failed attempts per client in lockstep. If each attempt fails with
/// probability 0.8, the chance that all fail is below 10^-38.
pub(super) const LOCKSTEP_ATTEMPTS: u32 = 400;
/// The extra time for the last keys to expire.
const SETTLE_MARGIN: u64 = 10 * MILLISECOND;
/// The lifetime of anything that a node stores is multiplied by this factor, because the node's
/// clock may be slow.
const SLOW_CLOCK_FACTOR: u64 = 2;
/// In `Contend`, a worker pauses for up to this many round trips plus a fraction of the ttl, so
/// that the other workers can get the lock.
const CONTEND_PAUSE_ROUND_TRIPS: u64 = 2;
const CONTEND_PAUSE_TTL_DIVISOR: u64 = 4;
/// The length of `LoneRelease`, in node timeouts.
const LONE_RELEASE_TIMEOUTS: u64 = 4;

/// The stage of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The plan's faults are injected, and the network may lose, delay and duplicate messages.
    Chaos,
    /// There are no faults. All clients contend for the lock, and each must get it.
    Contend,
    /// Continues `Contend` if the plan lets clients starve: only the clients that have not had the
    /// lock still acquire.
    ContendStarved,
    /// No client acquires any more, and all must become idle.
    Drain,
    /// Time passes until every key must have expired.
    Settle,
    /// Continues `Settle` until the queue entries of crashed clients have expired too, and no
    /// restarted node is in doubt (R23).
    SettleQueues,
    /// One client acquires a free lock, through a proxy that sends everything twice.
    Lone,
    /// Continues `Lone` if the lock was granted in time, and its release is not finished yet.
    LoneRelease,
    /// One client acquires a free lock while a minority of nodes hangs.
    Hung,
    /// All clients acquire at the same time, and each reaches some nodes before the others do.
    Lockstep,
    /// All clients must become idle again.
    FinalDrain,
    /// The run is over.
    Done,
}

impl Stage {
    /// Returns the stage's number in the history. A stage that continues another one shares its
    /// number.
    pub(super) const fn number(self) -> u8 {
        match self {
            Self::Chaos => 0,
            Self::Contend | Self::ContendStarved => 1,
            Self::Drain => 2,
            Self::Settle | Self::SettleQueues => 3,
            Self::Lone | Self::LoneRelease => 4,
            Self::Hung => 5,
            Self::Lockstep => 6,
            Self::FinalDrain => 7,
            Self::Done => 8,
        }
    }

    /// Returns `true` if workers may acquire in this stage.
    pub(super) const fn may_acquire(self) -> bool {
        !matches!(
            self,
            Self::Drain | Self::Settle | Self::SettleQueues | Self::FinalDrain | Self::Done
        )
    }

    /// Returns the longest pause of a worker between two acquires, or `None` if it acquires only
    /// after a call of `World::acquire_now`.
    pub(super) fn max_pause(self, settings: &Settings) -> Option<u64> {
        match self {
            Self::Chaos => Some(settings.max_think_time),
            Self::Contend | Self::ContendStarved => {
                let round_trips = CONTEND_PAUSE_ROUND_TRIPS * settings.round_trip();
                Some(settings.ttl / CONTEND_PAUSE_TTL_DIVISOR + round_trips)
            }
            Self::Lockstep => Some(0),
            Self::Drain
            | Self::Settle
            | Self::SettleQueues
            | Self::Lone
            | Self::LoneRelease
            | Self::Hung
            | Self::FinalDrain
            | Self::Done => None,
        }
    }

    /// Returns this stage's time limit; `None` for stages outside the recovery.
    pub(super) fn time_limit(self, settings: &Settings) -> Option<u64> {
        let limits = &settings.limits;
        match self {
            Self::Contend | Self::ContendStarved | Self::Drain | Self::FinalDrain => {
                Some(limits.recovery_timeout)
            }
            Self::Settle => {
                let until_free = limits.max_blocked_time + limits.lingering_delay;
                Some(SLOW_CLOCK_FACTOR * until_free + SETTLE_MARGIN)
            }
            Self::SettleQueues => {
                let lifetime = (QUEUE_MS * MILLISECOND).max(MIN_DOUBT.as_nanos() as u64);
                Some(SLOW_CLOCK_FACTOR * lifetime + limits.lingering_delay)
            }
            // A free lock must be granted without waiting for any node to time out.
            Self::Lone | Self::Hung => Some(settings.node_timeout),
            Self::LoneRelease => Some(LONE_RELEASE_TIMEOUTS * settings.node_timeout),
            Self::Lockstep => {
                // `align` can postpone each attempt by a ttl.
                let attempt_time = limits.recovery_timeout + settings.ttl;
                Some(u64::from(LOCKSTEP_ATTEMPTS) * attempt_time + limits.recovery_timeout)
            }
            Self::Chaos | Self::Done => None,
        }
    }

    /// In `Lockstep`, rounds the time of an acquire up to a multiple of the ttl, so that all
    /// clients acquire together. In other stages, returns `at` unchanged.
    pub(super) fn align(self, at: u64, settings: &Settings) -> u64 {
        if self == Self::Lockstep { at.next_multiple_of(settings.ttl) } else { at }
    }

    /// Returns `true` if a proxy replays each request in this stage, as if it had lost the reply.
    pub(super) fn is_repeated_by_proxy(self) -> bool {
        matches!(self, Self::Lone | Self::LoneRelease)
    }
}
