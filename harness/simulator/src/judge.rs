//! The safety rules, for simulated and for real runs.
//!
//! The two kinds of run differ in their evidence. The simulator's [checker](crate::check) sees each
//! node and clock. Real clients are seen from outside, through a [`Lock`] with a [`Tolerance`].
//! Both pass what they see to the same rules, so the simulator's planted bugs also test the judge
//! of real runs.
//!
//! To *judge* is to apply a rule, and to return a [`Broken`] if it is violated. I1, I2 and so on
//! are the numbers of the [`Invariant`]s. In messages, `c0` is a client, `n0` a node, and `r0` a
//! resource.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::invariant::Invariant;

/// A function that returns a holder's remaining validity at the given time; zero if the lease has
/// ended.
pub type Lease = Box<dyn Fn(Duration) -> Duration + Send>;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// The violated invariant.
    pub invariant: Invariant,
    /// A description in one sentence.
    pub story: String,
}

/// One exclusive lock over time: who holds it, and which fencing tokens were granted.
///
/// Times may be counted from any origin. Old grants are discarded, so memory use does not grow with
/// the length of a run.
#[derive(Debug)]
pub struct Lock {
    resource: usize,
    tolerance: Tolerance,
    holders: Vec<Holder>,
    fences: Fences,
    pending: Vec<PendingAcquire>,
}

/// An acquire that is neither granted nor rejected yet.
#[derive(Debug)]
struct PendingAcquire {
    client: usize,
    began: Duration,
}

/// The timing errors to allow for when real clients are observed from outside.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tolerance {
    /// The maximum delay with which a grant may be recorded.
    pub delay: Duration,
    /// The longest overlap of two holders that is not a violation.
    pub overlap: Duration,
}

/// A client that has not given up the lock. Its lease may have expired.
struct Holder {
    client: usize,
    fence: Option<u64>,
    lease: Lease,
}

impl Holder {
    fn has_valid_lease(&self, now: Duration) -> bool {
        (self.lease)(now) > Duration::ZERO
    }
}

impl fmt::Debug for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.client)
    }
}

impl Lock {
    /// Creates the lock of resource number `resource`.
    #[must_use]
    pub const fn new(resource: usize, tolerance: Tolerance) -> Self {
        Self {
            resource,
            tolerance,
            holders: Vec::new(),
            fences: Fences::new(resource),
            pending: Vec::new(),
        }
    }

    /// Records that `client` is about to request the lock. [`grant`](Self::grant) or
    /// [`reject`](Self::reject) has to follow.
    pub fn ask(&mut self, now: Duration, client: usize) {
        self.pending.push(PendingAcquire { client, began: now });
    }

    /// Records that `client` was not granted the lock.
    pub fn reject(&mut self, client: usize) {
        self.end_acquire(client);
    }

    fn end_acquire(&mut self, client: usize) {
        self.pending.retain(|acquire| acquire.client != client);
    }

    /// Records that `client` was granted the lock, and checks its fence and mutual exclusion (I2 to
    /// I5).
    pub fn grant(
        &mut self,
        now: Duration,
        client: usize,
        fence: Option<u64>,
        lease: Lease,
    ) -> Vec<Broken> {
        let is_lease_valid = lease(now) > Duration::ZERO;
        let mut broken = Vec::new();

        if let Some(fence) = fence {
            // Set the grant's time to `now + delay`, so that other grants are compared with it only
            // from then on. Grants are recorded late: one that really came first may be recorded up
            // to `delay` after this one.
            let at = now + self.tolerance.delay;
            let grant = Grant { at, client, fence, is_shared: false };
            broken.extend(self.judge_fence(now, &grant, is_lease_valid));
            self.fences.insert(grant);
        }

        self.end_acquire(client);
        self.forget_old_fences(now);

        broken.extend(self.hold(now, client, fence, lease));
        broken
    }

    /// Forgets the fences that no pending or future acquire will be compared with.
    fn forget_old_fences(&mut self, now: Duration) {
        let oldest_pending = self.pending.iter().map(|acquire| acquire.began).min();
        self.fences.forget_before(oldest_pending.unwrap_or(now));
    }

    /// Returns the first rule that the fence of `grant` breaks.
    fn judge_fence(&self, now: Duration, grant: &Grant, is_lease_valid: bool) -> Option<Broken> {
        // I3: the fence is new.
        if let Some(broken) = self.fences.judge_unique(grant) {
            return Some(broken);
        }

        // I4: the fence exceeds all fences that were granted before this acquire began.
        let acquire = self.pending.iter().find(|acquire| acquire.client == grant.client);
        // If the caller has not called `ask`, assume that the acquire began now.
        let began = acquire.map_or(now, |acquire| acquire.began);
        let floor = self.fences.largest_before(began);
        if let Some(broken) = self.fences.judge_order(grant, floor) {
            return Some(broken);
        }

        // I5: the fence is the largest so far, unless the lease expired before the grant arrived.
        if is_lease_valid { self.fences.judge_holder(grant, now) } else { None }
    }

    /// Records that `client` relies on the lock from now on, and checks that no other client does
    /// (I2).
    pub fn hold(
        &mut self,
        now: Duration,
        client: usize,
        fence: Option<u64>,
        lease: Lease,
    ) -> Option<Broken> {
        // Read the older lease first. A lease may query a live client, so time passes between the
        // two calls. If the new lease is still valid afterwards, both were valid at the same time.
        let overlaps = self.holders.iter().map(|other| {
            let other_remaining = (other.lease)(now);
            Overlap { holder: other.client, duration: other_remaining.min(lease(now)) }
        });
        let broken = judge_exclusion(self.resource, client, overlaps, self.tolerance.overlap);

        self.holders.push(Holder { client, fence, lease });
        broken
    }

    /// Records that `client` no longer relies on the lock. Call this before the lock is released.
    pub fn give_up(&mut self, client: usize) {
        self.holders.retain(|holder| holder.client != client);
    }

    /// Returns a client that relies on the lock now, and its fencing token.
    #[must_use]
    pub fn holder(&self, now: Duration) -> Option<(usize, Option<u64>)> {
        let holder = self.holders.iter().find(|holder| holder.has_valid_lease(now));
        holder.map(|holder| (holder.client, holder.fence))
    }

    /// Returns whether `client` relies on the lock now.
    #[must_use]
    pub fn is_held_by(&self, now: Duration, client: usize) -> bool {
        self.holders.iter().any(|holder| holder.client == client && holder.has_valid_lease(now))
    }

    /// Judges an access of `client`: the resource must not reject a holder (I5), nor lose an update
    /// (I7).
    #[must_use]
    pub fn judge_access(
        &self,
        now: Duration,
        client: usize,
        fence: Option<u64>,
        access: Access,
    ) -> Option<Broken> {
        match access {
            Access::Rejected if self.is_held_by(now, client) => Some(Broken {
                invariant: Invariant::HoldOrder,
                story: format!(
                    "c{client} held r{} with {}, but the resource had seen a larger one",
                    self.resource,
                    describe_fence(fence)
                ),
            }),
            Access::LostUpdate => Some(lost_update(self.resource, client, fence)),
            Access::Accepted | Access::Rejected => None,
        }
    }
}

/// The time for which the lease of an earlier `holder` overlaps a new lease.
pub(crate) struct Overlap {
    pub(crate) holder: usize,
    pub(crate) duration: Duration,
}

/// Checks that the new lease of `client` overlaps no other client's lease for more than `tolerated`
/// (I2).
pub(crate) fn judge_exclusion(
    resource: usize,
    client: usize,
    overlaps: impl IntoIterator<Item = Overlap>,
    tolerated: Duration,
) -> Option<Broken> {
    let is_violation = |overlap: &Overlap| overlap.holder != client && overlap.duration > tolerated;
    let Overlap { holder, duration } = overlaps.into_iter().find(is_violation)?;

    // A very short overlap is shown as 1 ms, because "0 ms" would read as no overlap.
    let story = format!(
        "c{client} was granted r{resource} while c{holder} still held it: an overlap of {} ms",
        duration.as_millis().max(1)
    );
    Some(Broken { invariant: Invariant::Mutex, story })
}

/// Describes a write that overwrote a value that the writer had not read (I7).
pub(crate) fn lost_update(resource: usize, client: usize, fence: Option<u64>) -> Broken {
    let story = format!(
        "c{client} wrote to r{resource} with {}, over a write that it had not read, and the \
         resource accepted it",
        describe_fence(fence)
    );
    Broken { invariant: Invariant::Resource, story }
}

fn describe_fence(fence: Option<u64>) -> String {
    fence.map_or_else(|| "no fence".to_owned(), |fence| format!("fence {fence}"))
}

/// Whether a node *backs* the holder of a lock, so that no rival can get the node's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backing {
    /// The node may have the holder's key, or does not vote.
    Backs,
    /// The node is known to have no key.
    NoKey,
    /// The node is known to have another client's key.
    OtherKey,
}

/// Judges whether a majority of `nodes` backs `client`, which holds the lock of resource number
/// `resource`.
#[must_use]
pub fn judge_backers(resource: usize, client: usize, nodes: &[Backing]) -> Option<Broken> {
    let not_backing = nodes.iter().filter(|node| **node != Backing::Backs).count();
    let Broken { invariant, story } = judge_backing(resource, client, not_backing, nodes.len())?;
    Some(Broken { invariant, story: format!("{story}: {}", describe_backers(nodes)) })
}

/// Judges the backing from counts alone: `not_backing` of the `nodes` do not back `client`.
///
/// Without a majority of backers, a rival could take the lock, so this rule finds a bug even if no
/// rival happens to try.
#[must_use]
pub fn judge_backing(
    resource: usize,
    client: usize,
    not_backing: usize,
    nodes: usize,
) -> Option<Broken> {
    let backers = nodes.saturating_sub(not_backing);
    if is_backed(backers, nodes) {
        return None;
    }

    Some(Broken {
        invariant: Invariant::Witness,
        story: format!(
            "c{client} held r{resource}, but at most {backers} of {nodes} nodes kept its key"
        ),
    })
}

/// Returns `true` if `backers` are a majority of `nodes`.
pub(crate) const fn is_backed(backers: usize, nodes: usize) -> bool {
    backers > nodes / 2
}

/// Lists the nodes that do not back the holder, each with its reason.
pub(crate) fn describe_backers(nodes: &[Backing]) -> String {
    let mut reasons = Vec::new();
    for (node, backing) in nodes.iter().enumerate() {
        match backing {
            Backing::Backs => {}
            Backing::NoKey => reasons.push(format!("n{node} had no key")),
            Backing::OtherKey => reasons.push(format!("n{node} had another key")),
        }
    }
    reasons.join(", ")
}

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
///
/// Each new grant is judged against the earlier grants, and then inserted.
#[derive(Debug)]
pub(crate) struct Fences {
    resource: usize,
    /// The first writer that was granted each fence.
    writers: BTreeMap<u64, Grant>,
    /// The first reader that was granted each fence.
    readers: BTreeMap<u64, Grant>,
    /// The running maximum of the fences, which lets `largest_before` avoid a scan of all grants.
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

    /// Returns the grant with the largest fence among the grants before `time`.
    pub(crate) fn largest_before(&self, time: Duration) -> Option<Grant> {
        self.largest.before(time)
    }

    /// Forgets the grants before `time`, except the one with the largest fence. If a forgotten
    /// fence is granted again, it is smaller than the fence that was kept, so the order checks
    /// still catch it.
    fn forget_before(&mut self, time: Duration) {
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

    /// Checks the fence against `floor`, the largest fence from before `new` was requested (I4).
    pub(crate) fn judge_order(&self, new: &Grant, floor: Option<Grant>) -> Option<Broken> {
        let floor = floor?;
        if new.may_follow(&floor) {
            return None;
        }
        Some(self.violation(Invariant::FenceOrder, new, &floor, "before that was asked for"))
    }

    /// Checks that the new holder's fence exceeds the fences that its rivals were granted before
    /// `cutoff` (I5).
    pub(crate) fn judge_holder(&self, new: &Grant, cutoff: Duration) -> Option<Broken> {
        let rival = self.largest_rival(new.is_shared, cutoff)?;
        if new.may_follow(&rival) {
            return None;
        }
        Some(self.violation(Invariant::HoldOrder, new, &rival, "before"))
    }

    /// Returns the grant with the largest fence that a rival received before `cutoff`. The rivals
    /// of a reader (`is_shared`) are the writers, and a writer's rivals are all clients.
    pub(crate) fn largest_rival(&self, is_shared: bool, cutoff: Duration) -> Option<Grant> {
        if is_shared {
            self.writers.values().rfind(|writer| writer.at < cutoff).copied()
        } else {
            self.largest_before(cutoff)
        }
    }

    #[cfg(test)]
    fn len(&self) -> usize {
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
    /// Returns `true` if this fence may follow `earlier`'s fence.
    const fn may_follow(&self, earlier: &Self) -> bool {
        let are_readers = self.is_shared && earlier.is_shared;
        self.fence > earlier.fence || (are_readers && self.fence == earlier.fence)
    }
}

/// The largest fence over time.
#[derive(Debug)]
struct RunningMax {
    /// The grants that raised the maximum, oldest first. For the fences 3, 5, 4 and 7, the steps
    /// are 3, 5 and 7.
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

/// The resource that a lock protects: a value that rejects lower fencing tokens than the largest it
/// has seen.
///
/// Each holder reads a counter, and later writes it. If another write comes in between, an update
/// is lost. Fences are meant to prevent that.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resource {
    highest: u64,
    value: u64,
}

/// The result of an access to a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The resource accepted the access.
    Accepted,
    /// The resource accepted a write that overwrote a value that the client had not read.
    LostUpdate,
    /// The resource rejected the access, because it had seen a larger fencing token.
    Rejected,
}

impl Resource {
    /// Reads the value, unless the resource rejects the fencing token.
    pub fn read(&mut self, fence: Option<u64>) -> Option<u64> {
        self.accepts(fence).then_some(self.value)
    }

    /// Writes a new value. `read` is the value that the client read earlier, on which the write is
    /// based.
    pub fn write(&mut self, fence: Option<u64>, read: u64) -> Access {
        if !self.accepts(fence) {
            return Access::Rejected;
        }

        let before = self.value;
        self.value += 1;
        if before == read { Access::Accepted } else { Access::LostUpdate }
    }

    /// Returns the value, which each accepted write increments.
    #[must_use]
    pub const fn value(&self) -> u64 {
        self.value
    }

    /// Returns `true` if the resource has seen no larger fencing token. Unlike a read, this records
    /// nothing.
    pub(crate) fn is_current(&self, fence: Option<u64>) -> bool {
        fence.is_none_or(|fence| fence >= self.highest)
    }

    /// Checks a fencing token and records it. An access without a token is always accepted.
    fn accepts(&mut self, fence: Option<u64>) -> bool {
        let is_current = self.is_current(fence);
        self.highest = self.highest.max(fence.unwrap_or(0));
        is_current
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn until(end: u64) -> Lease {
        Box::new(move |now| at(end).saturating_sub(now))
    }

    fn invariants(broken: impl IntoIterator<Item = Broken>) -> Vec<Invariant> {
        broken.into_iter().map(|broken| broken.invariant).collect()
    }

    fn lock() -> Lock {
        Lock::new(0, Tolerance::default())
    }

    #[test]
    fn two_holders_at_once_are_found() {
        let is_held = Arc::new(AtomicBool::new(true));
        let lease = |is_held: &Arc<AtomicBool>| -> Lease {
            let is_held = Arc::clone(is_held);
            Box::new(move |_| at(if is_held.load(Ordering::SeqCst) { 50 } else { 0 }))
        };

        let mut lock = lock();
        assert_eq!(invariants(lock.grant(NOW, 0, Some(1), lease(&is_held))), []);
        assert_eq!(lock.holder(NOW), Some((0, Some(1))));
        assert_eq!(invariants(lock.grant(NOW, 1, Some(2), lease(&is_held))), [Invariant::Mutex]);

        is_held.store(false, Ordering::SeqCst);
        assert_eq!((lock.holder(NOW), lock.is_held_by(NOW, 1)), (None, false));
        assert_eq!(invariants(lock.grant(NOW, 2, Some(3), until(50))), []);
    }

    #[test]
    fn a_fence_is_granted_once_and_grows() {
        // Client 1 requests the lock at `asked`, and is granted it at 30 ms. Client 0 was granted
        // fence 7 at 20 ms.
        let grant = |fence, asked| {
            let mut lock = lock();
            lock.ask(at(5), 1);
            lock.reject(1);
            if asked < 20 {
                lock.ask(at(asked), 1);
            }
            lock.ask(at(10), 0);
            lock.grant(at(20), 0, Some(7), until(25));
            if asked >= 20 {
                lock.ask(at(asked), 1);
            }
            invariants(lock.grant(at(30), 1, Some(fence), until(90)))
        };

        assert_eq!(grant(8, 25), []);
        assert_eq!(grant(7, 25), [Invariant::FenceUnique]);
        assert_eq!(grant(6, 25), [Invariant::FenceOrder]);
        assert_eq!(grant(6, 15), [Invariant::HoldOrder], "asked for before");
    }

    #[test]
    fn a_late_write_is_rejected_and_one_that_is_accepted_is_found() {
        let mut lock = lock();
        let mut resource = Resource::default();
        lock.grant(NOW, 0, Some(1), until(10));
        let read = resource.read(Some(1)).expect("the first fence");
        lock.grant(at(20), 1, Some(2), until(50));
        let again = resource.read(Some(2)).expect("a larger fence");

        let late = resource.write(Some(1), read);
        assert_eq!((late, lock.judge_access(at(20), 0, Some(1), late)), (Access::Rejected, None));

        let own = resource.write(Some(2), again);
        assert_eq!((own, lock.judge_access(at(20), 1, Some(2), own)), (Access::Accepted, None));

        // Without a fence, the resource cannot detect a late write.
        let lost = resource.write(None, read);
        let broken = lock.judge_access(at(20), 0, None, lost);
        assert_eq!((lost, invariants(broken)), (Access::LostUpdate, vec![Invariant::Resource]));

        let broken = lock.judge_access(at(20), 1, Some(2), Access::Rejected);
        assert_eq!(invariants(broken), [Invariant::HoldOrder], "it holds the lock");
    }

    #[test]
    fn a_majority_has_to_back_a_holder() {
        let is_broken = |nodes_without_key| judge_backing(0, 0, nodes_without_key, 5).is_some();
        assert!(!is_broken(2));
        assert!(is_broken(3));
    }

    #[test]
    fn nothing_is_kept_of_what_is_over() {
        let mut lock = lock();
        for fence in 1..=10_000 {
            lock.ask(at(fence), 0);
            assert_eq!(lock.grant(at(fence), 0, Some(fence), until(fence + 5)), []);
            lock.give_up(0);
        }

        assert!(lock.holders.is_empty() && lock.pending.is_empty());
        assert!(lock.fences.len() <= 2, "{:?}", lock.fences);
    }
}
