//! One attempt to get a majority: votes, the fence, and the decision.

use core::time::Duration;

use super::round::Round;
use crate::command::{Command, CommandId, Kind, Op, Reply};
use crate::config::Config;
use crate::event::Cause;
use crate::lease::{Fence, Proposal, Token, sort};
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum, Tally, Verdict, Vote};
use crate::restarts::{Doubt, Ruling};
use crate::silence::MAX_PROLONGED;
use crate::time::{Instant, nanos};

/// One round of acquire commands to all nodes, followed by seals if the nodes report different
/// fences. A *seal* is a command that raises a node's fence to the largest reported one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Attempt {
    token: Token,
    proposal: Option<Proposal>,
    round: Round,
    /// The end of the application's wait. Nothing is granted from then on (R13). It is
    /// `Instant::MAX` if this attempt may outlast the wait, as a first attempt does by default.
    wait_deadline: Instant,
    /// For each node, the time until it can accept, in milliseconds and rounded up. That is the
    /// key's ttl if the node rejected, or the rest of its quarantine. It is `u32::MAX` if a
    /// rejection reported no ttl, and 0 for all other nodes.
    remaining_ms: [u32; MAX_NODES],
    sealing: Sealing,
    pub(crate) grant: Grant,
    pub(crate) doubt: Doubt,
}

/// The action to take when an attempt reaches a majority (R20).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Grant {
    Immediate,
    /// The session waits for more replies.
    Deferred,
    /// The attempt fails. A node has the key of a holder whose majority may be disjoint from ours:
    /// it has another node list, or a node has forgotten it (R23).
    Vetoed,
}

/// An attempt that has its majority, and whose grant is deferred.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Majority {
    pub(crate) sent: Instant,
    /// The deadline for the grant.
    pub(crate) limit: Instant,
    /// Nodes that may still reply in time.
    pub(crate) open: NodeSet,
}

/// The outcome of an attempt so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Pending,
    Won {
        fence: Option<Fence>,
    },
    Failed {
        cause: Cause,
    },
    /// The majority needs a node that has only just restarted (R23).
    Postponed,
}

impl Attempt {
    pub(crate) fn new(
        config: &Config,
        now: Instant,
        number: u32,
        token: Token,
        proposal: Option<Proposal>,
        wait_deadline: Instant,
    ) -> Self {
        let mut attempt = Self {
            token,
            proposal,
            round: Round::new(number, now, Instant::ZERO, config.quorum().nodes()),
            wait_deadline,
            remaining_ms: [0; MAX_NODES],
            sealing: Sealing::NONE,
            grant: Grant::Immediate,
            doubt: Doubt::NONE,
        };
        attempt.round.deadline = attempt.deadline(config, now);
        attempt
    }

    pub(crate) const fn token(&self) -> Token {
        self.token
    }

    pub(crate) const fn tally(&self) -> Tally {
        self.round.tally
    }

    /// Returns until when each node that accepts this attempt promises the key. The time is the
    /// same for all nodes, because all the commands count as sent at the same instant (R1).
    pub(crate) const fn valid_until(&self, config: &Config) -> Instant {
        self.round.sent.plus_nanos(config.validity_nanos())
    }

    /// Returns the deadline for a grant. It is the earlier of two times: when too little validity
    /// would be left (R2), and when the wait ends (R13).
    fn limit(&self, config: &Config) -> Instant {
        self.round.sent.plus_nanos(config.grant_limit_nanos()).min(self.wait_deadline)
    }

    /// Returns the deadline of a command that is sent at `now` (R9).
    fn deadline(&self, config: &Config, now: Instant) -> Instant {
        now.plus_nanos(config.node_timeout_nanos()).min(self.limit(config))
    }

    /// R9: returns how long progress may prolong the attempt. Without this limit, a lock could be
    /// granted with almost no validity left, and a call that does not wait could last for a ttl.
    pub(crate) fn max_prolonged(&self, config: &Config) -> Instant {
        self.round.sent.plus_nanos((config.validity_nanos() / 3).min(nanos(MAX_PROLONGED)))
    }

    /// R9: waits for the acquires and seals of the `busy` nodes until `until`.
    pub(crate) fn prolong(&mut self, config: &Config, now: Instant, busy: NodeSet, until: Instant) {
        let until = until.min(self.limit(config));
        self.round.prolong(now, config.quorum(), busy, until);
        if now >= self.sealing.deadline && !self.sealing.open().intersection(busy).is_empty() {
            self.sealing.deadline = self.sealing.deadline.max(until);
        }
    }

    /// Returns `true` if a seal has no reply yet.
    pub(crate) const fn is_sealing(&self) -> bool {
        !self.sealing.open().is_empty()
    }

    /// R4: returns every node that may have received the acquire, whatever it replied.
    pub(crate) const fn sent_to(&self) -> NodeSet {
        self.round.sent_to
    }

    pub(crate) const fn has_commands(&self) -> bool {
        !self.round.unsent.is_empty() || !self.sealing.unsent.is_empty()
    }

    pub(crate) fn poll_command(&mut self, config: &Config) -> Option<Command> {
        let op = Op::Acquire { token: self.token, ttl: config.ttl(), proposal: self.proposal };
        if let Some(command) = self.round.poll(self.token, Kind::Acquire, op) {
            return Some(command);
        }

        let fence = Fence::new(self.sealing.mark)?;
        let node = self.sealing.unsent.pop()?;
        self.sealing.sent_to.insert(node);

        let id = self.round.id(node, self.token, Kind::Seal);
        Some(Command {
            id: CommandId { round: self.sealing.round(), ..id },
            op: Op::Seal { token: self.token, fence },
            deadline: self.sealing.deadline,
        })
    }

    /// Returns `true` once a majority has replied with a vote.
    pub(crate) const fn has_replies(&self, quorum: Quorum) -> bool {
        self.round.voters().len() >= quorum.majority()
    }

    /// Returns the attempt's next timer deadline.
    pub(crate) fn timeout(&self, config: &Config) -> Instant {
        let round = if self.round.is_open() { self.round.deadline } else { Instant::MAX };
        let seal =
            if self.sealing.open().is_empty() { Instant::MAX } else { self.sealing.deadline };
        let is_put_off = self.sealing.mark == 0 && self.needs_seal(config.quorum());
        let first_seal = if is_put_off { self.seal_from() } else { Instant::MAX };

        round.min(seal).min(first_seal).min(self.limit(config))
    }

    pub(crate) fn on_reply(
        &mut self,
        config: &Config,
        now: Instant,
        id: &CommandId,
        reply: &Reply,
    ) {
        match id.kind {
            Kind::Acquire => self.on_acquire_reply(id.node, reply),
            Kind::Seal => self.sealing.on_reply(id, reply),
            Kind::Extend | Kind::Repair | Kind::Release | Kind::Peek => return,
        }

        self.seal_where_needed(config, now);
    }

    fn on_acquire_reply(&mut self, node: NodeId, reply: &Reply) {
        let tally = &mut self.round.tally;
        if tally.accepted.union(tally.rejected).contains(node) {
            return;
        }

        let (vote, remaining_ms) = match reply {
            // A fenced attempt cannot count an acceptance without a fence.
            Reply::Accepted { fence: None } if self.proposal.is_some() => (Vote::Unknown, 0),
            Reply::Accepted { fence } => {
                self.sealing.note(node, *fence);
                (Vote::Accepted, 0)
            }
            Reply::Rejected { remaining, .. } => {
                (Vote::Rejected, remaining.map_or(u32::MAX, millis))
            }
            Reply::Unknown => (Vote::Unknown, 0),
            Reply::Quarantined { remaining } => (Vote::Quarantined, millis(*remaining)),
        };

        tally.record(node, vote);
        self.remaining_ms[node.index()] = remaining_ms;
    }

    /// Schedules seals if a majority has the token but no majority has reported the same fence. The
    /// seals raise the lower fences to the largest one.
    fn seal_where_needed(&mut self, config: &Config, now: Instant) {
        if self.needs_seal(config.quorum()) && now >= self.seal_from() {
            self.sealing.start(self.holding(), self.deadline(config, now));
        }
    }

    fn needs_seal(&self, quorum: Quorum) -> bool {
        let holding = self.holding();
        self.proposal.is_some()
            && holding.len() >= quorum.majority()
            && self.sealing.best(holding).1.len() < quorum.majority()
    }

    /// Returns when sealing may begin. A writer seals immediately. A reader first waits for pending
    /// replies: they may show that a majority already has the fence that other readers share (R19).
    ///
    /// The reader waits for only half of the time until the round's deadline. If a node hangs, the
    /// seals need the other half.
    fn seal_from(&self) -> Instant {
        let Round { sent, deadline, .. } = self.round;
        let waits = self.token.is_shared() && self.round.is_open();
        sent.plus_nanos(if waits { deadline.nanos_since(sent) / 2 } else { 0 })
    }

    /// Stops waiting for unresponsive nodes if only they are pending and another client has the
    /// lock. Their votes then count as unknown (R5).
    pub(crate) fn pass_over(&mut self, unresponsive: NodeSet) {
        let is_contended = !self.round.tally.rejected.union(self.sealing.rejected).is_empty();
        let open = self.round.pending().union(self.sealing.open());

        if is_contended && open.minus(unresponsive).is_empty() {
            for node in self.round.pending() {
                self.round.tally.record(node, Vote::Unknown);
            }
            self.sealing.time_out();
        }
    }

    /// R23: counts an acceptance as unknown, because the node has restarted since.
    pub(crate) const fn drop_vote(&mut self, node: NodeId) {
        if self.round.tally.accepted.contains(node) {
            self.round.tally.accepted.remove(node);
            self.round.tally.unknown.insert(node);
        }
    }

    /// Returns the nodes that accepted, and have not since reported that the token is gone.
    pub(crate) const fn holding(&self) -> NodeSet {
        self.round.tally.accepted.minus(self.sealing.rejected)
    }

    /// R8: decides as soon as the outcome and its cause are certain, and at the latest at the
    /// deadline.
    pub(crate) fn decide(
        &mut self,
        config: &Config,
        now: Instant,
        unresponsive: NodeSet,
    ) -> Decision {
        self.round.expire(now);
        self.sealing.expire(now);
        if self.token.is_shared() {
            self.seal_where_needed(config, now);
        }

        // R2: compare with `<`, because exactly at `limit` too little validity is left.
        let in_time = now < self.limit(config);
        let verdict = self.verdict(config.quorum());
        if verdict == Verdict::Won && in_time && self.grant != Grant::Vetoed {
            let tally = Tally { accepted: self.holding(), ..self.round.tally };
            let pending = self.round.pending().minus(unresponsive);
            match self.doubt.judge(config.quorum(), &tally, pending) {
                Ruling::Counts => {}
                Ruling::Pending => return Decision::Pending,
                Ruling::Vetoed => self.grant = Grant::Vetoed,
                Ruling::Postponed => return Decision::Postponed,
            }
        }

        match verdict {
            Verdict::Won if in_time && self.grant == Grant::Immediate => {
                Decision::Won { fence: self.fence() }
            }
            Verdict::Won if in_time && self.grant == Grant::Deferred => Decision::Pending,
            Verdict::Pending if in_time => Decision::Pending,
            Verdict::Failed if in_time && self.is_cause_open(config.quorum()) => Decision::Pending,
            Verdict::Won | Verdict::Pending | Verdict::Failed => {
                Decision::Failed { cause: self.cause(config, now) }
            }
        }
    }

    /// Returns the attempt's majority if only a deferral keeps it from being granted.
    pub(crate) fn deferred(&self, config: &Config, unresponsive: NodeSet) -> Option<Majority> {
        if self.grant != Grant::Deferred || self.verdict(config.quorum()) != Verdict::Won {
            return None;
        }

        Some(Majority {
            sent: self.round.sent,
            limit: self.limit(config),
            open: self.round.pending().minus(unresponsive),
        })
    }

    fn verdict(&self, quorum: Quorum) -> Verdict {
        if self.proposal.is_none() {
            return quorum.verdict(&self.round.tally);
        }

        let holding = self.holding();
        let (_, registered) = self.sealing.best(holding);
        if registered.len() >= quorum.majority() {
            return Verdict::Won;
        }

        let pending = self.round.pending();
        let (accepted, open) = if pending.is_empty() {
            (self.sealing.registered(holding, self.sealing.mark), self.sealing.open())
        } else {
            // Count every node that has the token, whatever its fence. A pending node may still
            // report a higher fence, and seals can then raise all these nodes to that fence.
            (holding, pending)
        };
        let possible = accepted.union(open);
        if possible.len() >= quorum.majority() { Verdict::Pending } else { Verdict::Failed }
    }

    fn fence(&self) -> Option<Fence> {
        let is_fenced = self.proposal.is_some();
        if !is_fenced {
            return None;
        }

        let (number, _) = self.sealing.best(self.holding());
        Fence::new(number)
    }

    /// Returns `true` if the pending replies decide between contention and an outage (R8).
    ///
    /// A rejection alone does not show that the lock is held. In an outage, clients that try
    /// concurrently meet each other's keys on the surviving nodes, although none of them can win.
    const fn is_cause_open(&self, quorum: Quorum) -> bool {
        let Tally { accepted, rejected, .. } = self.round.tally;
        let voters = accepted.union(rejected).len();
        let possible_voters = voters + self.round.pending().len();
        voters < quorum.majority() && possible_voters >= quorum.majority()
    }

    /// Returns why the attempt failed.
    ///
    /// If time has not run out, the first of these causes that applies is returned:
    ///
    /// 1. `Contended`: a node has rejected, and a majority has accepted or rejected.
    /// 2. `Quarantined`: the quarantined nodes would complete a majority with those that have
    ///    voted or still may.
    /// 3. `NoQuorum`: too few nodes replied.
    fn cause(&self, config: &Config, now: Instant) -> Cause {
        let quorum = config.quorum();
        let tally = self.round.tally;
        let majority = quorum.majority();
        let rejected = tally.rejected.union(self.sealing.rejected).len();
        let voters = tally.accepted.union(tally.rejected).len();
        let reachable = quorum.nodes().minus(tally.unknown);

        if now >= self.wait_deadline {
            Cause::DeadlineExceeded
        } else if now >= self.limit(config) {
            Cause::TooLate
        } else if rejected > 0 && voters >= majority {
            Cause::Contended { retry_after: self.useful_after(quorum) }
        } else if !tally.quarantined.is_empty()
            && reachable.union(tally.quarantined).len() >= majority
        {
            let first = tally.quarantined.iter().map(|node| self.remaining_ms[node.index()]).min();
            Cause::Quarantined { remaining: Duration::from_millis(first.unwrap_or(0).into()) }
        } else {
            Cause::NoQuorum
        }
    }

    /// Returns `true` for a split vote: some nodes rejected and others accepted, but the
    /// acceptances are too few or were vetoed (R20, R23). The lock may then have no owner, because
    /// several clients tried concurrently and none got a majority (R8).
    pub(crate) const fn is_split(&self, quorum: Quorum) -> bool {
        let Tally { accepted, rejected, .. } = self.round.tally;
        let is_short = accepted.len() < quorum.majority() || matches!(self.grant, Grant::Vetoed);
        !accepted.is_empty() && is_short && !rejected.is_empty()
    }

    /// Returns the time until the key can be free on a majority, or `None` if the replies do not
    /// tell.
    ///
    /// With a majority of q nodes, this is the q-th smallest time that the nodes reported (R13). A
    /// key that this attempt has set counts as free, because it will be released.
    pub(crate) fn useful_after(&self, quorum: Quorum) -> Option<Duration> {
        let tally = self.round.tally;
        let mut sorted = [u32::MAX; MAX_NODES];
        for node in self.holding().union(tally.rejected).union(tally.quarantined) {
            sorted[node.index()] = self.remaining_ms[node.index()];
        }
        sort(&mut sorted);

        let mut millis = sorted[quorum.majority() - 1];
        if self.grant == Grant::Vetoed {
            // After a veto, a free majority is not enough: any node with the other holder's key
            // would veto again. So wait until the keys on all rejecting nodes have expired.
            for node in tally.rejected {
                millis = millis.max(self.remaining_ms[node.index()]);
            }
        }
        (millis != u32::MAX).then(|| Duration::from_millis(millis.into()))
    }
}

/// Converts to milliseconds, rounding up: a retry that is slightly early is wasted.
fn millis(duration: Duration) -> u32 {
    u32::try_from(nanos(duration).div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

/// The second phase of a fenced acquire, which gets a majority of nodes to report the same fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sealing {
    /// The last fence that each node reported while its key had the token; 0 for none.
    reported: [u64; MAX_NODES],
    /// The fence that the other nodes are raised to; 0 while nothing needs to be sealed.
    mark: u64,
    /// The deadline of the latest seals. It also applies to earlier seals that are still pending.
    deadline: Instant,
    unsent: NodeSet,
    sent_to: NodeSet,
    /// Nodes that rejected a seal, because their key no longer had the token.
    rejected: NodeSet,
    unknown: NodeSet,
}

impl Sealing {
    const NONE: Self = Self {
        reported: [0; MAX_NODES],
        mark: 0,
        deadline: Instant::ZERO,
        unsent: NodeSet::EMPTY,
        sent_to: NodeSet::EMPTY,
        rejected: NodeSet::EMPTY,
        unknown: NodeSet::EMPTY,
    };

    /// Records the fence that a node has reported. A node's fence never decreases, so if replies
    /// arrive out of order, the larger fence is the current one.
    fn note(&mut self, node: NodeId, fence: Option<Fence>) {
        let reported = &mut self.reported[node.index()];
        *reported = fence.map_or(0, Fence::get).max(*reported);
    }

    /// Returns the round number for seals, which is the low 32 bits of `mark`.
    ///
    /// These bits are enough to tell an attempt's seals apart. `mark` is a fence, which is a time
    /// in microseconds, and it only rises. So its low 32 bits repeat only after it has risen by
    /// more than an hour.
    const fn round(&self) -> u32 {
        self.mark as u32
    }

    fn on_reply(&mut self, id: &CommandId, reply: &Reply) {
        let node = id.node;
        // R7: check whether this reply is for the current `mark`. If a seal for an earlier, lower
        // `mark` fails, the node may still accept the current seal.
        let current = id.round == self.round();
        if current {
            self.unsent.remove(node);
            self.sent_to.remove(node);
        }

        match reply {
            Reply::Accepted { fence: Some(fence) } => {
                self.unknown.remove(node);
                self.note(node, Some(*fence));
                if self.reported[node.index()] >= self.mark {
                    self.unsent.remove(node);
                    self.sent_to.remove(node);
                } else if current {
                    // The seal has not raised the node's fence, so repeating it would not help.
                    self.unknown.insert(node);
                }
            }
            Reply::Rejected { .. } => {
                self.unsent.remove(node);
                self.sent_to.remove(node);
                self.rejected.insert(node);
            }
            Reply::Accepted { fence: None } | Reply::Unknown | Reply::Quarantined { .. } => {
                if current {
                    self.unknown.insert(node);
                }
            }
        }
    }

    /// Returns the nodes in `holding` that reported exactly `number` (R15). A higher number does
    /// not count.
    fn registered(&self, holding: NodeSet, number: u64) -> NodeSet {
        holding.iter().filter(|node| self.reported[node.index()] == number).collect()
    }

    /// Returns the fence that most nodes in `holding` reported, and those nodes. Ties go to the
    /// largest fence.
    fn best(&self, holding: NodeSet) -> (u64, NodeSet) {
        let mut best = (0, NodeSet::EMPTY);
        for node in holding {
            let number = self.reported[node.index()];
            let registered = self.registered(holding, number);
            if (registered.len(), number) > (best.1.len(), best.0) {
                best = (number, registered);
            }
        }
        best
    }

    /// Schedules seals that raise the nodes in `holding` to the largest fence that any of them
    /// reported.
    fn start(&mut self, holding: NodeSet, deadline: Instant) {
        let largest = holding.iter().map(|node| self.reported[node.index()]).max().unwrap_or(0);
        let behind: NodeSet =
            holding.iter().filter(|node| self.reported[node.index()] < largest).collect();

        if self.mark < largest {
            self.mark = largest;
            self.sent_to = NodeSet::EMPTY;
            self.unknown = NodeSet::EMPTY;
        }

        let known = self.open().union(self.unknown);
        let new = behind.minus(known);
        if !new.is_empty() {
            self.unsent = self.unsent.union(new);
            self.deadline = deadline;
        }
    }

    /// Returns the nodes that may still reply to a seal in time.
    const fn open(&self) -> NodeSet {
        self.unsent.union(self.sent_to)
    }

    /// R9: times out the pending seals at their deadline.
    fn expire(&mut self, now: Instant) {
        if now >= self.deadline {
            self.time_out();
        }
    }

    /// Counts the nodes that have not replied as unknown.
    const fn time_out(&mut self) {
        self.unknown = self.unknown.union(self.open());
        self.unsent = NodeSet::EMPTY;
        self.sent_to = NodeSet::EMPTY;
    }
}
