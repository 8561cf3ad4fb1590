//! How a call waits between its attempts. This is the only difference between sockets and HTTP.

use core::time::Duration;

use super::permits::{Permits, State};
use crate::load::Link;
use crate::quorum::{NodeSet, Quorum};
use crate::settings::{MAX_POLL_DELAY, MAX_REQUESTS};
use crate::time::nanos;

const MILLI: u64 = 1_000_000;
/// A call whose wait is at most this long normally has a budget of [`MAX_REQUESTS`] HTTP requests.
/// A longer wait gets a larger budget.
const SHORT_WAIT_NANOS: u64 = 30_000 * MILLI;
/// The cap on the backoff between reads, if the application has raised the request budget. With a
/// longer backoff, a free permit could stay unused for long.
const MAX_BACKOFF_NANOS: u64 = 1_000 * MILLI;
/// A call waits in two queues, and leaves a queue that does not move. For each of the two, this is
/// how many reads the call must make before it may leave. It stays longer in the second queue, so
/// that it still gets a turn if all holders run long jobs.
const READS_BEFORE_LEAVING: [u32; 2] = [2, 8];

#[derive(Clone, Debug)]
pub(super) enum Waiting {
    /// The call waits in the queues of two permits, which the nodes keep. A queue is ordered by
    /// arrival time, and a release hands the permit to the first waiter. The call also keeps
    /// reading the state of all permits, to find a free one or a queue that moves faster.
    ///
    /// This variant has no request budget. It is chosen on sockets, at the start of an unmetered
    /// wait over HTTP, and if the wait is zero. A call with a zero wait joins no queue.
    InQueues {
        /// For each queue, the call may leave once it has made this many reads in total.
        stays_until: [u32; 2],
    },
    /// The call only polls, so waiters are not ordered. Moving from one permit's queue to another
    /// would cost a quarter of the call's requests.
    Polls(Budget),
}

/// A call's budget of HTTP requests.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    /// The cost of a round: one request to each node. A failed attempt takes two rounds.
    round: u32,
    /// How many requests the call may still spend. This excludes the requests that are reserved for
    /// the final read and attempt, at the end of the wait.
    spare: u32,
    /// Whether the call keeps polling without spare requests, instead of sleeping until its wait
    /// ends.
    has_overdraft: bool,
    /// Whether the application has raised the budget above the default, with `add_requests`.
    is_lifted: bool,
    /// Whether the budget has stretched a delay beyond `MAX_BACKOFF_NANOS`, or ran out before the
    /// final read.
    is_spent: bool,
    /// The round-robin offset, so that calls start their reads at different nodes.
    first_index: usize,
}

impl Waiting {
    pub(super) const IN_QUEUES: Self = Self::InQueues { stays_until: READS_BEFORE_LEAVING };

    pub(super) fn new(quorum: Quorum, link: Link, wait: Duration, seed: u32) -> Self {
        // A call without a wait joins no queue, and tries each free permit regardless of the cost.
        if matches!(link, Link::Sockets | Link::Unordered) || wait.is_zero() {
            return Self::IN_QUEUES;
        }

        // A round is one request to each node. Reserve two rounds for the first attempt, one
        // request for the final read, and three rounds for winning: the acquire, the release, and a
        // seal or a second release. Without pipelines, the check that all clients use the same
        // number of permits cannot share a request with other commands, so reserve one more round
        // for it.
        let round = quorum.nodes().len() as u32;
        let reserved = 1 + round * if link == Link::Pipelines { 5 } else { 6 };
        let usual = MAX_REQUESTS.saturating_sub(reserved).max(3 * round);

        // Add the requests for one more attempt for each 5 s by which the wait exceeds
        // `SHORT_WAIT_NANOS`.
        let attempts = nanos(wait).saturating_sub(SHORT_WAIT_NANOS) / nanos(MAX_POLL_DELAY);
        let spare = usual + 2 * round * attempts.min(1 << 20) as u32;

        Self::Polls(Budget {
            round,
            spare,
            has_overdraft: false,
            is_lifted: false,
            is_spent: false,
            first_index: (seed >> 24) as usize,
        })
    }

    /// Returns the delay before the next read, when `elapsed` nanoseconds of the call's wait have
    /// passed and `left` remain.
    pub(super) fn delay_nanos(&mut self, elapsed: u64, left: u64, jitter: u8) -> u64 {
        let jitter = u64::from(jitter);
        let Self::Polls(budget) = self else {
            return elapsed.clamp(250 * MILLI, 1_000 * MILLI) / 1_024 * (768 + jitter);
        };

        // Count the reads that the call can afford. First set aside the requests for one attempt,
        // because finding a free permit is useless without one. Half of the rest is for reads, and
        // the other half is for attempts that lose a race.
        let reads = budget.spare.saturating_sub(2 * budget.round).div_ceil(2);
        if reads == 0 {
            return if budget.has_overdraft { nanos(MAX_POLL_DELAY) } else { left };
        }

        // Spread the affordable reads over the rest of the wait. If the delays start at `least` and
        // double each time, `reads` of them add up to `left`.
        let least = left / ((1 << reads.min(32)) - 1);
        let backoff =
            if budget.is_lifted { MAX_BACKOFF_NANOS.min(elapsed / 2) } else { elapsed / 2 };
        let delay = least.max(backoff).max(50 * MILLI);
        budget.is_spent |= delay > MAX_BACKOFF_NANOS;
        (delay / 256).saturating_mul(128 + jitter).min(nanos(MAX_POLL_DELAY))
    }

    /// Returns the nodes to read, or `None` for all nodes. A poller reads one node at a time,
    /// round-robin, so that a stale key on one node does not hide a permit for long.
    pub(super) fn nodes_to_read(&self, responsive: NodeSet, reads: u32) -> Option<NodeSet> {
        let Self::Polls(budget) = self else { return None };
        let index = (reads as usize + budget.first_index).checked_rem(responsive.len())?;
        responsive.iter().nth(index).map(|node| NodeSet::from_iter([node]))
    }

    /// Updates the two queues that the call waits in. An unused entry of `queues` gets a permit. If
    /// a permit's holder has not changed between two reads (`Stuck`), the call moves to the queue
    /// of a more promising permit, but only once `reads` has reached `stays_until`.
    pub(super) fn change_queues(
        &mut self,
        queues: &mut [usize; 2],
        permits: &mut Permits,
        reads: u32,
    ) {
        let Self::InQueues { stays_until } = self else { return };

        for (index, stays_until) in stays_until.iter_mut().enumerate() {
            let Some(state) = permits.state(queues[index]) else {
                queues[index] = permits.take_best(State::Stuck, *queues).unwrap_or(0);
                continue;
            };

            let may_leave = state == State::Stuck && reads >= *stays_until;
            if may_leave && let Some(permit) = permits.take_best(State::Moving, *queues) {
                queues[index] = permit;
                // Stay longer after each move, or the call could leave every queue just before its
                // turn.
                *stays_until = reads.saturating_mul(2);
            }
        }
    }

    // The following methods manage the request budget. On sockets, they do nothing and allow
    // everything.

    pub(super) const fn counts_requests(&self) -> bool {
        matches!(self, Self::Polls(_))
    }

    pub(super) const fn add_requests(&mut self, requests: u32) {
        if let Self::Polls(budget) = self {
            budget.spare = budget.spare.saturating_add(requests);
            budget.is_lifted = true;
        }
    }

    /// Reduces the budget of a whole `wait` to the share of the time that is `left`.
    pub(super) fn keep_share(&mut self, left: u64, wait: u64) {
        if let Self::Polls(budget) = self {
            let nanos_per_request = wait / u64::from(budget.spare).max(1);
            budget.spare = (left / nanos_per_request.max(1)) as u32;
        }
    }

    pub(super) const fn is_spent(&self) -> bool {
        matches!(self, Self::Polls(Budget { is_spent: true, is_lifted: false, .. }))
    }

    pub(super) fn max_requests(&self, is_granted: bool) -> u32 {
        match self {
            Self::InQueues { .. } => MAX_REQUESTS,
            Self::Polls(budget) if is_granted => MAX_REQUESTS.min(budget.spare + 3 * budget.round),
            Self::Polls(budget) => 2 * budget.round,
        }
    }

    pub(super) const fn can_afford_attempt(&self) -> bool {
        let Self::Polls(budget) = self else { return true };
        budget.has_overdraft || budget.spare >= 2 * budget.round
    }

    pub(super) const fn pay_for_attempt(&mut self) {
        if let Self::Polls(budget) = self {
            budget.spare = budget.spare.saturating_sub(2 * budget.round);
        }
    }

    pub(super) const fn pay_for_read(&mut self, nodes: NodeSet) {
        if let Self::Polls(budget) = self {
            budget.spare = budget.spare.saturating_sub(nodes.len() as u32);
        }
    }

    /// Makes the requests that were reserved for the final read and attempt available.
    pub(super) const fn use_reserve(&mut self) {
        if let Self::Polls(budget) = self {
            budget.is_spent |= budget.spare <= 2 * budget.round;
            budget.spare += 1 + 2 * budget.round;
        }
    }

    /// Handles a read that got no reply: a call that waits longer than `SHORT_WAIT_NANOS` may now
    /// exceed its budget. An outage spends the budget quickly, and the call would otherwise sleep
    /// through the rest of its long wait.
    pub(super) const fn note_failed_read(&mut self, wait_nanos: u64) {
        if wait_nanos > SHORT_WAIT_NANOS {
            self.allow_overdraft();
        }
    }

    pub(super) const fn allow_overdraft(&mut self) {
        if let Self::Polls(budget) = self {
            budget.has_overdraft = true;
        }
    }
}
