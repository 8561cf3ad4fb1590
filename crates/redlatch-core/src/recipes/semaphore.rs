//! Each permit of a semaphore is a lock. A call tries a random permit, then reads all with one
//! `MGET`, and tries one that is free.
//!
//! On sockets it also waits in the queues of two permits, with its time of arrival, and moves on
//! from a holder that stays. Over HTTP a move would cost a quarter of its requests, so it only
//! polls, and there is no order.

use core::mem;
use core::time::Duration;

use super::Failure;
use crate::load::Link;
use crate::quorum::{NodeId, NodeSet, Quorum};
use crate::settings::{MAX_POLL_DELAY, MAX_REQUESTS, Refusal};
use crate::time::nanos;

pub const MAX_PERMITS: usize = 100;
pub const PERMITS_OUT_OF_RANGE: Refusal = "a semaphore has 1 to 100 permits";
/// How long the nodes remember the number of permits.
pub const COUNT_RETENTION: Duration = Duration::from_secs(86_400);
/// So many calls of one client search for each permit, and so many more in all. Further ones wait
/// in the client, or thousands of calls would spend their time on asking.
pub const SEARCHES_PER_PERMIT: usize = 4;
pub const EXTRA_SEARCHES: usize = 16;

const MILLI: u64 = 1_000_000;

/// The next thing for the driver of a [`Search`] to do. Meanwhile it waits in the
/// [queues](Search::queues). The first grant ends the search, and a second one is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Make one attempt at the permit with this number.
    Try(usize),
    /// After this time, read all permits on these nodes, until they have had their time or
    /// [`Search::handle_keys`] needs no more.
    Read { after: Duration, nodes: NodeSet },
    /// Fail, because all permits are taken.
    Full,
    /// Fail with the error of the latest attempt.
    Fail,
}

/// One call's search for a permit.
#[derive(Clone, Debug)]
pub struct Search {
    /// The numbers of the permits in whose queues the call waits. 0 stands for none.
    pub queues: [usize; 2],
    /// After how many reads the call may leave each queue.
    stays_until: [u32; 2],
    quorum: Quorum,
    round: u32,
    is_http: bool,
    wait_nanos: u64,
    random: u32,
    count: usize,
    /// The state of each permit, and a digest of the token in its key.
    permits: [(State, u8); MAX_PERMITS],
    /// `None` before the first attempt has failed.
    failure: Option<Failure>,
    /// The requests that are neither spent nor set aside for the last read and attempt.
    spare_requests: u32,
    /// The nodes that have answered lately. Over HTTP, reads go to them in turn, so that a stale
    /// key on one of them hides no permit for long.
    answering: NodeSet,
    /// The nodes of the read that is under way, and those that have answered the latest one.
    asked: NodeSet,
    heard: NodeSet,
    reads: u32,
    first_turn: usize,
    is_last: bool,
}

/// The state of a permit, from the most promising to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Free,
    /// Some nodes have a key. It may be a stale one, or the holder may have a bare majority.
    Unclear,
    /// It has another holder than at the read before.
    Moving,
    /// It has the same one, whose job may be a long one.
    Stuck,
}

impl Search {
    /// Begins a search among `count` permits. All its random choices follow from the `seed`.
    #[must_use]
    pub fn new(quorum: Quorum, link: Link, count: usize, wait: Duration, seed: u32) -> Self {
        let round = quorum.nodes().len() as u32;
        // The first attempt takes two rounds, the last read one request, and a winner three rounds.
        // Without pipelines, the comparison of the number of permits takes one more.
        let set_aside = 1 + round * if link == Link::Pipelines { 5 } else { 6 };
        // A wait of more than 30 s gets one more attempt for each further 5 s.
        let extra = nanos(wait).saturating_sub(30_000 * MILLI) / nanos(MAX_POLL_DELAY);
        let spare = MAX_REQUESTS.saturating_sub(set_aside).max(3 * round)
            + 2 * round * extra.min(1 << 20) as u32;
        let is_http = link != Link::Sockets && !wait.is_zero();
        Self {
            queues: [0; 2],
            // The second queue is for jobs that are all long.
            stays_until: [2, 8],
            quorum,
            round,
            is_http,
            wait_nanos: nanos(wait),
            random: seed,
            count,
            permits: [(State::Free, 0); MAX_PERMITS],
            failure: None,
            spare_requests: if is_http { spare } else { u32::MAX },
            answering: NodeSet::EMPTY,
            asked: NodeSet::EMPTY,
            heard: NodeSet::EMPTY,
            reads: 0,
            first_turn: (seed >> 24) as usize,
            is_last: false,
        }
    }

    /// The most HTTP requests of an attempt: it asks each node, and releases once. If it
    /// `is_granted`, it gets all that are left, to repeat its release.
    #[must_use]
    pub fn max_requests(&self, is_granted: bool) -> u32 {
        let left = self.spare_requests.saturating_add(3 * self.round).min(MAX_REQUESTS);
        if self.is_http && !is_granted { 2 * self.round } else { left }
    }

    /// Notes that a [`Step::Try`] has failed, and which nodes have voted on it.
    pub const fn handle_failure(&mut self, failure: Failure, voters: NodeSet) {
        (self.failure, self.answering) = (Some(failure), voters);
    }

    /// Takes a node's answer to a read: the value of each permit, which is empty if it is free.
    /// Returns `true` if the answers of the others are not needed.
    pub fn handle_keys(&mut self, node: NodeId, values: &[impl AsRef<[u8]>]) -> bool {
        for ((state, holder), value) in self.permits.iter_mut().zip(values) {
            let is_free = value.as_ref().is_empty();
            if self.heard.is_empty() {
                let digest = value.as_ref().iter().fold(0, |sum: u8, it| sum.rotate_left(3) ^ it);
                let taken = if digest == *holder { State::Stuck } else { State::Moving };
                (*state, *holder) = (if is_free { State::Free } else { taken }, digest);
            } else if is_free != (*state == State::Free) {
                *state = State::Unclear;
            }
        }
        self.heard.insert(node);
        self.heard.len() >= self.quorum.majority()
    }

    /// Decides the next step, when this much of the wait has `elapsed`.
    pub fn next(&mut self, elapsed: Duration) -> Step {
        if self.failure.is_none() {
            return Step::Try(self.take(State::Free).unwrap_or(1));
        }
        let (all, asked) = (self.quorum.nodes(), mem::take(&mut self.asked));
        if !asked.is_empty() {
            self.answering = self.answering.minus(asked).union(self.heard);
            self.reads = self.reads.saturating_add(1);
            if !self.heard.is_empty() {
                self.failure = Some(Failure::Contended);
            } else if asked == all {
                // The user may not send `MGET`, a cluster has refused it, or the nodes are out.
                self.permits.fill((State::Free, 0));
            } else {
                return self.read(0, all);
            }
        }
        let left = self.wait_nanos.saturating_sub(nanos(elapsed));
        let is_contended = self.failure == Some(Failure::Contended);
        if !is_contended && (left == 0 || self.failure != Some(Failure::Outage)) {
            return Step::Fail;
        }
        self.queues = if self.is_last { [0; 2] } else { self.queues };
        // A read is good for one attempt, because all waiters see the same permits free. But all
        // are tried before the call gives up, and if no node can be read.
        let is_blind = is_contended && self.reads > 0 && self.heard.is_empty();
        let is_due = !asked.is_empty() || is_contended && self.is_last;
        if (is_blind || is_due && self.spare_requests >= 2 * self.round)
            && let Some(permit) = self.take(State::Unclear)
        {
            self.spare_requests = self.spare_requests.saturating_sub(2 * self.round);
            return Step::Try(permit);
        }
        if self.is_last {
            return if is_contended { Step::Full } else { Step::Fail };
        }
        let pause = if self.reads > 0 { self.pause_nanos(nanos(elapsed), left) } else { 0 };
        if self.reads > 0 && !self.is_http && left > 0 {
            self.change_queues();
        }
        self.is_last = pause >= left;
        if self.is_last {
            self.spare_requests = self.spare_requests.saturating_add(1 + 2 * self.round);
        }
        let turn = (self.reads as usize + self.first_turn) % self.answering.len().max(1);
        let node = self.answering.iter().nth(turn).filter(|_| self.is_http);
        self.read(pause.min(left), node.map_or(all, |it| NodeSet::from_iter([it])))
    }

    fn read(&mut self, after_nanos: u64, nodes: NodeSet) -> Step {
        self.spare_requests = self.spare_requests.saturating_sub(nodes.len() as u32);
        (self.asked, self.heard) = (nodes, NodeSet::EMPTY);
        Step::Read { after: Duration::from_nanos(after_nanos), nodes }
    }

    fn pause_nanos(&mut self, elapsed: u64, left: u64) -> u64 {
        let jitter = u64::from(self.draw() % 256);
        if !self.is_http {
            return elapsed.clamp(250 * MILLI, 1_000 * MILLI) / 1_024 * (768 + jitter);
        }
        // A read is useless without the requests for an attempt. Half of the others are left for
        // attempts that lose a race.
        let reads = self.spare_requests.saturating_sub(2 * self.round).div_ceil(2);
        // Pauses that double from here on reach the end of the wait.
        let Some(least) = left.checked_div((1 << reads.min(32)) - 1) else { return left };
        let pause = least.max(elapsed / 2).max(50 * MILLI);
        (pause / 256).saturating_mul(128 + jitter).min(nanos(MAX_POLL_DELAY))
    }

    /// Joins two queues, or leaves that of a permit that is stuck for one that moves.
    fn change_queues(&mut self) {
        for index in 0..self.queues.len() {
            let Some((state, _)) = self.permits.get(self.queues[index].wrapping_sub(1)) else {
                self.queues[index] = self.take(State::Stuck).unwrap_or(0);
                continue;
            };
            let may_leave = *state == State::Stuck && self.reads >= self.stays_until[index];
            if may_leave && let Some(permit) = self.take(State::Moving) {
                self.queues[index] = permit;
                // Each stay is longer. Else it could leave every queue just before its turn.
                self.stays_until[index] = self.reads.saturating_mul(2);
            }
        }
    }

    /// Returns the number of a permit for which the call does not queue: a random one of those in
    /// the best state, unless that is beyond `worst`.
    fn take(&mut self, worst: State) -> Option<usize> {
        let (count, queues) = (self.count.min(MAX_PERMITS), self.queues);
        let others = (0..count).filter(|at| !queues.contains(&(at + 1)));
        let best = others.map(|at| (self.permits[at].0, self.draw(), at)).min();
        let (_, _, at) = best.filter(|(state, ..)| *state <= worst)?;
        // If the call does not get it, another one has.
        self.permits[at].0 = State::Moving;
        Some(at + 1)
    }

    const fn draw(&mut self) -> u32 {
        self.random = self.random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        self.random >> 16
    }
}
