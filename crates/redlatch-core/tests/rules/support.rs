//! A sans-IO harness: a `Lock`, a clock that the test advances, and all of the lock's output.
//!
//! After each input, the harness polls all of the lock's output, as a driver must. It then checks
//! these invariants:
//!
//! - The number of commands is bounded.
//! - The lock has no lease for a token whose release it has handed out.
//! - The lock's timeout is due while any output has not been polled.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::internal::Lock;
use redlatch_core::{
    Cause, Command, Config, Event, Fence, Instant, Lease, Loss, NodeId, NodeSet, Op, Proposal,
    Quorum, Reply, Retry, Tally, Token, Ttl, WrongPhase,
};

/// The ttl of [`config`], in ms.
pub(crate) const TTL: u64 = 1_000;
/// The ttl minus the drift margin of 1 % and 2 ms.
pub(crate) const VALIDITY: u64 = 988;
/// The time after which a key with that ttl has certainly expired.
pub(crate) const EXPIRY: u64 = 1_012;
/// The node timeout of [`config`]: a tenth of the ttl.
pub(crate) const NODE_TIMEOUT: u64 = 100;

pub(crate) const YES: Reply = Reply::Accepted { fence: None };
pub(crate) const NO: Reply = Reply::Rejected { remaining: None, fence: None };
pub(crate) const UNKNOWN: Reply = Reply::Unknown;

/// A lock on `nodes` nodes: one attempt, no renewal.
pub(crate) fn config(nodes: usize) -> Config {
    let quorum = Quorum::of(nodes).expect("1 to 16 nodes");
    let ttl = Ttl::from_millis(TTL).expect("a second");
    Config::new(quorum, ttl).expect("a second outlasts its drift")
}

pub(crate) const fn ms(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

pub(crate) const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// At most `count` attempts.
pub(crate) fn attempts(count: u32) -> Retry {
    Retry::attempts(NonZeroU32::new(count).expect("at least one"))
}

/// At most `count` attempts, with this delay in ms between two of them.
pub(crate) fn attempts_every(count: u32, delay: u64) -> Retry {
    attempts(count).with_delays(millis(delay), millis(delay))
}

pub(crate) fn node(index: usize) -> NodeId {
    NodeId::new(index).expect("at most 16 nodes")
}

pub(crate) fn set(nodes: impl IntoIterator<Item = usize>) -> NodeSet {
    nodes.into_iter().map(node).collect()
}

/// The token of the attempt with this number.
pub(crate) const fn token(attempt: u32) -> Token {
    Token::new(Rig::NONCE, attempt)
}

/// Pairs each of `nodes` with the same `reply`.
pub(crate) fn each(nodes: impl IntoIterator<Item = usize>, reply: Reply) -> Vec<(usize, Reply)> {
    nodes.into_iter().map(|node| (node, reply)).collect()
}

/// Accepted, with a fence number.
pub(crate) fn yes(fence: u64) -> Reply {
    Reply::Accepted { fence: Fence::new(fence) }
}

/// Returns a rejection that reports a remaining ttl of `remaining` ms.
pub(crate) fn no(remaining: u64) -> Reply {
    Reply::Rejected { remaining: Some(millis(remaining)), fence: None }
}

/// Quarantined for `remaining` ms.
pub(crate) fn quarantined(remaining: u64) -> Reply {
    Reply::Quarantined { remaining: millis(remaining) }
}

/// Returns the token that `command` releases, if it is a release.
pub(crate) fn released(command: &Command) -> Option<Token> {
    if let Op::Release { token, .. } = command.op { Some(token) } else { None }
}

/// The nodes that `commands` go to.
pub(crate) fn targets(commands: &[Command]) -> NodeSet {
    commands.iter().map(|command| command.id.node()).collect()
}

/// Nodes and their replies, in the order in which they arrive.
pub(crate) type Replies<'a> = &'a [(usize, Reply)];

/// A part of a test case, which passes calls, replies or timeouts to the lock.
pub(crate) type Step = fn(&mut Rig);

/// A lock under test. Clone it to try several continuations from the same state.
#[derive(Clone)]
pub(crate) struct Rig {
    pub(crate) lock: Lock,
    now: Instant,
    /// The largest `now` that the lock was given.
    latest: Instant,
    handed_out: Vec<Command>,
    /// How many of `handed_out` the test has inspected.
    seen: usize,
    events: VecDeque<Event>,
}

impl Rig {
    pub(crate) const NONCE: [u8; 16] = [0xA5; 16];

    /// An idle lock at 0 ms.
    pub(crate) fn new(config: Config) -> Self {
        Self::of(Lock::new(config), Instant::ZERO)
    }

    /// Wraps `lock`, and polls its pending output at `now`.
    pub(crate) fn of(lock: Lock, now: Instant) -> Self {
        let (handed_out, events) = (Vec::new(), VecDeque::new());
        let mut rig = Self { lock, now, latest: now, handed_out, seen: 0, events };
        rig.drain();
        rig
    }

    /// A lock that began to acquire, without a fence, at 0 ms.
    pub(crate) fn acquiring(config: Config) -> Self {
        let mut rig = Self::new(config);
        rig.acquire();
        rig
    }

    /// A lock that every node has granted, without a fence, at 0 ms.
    pub(crate) fn held(config: Config) -> Self {
        let mut rig = Self::acquiring(config);
        rig.answers(0..config.quorum().nodes().len(), YES);
        rig.granted();
        rig.commands();
        rig
    }

    /// A held lock that began an extension at this time, in ms.
    pub(crate) fn extending(config: Config, at: u64) -> Self {
        let mut rig = Self::held(config);
        rig.at(at).extend().expect("it is held");
        rig
    }

    /// Sets the clock to `millis`. The lock sees the new time only with its next input.
    pub(crate) fn at(&mut self, millis: u64) -> &mut Self {
        self.now = ms(millis);
        self
    }

    pub(crate) const fn now(&self) -> Instant {
        self.now
    }

    pub(crate) fn acquire(&mut self) {
        self.lock.acquire(self.now, Self::NONCE, None).expect("the lock is idle");
        self.drain();
    }

    pub(crate) fn acquire_fenced(&mut self, proposal_micros: u64) {
        let proposal = Proposal::from_unix_micros(proposal_micros).expect("not 0, not above 2^52");
        self.lock.acquire(self.now, Self::NONCE, Some(proposal)).expect("the lock is idle");
        self.drain();
    }

    pub(crate) fn extend(&mut self) -> Result<(), WrongPhase> {
        let result = self.lock.extend(self.now);
        self.drain();
        result
    }

    pub(crate) fn extend_for(&mut self, millis: u64) {
        let ttl = Ttl::from_millis(millis).expect("a ttl");
        self.lock.extend_for(self.now, ttl).expect("the lock is held");
        self.drain();
    }

    pub(crate) fn release(&mut self) -> Result<(), WrongPhase> {
        let result = self.lock.release(self.now);
        self.drain();
        result
    }

    /// Delivers a reply to `command`, which can be any earlier command.
    pub(crate) fn reply(&mut self, command: &Command, reply: Reply) {
        self.lock.handle_reply(self.now, command.id, reply);
        self.drain();
    }

    /// `node` replies to the command that it was last given.
    pub(crate) fn answer(&mut self, node: usize, reply: Reply) {
        let command = self.last_to(node);
        self.reply(&command, reply);
    }

    /// Each of `nodes` replies to the command that it was last given.
    pub(crate) fn answers(&mut self, nodes: impl IntoIterator<Item = usize>, reply: Reply) {
        for node in nodes {
            self.answer(node, reply);
        }
    }

    /// Node 0 gives the first of these replies, then node 1 the second, and so on.
    pub(crate) fn reply_in_order(&mut self, replies: &[Reply]) {
        for (node, reply) in replies.iter().enumerate() {
            self.answer(node, *reply);
        }
    }

    /// Delivers `replies` in order, and asserts that the lock's lease is unchanged and no event
    /// occurs before the last one.
    #[track_caller]
    pub(crate) fn decide(&mut self, replies: Replies<'_>) {
        let before = (None, self.lock.lease());
        for (count, &(node, reply)) in replies.iter().enumerate() {
            assert_eq!((self.event(), self.lock.lease()), before, "{count} of {replies:?}");
            self.answer(node, reply);
        }
    }

    /// Each of `nodes` notifies this waiter that the key is reserved for it.
    pub(crate) fn notify(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for index in nodes {
            self.lock.handle_notification(self.now, node(index));
            self.drain();
        }
    }

    /// Tells the lock that the driver receives notifications from these nodes from now on.
    pub(crate) fn listen_to(&mut self, nodes: impl IntoIterator<Item = usize>) {
        self.lock.handle_listening(self.now, nodes.into_iter().map(node).collect());
        self.drain();
    }

    /// Moves the clock and reports the timeout.
    pub(crate) fn timeout_at(&mut self, millis: u64) {
        self.at(millis).tick();
    }

    /// Advances the clock to the lock's next timeout, and handles that timeout.
    pub(crate) fn sleep(&mut self) -> Instant {
        self.now = self.lock.poll_timeout().expect("nothing is going to happen").max(self.now);
        self.tick();
        self.now
    }

    fn tick(&mut self) {
        self.lock.handle_timeout(self.now);
        self.drain();
    }

    /// Returns the commands that the lock has produced since the last call.
    pub(crate) fn commands(&mut self) -> Vec<Command> {
        let commands = self.handed_out[self.seen..].to_vec();
        self.seen = self.handed_out.len();
        commands
    }

    /// Asserts that the new commands are one release of this attempt for each of `nodes`.
    #[track_caller]
    pub(crate) fn assert_releases(&mut self, attempt: u32, nodes: impl IntoIterator<Item = usize>) {
        let (commands, nodes) = (self.commands(), set(nodes));
        assert_eq!((targets(&commands), commands.len()), (nodes, nodes.len()), "{commands:?}");
        assert!(commands.iter().all(|command| released(command) == Some(token(attempt))));
    }

    /// The command that `node` was last given.
    pub(crate) fn last_to(&self, node: usize) -> Command {
        let last = self.handed_out.iter().rfind(|command| command.id.node().index() == node);
        *last.expect("the node was given a command")
    }

    /// The acquire command that `node` was last given.
    pub(crate) fn last_acquire(&self, node: usize) -> Command {
        let is_it = |command: &&Command| {
            command.id.node().index() == node && matches!(command.op, Op::Acquire { .. })
        };
        *self.handed_out.iter().rfind(is_it).expect("the node was asked for the lock")
    }

    /// Returns the next event for the application.
    pub(crate) fn event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Takes the next event, which must be `Granted`, `Extended` or `AtRisk`, and returns its
    /// lease.
    pub(crate) fn next_lease(&mut self) -> Lease {
        match self.event() {
            Some(Event::Granted(lease) | Event::Extended(lease) | Event::AtRisk { lease, .. }) => {
                lease
            }
            other => panic!("no lease was told, but {other:?}"),
        }
    }

    // Each of these methods takes the next event, which must be of that kind.

    #[track_caller]
    pub(crate) fn granted(&mut self) -> Lease {
        let event = self.event();
        let Some(Event::Granted(lease)) = event else { panic!("{event:?}") };
        lease
    }

    #[track_caller]
    pub(crate) fn retrying(&mut self) -> (Instant, Cause) {
        let event = self.event();
        let Some(Event::Retrying { at, cause, .. }) = event else { panic!("{event:?}") };
        (at, cause)
    }

    #[track_caller]
    pub(crate) fn failed(&mut self) -> (Cause, Tally) {
        let event = self.event();
        let Some(Event::Failed { cause, tally }) = event else { panic!("{event:?}") };
        (cause, tally)
    }

    #[track_caller]
    pub(crate) fn lost(&mut self) -> (Lease, Loss) {
        let event = self.event();
        let Some(Event::Lost { lease, loss }) = event else { panic!("{event:?}") };
        (lease, loss)
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.lock.is_valid(self.now)
    }

    fn drain(&mut self) {
        let before = self.handed_out.len();
        self.latest = self.latest.max(self.now);
        loop {
            let due = self.lock.poll_timeout();
            let Some(command) = self.lock.poll_command() else { break };
            assert_eq!(due, Some(self.latest), "a command waits, and a driver would sleep");
            // R12: a token whose release is handed out no longer has a lease.
            let believed = self.lock.lease().map(|lease| lease.token);
            assert!(believed.is_none() || released(&command) != believed);
            // R7: command ids are unique, so each reply can be correlated with its command.
            assert!(self.handed_out.iter().all(|earlier| earlier.id != command.id));
            self.handed_out.push(command);
            // One input causes at most two commands per node, and one late release.
            assert!(self.handed_out.len() - before <= 33, "a node is asked again and again");
        }
        let due = self.lock.poll_timeout();
        if let Some(event) = self.lock.poll_event() {
            assert_eq!(due, Some(self.latest), "an event waits, and a driver would sleep");
            self.events.push_back(event);
        }
        assert_eq!(self.lock.poll_command(), None, "polling twice yields a command");
        assert_eq!(self.lock.poll_event(), None, "polling twice yields an event");
    }
}
