//! Delays that the link's bandwidth does not cause. Except for the CPU's cost, each is a function
//! of the time alone, so that two runs meet the same delays, whenever they send their commands.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

#[derive(Clone, Default)]
pub(super) struct Delays {
    pub(super) seed: u64,
    /// How much further away each node is than the node before it.
    pub(super) distance: Duration,
    /// These add up, and lengthen the round trip.
    pub(super) waves: Vec<Wave>,
    /// The client's process stands still at the start of each period, and its timers with it.
    pub(super) stalls: Option<Wave>,
    /// The CPU time that the client needs for each command, to whichever node.
    pub(super) cost: Duration,
}

/// A delay that is drawn anew for each period.
#[derive(Clone, Copy)]
pub(super) struct Wave {
    pub(super) period: Duration,
    pub(super) longest: Duration,
}

impl Delays {
    /// Returns how much longer the round trip to `node` is at `now`.
    pub(super) fn extra_trip(&self, now: Duration, node: usize) -> Duration {
        let waves = self.waves.iter().zip(1..).map(|(wave, salt)| wave.at(now, self.seed + salt).1);
        self.distance * node as u32 + waves.sum::<Duration>()
    }

    /// Returns `at`, or the end of the client's stall in which it lies.
    pub(super) fn after_stall(&self, at: Duration) -> Duration {
        let Some(stalls) = self.stalls else { return at };
        let (start, length) = stalls.at(at, self.seed);
        at.max(start + length)
    }

    /// Returns the client's stalls that begin before `end`.
    pub(super) fn stalls_before(&self, end: Duration) -> Vec<Range<Duration>> {
        let Some(stalls) = self.stalls else { return Vec::new() };
        let starts = (0..).map(|number| stalls.period * number).take_while(|at| *at < end);
        starts.map(|at| at..self.after_stall(at)).collect()
    }
}

impl Wave {
    /// Returns the start of the period in which `now` lies, and its delay.
    fn at(self, now: Duration, seed: u64) -> (Duration, Duration) {
        let number = (now.as_nanos() / self.period.as_nanos()) as u32;
        let share = fastrand::Rng::with_seed(seed << 32 | u64::from(number)).f64();
        (self.period * number, self.longest.mul_f64(share))
    }
}

impl fmt::Display for Delays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.distance.is_zero() {
            write!(f, ", {:?} more for each node", self.distance)?;
        }
        for Wave { period, longest } in &self.waves {
            write!(f, ", up to {longest:?} more each {period:?}")?;
        }
        if let Some(Wave { period, longest }) = self.stalls {
            write!(f, ", a stall of up to {longest:?} each {period:?}")?;
        }
        if !self.cost.is_zero() {
            write!(f, ", {:?} for each command", self.cost)?;
        }
        Ok(())
    }
}
