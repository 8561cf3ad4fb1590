//! Distinguishes a memory leak from one-time growth.
//!
//! The stress test samples the memory of its clients' process several times a second. This module
//! reduces those samples to a rate of growth, and compares that with a tolerance.
//!
//! The time after a warm-up is divided into six equal intervals, called *stretches*. In a run of 5
//! minutes, the warm-up takes 2 minutes, and each interval 30 s. If the lowest heap sizes in the
//! intervals are 50, 50, 50, 60, 60 and 60 MB, the median growth is 0: a buffer has grown once.
//! With 50, 52, 54, 56, 58 and 60 MB, it is 2 MB per interval, which suggests a leak.

use std::fmt;
use std::time::Duration;

/// The share of a run that is ignored as warm-up, while connections and buffers are created.
const WARM_UP_PERCENT: u32 = 40;
/// The number of equal intervals into which the time after the warm-up is divided.
const STRETCHES: u32 = 6;

/// The memory use of the clients' process.
///
/// The time after the warm-up is divided into six equal intervals, and only the lowest sample of
/// each interval is used. A leak grows in every interval, whereas a buffer that filled while a node
/// was unresponsive grows only once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    /// The lowest resident memory in the first interval and in the last, in bytes.
    pub resident: (u64, u64),
    /// The lowest allocated heap in the first interval and in the last, in bytes.
    pub heap: (u64, u64),
    /// The heap's growth from one interval to the next, in bytes.
    ///
    /// This is the lesser of the median and the mean, so that neither a single step nor
    /// fluctuations count as a leak.
    pub growth: u64,
    /// The average number of acquires in one interval.
    pub acquires: u64,
    /// How many clients there are.
    pub clients: u16,
    /// Whether the run was long enough to distinguish a leak from initial growth.
    pub is_long: bool,
}

impl Memory {
    /// The minimum run length for checking the heap's growth.
    ///
    /// Clients open connections on demand, so the heap grows for a minute or two without a leak.
    pub(crate) const LONG: Duration = Duration::from_mins(5);
    /// The heap growth per interval that is tolerated as noise, in bytes. The heap fluctuates
    /// because the number of pending locks varies.
    pub(crate) const NOISE: u64 = 192 << 10;
    /// The tolerated heap growth per acquire, in bytes: an eighth of one lock's state.
    pub(crate) const FOR_ACQUIRE: u64 = 64;
    /// The tolerated heap growth per client, in bytes.
    ///
    /// This is the size of one connection's buffer. A client opens connections on demand, up to two
    /// for each node, so it may still add one after the warm-up.
    pub(crate) const FOR_CLIENT: u64 = 8 << 10;

    /// Evaluates a run of length `lasts`. Without samples after the warm-up, all values are 0.
    pub(super) fn from_samples(samples: &[Sample], lasts: Duration, clients: u16) -> Self {
        let stretches = lowest_per_stretch(samples, lasts);
        let (Some(first), Some(last)) = (stretches.first(), stretches.last()) else {
            return Self::default();
        };

        // Growth is measured from one interval to the next, so six intervals give five steps.
        let steps = u64::from(STRETCHES - 1);
        let mean_growth = last.heap.saturating_sub(first.heap) / steps;

        Self {
            resident: (first.resident, last.resident),
            heap: (first.heap, last.heap),
            growth: median_growth(&stretches).min(mean_growth),
            acquires: (last.acquires - first.acquires) / steps,
            clients,
            is_long: lasts >= Self::LONG,
        }
    }

    /// Returns the tolerated heap growth from one interval to the next, in bytes.
    #[must_use]
    pub(crate) const fn tolerance(&self) -> u64 {
        Self::NOISE + Self::FOR_ACQUIRE * self.acquires + Self::FOR_CLIENT * self.clients as u64
    }

    /// Returns whether resident memory grew by at most half and, in a long run, the heap's growth
    /// stayed within the tolerance.
    #[must_use]
    pub(crate) const fn is_flat(&self) -> bool {
        let (first_resident, last_resident) = self.resident;
        // Let resident memory grow by half. The limit is loose because the allocator keeps freed
        // memory, which stays resident.
        let max_resident = first_resident + first_resident / 2;

        let is_resident_flat = last_resident <= max_resident;
        let is_heap_flat = !self.is_long || self.growth <= self.tolerance();
        is_heap_flat && is_resident_flat
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kib = |bytes: u64| bytes >> 10;
        let (first_heap, last_heap) = self.heap;
        let (first_resident, last_resident) = self.resident;

        write!(
            f,
            "{} KiB allocated when warm, {} KiB at the end: {} KiB more in each of {STRETCHES} stretches of {} \
             acquires, {} KiB tolerated; resident {} KiB and {} KiB",
            kib(first_heap),
            kib(last_heap),
            kib(self.growth),
            self.acquires,
            kib(self.tolerance()),
            kib(first_resident),
            kib(last_resident)
        )
    }
}

/// Divides the time after the warm-up into `STRETCHES` equal intervals, and returns the lowest
/// values in each. Intervals without samples are left out.
fn lowest_per_stretch(samples: &[Sample], run_length: Duration) -> Vec<Sample> {
    let warm_up = run_length * WARM_UP_PERCENT / 100;
    let stretch_length = (run_length - warm_up) / STRETCHES;

    let mut stretches = Vec::new();
    for index in 0..STRETCHES {
        let start = warm_up + stretch_length * index;
        stretches.extend(Sample::lowest(samples, start, start + stretch_length));
    }
    stretches
}

/// Returns the median growth of the heap between consecutive intervals of the run, in bytes.
/// `stretches` has one sample for each interval, from `lowest_per_stretch`.
fn median_growth(stretches: &[Sample]) -> u64 {
    let mut growths: Vec<u64> =
        stretches.array_windows().map(|[old, new]| new.heap.saturating_sub(old.heap)).collect();
    growths.sort_unstable();
    growths.get(growths.len() / 2).copied().unwrap_or(0)
}

/// A measurement of the clients' process. `resident` and `heap` are in bytes.
#[derive(Debug)]
pub(super) struct Sample {
    /// The time since the clients started.
    pub(super) at: Duration,
    pub(super) resident: u64,
    pub(super) heap: u64,
    /// The number of acquires so far. It only grows, so `Sample::lowest` yields its first value in
    /// an interval.
    pub(super) acquires: u64,
}

impl Sample {
    /// Returns the minimum of each field in `from..to`, or `None` if that range has no samples.
    fn lowest(samples: &[Self], from: Duration, to: Duration) -> Option<Self> {
        let within = || samples.iter().filter(|sample| (from..to).contains(&sample.at));
        Some(Self {
            at: from,
            resident: within().map(|sample| sample.resident).min()?,
            heap: within().map(|sample| sample.heap).min()?,
            acquires: within().map(|sample| sample.acquires).min()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LASTS: Duration = Memory::LONG;

    /// Evaluates a run of 200 acquires a second, where `bytes` maps elapsed seconds to memory use.
    fn seen(bytes: impl Fn(u64) -> u64) -> Memory {
        let look = |quarter: u64| {
            let at = Duration::from_millis(quarter * 250);
            let bytes = bytes(at.as_secs());
            Sample { at, resident: bytes, heap: bytes, acquires: quarter * 50 }
        };
        Memory::from_samples(&(0..1200).map(look).collect::<Vec<_>>(), LASTS, 200)
    }

    #[test]
    fn what_grows_in_the_beginning_or_at_once_is_no_leak() {
        let step = |at| if at > 225 { 10 << 20 } else { 0 };
        let flat = seen(|at| (30 << 20) + at.min(20) * (1 << 20) + step(at));
        assert!(flat.is_flat(), "{flat}");
        assert_eq!(flat.heap, (50 << 20, 60 << 20));
        let up_and_down =
            seen(|at| (50 << 20) + ([0, 3, 6, 9, 4, 0][at.max(120) as usize / 30 - 4] << 20));
        assert!(up_and_down.is_flat(), "{up_and_down}");
        // Peaks are not leaks either.
        let peaks = seen(|at| (50 << 20) + if at % 5 == 0 { 20 << 20 } else { 0 });
        assert!(peaks.is_flat(), "{peaks}");
    }

    #[test]
    fn a_state_of_a_lock_for_each_acquire_is_a_leak() {
        let leak = seen(|at| (50 << 20) + at * 200 * 512);
        assert!(!leak.is_flat(), "{leak}");
        let half = seen(|at| (50 << 20) + if at > 225 { 26 << 20 } else { 0 });
        assert!(!half.is_flat(), "{half}");
    }
}
