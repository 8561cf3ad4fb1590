//! The code that all worlds share: virtual time, randomness, links to the nodes, and a session
//! driver.
//!
//! Each event is scheduled together with a number that identifies its owner. The number is the
//! index of a session, unless a world defines another meaning for its own events.

use std::collections::BTreeMap;

use redlatch_core::internal::recipes::job::Job;
use redlatch_core::{
    Command, CommandId, Event, Hints, Instant, NodeId, NodeList, Op, Reply, Session, Token, wire,
};
use redlatch_node::internal::{Cell, Readers};
use redlatch_node::{Nonce, Notified, Value};
use redlatch_simulator::internal::{Dice, Schedule};

pub(crate) const MS: u64 = 1_000_000;
pub(crate) const EPOCH_MS: u64 = 1_790_000_000_000;
/// The maximum number of events in a run. A run that exceeds it is stuck in a busy loop.
const MAX_EVENTS: usize = 1_000_000;

pub(crate) enum Due<E> {
    /// A command reaches its node.
    Command(Command),
    Input(Input),
    /// An event that is specific to one world.
    Own(E),
}

pub(crate) enum Input {
    Answer(CommandId, Reply, Hints),
    Notification(NodeId),
    Timeout,
}

impl Input {
    pub(crate) fn apply<E>(self, session: &mut Session<E>, list: &mut NodeList, now: Instant) {
        match self {
            Self::Answer(id, reply, hints) => session.handle_answer(now, list, id, reply, hints),
            Self::Notification(node) => session.handle_notification(now, node),
            Self::Timeout => session.handle_timeout(now),
        }
    }
}

pub(crate) enum Output {
    Command(Command),
    Event(Event),
}

/// The state of one resource on one node, with room for `R` readers and `W` waiters.
#[derive(Clone, Copy, Default)]
pub(crate) struct Node<const R: usize = 1, const W: usize = 64> {
    pub(crate) cell: Cell<W>,
    pub(crate) readers: Readers<R>,
}

/// The event loop of a world. Times are in ns.
pub(crate) struct Kernel<E> {
    pub(crate) dice: Dice,
    schedule: Schedule<(usize, Due<E>)>,
    seed: u64,
    events: usize,
    timers: BTreeMap<usize, u64>,
    /// Maps each nonce to the number of the session that has sent it.
    senders: BTreeMap<Nonce, usize>,
    /// The arrival time of the latest message on each connection, so that later messages do not
    /// overtake it. The key is the client, the node, and whether the message is a command.
    arrivals: BTreeMap<(usize, usize, bool), u64>,
}

impl<E> Kernel<E> {
    pub(crate) fn new(seed: u64) -> Self {
        let (schedule, timers, senders, arrivals) = Default::default();
        Self { dice: Dice::new(seed), schedule, seed, events: 0, timers, senders, arrivals }
    }

    pub(crate) const fn now(&self) -> u64 {
        self.schedule.now()
    }

    pub(crate) const fn instant(&self) -> Instant {
        Instant::from_nanos(self.now())
    }

    /// Returns the time of a correct wall clock, in ms.
    pub(crate) const fn wall(&self) -> u64 {
        EPOCH_MS + self.now() / MS
    }

    /// Advances time to the next event, and returns it. Skips a timer event if the timer has since
    /// been set to an earlier time.
    pub(crate) fn advance(&mut self) -> Option<(usize, Due<E>)> {
        loop {
            let (number, due) = self.schedule.advance()?;
            self.events += 1;
            assert!(self.events < MAX_EVENTS, "seed {}: a client spins", self.seed);
            if matches!(due, Due::Input(Input::Timeout)) {
                if self.timers.get(&number) != Some(&self.now()) {
                    continue;
                }
                self.timers.remove(&number);
            }
            return Some((number, due));
        }
    }

    pub(crate) fn at(&mut self, at: u64, number: usize, event: E) {
        self.schedule.add(at, (number, Due::Own(event)));
    }

    pub(crate) fn after(&mut self, delay: u64, number: usize, event: E) {
        self.at(self.now() + delay, number, event);
    }

    /// Returns the next output of a session, commands first. Sets the session's timer if no output
    /// is left.
    pub(crate) fn poll<F>(&mut self, number: usize, session: &mut Session<F>) -> Option<Output> {
        if let Some(command) = session.poll_command() {
            self.senders.insert(command.op.token().nonce(), number);
            return Some(Output::Command(command));
        }
        let event = session.poll_event();
        if event.is_none() {
            self.set_timer(number, session.poll_timeout());
        }
        event.map(Output::Event)
    }

    /// As [`poll`](Self::poll), for a session that may be a job's. Its queries are left to poll.
    pub(crate) fn poll_job<F>(&mut self, number: usize, job: &mut Job<F>) -> Option<Output> {
        if let Some(command) = job.poll_command() {
            self.senders.insert(command.op.token().nonce(), number);
            return Some(Output::Command(command));
        }
        let event = job.poll_event();
        if event.is_none() {
            self.set_timer(number, job.poll_timeout());
        }
        event.map(Output::Event)
    }

    /// Sets the timer with this number, unless it is already due earlier.
    pub(crate) fn set_timer(&mut self, number: usize, timeout: Option<Instant>) {
        let is_earlier = |at: &u64| self.timers.get(&number).is_none_or(|timer| at < timer);
        if let Some(at) = timeout.map(Instant::as_nanos).filter(is_earlier) {
            self.timers.insert(number, at.max(self.now()));
            self.schedule.add(at, (number, Due::Input(Input::Timeout)));
        }
    }

    /// Returns a one-way latency: half a round trip, ±30%.
    pub(crate) const fn delay(&mut self, round_trip: u64) -> u64 {
        self.dice.between(round_trip * 35 / 100, round_trip * 65 / 100)
    }

    /// Sends a message. If it has a `connection` (a client and a node), it does not overtake other
    /// messages on that connection.
    pub(crate) fn send(
        &mut self,
        connection: Option<(usize, NodeId)>,
        delay: u64,
        number: usize,
        message: Due<E>,
    ) {
        let mut at = self.now() + delay;
        if let Some((client, node)) = connection {
            let is_command = matches!(message, Due::Command(_));
            let latest = self.arrivals.entry((client, node.index(), is_command)).or_default();
            at = at.max(*latest);
            *latest = at;
        }
        self.schedule.add(at, (number, message));
    }

    /// Runs a command on a node. Returns the reply, and the sessions that the node notifies.
    pub(crate) fn execute<const R: usize, const W: usize>(
        &self,
        Node { cell, readers }: &mut Node<R, W>,
        wall: u64,
        id: CommandId,
        op: &Op,
    ) -> (Due<E>, Vec<usize>) {
        let (owner, mut notified) = (cell.owner(wall), Vec::new());
        let reply = readers.apply(cell, wall, op, &mut |nonce| {
            notified.push(self.senders[nonce]);
            Notified::Delivered
        });
        let mut hints = Hints::default();
        hints.standing = readers.standing(cell, wall, op);
        if let Op::Acquire { token, .. } | Op::Repair { token, .. } = *op {
            let is_rejected = matches!(reply, Reply::Rejected { .. });
            let owner = owner.filter(|owner| *owner != Token::READERS);
            let head = owner.and_then(|owner| owner.nonce().first_chunk().copied());
            hints.holder = head.filter(|_| is_rejected).map(u32::from_be_bytes);
            hints.node_millis = (is_rejected || owner.is_some()).then_some(wall);
            hints.may_have_had_token = owner == Some(token);
        }
        (Due::Input(Input::Answer(id, reply, hints)), notified)
    }
}

/// Returns the `Reply::Unknown` that a session gets for a command whose node is down.
pub(crate) fn no_reply<E>(id: CommandId) -> Due<E> {
    Due::Input(Input::Answer(id, Reply::Unknown, Hints::default()))
}

/// Converts a node's reply to a `wire::Value`, and passes it to `read`.
pub(crate) fn lend<T>(value: &Value, read: impl FnOnce(&wire::Value<'_>) -> T) -> T {
    let Value::Array(items) = value else { panic!("a script has answered {value:?}") };
    let items = items.iter().map(|item| match item {
        Value::Int(int) => wire::Value::Int(*int),
        Value::Bytes(bytes) => wire::Value::Bytes(bytes),
        Value::Nil | Value::Status(_) | Value::Array(_) | Value::Error(_) => wire::Value::Nil,
    });
    read(&wire::Value::Array(&items.collect::<Vec<_>>()))
}
