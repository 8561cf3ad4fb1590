//! Tests `Endpoint`, on byte streams to simulated nodes.

use std::borrow::Cow;
use std::time::Duration;

use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId};
use redlatch_core::internal::Waiting;
use redlatch_core::internal::names::{JOIN, TURN};
use redlatch_core::{Config, Event, Instant, Lease, Op, Reply, Standing, Token};
use redlatch_node::internal::{Cell, Command, Readers, correct_proposal, encode, resp};
use redlatch_node::{Nonce, Notify, Value, WallMillis, no_listener};
use redlatch_simulator::check::{Invariant, Invariants};
use redlatch_simulator::history::RequestKind;
use redlatch_simulator::internal::Campaign;
use redlatch_simulator::plan::{Plan, Profile};
use redlatch_simulator::sim::{Client, Environment, Input, Node, Outbox, Request, System};

use crate::{affordable, campaign};

#[test]
fn the_client_of_embedders_keeps_the_invariants_of_each_profile() {
    for profile in Profile::ALL {
        let report = campaign(profile, affordable(1_000)).run(&Embedded { shifts: false }, |_| {});
        assert_eq!(report.failures, [], "{profile}");
    }
}

/// With this seed, clocks are up to 80 days apart. Queue positions are timestamps, so one client is
/// always last, and starves. The protocol allows that, so the run must pass.
#[test]
fn clocks_that_are_days_apart_only_have_to_let_some_client_in() {
    let campaign = Campaign { first: 2_392_665_373_000_044, ..campaign(Profile::Synchronous, 1) };
    assert_eq!(campaign.run(&Embedded { shifts: false }, |_| {}).failures, []);
}

#[test]
fn an_answer_that_is_taken_for_that_of_another_command_is_found() {
    let checked = Invariants::NONE.with(Invariant::Witness);
    let campaign = Campaign { checked, ..campaign(Profile::Synchronous, 100) };
    assert_ne!(campaign.run(&Embedded { shifts: true }, |_| {}).failures, []);
}

struct Embedded {
    /// The planted bug: each acquire gets the reply to the previous acquire.
    shifts: bool,
}

impl System for Embedded {
    type Request = Sent;
    type Client = Driver;
    type Node = Server;

    fn client(&self, config: &Config) -> Driver {
        Driver {
            endpoints: Vec::new(),
            config: *config,
            shifts: self.shifts,
            previous: None,
            now: Instant::ZERO,
            nonces: Vec::new(),
            lock: None,
            lease: None,
            streams: Vec::new(),
            opened: 0,
            got_reply: false,
        }
    }

    fn node(&self) -> Server {
        Server::default()
    }

    fn environment(&self) -> Environment {
        Environment { has_connections: true, ..Environment::CORRECT }
    }

    fn adapt<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        let mut plan = plan.clone();
        (plan.shape.queues, plan.shape.fenced) = (true, true);
        plan.shape.network.duplicate_permille = 0;
        Cow::Owned(plan)
    }
}

/// A command on a connection, and the hints of the node that has run it.
#[derive(Clone, Copy, Debug)]
struct Sent {
    connection: u32,
    number: u32,
    op: Op,
    time: Option<WallMillis>,
    standing: Option<Standing>,
}

impl Sent {
    fn waiting(&self) -> Option<Waiting> {
        let Op::Release { position, .. } = self.op else { return None };
        position?.waiting()
    }

    fn answer(&self, reply: &Reply) -> Vec<u8> {
        let value = match self.standing {
            None => {
                encode(&self.op, reply, self.time.filter(|_| self.asked() == RequestKind::Acquire))
            }
            Some(Standing::Behind { ahead, remaining }) => {
                Value::ints([1, ahead.into(), remaining.map_or(-1, |it| it.as_millis() as i64)])
            }
            Some(other) => Value::ints([1, if other == Standing::Turn { TURN } else { JOIN }, -1]),
        };
        value.encode()
    }
}

impl Request for Sent {
    fn asked(&self) -> RequestKind {
        match self.op {
            Op::Acquire { .. } | Op::Repair { .. } => RequestKind::Acquire,
            Op::Seal { .. } => RequestKind::Seal,
            Op::Extend { .. } => RequestKind::Extend,
            Op::Peek { .. } => RequestKind::Connect,
            Op::Release { .. } | Op::Mark { .. } | Op::Replace { .. } => RequestKind::Release,
        }
    }

    fn token(&self) -> Token {
        self.op.token()
    }

    fn connection(&self) -> u32 {
        self.connection
    }

    fn with_correct_proposal(self, now: WallMillis) -> Self {
        Self { op: correct_proposal(now, self.op), time: Some(now), ..self }
    }

    fn is_poll(&self) -> bool {
        matches!(self.op, Op::Peek { .. }) || matches!(self.waiting(), Some(Waiting::Polls(_)))
    }

    fn is_repair(&self) -> bool {
        matches!(self.op, Op::Repair { .. })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Server(Cell);

impl Node for Server {
    type Request = Sent;

    fn apply(&mut self, now: WallMillis, sent: &Sent, notify: Notify<'_>) -> Reply {
        self.0.apply(now, &sent.op, notify)
    }

    fn add_hints(&self, now: WallMillis, sent: &mut Sent) {
        sent.standing = Readers::<0>::default().standing(&self.0, now, &sent.op);
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.0.owner(now)
    }

    fn fence(&self) -> u64 {
        self.0.fence
    }

    fn has_waiters(&self) -> bool {
        Node::has_waiters(&self.0)
    }

    fn drop_key(&mut self) {
        self.0.drop_key();
    }

    fn drop_all(&mut self) {
        self.0.drop_all();
    }
}

/// A simulated process. Each acquire takes an endpoint that has no other lock left.
///
/// After an outage, the cleanup of an earlier lock can hold the endpoint's only slot. The time that
/// a call is queued for a slot does not count towards its wait, but the checker would count it.
#[derive(Debug)]
struct Driver {
    endpoints: Vec<Endpoint>,
    config: Config,
    shifts: bool,
    previous: Option<Vec<u8>>,
    now: Instant,
    /// The nonces by which the simulator identifies the acquires.
    nonces: Vec<Nonce>,
    /// The lock that is being acquired, held or released, with the index of its endpoint.
    lock: Option<(usize, LockId)>,
    lease: Option<Lease>,
    streams: Vec<Stream>,
    opened: u32,
    got_reply: bool,
}

#[derive(Debug)]
struct Stream {
    endpoint: usize,
    id: ConnectionId,
    number: u32,
    sent: u32,
    answered: u32,
    /// The replies to `INFO` that are still to arrive. The simulator's network has no message for
    /// them, so they travel with the connection's first reply.
    info: Vec<u8>,
}

impl Driver {
    /// Returns the index of an endpoint without locks.
    fn free_endpoint(&mut self) -> usize {
        if let Some(index) = self.endpoints.iter().position(Endpoint::is_over) {
            return index;
        }

        let nodes: Vec<_> =
            (0..self.config.quorum().nodes().len()).map(|it| format!("n{it}:1")).collect();
        self.endpoints.push(Endpoint::new(&nodes).expect("addresses"));
        self.endpoints.len() - 1
    }

    fn set_max_idle(&mut self, index: usize, max_idle: Duration) {
        let endpoint = self.endpoints.remove(index);
        self.endpoints.insert(index, endpoint.with_max_idle(max_idle));
    }

    /// Gives `token` the simulator's nonce, whose first half the endpoint may overwrite.
    fn restore(&self, token: &mut Token) {
        let nonce = self.nonces.iter().rfind(|it| it[8..] == token.nonce()[8..]);
        *token = Token::new(*nonce.expect("a nonce of ours"), token.attempt());
    }

    fn act(&mut self, endpoint: usize, action: Action, out: &mut Outbox<Sent>) {
        match action {
            Action::Connect(id, _) => {
                self.opened += 1;
                self.streams.push(Stream {
                    endpoint,
                    id,
                    number: self.opened,
                    sent: 0,
                    answered: 0,
                    info: Vec::new(),
                });
            }
            Action::Send(id, bytes) => {
                let args = resp::arguments(&bytes).expect("a command");
                let mut op = match Command::parse(&args) {
                    Ok(Command::Op { op, .. }) => op,
                    Ok(Command::Info) => return self.run_info(id, &bytes),
                    other => panic!("{other:?}"),
                };
                self.restore(op.token_mut());
                let stream = self.streams.iter_mut().find(|it| it.id == id).expect("it is open");
                let (connection, number) = (stream.number, stream.sent);
                out.send(id.node(), Sent { connection, number, op, time: None, standing: None });
                stream.sent += 1;
            }
            Action::Close(id) => self.streams.retain(|it| it.id != id),
        }
    }

    /// Runs `INFO` on a server that never restarts. This simulator quarantines a restarted node.
    fn run_info(&mut self, id: ConnectionId, mut commands: &[u8]) {
        let stream = self.streams.iter_mut().find(|it| it.id == id).expect("it is open");
        let mut server = redlatch_node::Node::new(id.node() as u64 + 1);
        while let Some(frame) = resp::frame(&mut commands).expect("commands") {
            let args = resp::arguments(frame).expect("a command");
            assert_eq!(args[0], b"INFO");
            stream.info.extend(server.execute(0, &args, &mut no_listener).encode());
        }
    }

    /// Delivers `reply` on the connection of its command. Returns `None` if the reply is lost.
    fn answer(&mut self, sent: &Sent, reply: &Reply) -> Option<()> {
        let awaits = |it: &&mut Stream| it.number == sent.connection && it.answered <= sent.number;
        let stream = self.streams.iter_mut().find(awaits)?;
        let endpoint = &mut self.endpoints[stream.endpoint];
        if *reply == Reply::Unknown || stream.answered < sent.number {
            endpoint.handle_closed(self.now, stream.id, "reset");
            return None;
        }
        stream.answered += 1;
        let mut bytes = sent.answer(reply);
        if self.shifts && sent.asked() == RequestKind::Acquire {
            bytes = self.previous.replace(bytes.clone()).unwrap_or(bytes);
        }
        bytes.splice(..0, stream.info.drain(..));
        bytes.chunks(7).for_each(|piece| endpoint.handle_bytes(self.now, stream.id, piece));
        Some(())
    }

    /// Passes the endpoint's events on, and releases a lock that has failed or is lost.
    fn report(&mut self, endpoint: usize, out: &mut Outbox<Sent>) {
        while let Some((lock, mut event)) = self.endpoints[endpoint].poll_event() {
            if let Event::Granted(lease)
            | Event::Extended(lease)
            | Event::AtRisk { lease, .. }
            | Event::Lost { lease, .. } = &mut event
            {
                self.restore(&mut lease.token);
            }
            if let Event::Failed { .. } | Event::Lost { .. } | Event::Released(_) = event {
                self.endpoints[endpoint].release(self.now, lock);
                self.lock = None;
                // The simulator's deadlines for becoming idle do not allow for idle connections.
                self.set_max_idle(endpoint, Duration::ZERO);
            }
            out.tell(event);
        }
    }

    fn read_lease(&mut self) -> Option<Lease> {
        let (index, lock) = self.lock?;
        let endpoint = &mut self.endpoints[index];
        let remaining = endpoint.remaining(self.now, lock);
        let mut lease = endpoint.outcome(lock)?.ok().filter(|_| !remaining.is_zero())?;
        self.restore(&mut lease.token);
        Some(Lease { valid_until: self.now.saturating_add(remaining), ..lease })
    }
}

impl Client for Driver {
    type Request = Sent;

    fn input(&mut self, now: Instant, input: Input<Sent>, out: &mut Outbox<Sent>) {
        self.now = self.now.max(now);
        let now = self.now;
        match (input, self.lock) {
            (Input::Acquire { nonce, proposal, .. }, _) => {
                let wall = Duration::from_micros(proposal.map_or(0, |it| it.fence().get()));
                let index = self.free_endpoint();
                self.set_max_idle(index, Duration::from_secs(1));
                let lock = self.endpoints[index].acquire(now, "r", self.config, nonce, wall);
                self.lock = Some((index, lock.expect("a valid call")));
                self.nonces.push(nonce);
            }
            (Input::Extend, Some((index, lock))) => self.endpoints[index].extend(now, lock),
            (Input::Release, Some((index, lock))) => self.endpoints[index].release(now, lock),
            (Input::Reply { request, reply, .. }, _) => {
                self.got_reply = self.answer(&request, &reply).is_some()
            }
            _ => {}
        }

        self.endpoints.iter_mut().for_each(|it| it.handle_timeout(now));
        self.lease = self.read_lease();
        for index in 0..self.endpoints.len() {
            self.report(index, out);
            while let Some(action) = self.endpoints[index].poll_action() {
                self.act(index, action, out);
                // An action can replace a connection, and so fail the commands that were in flight.
                self.report(index, out);
            }
        }
    }

    fn wake_at(&self) -> Option<Instant> {
        self.endpoints.iter().filter_map(Endpoint::poll_timeout).min()
    }

    fn lease(&self) -> Option<Lease> {
        self.lock.and(self.lease)
    }

    fn is_idle(&self) -> bool {
        self.lock.is_none()
    }

    fn is_quiet(&self) -> bool {
        self.endpoints.iter().all(Endpoint::is_over)
    }

    fn got_reply(&self) -> bool {
        self.got_reply
    }
}
