//! Multiplies all times of a run by a factor. This is needed on slow machines, and for clients that
//! support only whole seconds.
//!
//! Plans use a short ttl, such as 500 ms, so that runs are quick. A run with a ttl of 2 s instead
//! has a `Scale` of four: its holds, timeouts and faults all take four times as long.

use std::time::Duration;

use super::adapter::Limits;
use super::pace::Pace;
use super::plan::{Fault, Plan, Shape, Work};
use crate::plan::FaultKind;

/// Limits the scaling of a link delay that clients must tolerate. The delay grows by at most this
/// many microseconds for each millisecond that is added to the ttl, which is 2 %.
const DELAY_US_PER_TTL_MS: u32 = 20;
/// The time that a client gets for its retry delays, after a lock has become free.
const RETRY_ALLOWANCE: Duration = Duration::from_secs(2);

/// The factor by which a run multiplies the times of its plan, the waits of the harness, and the
/// tolerances of the judge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scale {
    /// The scaled ttl, which is the factor's numerator.
    ttl_ms: u32,
    /// The default ttl, which is the factor's denominator.
    usual_ms: u32,
    /// The ttls that the client can set, if it has declared limits.
    limits: Option<Limits>,
}

impl Scale {
    /// The factor 1, which leaves all times unchanged. Its two ttls are placeholders: only their
    /// ratio matters.
    pub const ONE: Self = Self { ttl_ms: 1, usual_ms: 1, limits: None };

    /// Creates the scale that turns the default ttl of `pace` into `ttl`. `None` leaves all times
    /// unchanged.
    #[must_use]
    pub fn new(pace: Pace, ttl: Option<Duration>) -> Self {
        let usual_ms = pace.ttl_ms();
        let ttl_ms = ttl.map_or(usual_ms, |ttl| ttl.as_millis().try_into().unwrap_or(u32::MAX));
        Self { ttl_ms, usual_ms, limits: None }
    }

    /// Adapts the scale to a client that accepts only ttls that are multiples of
    /// `limits.ttl_step_ms`.
    ///
    /// The scaled default ttl is rounded up to such a multiple, and so is the ttl of each scaled
    /// plan.
    #[must_use]
    pub fn within(self, limits: Limits) -> Self {
        Self { ttl_ms: limits.round_up(self.ttl_ms), limits: Some(limits), ..self }
    }

    /// Returns the default ttl multiplied by the scale factor, or `None` if the factor is 1.
    #[must_use]
    pub fn ttl(self) -> Option<Duration> {
        if self.ttl_ms == self.usual_ms {
            return None;
        }
        Some(Duration::from_millis(self.ttl_ms.into()))
    }

    /// Returns a copy of the plan with all its times scaled.
    #[must_use]
    pub fn plan(self, plan: &Plan) -> Plan {
        let Plan { shape, work, .. } = *plan;

        let shape = Shape {
            ttl_ms: self.limits.unwrap_or_default().round_up(self.stretch(shape.ttl_ms)),
            wait_ms: self.stretch(shape.wait_ms),
            node_timeout_ms: self.stretch(shape.node_timeout_ms),
            ..shape
        };
        let work = Work {
            hold_ms: self.stretch_bounds(work.hold_ms),
            rest_ms: self.stretch_bounds(work.rest_ms),
            before_ms: self.stretch(work.before_ms),
            during_ms: self.stretch(work.during_ms),
            after_ms: self.stretch(work.after_ms),
            ..work
        };

        let faults =
            plan.faults.iter().map(|fault| self.stretch_fault(*fault, plan.shape)).collect();
        Plan { shape, work, faults, ..plan.clone() }
    }

    pub(super) const fn doubled(self) -> Self {
        Self { ttl_ms: self.ttl_ms.saturating_mul(2), ..self }
    }

    /// Multiplies a duration by the scale factor.
    pub(super) fn of(self, time: Duration) -> Duration {
        time.saturating_mul(self.ttl_ms) / self.usual_ms
    }

    /// Returns how long a client may take to get a free lock after the faults have ended. `plan`
    /// must already be scaled.
    pub(super) fn max_progress(self, plan: &Plan) -> Duration {
        // Allow two ttls: keys from the fault phase may have to expire first, and a restart guard
        // waits for a ttl.
        let blocked_time = plan.ttl() * 2;
        blocked_time + self.of(RETRY_ALLOWANCE)
    }

    fn stretch_bounds(self, (min, max): (u32, u32)) -> (u32, u32) {
        (self.stretch(min), self.stretch(max))
    }

    /// Multiplies a time, in any unit, by the scale factor.
    fn stretch(self, time: u32) -> u32 {
        let time = u64::from(time) * u64::from(self.ttl_ms) / u64::from(self.usual_ms);
        time.try_into().unwrap_or(u32::MAX)
    }

    fn stretch_signed(self, time: i64) -> i64 {
        time.saturating_mul(self.ttl_ms.into()) / i64::from(self.usual_ms)
    }

    /// Scales the delay of a link. `by_us` and `shape` are the unscaled values.
    ///
    /// Many clients have a fixed timeout, which a fully scaled delay could exceed. So if clients
    /// must tolerate the delay (see `Shape::allows_delay`), it grows by at most 2 % of the increase
    /// in the ttl. (That is twice the 1 % of the ttl that clients allow for clock drift.) For
    /// example, if the ttl goes from 500 ms to 2 s, a delay of 40 ms becomes 70 ms instead of
    /// 160 ms.
    fn stretch_delay(self, by_us: u32, shape: Shape) -> u32 {
        // A delay that is meant to cause timeouts has to grow as much as the timeout does.
        let must_be_tolerated = shape.allows_delay(by_us);
        if !must_be_tolerated {
            return self.stretch(by_us);
        }

        let gain_ms = self.stretch(shape.ttl_ms).saturating_sub(shape.ttl_ms);
        let max_us = by_us.saturating_add(gain_ms.saturating_mul(DELAY_US_PER_TTL_MS));
        self.stretch(by_us).min(max_us)
    }

    /// Scales the start and the duration of a fault, and the size of its delay, clock jump or clock
    /// skew. `shape` is the plan's shape before scaling.
    fn stretch_fault(self, fault: Fault, shape: Shape) -> Fault {
        let kind = if let FaultKind::Slow { by_us } = fault.kind {
            FaultKind::Slow { by_us: self.stretch_delay(by_us, shape) }
        } else if let FaultKind::Jump { by_us } = fault.kind {
            FaultKind::Jump { by_us: self.stretch_signed(by_us) }
        } else if let FaultKind::WallSkew { by_us } = fault.kind {
            FaultKind::WallSkew { by_us: self.stretch_signed(by_us) }
        } else {
            fault.kind
        };
        Fault {
            at_ms: self.stretch(fault.at_ms),
            for_ms: self.stretch(fault.for_ms),
            kind,
            ..fault
        }
    }
}
