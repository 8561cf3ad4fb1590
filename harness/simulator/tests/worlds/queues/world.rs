//! A driver for the clients of one lock, their nodes, and the invariants.

use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::internal::Waiting;
use redlatch_core::{
    Command, Config, Event, Instant, NodeId, NodeList, Op, Proposal, QueuePosition, Quorum, Retry,
    Session, Token, Ttl,
};
use redlatch_node::internal::correct_proposal;
use redlatch_node::{Key, no_listener};

use crate::kernel::{Due, EPOCH_MS, Input, Kernel, MS, Node, Output, no_reply};

const MAX_NODES: usize = 5;

#[derive(Clone, Copy)]
pub(crate) struct Scenario<'a> {
    pub(crate) groups: &'a [Group],
    pub(crate) nodes: usize,
    /// The round-trip time. Each message takes half of it, ±30%.
    pub(crate) round_trip_us: u64,
    /// Until this time, a client acquires again as soon as its call has failed or its release
    /// has ended.
    pub(crate) busy_ms: u64,
    pub(crate) fault: Option<Fault>,
    pub(crate) bug: Option<Bug>,
}

/// Clients that behave alike.
#[derive(Clone, Copy)]
pub(crate) struct Group {
    pub(crate) kind: Kind,
    pub(crate) clients: u64,
    pub(crate) is_reader: bool,
    pub(crate) is_fenced: bool,
    /// When the first client begins. Each further client begins `step_ms` later.
    pub(crate) start_ms: u64,
    pub(crate) step_ms: u64,
    pub(crate) wait_ms: u64,
    /// When the application cancels a call that still waits.
    pub(crate) cancel_ms: Option<u64>,
    /// Overrides the default delays between attempts.
    pub(crate) delay_ms: Option<u64>,
    pub(crate) hold_ms: u64,
    /// Whether each client crashes as soon as it is in the queues, without leaving them.
    pub(crate) dies: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    /// A poller that makes as many attempts as the edge driver, within that driver's request
    /// budget.
    Http,
    /// A poller without a request budget, as on a Redis Cluster.
    Poller,
    /// A listener, which subscribes when it first has to wait.
    Listener,
    /// A listener that the nodes treat as a poller.
    Unreachable,
    /// A listener whose driver sets the queue position itself, and calls `Session::acquire` instead
    /// of `acquire_on`.
    Placed,
}

/// A fault. Unless its description says otherwise, it affects the first node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    Down,
    /// The node becomes unresponsive after 300 ms.
    Hang,
    /// The node restarts without data after 300 ms, and so lacks the holder's key.
    Restart,
    /// The clocks of the nodes are 2 s apart.
    Skew,
    /// The wall clock of every second client is behind by this many ms.
    Behind(u64),
    /// Each message is delayed by up to this many ms, as on a busy machine, and may be reordered.
    Delay(u64),
    /// All messages may be reordered, and some are late.
    Reorder,
    /// For 3 s, the node has the key of a client with another list of nodes (R20).
    OtherList,
    /// No node queues a waiter, as for a user without the ACL permission `+zadd`.
    NoQueues,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    ListenersFirst,
    OrderByArrival,
    /// A waiter takes its queue position from its own wall clock.
    OrderByOwnClock,
    /// The driver never joins the queues.
    NoQueues,
    PlacesNeverLapse,
    /// The driver joins the queues once after each attempt, and never renews its position.
    NoRenewal,
    /// The driver does not send the release that ends a wait.
    NeverLeaves,
    /// Nodes forget the key before each acquire.
    AlwaysFree,
    /// Over HTTP, the driver allows half of the requests.
    HalfBudget,
    /// Over HTTP, the driver allows twice as many requests.
    DoubleBudget,
}

/// One acquire, the work under the lock, and the release. Times are in ns.
pub(crate) struct Call {
    pub(crate) client: usize,
    pub(crate) group: usize,
    pub(crate) began: u64,
    pub(crate) granted: Option<u64>,
    /// When the call released the lock, failed, or crashed.
    pub(crate) ended: Option<u64>,
    pub(crate) requests: u64,
    pub(crate) peeks: u64,
    session: Session,
    /// The latest release with which the call has joined each node's queue.
    joins: [Option<Op>; MAX_NODES],
    /// When the call had joined the queues of a majority of the nodes; `None` until then.
    queued: Option<u64>,
}

impl Call {
    fn is_waiting(&self) -> bool {
        self.granted.is_none() && self.ended.is_none()
    }
}

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) calls: Vec<Call>,
    /// The times from a release to the next grant.
    pub(crate) hand_overs: Vec<u64>,
    /// The number of grants made while another client held the lock. Two readers do not count.
    pub(crate) overlaps: u64,
    /// The number of grants that overtook a waiter which was already queued when the granted call
    /// began. A reader that overtakes another reader does not count.
    pub(crate) passes: u64,
    /// The number of keys and waiters that are left on the nodes after the last command.
    pub(crate) leftovers: u64,
}

impl Scenario<'_> {
    pub(crate) fn run(&self, seed: u64) -> Outcome {
        self.run_with_capacity::<32, 64>(seed)
    }

    /// Runs on nodes with room for `R` readers and `W` waiters. Larger nodes are slower.
    pub(crate) fn run_with_capacity<const R: usize, const W: usize>(&self, seed: u64) -> Outcome {
        let mut world = World::<R, W> {
            scenario: *self,
            quorum: Quorum::of(self.nodes).expect("1 to 5 nodes"),
            kernel: Kernel::new(seed),
            nodes: Default::default(),
            clients: Vec::new(),
            outcome: Outcome::default(),
            released: None,
            last_command: 0,
        };
        for (number, group) in self.groups.iter().enumerate() {
            for index in 0..group.clients {
                let at = (group.start_ms + index * group.step_ms) * MS
                    + world.kernel.dice.between(0, MS);
                world.kernel.at(at, world.clients.len(), Own::Begin);
                world.add_client(number);
            }
        }
        if self.fault == Some(Fault::OtherList) {
            let mut nonce = [0; 16];
            list(world.quorum, "other").mark(&mut nonce);
            let key = Key { token: Token::new(nonce, 1), expires_at: EPOCH_MS + 3_000 };
            world.nodes[0].cell.key = Some(key);
        }
        world.kernel.at(300 * MS, 0, Own::Fault);
        while let Some((number, due)) = world.kernel.advance() {
            world.handle(number, due);
        }
        world.end(seed)
    }
}

enum Own {
    /// A client acquires. The event's number identifies the client instead of a call.
    Begin,
    Fault,
    Subscribed,
    Cancel,
    Done,
}

struct Client {
    group: usize,
    list: NodeList,
    /// The first half of the client's nonces.
    id: [u8; 8],
    is_subscribed: bool,
}

struct World<'a, const R: usize, const W: usize> {
    scenario: Scenario<'a>,
    quorum: Quorum,
    kernel: Kernel<Own>,
    nodes: [Node<R, W>; MAX_NODES],
    clients: Vec<Client>,
    outcome: Outcome,
    /// When the lock was last released. `None` if it has been granted since.
    released: Option<u64>,
    last_command: u64,
}

impl<const R: usize, const W: usize> World<'_, R, W> {
    fn handle(&mut self, number: usize, due: Due<Own>) {
        match due {
            Due::Command(command) => self.run_command(number, command),
            Due::Input(it) => self.input(number, |session, list, now| it.apply(session, list, now)),
            Due::Own(Own::Begin) => self.acquire(number),
            Due::Own(Own::Fault) if self.scenario.fault == Some(Fault::Restart) => {
                self.nodes[0] = Node::default();
            }
            Due::Own(Own::Subscribed) => {
                self.clients[self.outcome.calls[number].client].is_subscribed = true;
                let nodes = self.quorum.nodes();
                self.input(number, |session, _, now| session.handle_listening(now, nodes));
            }
            Due::Own(Own::Cancel) if self.outcome.calls[number].is_waiting() => {
                self.input(number, |session, _, now| session.release(now).expect("it waits"));
            }
            Due::Own(Own::Fault | Own::Cancel) => {}
            Due::Own(Own::Done) => {
                self.released = Some(self.kernel.now());
                self.outcome.calls[number].ended = self.released;
                self.input(number, |session, _, now| session.release(now).expect("it is held"));
            }
        }
    }

    fn end(mut self, seed: u64) -> Outcome {
        for (number, call) in self.outcome.calls.iter().enumerate() {
            let is_over = call.ended.is_some() && call.session.is_over();
            assert!(is_over || self.is_dead(number), "seed {seed}: call {number} never ended");
        }
        for (index, Node { cell, .. }) in self.nodes.iter().enumerate() {
            let wall = self.wall(index, self.last_command);
            self.outcome.leftovers += cell.queue.len(wall) as u64;
            self.outcome.leftovers += u64::from(cell.owner(wall).is_some());
        }
        self.outcome
    }

    // The clients.

    fn add_client(&mut self, group: usize) {
        let list = list(self.quorum, "node");
        let mut id = self.kernel.dice.next().to_be_bytes();
        list.mark(&mut id);
        self.clients.push(Client { group, list, id, is_subscribed: false });
    }

    fn acquire(&mut self, client: usize) {
        let (began, number) = (self.kernel.now(), self.outcome.calls.len());
        let Client { group, id, is_subscribed, .. } = self.clients[client];
        let mut nonce = u128::from(self.kernel.dice.next()).to_be_bytes();
        nonce[..8].copy_from_slice(&id);
        self.outcome.calls.push(Call {
            group,
            began,
            granted: None,
            ended: None,
            requests: 0,
            peeks: 0,
            client,
            session: session(self.quorum, &self.scenario.groups[group], self.scenario.bug),
            joins: [None; MAX_NODES],
            queued: None,
        });
        let is_placed = self.group(number).kind == Kind::Placed;
        let unix_micros = (EPOCH_MS - self.behind_ms(client)) * 1_000 + began / 1_000;
        let is_fenced = self.group(number).is_fenced;
        let proposal = Proposal::from_unix_micros(unix_micros).ok().filter(|_| is_fenced);
        let joins_queues = self.scenario.bug != Some(Bug::NoQueues);
        self.input(number, |session, list, now| {
            let begun = if is_placed {
                let since = QueuePosition::since_millis(EPOCH_MS + began / MS);
                session.set_queue_position(Some(since));
                session.acquire(now, nonce, proposal)
            } else if joins_queues {
                session.acquire_on(now, list, nonce, proposal)
            } else {
                session.acquire(now, nonce, proposal)
            };
            begun.expect("a new session is idle");
        });
        if let Some(cancel_ms) = self.group(number).cancel_ms {
            self.kernel.at(began + cancel_ms * MS, number, Own::Cancel);
        }
        if matches!(self.group(number).kind, Kind::Listener | Kind::Unreachable) {
            let delay = if is_subscribed { 0 } else { 2_000 * self.scenario.round_trip_us };
            self.kernel.at(began + delay, number, Own::Subscribed);
        }
    }

    fn input(&mut self, number: usize, input: impl FnOnce(&mut Session, &mut NodeList, Instant)) {
        if self.is_dead(number) {
            return;
        }
        let call = &mut self.outcome.calls[number];
        input(&mut call.session, &mut self.clients[call.client].list, self.kernel.instant());
        while let Some(output) = self.kernel.poll(number, &mut self.outcome.calls[number].session) {
            match output {
                Output::Command(command) => self.request(number, command),
                Output::Event(Event::Granted(_)) => self.grant(number),
                Output::Event(Event::Failed { .. } | Event::Released(_)) => self.finish(number),
                Output::Event(Event::Lost { .. }) => panic!("the work is shorter than the ttl"),
                Output::Event(_) => {}
            }
        }
    }

    fn request(&mut self, number: usize, command: Command) {
        let (kind, call) = (self.group(number).kind, &mut self.outcome.calls[number]);
        let is_peek = matches!(command.op, Op::Peek { .. });
        call.requests += 1;
        call.peeks += u64::from(is_peek);
        let listens = kind == Kind::Listener && self.clients[call.client].is_subscribed;
        assert!(!(is_peek && (listens || kind == Kind::Placed)), "a listener peeks");
        self.send(number, command.id.node(), Due::Command(command));
    }

    fn grant(&mut self, number: usize) {
        let (now, group) = (self.kernel.now(), self.group(number));
        let began = self.outcome.calls[number].began;
        for other in &self.outcome.calls {
            let shares = group.is_reader && self.scenario.groups[other.group].is_reader;
            if other.ended.is_none() && !shares {
                // Allow 2 ms of slack, because queue positions are whole milliseconds.
                let was_first = other.queued.is_some_and(|queued| queued + 2 * MS < began);
                self.outcome.overlaps += u64::from(other.granted.is_some());
                self.outcome.passes += u64::from(other.granted.is_none() && was_first);
            }
        }
        self.outcome.hand_overs.extend(self.released.take().map(|released| now - released));
        self.outcome.calls[number].granted = Some(now);
        self.kernel.at(now + group.hold_ms * MS, number, Own::Done);
    }

    fn finish(&mut self, number: usize) {
        let (now, call) = (self.kernel.now(), &mut self.outcome.calls[number]);
        call.ended.get_or_insert(now);
        if now < self.scenario.busy_ms * MS {
            self.kernel.at(now, call.client, Own::Begin);
        }
    }

    fn group(&self, number: usize) -> Group {
        self.scenario.groups[self.outcome.calls[number].group]
    }

    fn behind_ms(&self, client: usize) -> u64 {
        match self.scenario.fault {
            Some(Fault::Behind(ms)) if client % 2 == 1 => ms,
            Some(_) | None => 0,
        }
    }

    fn is_dead(&self, number: usize) -> bool {
        self.group(number).dies && self.outcome.calls[number].queued.is_some()
    }

    // The network and the nodes.

    fn send(&mut self, number: usize, node: NodeId, due: Due<Own>) {
        let round_trip = self.scenario.round_trip_us * 1_000;
        let is_ordered = !matches!(self.scenario.fault, Some(Fault::Reorder | Fault::Delay(_)));
        let mut delay = self.kernel.delay(round_trip);
        if let Some(Fault::Delay(max_ms)) = self.scenario.fault {
            delay += self.kernel.dice.between(0, max_ms * MS);
        } else if !is_ordered && self.kernel.dice.chance(50) {
            delay += 2 * round_trip;
        }
        let connection = is_ordered.then_some((self.outcome.calls[number].client, node));
        self.kernel.send(connection, delay, number, due);
    }

    fn wall(&self, node: usize, now: u64) -> u64 {
        let skew = if self.scenario.fault == Some(Fault::Skew) { 2_000 * node as u64 } else { 0 };
        EPOCH_MS + now / MS + skew
    }

    fn run_command(&mut self, number: usize, Command { id, op, .. }: Command) {
        let (now, node, fault) = (self.kernel.now(), id.node(), self.scenario.fault);
        let is_down = node.index() == 0 && fault == Some(Fault::Down);
        if node.index() == 0 && fault == Some(Fault::Hang) && now > 300 * MS {
            return;
        }
        let wall = self.wall(node.index(), now);
        let op = self.as_run(number, node, wall, op);
        let Some(op) = op.filter(|_| !is_down) else {
            return self.send(number, node, no_reply(id));
        };
        self.plant_in_node(node, wall, &op);
        let (answer, notified) = self.kernel.execute(&mut self.nodes[node.index()], wall, id, &op);
        self.last_command = now;
        self.note_join(number, node, op);
        for waiter in notified {
            self.send(waiter, node, Due::Input(Input::Notification(node)));
        }
        self.send(number, node, answer);
    }

    /// Returns the operation as the node interprets it, or `None` if a planted bug drops it.
    fn as_run(&self, number: usize, node: NodeId, wall: u64, op: Op) -> Option<Op> {
        let (Scenario { fault, bug, .. }, call) = (self.scenario, &self.outcome.calls[number]);
        let at = |position: QueuePosition| {
            let listens = matches!(position.waiting(), Some(Waiting::Listens(_)));
            let since = position.as_millis();
            QueuePosition::since_millis(match bug {
                Some(Bug::ListenersFirst) if !listens => since + 3_600_000,
                Some(Bug::OrderByArrival) => wall,
                Some(Bug::OrderByOwnClock) => since.saturating_sub(self.behind_ms(call.client)),
                Some(_) | None => since,
            })
        };
        if let Op::Peek { token, position } = op {
            return Some(Op::Peek { token, position: at(position) });
        }

        let Op::Release { token, position } = op else { return Some(correct_proposal(wall, op)) };
        let is_renewal = call.joins[node.index()].is_some_and(|join| join.token() == token);
        let is_dropped = if is_join(&op) {
            bug == Some(Bug::NoRenewal) && is_renewal
        } else {
            bug == Some(Bug::NeverLeaves) && call.ended.is_some() && call.granted.is_none()
        };
        let position = position.and_then(|position| {
            let Some(waiting) = position.waiting() else { return Some(position) };
            let waiting = match (waiting, self.group(number).kind) {
                (Waiting::Listens(millis), Kind::Unreachable) => Waiting::Polls(millis),
                (_, _) => waiting,
            };
            (fault != Some(Fault::NoQueues)).then(|| at(position).of(waiting))
        });
        (!is_dropped).then_some(Op::Release { token, position })
    }

    fn plant_in_node(&mut self, node: NodeId, wall: u64, op: &Op) {
        if self.scenario.bug == Some(Bug::AlwaysFree) && matches!(op, Op::Acquire { .. }) {
            self.nodes[node.index()].cell.key = None;
        }
        if self.scenario.bug == Some(Bug::PlacesNeverLapse) {
            let Node { cell, readers } = &mut self.nodes[node.index()];
            let dead = self.outcome.calls.iter().filter(|it| self.scenario.groups[it.group].dies);
            for join in dead.filter_map(|call| call.joins[node.index()]) {
                readers.apply(cell, wall, &join, &mut no_listener);
            }
        }
    }

    fn note_join(&mut self, number: usize, node: NodeId, op: Op) {
        let (now, dies) = (self.kernel.now(), self.group(number).dies);
        let call = &mut self.outcome.calls[number];
        if is_join(&op) {
            call.joins[node.index()] = Some(op);
        }
        if call.queued.is_none() && call.joins.iter().flatten().count() >= self.quorum.majority() {
            call.queued = Some(now);
            call.ended = call.ended.or(dies.then_some(now));
        }
    }
}

fn list(quorum: Quorum, name: &str) -> NodeList {
    let addresses: Vec<_> = quorum.nodes().iter().map(|it| format!("{name}-{it:?}")).collect();
    NodeList::new(quorum, addresses.iter().map(String::as_bytes))
}

fn session(quorum: Quorum, group: &Group, bug: Option<Bug>) -> Session {
    let (wait, nodes) = (Duration::from_millis(group.wait_ms), quorum.nodes().len() as u32);
    let (mut retry, mut max_commands) = (Retry::within(wait), u32::MAX);
    if wait.is_zero() {
        retry = Retry::never();
    } else if group.kind == Kind::Http {
        // Spread the attempts evenly over the wait, as the edge driver does.
        let attempts = ((40 - nodes) / (2 * nodes)).max(wait.as_secs().div_ceil(5) as u32);
        let delay = wait / attempts;
        retry = retry.with_max_attempts(NonZeroU32::new(attempts).expect("at least one"));
        (retry, max_commands) =
            (retry.with_delays(delay, delay), 40.max((2 * attempts + 1) * nodes));
    } else if let Some(delay) = group.delay_ms.map(Duration::from_millis) {
        retry = retry.with_delays(delay, delay);
    }
    let config = Config::new(quorum, Ttl::from_millis(120_000).expect("a ttl"));
    let config = config.expect("a long ttl").with_retry(retry);
    let mut session = Session::new(if group.is_reader { config.shared() } else { config });
    if bug == Some(Bug::HalfBudget) {
        max_commands /= 2;
    } else if bug == Some(Bug::DoubleBudget) {
        max_commands = max_commands.saturating_mul(2);
    }
    session.set_max_commands(max_commands);
    session
}

fn waiting(op: &Op) -> Option<Waiting> {
    if let Op::Release { position, .. } = op { (*position)?.waiting() } else { None }
}

fn is_join(op: &Op) -> bool {
    matches!(op, Op::Release { position: Some(_), .. })
        && !matches!(waiting(op), Some(Waiting::Leaves))
}
