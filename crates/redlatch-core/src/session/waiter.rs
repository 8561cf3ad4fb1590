//! How a session waits in the queues of the nodes, as a listener or as a poller (R18).
//!
//! The [`Lock`] makes the attempts. A client joins and leaves a node's queue with a release
//! command, which the lock sends too. The waiter adds its waiting mode (listener or poller) to
//! those releases, and repeats them before its queue entry expires. In between it *peeks*: it
//! queries one node for its `Standing` in the queue.
//!
//! ```text
//!              rejected            `Behind`, after a pause
//!   attempt ─────────────▶ join ───────────────────────────▶ peek ──┐ `Behind`, after a pause
//!      ▲   (all nodes)      │ ▲  `Join`, or an entry expires  │ ▲───┘ (one node at a time)
//!      │                    │ └───────────────────────────────┤
//!      └────────────────────┴─────────────────────────────────┘ `Turn`
//! ```

use super::budget::Budget;
use super::pace::{Pace, SCARCE_PEEKS};
use crate::clock::NodeClock;
use crate::command::{Command, CommandId, Kind, Op};
use crate::lease::Proposal;
use crate::lock::{Lock, QueuedWait};
use crate::names::{PLACE_MS, RESERVATION_MS};
use crate::queue::{QueuePosition, Standing, Waiting};
use crate::quorum::{NodeId, NodeSet};
use crate::settings::UNMETERED_WAIT;
use crate::time::{Instant, nanos};

const MILLI: u64 = 1_000_000;
const PLACE_NANOS: u64 = PLACE_MS * MILLI;
/// How long before its expiry a queue entry is renewed, to allow for a late timer and a slow
/// network.
const RENEWAL_MARGIN_NANOS: u64 = 900 * MILLI;
/// How often the first waiter peeks while its budget is waived. A longer delay overloads a lock
/// that jobs of a second keep 80 % busy. A shorter one costs commands and gains little.
const FRONT_DELAY_NANOS: u64 = 100 * MILLI;

/// The queueing state of one acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Waiter {
    started: Instant,
    /// How long the call waited in the client before this acquire started.
    pub(crate) waited_nanos: u64,
    /// When the acquire started by the client's wall clock, in µs. It is taken from the proposed
    /// fence, so it is `None` for an acquire without a fence.
    started_micros: Option<u64>,
    /// Whether this waiter, rather than the driver, has set the lock's queue position.
    pub(crate) has_set_position: bool,
    /// Whether the queue position is final. It must be the same on all nodes, or each node could
    /// choose a different waiter.
    has_position: bool,
    /// Nodes whose notifications the driver receives.
    listening: NodeSet,
    /// When the latest releases that join the queues were sent; `None` while not queued.
    joined_at: Option<Instant>,
    /// The nodes that have reported a `Standing` since the waiter last joined the queues. A node
    /// does that only if it treats the waiter as a poller. `turn` has those that reported `Turn`.
    placed: NodeSet,
    turn: NodeSet,
    /// The nodes that may get the next peek. A node is removed when it is sent a peek, and added
    /// again when it replies.
    watched: NodeSet,
    /// Nodes that have replied to a peek with `Turn` or `Join`. Peeks go to other nodes if
    /// possible, because a node that lacks the holder's key would give these replies to every peek,
    /// although the lock is still held.
    suspect: NodeSet,
    /// The round-robin cursor: the next peek goes to the first eligible node from this index on.
    cursor: u8,
    peek_at: Instant,
    /// The node for a peek that is due, until `poll_peek` returns that peek.
    peek: Option<NodeId>,
    /// How many attempts a `Turn` has triggered since the queue last moved. `take_turn` uses this
    /// for its backoff.
    turns: u8,
    /// Whether `take_turn` has scheduled the next attempt. While this is set, further reports of
    /// the poller's status in the queue are ignored.
    has_turn: bool,
    /// Whether peeks have become scarce, so that the queue could stall or a turn pass unnoticed.
    pub(crate) was_rationed: bool,
    pace: Pace,
}

impl Waiter {
    /// Creates a waiter. If the driver has set a queue position on `lock`, the waiter assumes that
    /// the driver listens to all nodes, until `on_listening` says otherwise.
    pub(crate) fn new(
        now: Instant,
        lock: &Lock,
        nonce: &[u8; 16],
        proposal: Option<Proposal>,
    ) -> Self {
        let has_position = lock.queue_position().is_some();
        Self {
            started: now,
            waited_nanos: 0,
            started_micros: proposal.map(|proposal| proposal.fence().get()),
            has_set_position: false,
            has_position,
            listening: if has_position { lock.config().quorum().nodes() } else { NodeSet::EMPTY },
            joined_at: None,
            placed: NodeSet::EMPTY,
            turn: NodeSet::EMPTY,
            watched: NodeSet::EMPTY,
            suspect: NodeSet::EMPTY,
            // Start at a random node, so that pollers do not all query the same node.
            cursor: nonce[15] % lock.config().quorum().nodes().len() as u8,
            peek_at: Instant::MAX,
            peek: None,
            turns: 0,
            has_turn: false,
            was_rationed: false,
            pace: Pace::new(now, lock.config().is_shared()),
        }
    }

    /// Sets the lock's queue position on a rejection. Call this before the lock handles the
    /// rejection.
    ///
    /// The position is the time at which the wait began, according to the median of the nodes'
    /// clocks. The client computes the position because it must be the same on all nodes, and the
    /// waiter reaches each node at a different time.
    pub(crate) fn on_rejected(
        &mut self,
        now: Instant,
        lock: &mut Lock,
        id: &CommandId,
        clock: &NodeClock,
    ) {
        self.pace.round_trip_nanos = now.nanos_since(id.sent);
        if self.has_position || !lock.config().retry().can_wait() {
            return;
        }

        let started = clock.median(self.started.as_nanos() / 1_000, self.started_micros);
        let since = (started / 1_000).saturating_sub(self.waited_nanos / MILLI);
        self.has_set_position = true;
        lock.set_queue_position(Some(QueuePosition::since_millis(since)));
    }

    /// Rejoins the queues if the waiter changes from a poller to a listener, or back.
    pub(crate) fn on_listening(&mut self, lock: &mut Lock, budget: &mut Budget, nodes: NodeSet) {
        let quorum = lock.config().quorum();
        let listens = |nodes: NodeSet| nodes.len() >= quorum.majority();
        let was_listener = listens(self.listening);
        self.listening = nodes.intersection(quorum.nodes());

        let is_place_outdated = was_listener != listens(self.listening) && self.joined_at.is_some();
        if is_place_outdated && self.can_join(lock, budget) {
            self.join_again(lock, budget);
        }
    }

    /// Adds this client's waiting mode to a release from the lock. Also notes from the lock's
    /// commands when the waiter joins the queues, and when it stops waiting in them.
    pub(crate) fn describe(&mut self, command: &mut Command, lock: &mut Lock, budget: &mut Budget) {
        let CommandId { token, sent, node, .. } = command.id;
        match &mut command.op {
            Op::Release { position: Some(position), .. } => {
                if let Some(wait) = lock.queued_wait()
                    && self.joined_at.is_none()
                {
                    if !self.can_join(lock, budget) {
                        // Turn this release into one that does not join the queue. The budget has
                        // too few commands left to join it and to leave it again.
                        *position = position.of(Waiting::Leaves);
                        command.id.joins = false;
                        return;
                    }
                    self.on_join(sent, lock, &wait);
                }

                let millis = place_millis(lock.wait_deadline().nanos_since(sent));
                let listens = self.listening.contains(node);
                let waiting =
                    if listens { Waiting::Listens(millis) } else { Waiting::Polls(millis) };
                *position = position.of(waiting);
            }
            Op::Release { position, .. } => {
                if lock.queued_wait().is_none() && self.stop() {
                    budget.forget_releases();
                }
                // R19: mark this writer's release as `Leaves`. Without the mark, the node would
                // take an attempt number above 1 as a sign that the writer is still waiting,
                // because a session without a queue position gives no other sign. It would then
                // keep new readers out.
                if token.attempt() > 1 && !token.is_shared() {
                    *position = Some(QueuePosition::since_millis(0).of(Waiting::Leaves));
                }
            }
            Op::Acquire { .. } => {
                self.stop();
            }
            Op::Seal { .. }
            | Op::Extend { .. }
            | Op::Repair { .. }
            | Op::Peek { .. }
            | Op::Mark { .. }
            | Op::Replace { .. } => {}
        }
    }

    /// Handles the reply to a peek or a release. Call this after the lock has handled the reply.
    pub(crate) fn on_standing(
        &mut self,
        now: Instant,
        lock: &mut Lock,
        budget: &mut Budget,
        id: &CommandId,
        standing: Standing,
    ) {
        let Some(wait) = lock.queued_wait() else { return };
        // Ignore a reply to a command from before the latest join: it describes a queue entry that
        // may be gone.
        let is_stale = wait.token != id.token || self.joined_at.is_none_or(|at| id.sent < at);
        if is_stale || self.has_turn {
            return;
        }

        let is_peek = id.kind == Kind::Peek;
        let majority = lock.config().quorum().majority();
        self.watched.insert(id.node);
        self.placed.insert(id.node);
        if is_peek || self.placed.len() <= majority {
            // Of the replies to a join, use only the first majority as round-trip samples. A slow
            // node would otherwise lengthen the delays between peeks.
            self.pace.note_round_trip(now.nanos_since(id.sent));
        }
        if standing == Standing::Turn {
            self.turn.insert(id.node);
        }

        if !self.polls(lock) {
            return;
        }

        let is_alarm = matches!(standing, Standing::Turn | Standing::Join);
        if is_peek && is_alarm {
            self.suspect.insert(id.node);
        }

        match standing {
            Standing::Turn if is_peek && self.needs_confirmation(now, lock, budget) => {
                self.peek_at = now;
            }
            Standing::Turn if is_peek || self.turn.len() >= majority => {
                return self.take_turn(now, lock, budget);
            }
            Standing::Join if is_peek && self.can_join(lock, budget) => {
                return self.join_again(lock, budget);
            }
            // Only a minority has reported `Turn` so far, and other nodes may follow. Leave the
            // peek that is already scheduled as it is.
            Standing::Turn if self.peek_at < Instant::MAX => {}
            Standing::Turn | Standing::Join => {
                let others_reply_at = now.plus_nanos(self.pace.round_trip_nanos);
                self.plan_peek(others_reply_at, now, lock, budget, 0, None);
            }
            Standing::Behind { ahead, remaining } => {
                let is_reserved = remaining.is_some_and(|it| nanos(it) <= RESERVATION_MS * MILLI);
                if self.pace.observe(now, ahead, is_reserved) {
                    self.turns = 0;
                }
                self.plan_peek(id.sent, now, lock, budget, ahead, remaining.map(nanos));
            }
        }

        let will_peek = self.peek_at < Instant::MAX;
        let is_behind_others = self.placed.len() >= majority && self.turn.len() < majority;
        // Postpone the attempts that the retry policy has scheduled, because a peek also finds out
        // when the key is free. Keep them if the application relies on their timing (`is_counted`).
        let may_put_off = !lock.config().retry().is_counted() && (will_peek || has_end(lock));
        if is_behind_others && may_put_off {
            lock.set_retry_at(if will_peek { Instant::MAX } else { self.last_attempt_at(lock) });
        }
    }

    /// Renews the queue entry, peeks, or schedules a retry, whichever is due.
    pub(crate) fn advance(&mut self, now: Instant, lock: &mut Lock, budget: &mut Budget) {
        let Some(wait) = lock.queued_wait() else { return };
        if now >= self.renew_at(lock, budget, &wait) {
            return self.join_again(lock, budget);
        }
        if let Some(at) = self.after_reservation(lock, &wait)
            && at < wait.retry_at
        {
            return lock.set_retry_at(at);
        }

        if now < self.peek_at {
            return;
        }
        if let Some(node) = self.next_node()
            && self.peeks(now, lock, budget) != Some(0)
        {
            self.peek = Some(node);
            self.cursor = node.index() as u8 + 1;
            // Schedule the next peek now, at another node, in case this node does not reply.
            self.watched.remove(node);
            self.peek_at = now.plus_nanos(3 * self.pace.round_trip_nanos + 50 * MILLI);
        } else if self.can_join(lock, budget) {
            self.join_again(lock, budget);
        } else {
            self.peek_at = Instant::MAX;
            lock.set_retry_at(now);
        }
    }

    pub(crate) fn poll_peek(&mut self, now: Instant, lock: &Lock) -> Option<Command> {
        let node = self.peek.take()?;
        let token = lock.queued_wait()?.token;
        Some(Command {
            id: CommandId::new(token, now, 0, node, Kind::Peek),
            op: Op::Peek { token, position: lock.queue_position()? },
            deadline: now.plus_nanos(lock.config().node_timeout_nanos()),
        })
    }

    /// Returns `true` while the budget does not apply yet, because no platform counts the requests.
    pub(crate) fn is_unmetered(&self, now: Instant, lock: &Lock) -> bool {
        let waited = now.nanos_since(self.started).saturating_add(self.waited_nanos);
        lock.config().retry().is_unmetered() && waited < nanos(UNMETERED_WAIT)
    }

    /// Returns when to call [`advance`](Self::advance).
    pub(crate) fn timeout(&self, lock: &Lock, budget: &Budget) -> Option<Instant> {
        let at = self.peek_at.min(self.renew_at(lock, budget, &lock.queued_wait()?));
        if self.peek.is_some() { Some(Instant::ZERO) } else { (at < Instant::MAX).then_some(at) }
    }

    fn on_join(&mut self, now: Instant, lock: &mut Lock, wait: &QueuedWait) {
        if self.placed.is_empty() {
            self.pace.restart(now);
        }

        self.joined_at = Some(now);
        self.has_position = true;
        self.peek_at = Instant::MAX;
        self.placed = NodeSet::EMPTY;
        self.turn = NodeSet::EMPTY;
        self.watched = NodeSet::EMPTY;
        self.has_turn = false;

        // Postpone a poller's next attempt to two round trips from now or later. That gives the
        // nodes time to reply to the join with the poller's status in the queue.
        let replied_at = now.plus_nanos(2 * self.pace.round_trip_nanos);
        let awaits_standing = self.polls(lock) && !lock.config().retry().is_counted();
        if awaits_standing && replied_at < wait.wait_deadline {
            lock.set_retry_at(wait.retry_at.max(replied_at));
        }
    }

    fn join_again(&mut self, lock: &mut Lock, budget: &mut Budget) {
        if lock.queued_wait().is_some() {
            self.joined_at = None;
            self.peek_at = Instant::MAX;
            budget.forget_releases();
            lock.join_again();
        }
    }

    /// Clears the queue state. Returns `true` if the waiter was queued.
    fn stop(&mut self) -> bool {
        self.placed = NodeSet::EMPTY;
        self.watched = NodeSet::EMPTY;
        self.peek = None;
        self.peek_at = Instant::MAX;
        self.joined_at.take().is_some()
    }

    /// Schedules an attempt because the nodes have reported `Turn`.
    ///
    /// The first two attempts start immediately, and later ones back off exponentially. Backoff is
    /// needed because nodes keep reporting `Turn` if the attempts fail for another reason, such as
    /// a holder with a different node list (R20).
    fn take_turn(&mut self, now: Instant, lock: &mut Lock, budget: &Budget) {
        let nodes = lock.config().quorum().nodes().len();
        let rest = self.last_attempt_at(lock).nanos_since(now);

        // `even` is the delay that spreads the remaining attempts evenly over the rest of the wait.
        // A failed attempt costs two commands for each node. `even` is 0 if there is no budget, or
        // the attempts are not to be spread.
        let is_spread = has_end(lock) && !lock.config().retry().is_counted();
        let even = match budget.spare(nodes) {
            Some(_) if is_spread && budget.is_waived => {
                rest / u64::from(lock.attempts_left().max(1))
            }
            Some(spare) if is_spread => rest / (u64::from(spare) / (2 * nodes as u64) + 1),
            Some(_) | None => 0,
        };
        let backoff = (5 * MILLI) << self.turns.min(6);
        let delay = if self.turns < 2 { 0 } else { backoff.max(even).min(rest) };

        self.turns = self.turns.saturating_add(1);
        self.has_turn = true;
        self.peek_at = Instant::MAX;
        lock.set_retry_at(now.plus_nanos(delay));
    }

    /// Schedules the next peek, counting from when the previous command was `sent`.
    fn plan_peek(
        &mut self,
        sent: Instant,
        now: Instant,
        lock: &Lock,
        budget: &Budget,
        ahead: u32,
        free_in: Option<u64>,
    ) {
        let peeks = self.peeks(now, lock, budget);
        let last = self.last_attempt_at(lock);
        let waited = now.nanos_since(self.started);
        let rest = last.nanos_since(sent);

        let mut at = sent.plus_nanos(self.pace.delay_nanos(now, ahead, peeks, waited, rest));
        if budget.is_waived && ahead == 0 {
            // The lock is unused until the first waiter peeks, which slows down the whole queue.
            // Relax as the wait grows, because the holder is then likely to stay.
            at = at.min(sent.plus_nanos(FRONT_DELAY_NANOS.max(waited / 100)));
        }
        if let Some(free_in) = free_in
            && ahead == 0
        {
            // Peek when the key expires, because a crashed holder or waiter never releases it.
            at = at.min(sent.plus_nanos(free_in).plus_nanos(2 * MILLI));
        }

        let at = if sent < last { at.min(last) } else { at };
        self.peek_at = if peeks == Some(0) { Instant::MAX } else { at };
        self.was_rationed |= peeks.is_some_and(|peeks| peeks <= SCARCE_PEEKS);
    }

    /// Returns when a listener should retry, if its attempt was rejected because the key is
    /// reserved for another waiter. Returns `None` in any other case.
    ///
    /// The listener needs this timer because the reservation may expire unused. No release would
    /// follow, so no node would notify the listener.
    fn after_reservation(&self, lock: &Lock, wait: &QueuedWait) -> Option<Instant> {
        let free_in = nanos(wait.free_in?);
        // Jitter keeps the listeners from all retrying at the same time.
        let jitter = u64::from(wait.token.nonce()[14]) * MILLI;
        let is_needed = free_in <= RESERVATION_MS * MILLI && !self.polls(lock);
        let at = self.joined_at?.plus_nanos(free_in).plus_nanos(jitter);
        (is_needed && !lock.config().retry().is_counted()).then_some(at)
    }

    /// Returns `true` if the poller should peek at a second node before it acts on a `Turn`. It
    /// does so if it did not expect its turn yet, or if the budget may allow only one more attempt.
    fn needs_confirmation(&self, now: Instant, lock: &Lock, budget: &Budget) -> bool {
        let nodes = lock.config().quorum().nodes().len();
        let is_last = budget.spare(nodes).is_some_and(|spare| spare as usize <= 3 * nodes);
        let is_risky = is_last || !self.pace.is_near();
        let wants_second_node = is_risky && self.turn.len() < nodes.min(2);

        wants_second_node
            && self.peeks(now, lock, budget) != Some(0)
            && now < self.last_attempt_at(lock)
    }

    /// Returns the latest time at which a peek, an attempt and a seal still fit into the wait.
    fn last_attempt_at(&self, lock: &Lock) -> Instant {
        lock.wait_deadline().minus_nanos(4 * self.pace.round_trip_nanos + 10 * MILLI)
    }

    /// Returns `true` if this waiter has to poll, because fewer than a majority of the nodes would
    /// notify it.
    fn polls(&self, lock: &Lock) -> bool {
        self.listening.minus(self.placed).len() < lock.config().quorum().majority()
    }

    /// Picks the node to peek at, round-robin among `watched`. Nodes in `turn` or `suspect` are
    /// picked only if there is no other.
    fn next_node(&self) -> Option<NodeId> {
        let trusted = self.watched.minus(self.turn).minus(self.suspect);
        let nodes = if trusted.is_empty() { self.watched } else { trusted };
        nodes.minus(NodeSet::first(self.cursor.into())).iter().chain(nodes).next()
    }

    /// Returns how many more peeks the budget allows, or `None` if there is no limit. Commands are
    /// set aside for one attempt, and for renewing the queue entry until the wait ends.
    fn peeks(&self, now: Instant, lock: &Lock, budget: &Budget) -> Option<u32> {
        if budget.is_waived {
            return None;
        }

        let nodes = lock.config().quorum().nodes().len();
        if self.pace.is_imminent(now) {
            // Our turn is near, so also spend the commands that were set aside for renewing the
            // queue entry.
            return budget.spare(nodes);
        }

        let uncovered =
            lock.wait_deadline().nanos_since(self.joined_at.unwrap_or(now).plus_nanos(PLACE_NANOS));
        let renewals =
            uncovered.div_ceil(PLACE_NANOS - RENEWAL_MARGIN_NANOS).saturating_mul(nodes as u64);
        budget.spare(nodes).map(|spare| u64::from(spare).saturating_sub(renewals) as u32)
    }

    fn can_join(&self, lock: &Lock, budget: &Budget) -> bool {
        let nodes = lock.config().quorum().nodes().len();
        budget.spare(nodes).is_none_or(|spare| spare as usize >= nodes)
    }

    /// Returns when to rejoin so that the queue entry does not expire, or `Instant::MAX` if an
    /// attempt or the end of the wait comes first.
    fn renew_at(&self, lock: &Lock, budget: &Budget, wait: &QueuedWait) -> Instant {
        let Some(lapses_at) = self.joined_at.map(|at| at.plus_nanos(PLACE_NANOS)) else {
            return Instant::MAX;
        };

        let at = lapses_at.minus_nanos(RENEWAL_MARGIN_NANOS);
        let is_needed =
            lapses_at < wait.wait_deadline && at < wait.retry_at && self.can_join(lock, budget);
        if is_needed { at } else { Instant::MAX }
    }
}

/// Returns how long a node must keep the queue entry of a waiter that waits for `rest_nanos` more.
fn place_millis(rest_nanos: u64) -> u16 {
    let millis = (rest_nanos / MILLI + 1).min(PLACE_MS);

    // Never return exactly `RESERVATION_MS`. When `hand_over.lua` reserves the key for a poller, it
    // sets the poller's deadline to now + `RESERVATION_MS` with `ZADD XX CH`. That command returns
    // 0 if the entry is missing, but also if the deadline is unchanged. The deadline would be
    // unchanged if the poller had joined for `RESERVATION_MS` in the same millisecond. The script
    // would then remove the poller from the queue, and an earlier waiter could no longer take over
    // the reservation.
    let millis = if millis == RESERVATION_MS { millis + 1 } else { millis };
    millis as u16
}

/// Returns `true` if the wait has a deadline. A budget can only be spread over a finite wait, so
/// without a deadline the attempts keep the delays of the retry policy.
fn has_end(lock: &Lock) -> bool {
    lock.wait_deadline() < Instant::MAX
}
