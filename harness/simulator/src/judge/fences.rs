//! Judges whether fences are unique (invariant I3) and granted in order (I4, I5).
//!
//! A *fence* is a number that grows with each grant of a lock. Simulated and real runs both judge
//! each new grant against the earlier ones in `Fences`, and then insert it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Broken;
use crate::invariant::Invariant;

/// A fence that was granted to a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    /// The latest time at which the grant can have happened, on a monotonic clock.
    pub(crate) at: Duration,
    pub(crate) client: usize,
    pub(crate) fence: u64,
    /// Whether the client is a reader. Readers may share a fence, but never with a writer.
    pub(crate) is_shared: bool,
}

/// The fences that were granted for one resource.
#[derive(Debug)]
pub(crate) struct Fences {
    resource: usize,
    /// The first writer that was granted each fence.
    writers: BTreeMap<u64, Grant>,
    /// The first reader that was granted each fence.
    readers: BTreeMap<u64, Grant>,
    /// Answers `largest_before` without a scan of all grants.
    largest: RunningMax,
}

impl Fences {
    pub(crate) const fn new(resource: usize) -> Self {
        Self {
            resource,
            writers: BTreeMap::new(),
            readers: BTreeMap::new(),
            largest: RunningMax { steps: Vec::new() },
        }
    }

    pub(crate) fn insert(&mut self, grant: Grant) {
        let grants = if grant.is_shared { &mut self.readers } else { &mut self.writers };
        grants.entry(grant.fence).or_insert(grant);
        self.largest.update(grant);
    }

    /// Returns the grant with the largest fence among those before `time`.
    pub(crate) fn largest_before(&self, time: Duration) -> Option<Grant> {
        self.largest.before(time)
    }

    /// Forgets the grants before `time`, except the largest. A repeat of a forgotten fence is still
    /// caught, as out of order.
    pub(super) fn forget_before(&mut self, time: Duration) {
        let Some(largest) = self.largest_before(time) else { return };
        let is_obsolete = |grant: &Grant| grant.at < time && grant.fence < largest.fence;

        self.writers.retain(|_, grant| !is_obsolete(grant));
        self.readers.retain(|_, grant| !is_obsolete(grant));
        self.largest.steps.retain(|grant| !is_obsolete(grant));
    }

    /// Checks that the fence was not granted before, unless both grants went to readers (I3).
    pub(crate) fn judge_unique(&self, new: &Grant) -> Option<Broken> {
        let writer = self.writers.get(&new.fence);
        let reader = self.readers.get(&new.fence);
        let earlier = if new.is_shared { writer } else { writer.or(reader) };

        earlier.map(|earlier| self.violation(Invariant::FenceUnique, new, earlier, "already"))
    }

    /// Checks the fence against `floor`, the largest one from before `new` was asked for (I4).
    pub(crate) fn judge_order(&self, new: &Grant, floor: Option<Grant>) -> Option<Broken> {
        let floor = floor?;
        if new.may_follow(&floor) {
            return None;
        }
        Some(self.violation(Invariant::FenceOrder, new, &floor, "before that was asked for"))
    }

    /// Checks that the new holder has a larger fence than its rivals before `cutoff` (I5).
    pub(crate) fn judge_holder(&self, new: &Grant, cutoff: Duration) -> Option<Broken> {
        let rival = self.largest_rival(new.is_shared, cutoff)?;
        if new.may_follow(&rival) {
            return None;
        }
        Some(self.violation(Invariant::HoldOrder, new, &rival, "before"))
    }

    /// Returns the rival grant before `cutoff` with the largest fence. The rivals of a reader
    /// (`is_shared`) are the writers, and those of a writer are all clients.
    pub(crate) fn largest_rival(&self, is_shared: bool, cutoff: Duration) -> Option<Grant> {
        if is_shared {
            self.writers.values().rfind(|writer| writer.at < cutoff).copied()
        } else {
            self.largest_before(cutoff)
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.writers.len().max(self.largest.steps.len())
    }

    /// Describes a conflict of two grants. `when` ends the sentence, and says when `old` happened.
    fn violation(&self, invariant: Invariant, new: &Grant, old: &Grant, when: &str) -> Broken {
        let story = format!(
            "c{} was granted r{} with fence {}, but c{} had been granted fence {} {when}",
            new.client, self.resource, new.fence, old.client, old.fence
        );
        Broken { invariant, story }
    }
}

impl Grant {
    /// Whether this fence is in order after that of `earlier`.
    const fn may_follow(&self, earlier: &Self) -> bool {
        let are_readers = self.is_shared && earlier.is_shared;
        self.fence > earlier.fence || (are_readers && self.fence == earlier.fence)
    }
}

/// The largest fence over time.
#[derive(Debug)]
struct RunningMax {
    /// The grants that raised it, oldest first. Of the fences 3, 5, 4 and 7, these are 3, 5 and 7.
    steps: Vec<Grant>,
}

impl RunningMax {
    fn update(&mut self, grant: Grant) {
        if self.steps.last().is_none_or(|last| grant.fence > last.fence) {
            self.steps.push(grant);
        }
    }

    fn before(&self, time: Duration) -> Option<Grant> {
        let earlier = self.steps.partition_point(|step| step.at < time);
        self.steps[..earlier].last().copied()
    }
}
