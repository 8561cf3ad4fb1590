//! Each permit of a semaphore is a lock. A call tries a random permit, then reads all with one
//! `MGET`, and tries one that is free.
//!
//! ```text
//!                                       a permit looks free
//!                  ┌─────────────────────────────────────────────┐
//!                  ▼      it fails                               │
//!   Start ──▶ Trying ────────────────▶ Reading, after a pause ───┤
//!                                         ▲      all are taken   │
//!                                         └──────────────────────┘
//! ```
//!
//! A call without a request budget also waits in the nodes' queues, and a call with one only polls.
//! The module `waiting` contains the differences.
//!
//! At the end of its wait, the call reads the permits one last time, and tries each one that is
//! free. It stops trying if its request budget is spent.
//!
//! A call fails with the error of its latest attempt, because a read cannot tell a full semaphore
//! from an outage: the surviving nodes have the keys of other calls' doomed attempts (R8). If that
//! error may be stale, the call ends with one more attempt, even if all permits look taken.

mod permits;
mod waiting;

use core::mem;
use core::time::Duration;

use self::permits::{Permits, State};
use self::waiting::Waiting;
use super::Failure;
use crate::connecting::LAST_READ_TIMEOUT;
use crate::load::Link;
use crate::quorum::{NodeId, NodeSet, Quorum};
use crate::settings::{ASK_TIMEOUT, MAX_POLL_DELAY, Refusal, UNMETERED_WAIT};
use crate::time::nanos;

pub const MAX_PERMITS: usize = permits::MAX_PERMITS;
pub const PERMITS_OUT_OF_RANGE: Refusal = "a semaphore has 1 to 100 permits";
/// The longest time for which the nodes remember the number of permits. Clients store that number
/// on the nodes to detect that another client uses a different number. The nodes forget it sooner
/// if the fence retention is shorter.
pub const COUNT_RETENTION: Duration = Duration::from_hours(24);
/// A client that acquires or holds a permit stores its number again after this part of the time for
/// which the nodes remember it. A higher value leaves too little room for a late timer, and a lower
/// one costs a Worker more requests.
pub const COUNT_REFRESH_PERCENT: u32 = 80;
/// In native Rust and in Node.js, at most 4 × permits + 16 calls concurrently search for a permit
/// of one semaphore. Further calls queue in the client. Without this limit, thousands of calls
/// would spend their time polling.
pub const SEARCHES_PER_PERMIT: usize = 4;
pub const EXTRA_SEARCHES: usize = 16;

/// The next action for the driver of a [`Search`].
///
/// While the driver carries it out, the call also waits in the [queues](Search::queues). The first
/// permit that is granted ends the search. If a second is granted too, the driver releases it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Make one attempt at the permit with this number.
    Try(usize),
    /// After this time, read all permits on these nodes, until they have replied or timed out, or
    /// until [`Search::handle_keys`] needs no more.
    Read { after: Duration, nodes: NodeSet },
    /// Fail with the error of the latest attempt.
    Fail,
}

/// One call's search for a permit.
#[derive(Clone, Debug)]
pub struct Search {
    /// The call waits in the queues of up to two permits. These are the permits' numbers, which
    /// start at 1; 0 means that the entry is unused.
    pub queues: [usize; 2],
    quorum: Quorum,
    permits: Permits,
    waiting: Waiting,
    /// Replaces `waiting` once the call has waited for [`UNMETERED_WAIT`].
    later: Option<Waiting>,
    phase: Phase,
    strategy: Strategy,
    wait_nanos: u64,
    /// Whether the read at the end of the wait has been issued.
    is_ending: bool,
    /// Why the call has no permit yet, according to its latest attempt.
    failure: Failure,
    /// How much of the wait had passed at the end of the latest attempt.
    failed_at_nanos: u64,
    /// The nodes that have replied to the latest attempt or read that was sent to them.
    responsive: NodeSet,
    /// The nodes that have replied to the latest read.
    replied: NodeSet,
    reads: u32,
}

/// The step that the driver is carrying out.
#[derive(Clone, Copy, Debug)]
enum Phase {
    Start,
    Trying,
    Reading { sent_to: NodeSet },
}

/// How the call learns which permits are free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Strategy {
    /// The call reads the permits' keys. It makes only one attempt after each read: all waiters see
    /// the same free permits, so the other free permits are probably taken when that attempt fails.
    Reads,
    /// No node has replied to the read: the user may not send `MGET`, a cluster has refused it, or
    /// the nodes are unavailable. The call tries each permit.
    TriesAll,
    /// The call has tried each permit, and has no budget to do so again. After each delay it tries
    /// the next permit.
    RoundRobin,
}

impl Search {
    /// Begins a search among `count` permits. All its random choices follow from the `seed`.
    #[must_use]
    pub fn new(quorum: Quorum, link: Link, count: usize, wait: Duration, seed: u32) -> Self {
        Self {
            queues: [0; 2],
            quorum,
            permits: Permits::new(count, seed),
            waiting: Waiting::new(quorum, link, wait, seed),
            later: None,
            phase: Phase::Start,
            strategy: Strategy::Reads,
            wait_nanos: nanos(wait),
            is_ending: false,
            failure: Failure::Contended,
            failed_at_nanos: 0,
            responsive: NodeSet::EMPTY,
            replied: NodeSet::EMPTY,
            reads: 0,
        }
    }

    /// Adds `requests` to the default request budget of a search over HTTP. Unless the search
    /// `is_metered`, it waits as on sockets for [`UNMETERED_WAIT`], and has a budget only later.
    #[must_use]
    pub const fn with_budget(mut self, requests: Option<u32>, is_metered: bool) -> Self {
        if let Some(requests) = requests {
            self.waiting.add_requests(requests);
        }
        if !is_metered && self.waiting.counts_requests() {
            self.later = Some(mem::replace(&mut self.waiting, Waiting::IN_QUEUES));
        }
        self
    }

    /// Returns `true` if the default request budget has made the search poll rarely, or stop early.
    #[must_use]
    pub const fn has_spent_budget(&self) -> bool {
        self.waiting.is_spent()
    }

    /// Returns the maximum number of HTTP requests for an attempt: one acquire and one release for
    /// each node. An attempt that `is_granted` gets the rest of the budget, to retry its release.
    #[must_use]
    pub fn max_requests(&self, is_granted: bool) -> u32 {
        self.waiting.max_requests(is_granted)
    }

    /// Returns the default timeout of the current [`Step::Read`].
    #[must_use]
    pub const fn read_timeout(&self) -> Duration {
        if self.ends_in_outage() { LAST_READ_TIMEOUT } else { ASK_TIMEOUT }
    }

    /// Notes that a [`Step::Try`] has failed, and which nodes have voted on it.
    pub const fn handle_failure(&mut self, failure: Failure, voters: NodeSet) {
        // An outage that has just ended explains why the reads have failed. Read again, because
        // trying each permit could cost many times the request budget.
        if let (Failure::Outage, Failure::Contended, Strategy::TriesAll) =
            (self.failure, failure, self.strategy)
        {
            self.strategy = Strategy::Reads;
        }

        self.failure = failure;
        self.responsive = voters;
    }

    /// Takes a node's reply to a read: the value of each permit, which is empty if it is free.
    /// Returns `true` if the other nodes' replies are not needed.
    pub fn handle_keys(&mut self, node: NodeId, values: &[impl AsRef<[u8]>]) -> bool {
        if self.replied.is_empty() {
            self.permits.note_first_reply(values);
        } else {
            self.permits.note_further_reply(values);
        }

        self.replied.insert(node);
        self.replied.len() >= self.quorum.majority()
    }

    /// Decides the next step. `elapsed` is how long the call has waited so far.
    pub fn next(&mut self, elapsed: Duration) -> Step {
        match mem::replace(&mut self.phase, Phase::Trying) {
            Phase::Start => {
                Step::Try(self.permits.take_best(State::Free, self.queues).unwrap_or(1))
            }
            Phase::Trying => self.after_attempt(nanos(elapsed)),
            Phase::Reading { sent_to } => self.after_read(nanos(elapsed), sent_to),
        }
    }

    fn after_attempt(&mut self, elapsed: u64) -> Step {
        self.failed_at_nanos = elapsed;
        if self.is_hopeless(elapsed) {
            return Step::Fail;
        }
        // Do not try another permit during an outage: that attempt would fail too.
        if self.failure != Failure::Contended {
            return self.schedule_read(elapsed);
        }

        let tries_another = match self.strategy {
            Strategy::Reads => self.is_ending && self.waiting.can_afford_attempt(),
            Strategy::TriesAll => true,
            Strategy::RoundRobin => false,
        };
        if tries_another && let Some(step) = self.attempt(State::Unclear) {
            return step;
        }

        if self.strategy == Strategy::TriesAll && self.waiting.counts_requests() {
            self.strategy = Strategy::RoundRobin;
            self.waiting.allow_overdraft();
        }
        self.schedule_read(elapsed)
    }

    fn after_read(&mut self, elapsed: u64, sent_to: NodeSet) -> Step {
        self.responsive = self.responsive.minus(sent_to).union(self.replied);
        self.reads = self.reads.saturating_add(1);

        let all = self.quorum.nodes();
        if !self.replied.is_empty() {
            self.strategy = Strategy::Reads;
        } else if sent_to == all || self.strategy == Strategy::RoundRobin {
            self.go_on_blind();
        } else {
            // Only one node was read, and the fault may be local to that node, so read all nodes.
            return self.read(0, all);
        }

        // Fail only if the latest failed attempt is at most `MAX_POLL_DELAY` old. If it is older,
        // the outage may have ended since. Reads are failing, so only a new attempt can find out.
        let is_available = !self.replied.is_empty() && self.has_quorum();
        let is_recent = elapsed.saturating_sub(self.failed_at_nanos) <= nanos(MAX_POLL_DELAY);
        if !is_available && is_recent && self.is_hopeless(elapsed) {
            return Step::Fail;
        }
        // At the end of the wait, leave the queues. `attempt` skips the permits in `queues`, and
        // they should get a last attempt too.
        if self.is_ending {
            self.queues = [0; 2];
        }

        // Make an attempt regardless of the budget in two cases. One is after the final read, which
        // may have cost more requests than were reserved for it. The other is if the call cannot
        // read the permits, so that attempts are its only way to find a free one.
        let is_only_chance = self.is_ending || self.strategy != Strategy::Reads;
        let was_available = self.failure == Failure::Contended;
        let ignores_budget = is_only_chance && (was_available || is_available);
        let tries = ignores_budget || self.waiting.can_afford_attempt();

        // If an outage has begun or ended since the latest attempt, the call must not end with that
        // attempt's error. So it tries a permit even if all look taken.
        let is_error_stale = self.is_ending && was_available != is_available;
        let worst = if is_error_stale { State::Stuck } else { State::Unclear };
        if tries && let Some(step) = self.attempt(worst) {
            return step;
        }
        self.schedule_read(elapsed)
    }

    /// Continues the search when no node can be read: treats the permits as free, so that the call
    /// tries them one by one.
    fn go_on_blind(&mut self) {
        if self.strategy == Strategy::Reads || self.is_ending {
            self.strategy = Strategy::TriesAll;
        }
        if self.strategy == Strategy::TriesAll || !self.permits.has_free() {
            self.permits.assume_free();
        }
        self.waiting.note_failed_read(self.wait_nanos);
    }

    /// Returns `true` if the call has reached its final read while the nodes seem to be
    /// unavailable. That read has to find out whether the outage is over.
    const fn ends_in_outage(&self) -> bool {
        self.is_ending && matches!(self.failure, Failure::Outage) && !self.has_quorum()
    }

    const fn has_quorum(&self) -> bool {
        self.responsive.len() >= self.quorum.majority()
    }

    fn is_hopeless(&self, elapsed: u64) -> bool {
        match self.failure {
            // Contention is never hopeless: the call reads once more even if its wait is over.
            Failure::Contended => false,
            Failure::Outage => elapsed >= self.wait_nanos,
            Failure::Suspended | Failure::Denied | Failure::Invalid => true,
        }
    }

    /// Chooses the most promising permit, and charges the attempt to the budget. Returns `None` if
    /// each permit's state is worse than `worst`.
    fn attempt(&mut self, worst: State) -> Option<Step> {
        let permit = self.permits.take_best(worst, self.queues)?;
        self.waiting.pay_for_attempt();
        Some(Step::Try(permit))
    }

    /// Schedules the next read, or ends the search after the last one.
    fn schedule_read(&mut self, elapsed: u64) -> Step {
        if self.is_ending {
            return Step::Fail;
        }

        let left = self.wait_nanos.saturating_sub(elapsed);
        if let Some(mut later) = self.later.take_if(|_| elapsed >= nanos(UNMETERED_WAIT)) {
            later.keep_share(left, self.wait_nanos);
            self.waiting = later;
            self.queues = [0; 2];
        }

        // The first read is immediate, because only one random permit was tried so far.
        let mut delay = 0;
        if self.reads > 0 {
            delay = self.waiting.delay_nanos(elapsed, left, self.permits.draw() as u8);
        }
        if self.reads > 0 && left > 0 {
            self.waiting.change_queues(&mut self.queues, &mut self.permits, self.reads);
        }

        if delay >= left {
            self.is_ending = true;
            self.waiting.use_reserve();
        }

        // If the wait ends during an outage, read all nodes. A single node may have stayed up
        // throughout, so its reply would not show that a majority is back.
        // Nor would it show that an outage has begun while a spent budget kept the call silent.
        let is_after_silence = delay.min(left) > nanos(MAX_POLL_DELAY);
        let nodes = self.waiting.nodes_to_read(self.responsive, self.reads);
        let nodes = nodes.filter(|_| !self.ends_in_outage() && !is_after_silence);
        self.read(delay.min(left), nodes.unwrap_or(self.quorum.nodes()))
    }

    fn read(&mut self, after_nanos: u64, nodes: NodeSet) -> Step {
        self.waiting.pay_for_read(nodes);
        self.phase = Phase::Reading { sent_to: nodes };
        self.replied = NodeSet::EMPTY;
        Step::Read { after: Duration::from_nanos(after_nanos), nodes }
    }
}
