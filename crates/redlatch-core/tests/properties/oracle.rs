//! An oracle that derives the allowed and required behaviour of a lock from its commands and
//! replies. It shares no arithmetic with the state machine, and keeps the whole history.

use redlatch_core::{
    Cause, Command, Event, Fence, Instant, Lease, Loss, MAX_NODES, NodeSet, Op, QueuePosition,
    Reply, Token,
};

use crate::story::{MILLI, Setup};

/// Returns from the function with this error message unless the condition holds.
macro_rules! ensure {
    ($right:expr, $($wrong:tt)+) => {
        if !$right {
            return Err(format!($($wrong)+));
        }
    };
}
pub(crate) use ensure;

const GRACE: u64 = 6_000 * MILLI;

pub(crate) type Check = Result<(), String>;

/// A command, and when the driver polled it from the lock ("handed out"). That is the earliest time
/// at which the command's first byte could have been sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handed {
    pub(crate) command: Command,
    pub(crate) at: u64,
    pub(crate) answered: bool,
    /// How many extensions of the token had started when the command was handed out.
    pub(crate) extensions: usize,
}

#[derive(Default)]
pub(crate) struct Oracle {
    setup: Setup,
    /// Every token seen, oldest first.
    pub(crate) tokens: Vec<History>,
    /// When the current `acquire` began, and how many tokens were seen before it.
    acquire: Option<(u64, usize)>,
    /// The position in the nodes' queues, as the driver set it.
    position: Option<QueuePosition>,
    /// The nonce of the current `acquire`.
    nonce: [u8; 16],
    /// For each node, the nonce with which the lock is in that node's queue. `None` if the lock has
    /// not joined the queue, or has left it.
    queued: [Option<[u8; 16]>; MAX_NODES],
    /// The nodes that have sent a notification since the latest attempt began.
    notified: [bool; MAX_NODES],
    /// The wait between two attempts.
    wait: Option<Wait>,
    /// Whether the driver has just subscribed to a majority of the nodes. If the lock is waiting in
    /// the queues, that makes it retry immediately.
    listening: bool,
    listens_to: NodeSet,
    /// Whether the latest attempt began before it was due.
    is_early: bool,
    /// Whether a majority of the nodes had notified the lock when the latest attempt began.
    was_notified: bool,
    /// Whether the driver has polled all of the lock's output after every input so far.
    is_tidy: bool,
    /// The token of a rejected lease, and until when its other keys may stay unreleased (R23).
    kept: Option<(Token, u64)>,
}

/// The wait between two attempts, as the lock reported it.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// When the next attempt begins, unless the lock is notified.
    at: u64,
    /// When the lock may retry in order to renew its queue position before that expires. This can
    /// be earlier than `at`.
    renews_at: u64,
    /// A lower bound on `at`. Only notifications can make the attempt due before this time.
    floor: u64,
    /// Whether the lock waits in the nodes' queues, so that it can be notified.
    queues: bool,
    notified: [bool; MAX_NODES],
}

/// The history of one token.
pub(crate) struct History {
    pub(crate) token: Token,
    fenced: bool,
    /// The deadline of this token's acquire commands.
    deadline: u64,
    nodes: [Node; MAX_NODES],
    extensions: usize,
    /// The latest extension, until an event reports its result.
    extension: Option<Extension>,
    /// The previous extension, if a single input both ended it and started `extension`.
    before: Option<Extension>,
    /// The replies to each extension, however late (R22).
    rounds: Vec<[Ballot; MAX_NODES]>,
    /// When the lease with this token was granted, or `None` if it was not.
    granted: Option<u64>,
    /// Whether the token is finished: it is not valid now, and can never become valid.
    pub(crate) over: bool,
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// When the node was sent the acquire command.
    asked: Option<u64>,
    released: bool,
    /// When the key expires on this node, assuming that the node ran the latest key-setting command
    /// without delay.
    lives_until: u64,
    /// Whether the node is known not to have the token. Set when the node replies so, and cleared
    /// when it is sent another command that sets the key.
    freed: bool,
    said: Option<Vote>,
    /// A node that accepts a command promises to keep the key until some time (R1). This is an
    /// upper bound on that time: it counts every acceptance that the node has ever sent.
    promised_at_most: u64,
    /// A lower bound on the time until which the node has promised to keep the key. It is based
    /// only on the replies that the lock may not ignore. Before the grant, the lock may ignore all
    /// but the node's first acceptance or rejection (R7).
    promised_at_least: u64,
    /// When the node rejected an extension. Its acceptances of commands that were sent before this
    /// time no longer count as promises (R10).
    rejected_at: u64,
    /// The fences that the node reported with the token in its key.
    reports: Vec<Fence>,
    /// The largest fence that the node has reported, counting only the replies that the lock must
    /// count. If the node replies to the acquire several times, only its first acceptance or
    /// rejection counts.
    number: u64,
    /// Whether the node has rejected a seal, because its key no longer has the token.
    gone: bool,
    /// Whether the node was sent a repair. For such a node, the oracle checks only bounds instead
    /// of exact values (R22).
    was_repaired: bool,
    is_on_probation: bool,
    /// Whether the node has confirmed that it has the token since it was last repaired.
    has_shown_token: bool,
}

/// One node's vote in one extension.
#[derive(Clone, Copy, Debug, Default)]
struct Ballot {
    /// This field and the next are the node's state when the extension began.
    was_on_probation: bool,
    had_shown_token: bool,
    /// Until when the node has promised to keep the key. `None` unless it has accepted the
    /// extension.
    promise: Option<u64>,
    is_rejected: bool,
}

/// One extension and its votes.
#[derive(Clone, Debug)]
struct Extension {
    deadline: u64,
    asked: [bool; MAX_NODES],
    said: [Option<Vote>; MAX_NODES],
}

/// A node's vote on a command. Its first acceptance or rejection decides; the vote is `Unknown` if
/// it has sent only other replies (R7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    Accepted,
    Rejected,
    Unknown,
}

impl Oracle {
    pub(crate) fn new(setup: &Setup) -> Self {
        let listens_to = NodeSet::first(setup.nodes);
        Self { setup: setup.clone(), listens_to, is_tidy: true, ..Self::default() }
    }

    fn of(&mut self, token: &Token) -> Option<&mut History> {
        self.tokens.iter_mut().find(|history| history.token == *token)
    }

    /// Returns the number of attempts of the current `acquire` that were handed out.
    fn tries(&self) -> usize {
        self.tokens.len() - self.acquire.map_or(0, |(_, first)| first)
    }

    /// Returns the maximum number of attempts. This includes the extra attempts that do not count
    /// towards `max_attempts`: those after a split vote, or after the client has subscribed to
    /// notifications (R13).
    fn max_tries(&self) -> usize {
        const FREE: usize = 8;
        match (self.setup.max_attempts, self.setup.wait) {
            (None, None) => 1 + FREE,
            (None, Some(_)) => usize::MAX,
            (Some(max), _) => max as usize + FREE,
        }
    }

    /// Records that an `acquire` call was accepted.
    pub(crate) fn acquire_began(&mut self, now: u64, nonce: [u8; 16]) {
        self.nonce = nonce;
        self.acquire = Some((now, self.tokens.len()));
        self.notified = [false; MAX_NODES];
        (self.wait, self.is_early, self.was_notified) = (None, false, false);
    }

    pub(crate) fn position_set(&mut self, position: Option<QueuePosition>) {
        self.position = position;
    }

    /// Records that the driver has not polled all of the lock's output after an input.
    pub(crate) fn untidy(&mut self) {
        self.is_tidy = false;
    }

    /// Returns `true` if the next attempt is due at `now`. The lock starts a due attempt before it
    /// handles any input.
    pub(crate) fn is_due(&self, now: u64) -> bool {
        self.wait.as_ref().is_some_and(|wait| now >= wait.at)
    }

    /// Records a notification from `node`.
    pub(crate) fn on_notification(&mut self, node: usize) {
        if node < self.setup.nodes {
            self.notified[node] = true;
            if let Some(wait) = &mut self.wait {
                wait.notified[node] = true;
            }
        }
    }

    /// Records that notifications from these nodes are received from now on.
    pub(crate) fn on_listening(&mut self, nodes: NodeSet) {
        let before = self.listens_to.len();
        self.listens_to = nodes.intersection(NodeSet::first(self.setup.nodes));
        self.listening |= (before..self.listens_to.len()).contains(&(self.setup.majority() - 1));
    }

    /// Returns `true` if the latest input subscribed the lock to a majority, so that the next
    /// attempt is due (R18).
    pub(crate) fn is_due_immediately(&mut self) -> bool {
        self.listening &= self.wait.as_ref().is_some_and(|wait| wait.queues);
        self.listening
    }

    /// Checks that a retry was allowed to start (R18). It must be due, or the driver must have just
    /// subscribed, or a majority must have notified the lock.
    ///
    /// Notifications must not make two attempts in a row start early.
    fn attempt_began(&mut self, now: u64) -> Check {
        let calls = count(&self.notified);
        self.notified = [false; MAX_NODES];
        let listening = core::mem::take(&mut self.listening);
        let Some(wait) = self.wait.take() else { return Ok(()) };
        let was_notified = calls >= self.setup.majority();
        let is_due = now >= wait.at.min(wait.renews_at) && wait.at >= wait.floor;
        let is_early = wait.queues && !listening && !is_due;
        ensure!(wait.queues || now >= wait.at, "an attempt at {now}, not at {wait:?} (R13)");
        ensure!(
            !is_early || was_notified,
            "an attempt at {now}, {calls} nodes called: {wait:?} (R18)"
        );
        ensure!(!(is_early && self.is_early), "called at {now}, and spinning: {wait:?} (R18)");
        (self.is_early, self.was_notified) = (is_early, was_notified);
        Ok(())
    }

    /// Checks that a notified lock does not keep waiting (R18). Call this only after all output has
    /// been polled.
    pub(crate) fn check_notified(&self) -> Check {
        let Some(wait) = &self.wait else { return Ok(()) };
        let calls = count(&wait.notified);
        let hears = wait.queues && !self.is_early && !self.was_notified;
        ensure!(
            !hears || calls < self.setup.majority(),
            "called, and still waiting: {wait:?} (R18)"
        );
        Ok(())
    }

    /// Checks that no node keeps the queue position of a lock that no longer waits (R18).
    pub(crate) fn check_left(&self, how: &str) -> Check {
        let left = self.queued.iter().position(Option::is_some);
        ensure!(left.is_none(), "the wait is {how}, and node {left:?} was not told (R18)");
        Ok(())
    }

    /// Records an adopted lease. A majority of the nodes has promised to keep its key, but the
    /// oracle does not know which nodes.
    pub(crate) fn adopted(&mut self, now: u64, lease: &Lease) {
        let mut history = History::new(lease.token, lease.fence.is_some(), 0);
        for node in &mut history.nodes[..self.setup.nodes] {
            node.asked = Some(now);
            node.promised_at_most = lease.valid_until.as_nanos();
        }
        history.granted = Some(now);
        self.tokens.push(history);
    }

    /// Returns the latest token's history if its attempt is in flight: neither granted nor
    /// abandoned.
    pub(crate) fn attempt(&self) -> Option<&History> {
        self.tokens.last().filter(|history| history.granted.is_none() && !history.over)
    }

    /// Returns `true` if the token of `command` can never be valid (again).
    pub(crate) fn is_over(&self, command: &Command) -> bool {
        let token = command.op.token();
        self.tokens.iter().any(|history| history.token == token && history.over)
    }

    /// Checks a command that is handed out while `lease` is held.
    pub(crate) fn on_command(
        &mut self,
        now: u64,
        command: &Command,
        lease: Option<Lease>,
    ) -> Check {
        let index = command.id.node().index();
        ensure!(index < self.setup.nodes, "{command:?} is for a node that there is not");
        let deadline = command.deadline.as_nanos();
        let lives_until = now.saturating_add(self.setup.ttl_ms * MILLI);
        let limit = now.saturating_add(self.setup.node_timeout);
        ensure!(deadline <= limit, "{command:?} may take longer than a node may (R9)");
        if let Op::Acquire { ttl, .. } | Op::Extend { ttl, .. } | Op::Repair { ttl, .. } =
            command.op
        {
            ensure!(ttl.millis() == self.setup.ttl_ms, "{command:?}: another ttl");
        }
        let (majority, is_renewed) = (self.setup.majority(), self.setup.max_hold.is_some());
        match command.op {
            Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. } => {
                ensure!(false, "{command:?} is no command of a lock");
            }
            Op::Repair { token, .. } => {
                let held = is_renewed && lease.is_some_and(|lease| lease.token == token);
                ensure!(held, "{command:?}, but no such lease is being renewed (R22)");
                let Some(history) = self.of(&token) else { return Ok(()) };
                let rejected = || history.rounds.iter().filter(|round| round[index].is_rejected);
                ensure!(rejected().count() > 0, "{command:?}: it has not rejected (R22)");
                let is_won = rejected().any(|round| votes_for(round) >= majority);
                ensure!(is_won, "{command:?} without a majority (R22)");
                // The next repair needs a new rejection.
                history.rounds.iter_mut().for_each(|round| round[index].is_rejected = false);

                let node = &mut history.nodes[index];
                node.sets_key(lives_until);
                node.was_repaired = true;
                node.is_on_probation = true;
                node.has_shown_token = false;
            }
            Op::Acquire { token, proposal, .. } => {
                ensure!(lease.is_none(), "{command:?} while the lock is held");
                if self.of(&token).is_none() {
                    if self.is_tidy {
                        self.attempt_began(now)?;
                    }
                    self.tokens.push(History::new(token, proposal.is_some(), deadline));
                }
                ensure!(
                    self.tries() <= self.max_tries(),
                    "{command:?} is one attempt too many (R13)"
                );
                let is_last = self.tokens.last().is_some_and(|history| history.token == token);
                ensure!(is_last, "{command:?} is of an earlier attempt (R3)");
                let Some(history) = self.of(&token) else { return Ok(()) };
                ensure!(!history.over, "{command:?} has a token that was given up (R3)");
                ensure!(history.granted.is_none(), "{command:?} has a token of a lease (R3)");
                history.nodes[index].sets_key(lives_until);
                let asked = history.nodes[index].asked.replace(now);
                ensure!(asked.is_none(), "{command:?} was handed out before");
            }
            Op::Seal { token, fence } => {
                let Some(history) = self.of(&token) else {
                    return Err(format!("{command:?} has a token from nowhere"));
                };
                ensure!(history.fenced, "{command:?} of a lock without a fence");
                ensure!(!history.over, "{command:?} has a token that was given up");
                let number = history.nodes[index].number;
                ensure!(number > 0, "{command:?}, but the node does not hold the token");
                ensure!(number < fence.get(), "{command:?}, but the node reported {number}");
                let reported = history.nodes.iter().any(|node| node.reports.contains(&fence));
                ensure!(reported, "{command:?}, but no node reported that number");
            }
            Op::Extend { token, .. } => {
                let held = lease.is_some_and(|lease| lease.token == token);
                ensure!(held, "{command:?}, but what is held is {lease:?} (R10)");
                let Some(history) = self.of(&token) else { return Ok(()) };
                ensure!(history.nodes[index].asked.is_some(), "{command:?}: it was never asked");
                if history.extension.as_ref().is_some_and(|extension| extension.asked[index]) {
                    history.before = history.extension.take();
                }
                let extension = history.extension.get_or_insert_with(|| {
                    history.extensions += 1;
                    history.rounds.push(history.nodes.each_ref().map(|node| Ballot {
                        was_on_probation: node.is_on_probation,
                        had_shown_token: node.has_shown_token,
                        ..Ballot::default()
                    }));
                    Extension { deadline, asked: [false; MAX_NODES], said: [None; MAX_NODES] }
                });
                extension.asked[index] = true;
                history.nodes[index].sets_key(lives_until);
            }
            Op::Release { token, position } => {
                ensure!(
                    position.is_none() || position == self.position,
                    "{command:?}: another position"
                );
                ensure!(position.is_none() || lease.is_none(), "{command:?} of a holder (R18)");
                let is_notified = self.listens_to.contains(command.id.node());
                ensure!(position.is_none() || is_notified, "{command:?} is not notified (R18)");
                let waits = position.is_none() || token.nonce() == self.nonce;
                ensure!(waits, "{command:?}, and nobody waits with that nonce (R18)");
                if position.is_some() {
                    self.queued[index] = Some(token.nonce());
                } else if self.queued[index] == Some(token.nonce()) {
                    self.queued[index] = None;
                }
                if let Some(lease) = lease {
                    ensure!(!undoes(&token, &lease.token), "{command:?} of what is held (R12)");
                }
                let leaves = self.tokens.iter().any(|history| undoes(&token, &history.token));
                let Some(history) = self.of(&token) else {
                    // No acquire has used this token. That is valid in one case: a queued waiter
                    // abandons its call between two attempts, and leaves the queue by releasing the
                    // token of the attempt that never began. Such a release has the nonce of an
                    // earlier attempt (`leaves`), and no queue position.
                    ensure!(leaves && position.is_none(), "{command:?} has a token from nowhere");
                    return Ok(());
                };
                history.over = true;
                history.nodes[index].released = true;
            }
        }
        Ok(())
    }

    /// Records the reply to a command.
    pub(crate) fn on_reply(&mut self, now: u64, handed: &Handed, reply: &Reply) {
        let promise = handed.at.saturating_add(self.setup.validity());
        let index = handed.command.id.node().index();
        let is_accepted = matches!(reply, Reply::Accepted { .. });
        let majority = self.setup.majority();
        match handed.command.op {
            Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. } => {}
            Op::Repair { token, .. } => {
                let Some(history) = self.of(&token) else { return };
                history.nodes[index].has_shown_token |= is_accepted;
            }
            Op::Acquire { token, .. } => {
                let Some(history) = self.of(&token) else { return };
                let node = &mut history.nodes[index];
                let is_without = matches!(reply, Reply::Accepted { fence: None });
                let says = if is_without && history.fenced { Vote::Unknown } else { said(reply) };
                let counts = vote(&mut node.said, says);
                if is_accepted && handed.at >= node.rejected_at && !node.is_on_probation {
                    node.promised_at_most = node.promised_at_most.max(promise);
                    if counts || history.granted.is_some() {
                        node.promised_at_least = node.promised_at_least.max(promise);
                    }
                }
                node.record_fence(reply, counts);
            }
            Op::Seal { token, .. } => {
                let Some(history) = self.of(&token) else { return };
                let node = &mut history.nodes[index];
                node.gone |= matches!(reply, Reply::Rejected { .. });
                node.record_fence(reply, true);
            }
            Op::Extend { token, .. } => {
                let Some(history) = self.of(&token) else { return };
                if let Some(extension) = &mut history.extension
                    && handed.extensions == history.extensions
                {
                    vote(&mut extension.said[index], said(reply));
                }
                let node = &mut history.nodes[index];
                node.has_shown_token |= is_accepted;
                if is_accepted && handed.at >= node.rejected_at && !node.is_on_probation {
                    node.promised_at_most = node.promised_at_most.max(promise);
                    if !node.was_repaired {
                        node.promised_at_least = node.promised_at_least.max(promise);
                    }
                }
                if matches!(reply, Reply::Rejected { .. }) {
                    node.rejected_at = now;
                    node.promised_at_most = now;
                    node.promised_at_least = now;
                }

                if let Some(round) = history.rounds.get_mut(handed.extensions.wrapping_sub(1)) {
                    round[index].promise = round[index].promise.or(is_accepted.then_some(promise));
                    round[index].is_rejected |= matches!(reply, Reply::Rejected { .. });
                    if votes_for(round) >= majority {
                        history.nodes.iter_mut().zip(*round).for_each(|(node, it)| node.pass(it));
                    }
                }
            }
            Op::Release { token, .. } => {
                if matches!(said(reply), Vote::Accepted | Vote::Rejected) {
                    let undone = self.tokens.iter_mut().filter(|of| undoes(&token, &of.token));
                    undone.for_each(|history| history.nodes[index].freed = true);
                }
            }
        }
    }

    /// Checks the lease, if any, that is held after an input at `now`.
    pub(crate) fn check_lease(&mut self, now: u64, lease: Option<Lease>, tidy: bool) -> Check {
        let Setup { nodes, min_validity, max_hold, wait, .. } = self.setup;
        let (majority, acquire) = (self.setup.majority(), self.acquire);
        let held = lease.map(|lease| lease.token);
        for history in &mut self.tokens {
            // A granted lease that is no longer held is never held again (R11, R12).
            history.over |= history.granted.is_some() && held != Some(history.token);
        }
        let Some(lease) = lease else { return Ok(()) };
        let valid_until = lease.valid_until.as_nanos();
        ensure!(now < valid_until, "{lease:?} is held at {now} (R11)");
        let first = acquire.map_or(0, |(_, first)| first);
        let tries = self.tokens.len().saturating_sub(first);
        let Some(history) = self.of(&lease.token) else {
            return Err(format!("{lease:?} has a token from nowhere"));
        };
        ensure!(!history.over, "{lease:?} was given up before");
        let at_most = history.qth_largest(nodes, majority, |node| node.promised_at_most);
        ensure!(valid_until <= at_most, "{lease:?} is promised until {at_most} only (R1)");
        if history.granted.is_none() {
            ensure!(
                now.saturating_add(min_validity) < at_most,
                "{lease:?} is granted at {now}, too late (R2)"
            );
            ensure!(history.fenced == lease.fence.is_some(), "{lease:?} and its fence (R15)");
            let counting = history.nodes.iter().filter(|node| {
                node.said == Some(Vote::Accepted)
                    && lease.fence.is_none_or(|fence| node.reports.contains(&fence))
            });
            ensure!(counting.count() >= majority, "{lease:?} is granted by too few (R1, R15)");
            if let (true, Some((began, _)), Some(wait)) = (tidy && tries > 1, acquire, wait) {
                let in_time = now < began.saturating_add(wait);
                ensure!(in_time, "{lease:?} is granted at {now}, nobody waits for it (R13)");
            }
            history.granted = Some(now);
        }
        let hold_until = match (history.granted, max_hold) {
            (Some(granted), Some(max_hold)) => granted.saturating_add(max_hold),
            (None, _) | (_, None) => u64::MAX,
        };
        ensure!(valid_until <= hold_until, "{lease:?} lasts until {hold_until} at most (R14)");
        let at_least = history.qth_largest(nodes, majority, |node| node.promised_at_least);
        if tidy {
            let due = at_least.min(hold_until);
            ensure!(valid_until >= due, "{lease:?} ought to last until {due} (R1)");
        }
        Ok(())
    }

    /// Checks that an attempt in flight is won or lost as soon as the pending replies cannot change
    /// the result, and not before (R8). Applies only if the driver polls all output after each
    /// input.
    pub(crate) fn check_attempt(&self, now: u64, token: &Token, held: bool) -> Check {
        let Some(history) = self.tokens.iter().find(|history| history.token == *token) else {
            return Ok(());
        };
        if now >= history.deadline {
            return Ok(());
        }
        let nodes = &history.nodes[..self.setup.nodes];
        let count = |said| nodes.iter().filter(|node| node.said == said).count();
        let (yes, silent) = (count(Some(Vote::Accepted)), count(None));
        let won = yes >= self.setup.majority();
        // A lost attempt goes on while the pending replies can tell contention from an outage.
        let voters = yes + count(Some(Vote::Rejected));
        let is_cause_open = (voters + 1..=voters + silent).contains(&self.setup.majority());
        let lost = yes + silent < self.setup.majority() && !is_cause_open;
        let over = history.over;
        ensure!(!lost || over, "the attempt of {token:?} is lost and goes on (R8)");
        if history.fenced {
            let holding =
                || nodes.iter().filter(|node| node.said == Some(Vote::Accepted) && !node.gone);
            let agree = |fence| holding().filter(|node| node.reports == [fence]).count();
            let mut numbers = holding().flat_map(|node| &node.reports);
            let agreed = numbers.any(|&fence| agree(fence) >= self.setup.majority());
            ensure!(!agreed || held || over, "{token:?}: a majority has one number (R8, R15)");
        } else {
            ensure!(!won || held, "the attempt of {token:?} is won and not granted (R8)");
            ensure!(lost || won || !(held || over), "{token:?} is decided too early (R8)");
        }
        Ok(())
    }

    /// Checks that an extension is decided correctly (R8, R10). The extension is either in flight,
    /// or ends with `event`. Applies only if the driver polls all output after each input.
    fn check_extension(&mut self, now: u64, event: Option<&Event>, lease: Option<Lease>) -> Check {
        let (nodes, majority) = (self.setup.nodes, self.setup.majority());
        let Some(lease) = lease else { return Ok(()) };
        let Some(history) = self.of(&lease.token) else { return Ok(()) };
        let is_end = |event: &&Event| matches!(event, Event::Extended(_) | Event::AtRisk { .. });
        let ended = event.filter(is_end).map(|event| matches!(event, Event::Extended(_)));
        let before = history.before.take();
        let is_earlier = ended.is_some() && before.is_some();
        let Some(extension) = before.or_else(|| history.extension.clone()) else {
            ensure!(ended.is_none(), "{event:?}, and nothing was extended");
            return Ok(());
        };
        let votes = || extension.said.iter().zip(&history.nodes[..nodes]);
        let at_most = |says| votes().filter(|(said, _)| **said == says).count();
        let count = |says| votes().filter(|(said, it)| **said == says && !it.was_repaired).count();
        let (yes, silent) = (count(Some(Vote::Accepted)), count(None));
        let (most_yes, most_silent) = (at_most(Some(Vote::Accepted)), at_most(None));
        let round = history.rounds.iter().nth_back(usize::from(is_earlier));
        let counted = round.map_or(0, votes_for).min(most_yes);
        let in_time = now < extension.deadline;
        match ended {
            Some(true) => ensure!(counted >= majority, "{event:?} by {counted} nodes (R7, R22)"),
            Some(false) => {
                let missed = !in_time || yes + silent < majority;
                ensure!(missed, "{event:?}, and {silent} nodes may still make it (R8)");
            }
            None => {
                let pending = in_time && yes < majority && most_yes + most_silent >= majority;
                ensure!(pending, "an extension is decided and goes on (R8)");
            }
        }
        if ended.is_some() && !is_earlier {
            history.extension = None;
        }
        Ok(())
    }

    /// Returns how many extensions of the latest token have started.
    pub(crate) fn extensions(&self) -> usize {
        self.tokens.last().map_or(0, |history| history.extensions)
    }

    /// Checks the event that follows an input at `now`, after which `lease` is held.
    pub(crate) fn on_event(
        &mut self,
        now: u64,
        event: Option<&Event>,
        lease: Option<Lease>,
        tidy: bool,
    ) -> Check {
        if tidy {
            self.check_extension(now, event, lease)?;
        }
        let Some(event) = event else { return Ok(()) };
        match event {
            Event::Granted(told) => {
                self.wait = None;
                // If the driver polls the event late, the lease in it may be outdated. But its
                // token must be one that the lock has used.
                ensure!(self.tokens.iter().any(|history| history.token == told.token), "{event:?}");
                ensure!(!tidy || lease == Some(*told), "{event:?}, but {lease:?} is held");
            }
            Event::Extended(told) | Event::AtRisk { lease: told, .. } => {
                // Allow the held lease to be longer than the lease in the event: a late acceptance
                // may have extended it at the same instant at which an extension failed.
                let no_less = |lease: Lease| {
                    lease.token == told.token && lease.valid_until >= told.valid_until
                };
                ensure!(!tidy || lease.is_some_and(no_less), "{event:?}, but {lease:?} is held");
            }
            Event::Lost { lease: told, loss } => {
                ensure!(lease != Some(*told), "{event:?}, but it is held");
                if tidy {
                    ensure!(lease.is_none(), "{event:?}, but {lease:?} is held");
                    if *loss == Loss::Rejected && self.setup.nodes > 1 {
                        self.kept = Some((told.token, now.saturating_add(GRACE)));
                    } else {
                        self.check_undone("lost")?;
                        self.check_left("over")?;
                    }
                }
            }
            Event::Retrying { .. } | Event::Failed { .. } => {
                ensure!(!tidy || lease.is_none(), "{event:?}, but {lease:?} is held");
                if tidy {
                    if let Some(last) = self.tokens.last_mut() {
                        last.over = true;
                    }
                    self.check_undone("given up")?;
                    self.check_wait(now, event)?;
                }
            }
            Event::Released(_) => {}
        }
        Ok(())
    }

    /// Checks which queues the lock is in after a failed attempt (R18).
    ///
    /// If the lock has a queue position and keeps waiting for a holder, it must be queued on every
    /// node that it listens to. A lock that waits for another reason, or has stopped waiting, must
    /// not be queued anywhere.
    fn check_wait(&mut self, now: u64, event: &Event) -> Check {
        self.wait = None;
        let Event::Retrying { at, cause, .. } = event else { return self.check_left("given up") };
        let at = at.as_nanos();
        let Cause::Contended { retry_after } = *cause else {
            let notified = [false; MAX_NODES];
            self.wait = Some(Wait { at, renews_at: at, floor: 0, queues: false, notified });
            return self.check_left("for something else");
        };
        let queued = self.queued.iter().flatten().count();
        let queues = if self.position.is_some() { self.listens_to.len() } else { 0 };
        ensure!(queued == queues, "{event:?}, and {queued} nodes know its position (R18)");
        let useful = retry_after.map_or(u64::MAX, |useful| useful.as_nanos() as u64);
        let floor = now.saturating_add(useful.min(self.setup.min_delay));
        let queues = self.position.is_some();
        let renews_at = now.saturating_add(30_000 * MILLI);
        self.wait = Some(Wait { at, renews_at, floor, queues, notified: [false; MAX_NODES] });
        Ok(())
    }

    /// Checks that no node can still have one of the lock's tokens (R12). Each node must have
    /// confirmed that, or its key must have expired.
    ///
    /// Applies when the lock is idle, if the driver polls all output after each input.
    pub(crate) fn check_idle(&self, now: u64) -> Check {
        for history in &self.tokens {
            let left = |node: &Node| node.asked.is_some() && !node.freed && now < node.lives_until;
            let left = history.nodes.iter().position(left);
            ensure!(left.is_none(), "idle, and node {left:?} may have {:?} (R12)", history.token);
        }
        Ok(())
    }

    /// Returns `true` if no release of this rejected lease has been sent, or is due (R23).
    pub(crate) fn is_kept(&mut self, token: Token) -> bool {
        self.kept.is_some_and(|(kept, _)| kept == token)
            && self.of(&token).is_some_and(|it| it.nodes.iter().all(|node| !node.released))
    }

    /// Checks that the keys of a rejected lease are released after the grace, unless they have
    /// expired (R23). Applies if the driver polls all output after each input.
    pub(crate) fn check_kept(&mut self, now: u64) -> Check {
        let Some((token, _)) = self.kept.take_if(|(_, until)| now >= *until) else { return Ok(()) };
        let owed = |node: &Node| node.asked.is_some() && !node.released && now < node.lives_until;
        let left = self.of(&token).and_then(|history| history.nodes.iter().position(owed));
        ensure!(left.is_none(), "{token:?} is still on node {left:?} after the grace (R23)");
        Ok(())
    }

    /// Checks that the last token's release was sent to every node that got its acquire (R4, R12).
    /// Applies after the token's final event, if the driver polls all output after each input.
    pub(crate) fn check_undone(&self, how: &str) -> Check {
        let Some(last) = self.tokens.last() else { return Ok(()) };
        let owed = |node: &Node| node.asked.is_some() && !node.released;
        let left = last.nodes.iter().position(owed);
        ensure!(
            left.is_none(),
            "{:?} is {how}, and not released on node {left:?} (R4)",
            last.token
        );
        Ok(())
    }
}

impl History {
    fn new(token: Token, fenced: bool, deadline: u64) -> Self {
        let nodes = core::array::from_fn(|_| Node::default());
        Self {
            token,
            fenced,
            deadline,
            nodes,
            extensions: 0,
            extension: None,
            before: None,
            rounds: Vec::new(),
            granted: None,
            over: false,
        }
    }

    fn qth_largest(&self, nodes: usize, majority: usize, of: impl Fn(&Node) -> u64) -> u64 {
        let mut promises: Vec<u64> = self.nodes[..nodes].iter().map(of).collect();
        promises.sort_by(|a, b| b.cmp(a));
        promises[majority - 1]
    }
}

impl Node {
    /// Records that the node is sent a command that sets the key.
    fn sets_key(&mut self, lives_until: u64) {
        self.lives_until = lives_until;
        self.freed = false;
    }

    /// Ends the node's probation if `ballot` qualifies (R22). The node must have confirmed that it
    /// has the token before the extension began, and must have accepted the extension.
    ///
    /// Call this only for an extension that a majority accepted.
    fn pass(&mut self, ballot: Ballot) {
        if let (true, true, Some(promise)) =
            (ballot.was_on_probation, ballot.had_shown_token, ballot.promise)
        {
            self.is_on_probation = false;
            self.promised_at_most = self.promised_at_most.max(promise);
        }
    }

    fn record_fence(&mut self, reply: &Reply, counts: bool) {
        if let Reply::Accepted { fence: Some(fence) } = reply {
            self.reports.push(*fence);
            if counts {
                self.number = self.number.max(fence.get());
            }
        }
    }
}

/// Counts the nodes that have accepted an extension, and were not on probation.
fn votes_for(round: &[Ballot; MAX_NODES]) -> usize {
    round.iter().filter(|it| it.promise.is_some() && !it.was_on_probation).count()
}

fn count(nodes: &[bool]) -> usize {
    nodes.iter().filter(|&&node| node).count()
}

/// Converts `reply` to a vote.
const fn said(reply: &Reply) -> Vote {
    match reply {
        Reply::Accepted { .. } => Vote::Accepted,
        Reply::Rejected { .. } => Vote::Rejected,
        Reply::Unknown | Reply::Quarantined { .. } => Vote::Unknown,
    }
}

/// Stores the vote `says` in `position`, unless the node has already accepted or rejected. Returns
/// `true` if the vote was stored.
fn vote(position: &mut Option<Vote>, says: Vote) -> bool {
    let counts = matches!(position, None | Some(Vote::Unknown));
    if counts {
        *position = Some(says);
    }
    counts
}

/// Returns `true` if a release of `token` deletes a key that holds `held`. The nonces must be
/// equal, and `held` must be from the same attempt or an earlier one.
pub(crate) fn undoes(token: &Token, held: &Token) -> bool {
    token.nonce() == held.nonce() && held.attempt() <= token.attempt()
}

/// Returns the later of `seen` and `now`, in nanoseconds, because the lock's time never goes
/// backwards (R17).
pub(crate) fn latest(seen: u64, now: Instant) -> u64 {
    seen.max(now.as_nanos())
}
