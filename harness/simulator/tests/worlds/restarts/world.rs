//! Nodes that restart, their connections, and a driver with the duties that `Session` lists.
//!
//! `blips`, `reboots` and `semaphore` run on this rig too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::job::{Job, Query, QueryKind};
use redlatch_core::internal::restarts::Reconnects;
use redlatch_core::internal::wire::MARKER;
use redlatch_core::wire::{self, Answer, Dialect, Form, Keys, Wire};
use redlatch_core::{
    Command, Event, Execution, Hints, Instant, NodeId, NodeList, Op, Proposal, Quorum, Reply,
    ServerStart, Token,
};
use redlatch_node::internal::Command::DeclareFresh;
use redlatch_node::{Key, Node, Nonce, Notified, Value, no_listener};

use super::plan::{Bug, Crash, NAME, Plan, SECOND};
use crate::kernel::{Due, EPOCH_MS, Input, Kernel, MS, Output, lend};

/// The promised grace. The world states it itself, so that a shorter one fails.
pub(crate) const GRACE: u64 = 6 * SECOND;
/// A new client counts the grace from the server's start. If loading takes longer than this, too
/// little of the grace is left for a holder to renew and stop.
const MAX_UNSEEN_LOADING: u64 = 200 * MS;

/// A session whose errors can be converted to a real driver's errors.
pub(crate) type Session = redlatch_core::Session<&'static str>;

pub(crate) struct World<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) quorum: Quorum,
    pub(crate) kernel: Kernel<Own>,
    pub(crate) locks: Vec<Lock>,
    /// The result of each query: `None` while it is pending, and `Some(None)` if it has failed.
    pub(crate) queries: Vec<Option<Option<Value>>>,
    pub(crate) drivers: Vec<Driver>,
    pub(crate) servers: Vec<Server>,
    /// The commands of locks that the nodes have run, in order.
    pub(crate) executed: Vec<Executed>,
    /// The lock, the node and the kind of each pending query of a job.
    of_jobs: BTreeMap<usize, (usize, NodeId, QueryKind)>,
    snapshots: Vec<Node>,
    connections: usize,
    starts: u64,
}

/// One session, and what has become of it.
pub(crate) struct Lock {
    pub(crate) client: usize,
    pub(crate) name: String,
    pub(crate) session: Job<&'static str>,
    /// The session's commands, and when it has handed each out.
    pub(crate) commands: Vec<(u64, Command)>,
    pub(crate) token: Option<Token>,
    pub(crate) granted: Option<Token>,
    /// The latest event.
    pub(crate) event: Option<Event>,
    /// Whether the client could know of each recent restart at the latest vote on an attempt.
    pub(crate) is_warned: bool,
    /// When the latest extension was sent, and the latest that has succeeded.
    extending_from: u64,
    pub(crate) extended_from: u64,
    /// The latest end that the lease has ever had.
    pub(crate) promised_until: u64,
    /// When the first release after the grant was sent.
    pub(crate) released_at: Option<u64>,
}

pub(crate) struct Executed {
    pub(crate) at: u64,
    pub(crate) lock: usize,
    pub(crate) node: usize,
    pub(crate) op: Op,
    pub(crate) reply: Reply,
    /// Whether the lock's key existed before or after the command.
    pub(crate) saw_key: bool,
}

/// An event of this world. Its number identifies a client, unless it names a crash.
pub(crate) enum Own {
    Wake,
    Request(Request),
    /// `reply` is `None` if the connection is closed.
    Reply {
        node: usize,
        connection: usize,
        reply: Option<(Sender, Value)>,
    },
    Reconnect(usize),
    /// The query with this index times out.
    TimeOut(usize),
    Save(usize),
    Crash(usize),
    Start(usize),
}

pub(crate) struct Request {
    node: usize,
    connection: usize,
    sender: Sender,
    sent_at: u64,
    args: Vec<Vec<u8>>,
}

pub(crate) struct Server {
    pub(crate) data: Node,
    is_down: bool,
    /// The crash from which the running process has started.
    crash: Option<Crash>,
    /// The client and the number of each open connection.
    connections: BTreeSet<(usize, usize)>,
}

pub(crate) struct Driver {
    pub(crate) list: NodeList,
    /// The number of commands that it has sent, other than `INFO`.
    pub(crate) requests: u64,
    peers: Vec<Peer>,
}

/// A client's side of one node.
#[derive(Default)]
struct Peer {
    /// The number of the open connection, and the senders of its commands in flight.
    connection: Option<(usize, VecDeque<Sender>)>,
    connected_at: u64,
    reconnects: Reconnects,
    /// The `run_id` of the latest server, and what its `INFO` has shown.
    seen: Option<(String, Evidence)>,
    start: Option<ServerStart>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Sender {
    Info,
    Lock(usize, Command),
    Query(usize),
}

/// What a client can know about a server's past. The world works this out from its own facts, and
/// not from the code under test.
#[derive(Clone, Copy, PartialEq)]
enum Evidence {
    NeverRestarted,
    /// The client knows of the restart in time, or the holders have had their grace.
    Enough,
    /// Only a server that has never restarted tells this one from a new set-up.
    NeedsOlderServer,
    TooLate,
}

impl<'a> World<'a> {
    pub(crate) fn new(plan: &'a Plan) -> Self {
        let quorum = Quorum::of(plan.nodes).expect("1 to 16 nodes");
        let server = |index: usize| {
            let mut data = Node::new(index as u64 + 1);
            if plan.dialect != Dialect::SCRIPTS {
                data.run(EPOCH_MS, &DeclareFresh { marker: MARKER }, &mut no_listener);
            }
            if index >= quorum.majority() && plan.leftover_until > 0 {
                let expires_at = EPOCH_MS + plan.leftover_until / MS;
                let key = Key { token: Token::new([0; 16], 1), expires_at };
                data.set_key(NAME.as_bytes(), Some(key));
            }
            Server { data, is_down: false, crash: None, connections: BTreeSet::new() }
        };
        let driver = |_| Driver {
            list: list(quorum),
            requests: 0,
            peers: (0..plan.nodes).map(|_| Peer::default()).collect(),
        };

        let mut kernel = Kernel::new(plan.seed);
        for (index, crash) in plan.crashes.iter().enumerate() {
            if let Some(at) = crash.saved_at {
                kernel.at(at, 0, Own::Save(index));
            }
            kernel.at(crash.at, 0, Own::Crash(index));
            kernel.at(crash.back_at, 0, Own::Start(index));
        }
        Self {
            plan,
            quorum,
            kernel,
            locks: Vec::new(),
            queries: Vec::new(),
            drivers: plan.clients.iter().map(driver).collect(),
            servers: (0..plan.nodes).map(server).collect(),
            snapshots: vec![Node::new(1); plan.crashes.len()],
            executed: Vec::new(),
            of_jobs: BTreeMap::new(),
            connections: 0,
            starts: 0,
        }
    }

    /// Handles the next event, and returns the client whose calls may be able to go on.
    pub(crate) fn advance(&mut self) -> Option<usize> {
        let (number, due) = self.kernel.advance()?;
        let event = match due {
            Due::Own(event) => event,
            Due::Input(input) => {
                self.input(number, |job, list, now| match input {
                    Input::Timeout => job.handle_timeout(now),
                    Input::Answer(..) | Input::Notification(_) => input.apply(job, list, now),
                });
                return Some(self.locks[number].client);
            }
            Due::Command(_) => unreachable!("commands travel as requests"),
        };

        match event {
            Own::Wake => {}
            Own::TimeOut(query) => self.end_query(query, None),
            Own::Request(request) => self.serve(number, &request),
            Own::Reply { node, connection, reply } => self.receive(number, node, connection, reply),
            Own::Reconnect(node) if self.is_watched(number, node) => self.connect(number, node),
            Own::Reconnect(_) => {}
            Own::Save(index) => {
                self.snapshots[index] = self.servers[self.plan.crashes[index].node].data.clone();
            }
            Own::Crash(index) => self.crash(self.plan.crashes[index].node),
            Own::Start(index) => {
                self.start(self.plan.crashes[index], self.snapshots[index].clone())
            }
        }
        Some(number)
    }

    /// Handles all events up to `at`.
    pub(crate) fn run_until(&mut self, at: u64) {
        self.kernel.at(at, 0, Own::Wake);
        while self.kernel.now() < at {
            self.advance();
        }
    }

    // The nodes and the network.

    /// Returns `true` if a majority has `token` in the key `name`.
    pub(crate) fn is_on_majority(&self, name: &str, token: Token) -> bool {
        let key = |node: usize| self.servers[node].data.key(self.wall(node), name.as_bytes());
        let keys = (0..self.plan.nodes).filter_map(key);
        keys.filter(|key| key.token == token).count() >= self.quorum.majority()
    }

    /// Returns `true` if a node that has never restarted has the lock's `token`.
    pub(crate) fn has_promised_key(&self, lock: usize, token: Token) -> bool {
        let name = self.locks[lock].name.as_bytes();
        let steady =
            self.servers.iter().enumerate().filter(|(_, it)| !it.is_down && it.crash.is_none());
        let mut keys = steady.filter_map(|(node, it)| it.data.key(self.wall(node), name));
        keys.any(|key| key.token == token)
    }

    pub(crate) fn has_key(&self, node: usize, name: &str) -> bool {
        self.servers[node].data.key(self.wall(node), name.as_bytes()).is_some()
    }

    fn wall(&self, node: usize) -> u64 {
        let is_behind =
            self.plan.bug == Some(Bug::ClockResets) && self.servers[node].crash.is_some();
        self.kernel.wall() - if is_behind { 60_000 } else { 0 }
    }

    pub(crate) fn crash(&mut self, node: usize) {
        self.servers[node].is_down = true;
        for (client, connection) in std::mem::take(&mut self.servers[node].connections) {
            self.transmit(client, node, connection, Own::Reply { node, connection, reply: None });
        }
    }

    /// Starts the node of `crash` again, with this `data`.
    pub(crate) fn start(&mut self, crash: Crash, mut data: Node) {
        self.servers[crash.node].crash = Some(crash);

        self.starts += 1;
        let run_id = 100 + self.starts;
        data.restart_at(self.wall(crash.node), run_id, Duration::from_nanos(crash.loading));
        self.servers[crash.node].data = data;
        self.servers[crash.node].is_down = false;
    }

    /// Runs a request unless its link or its connection fails, and sends the reply.
    fn serve(&mut self, client: usize, request: &Request) {
        let Request { node, connection, sender, sent_at, .. } = *request;
        let (plan, server) = (&self.plan.clients[client], &mut self.servers[node]);
        if (sender == Sender::Info || plan.is_http) && !server.is_down {
            server.connections.insert((client, connection));
        }
        let is_open = server.connections.contains(&(client, connection));

        let link = &plan.links[node];
        let is_repair = matches!(sender, Sender::Lock(_, Command { op: Op::Repair { .. }, .. }));
        let is_refused =
            link.refusal.contains(&sent_at) || is_repair && self.has(Bug::DropsRepairs);
        let value = is_open.then(|| match sender {
            _ if is_refused => Value::Error("LOADING".to_owned()),
            Sender::Lock(lock, command) => self.run_command(node, lock, command.op, &request.args),
            Sender::Info | Sender::Query(_) => self.execute(node, &request.args),
        });

        let reply = value.filter(|_| link.resets_at != Some(sent_at)).map(|it| (sender, it));
        if link.dies_at != Some(sent_at) {
            self.transmit(client, node, connection, Own::Reply { node, connection, reply });
        }
    }

    /// Runs a command of a lock, and adds it to `executed`.
    fn run_command(&mut self, node: usize, lock: usize, op: Op, args: &[Vec<u8>]) -> Value {
        let (dialect, name) = (self.plan.dialect, self.locks[lock].name.clone());
        if self.has(Bug::AlwaysFree) {
            self.servers[node].data.set_key(name.as_bytes(), None);
        }
        // A node removes the reservations only if one command both releases and joins the queue.
        if self.has(Bug::KeepsReservations)
            && let Op::Release { token, position: Some(_) } = op
        {
            self.execute(node, &encode_in(dialect, &name, &Op::Release { token, position: None }));
        }

        let had_key = self.has_key(node, &name);
        let value = self.execute(node, args);
        if !matches!(value, Value::Error(_)) {
            let (at, (reply, _)) = (self.kernel.now(), decode(dialect, &op, &value));
            let saw_key = had_key || self.has_key(node, &name);
            self.executed.push(Executed { at, lock, node, op, reply, saw_key });
        }
        value
    }

    fn execute(&mut self, node: usize, args: &[Vec<u8>]) -> Value {
        let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
        let (wall, mut notified) = (self.wall(node), Vec::new());
        let value = self.servers[node].data.execute(wall, &args, &mut |nonce| {
            let has_nonce = |lock: &Lock| lock.token.is_some_and(|it| it.nonce() == *nonce);
            notified.extend(self.locks.iter().rposition(has_nonce));
            Notified::Delivered
        });

        for lock in notified {
            let delay = self.delay(self.locks[lock].client, node);
            self.kernel.send(None, delay, lock, Due::Input(Input::Notification(id(node))));
        }
        value
    }

    fn transmit(&mut self, client: usize, node: usize, connection: usize, message: Own) {
        // Each direction of a connection keeps its own order.
        let direction = 2 * connection + usize::from(matches!(message, Own::Request(_)));
        let order = (!self.plan.clients[client].is_http).then_some((direction, id(node)));
        let delay = self.delay(client, node);
        self.kernel.send(order, delay, client, Due::Own(message));
    }

    fn delay(&mut self, client: usize, node: usize) -> u64 {
        let (now, link) = (self.kernel.now(), &self.plan.clients[client].links[node]);
        let one_way =
            if self.plan.has_jitter { self.kernel.delay(2 * link.one_way) } else { link.one_way };
        one_way + if link.stall.contains(&now) { link.stall.end - now } else { 0 }
    }

    // The driver.

    pub(crate) fn add(
        &mut self,
        client: usize,
        name: &str,
        session: impl Into<Job<&'static str>>,
    ) -> usize {
        self.locks.push(Lock {
            client,
            name: name.to_owned(),
            session: session.into(),
            commands: Vec::new(),
            token: None,
            granted: None,
            event: None,
            is_warned: false,
            extending_from: 0,
            extended_from: 0,
            promised_until: 0,
            released_at: None,
        });
        self.locks.len() - 1
    }

    /// Starts to acquire the lock `name` in a new `session`, and returns its index in `locks`.
    pub(crate) fn acquire(
        &mut self,
        client: usize,
        name: &str,
        session: impl Into<Job<&'static str>>,
        nonce: Nonce,
        is_fenced: bool,
    ) -> usize {
        let proposal = Proposal::from_unix_micros(EPOCH_MS * 1_000 + self.kernel.now() / 1_000);
        let proposal = proposal.ok().filter(|_| is_fenced);
        let (lock, listens) = (self.add(client, name, session), self.plan.clients[client].listens);
        self.input(lock, |session, list, now| {
            session.acquire_on(now, list, nonce, proposal).expect("it is idle");
            if listens {
                let nodes = session.config().quorum().nodes();
                session.handle_listening(now, nodes);
            }
        });
        lock
    }

    pub(crate) fn input(
        &mut self,
        index: usize,
        input: impl FnOnce(&mut Job<&'static str>, &mut NodeList, Instant),
    ) {
        let Lock { client, ref mut session, .. } = self.locks[index];
        input(session, &mut self.drivers[client].list, self.kernel.instant());

        while let Some(output) = self.kernel.poll_job(index, &mut self.locks[index].session) {
            let lock = &mut self.locks[index];
            match output {
                Output::Command(command) => {
                    lock.token = Some(command.op.token());
                    if let Op::Extend { .. } = command.op {
                        lock.extending_from = self.kernel.now();
                    }
                    if matches!(command.op, Op::Release { token, .. } if Some(token) == lock.granted)
                    {
                        lock.released_at.get_or_insert(self.kernel.now());
                    }
                    lock.commands.push((self.kernel.now(), command));
                    self.send_command(index, command);
                }
                Output::Event(event) => {
                    if let Event::Extended(_) = event {
                        lock.extended_from = lock.extending_from;
                    }
                    if let Event::Granted(lease) | Event::Extended(lease) = event {
                        lock.granted = Some(lease.token);
                        lock.promised_until = lock.promised_until.max(lease.valid_until.as_nanos());
                    }
                    lock.event = Some(event);
                }
            }
        }

        while let Some(Query { nodes, timeout, kind }) = self.locks[index].session.poll_query() {
            let name = self.locks[index].name.clone();
            let args = if let QueryKind::Mark { op, .. } = kind {
                encode(&name, &op)
            } else {
                look(&name)
            };
            for node in nodes {
                let query = self.query(client, node.index(), args.clone());
                self.of_jobs.insert(query, (index, node, kind));
                self.kernel.after(timeout.as_nanos() as u64, client, Own::TimeOut(query));
            }
        }
    }

    /// Passes the result of a query to its job, if it is a job's, and has had no result yet.
    fn end_query(&mut self, query: usize, value: Option<&Value>) {
        let Some((lock, node, kind)) = self.of_jobs.remove(&query) else { return };
        let value = value.ok_or("unavailable");
        self.input(lock, |job, list, now| match kind {
            QueryKind::Read(read) => {
                let seen = value.map(|value| lend(value, Sighting::of).expect("a key"));
                job.handle_sighting(now, list, (read, node), seen);
            }
            QueryKind::Mark { .. } => job.handle_mark(now, node, value.map(is_accepted)),
        });
    }

    /// Sends a command that belongs to no session, and returns its index in `queries`.
    pub(crate) fn query(&mut self, client: usize, node: usize, args: Vec<Vec<u8>>) -> usize {
        self.drivers[client].requests += 1;
        self.send(client, node, Sender::Query(self.queries.len()), args);
        self.queries.push(None);
        self.queries.len() - 1
    }

    fn send_command(&mut self, index: usize, command: Command) {
        let Lock { client, ref name, ref session, .. } = self.locks[index];
        let node = command.id.node().index();
        let needs_connection = self.is_dead(client, node) && session.reminder(command.id).is_some();

        // The release of another key stands for the reply that a new connection is ready.
        let is_assumed = needs_connection && self.has(Bug::AssumesReleases);
        let args =
            encode_in(self.plan.dialect, if is_assumed { "ping" } else { name }, &command.op);

        if needs_connection {
            self.drivers[client].peers[node].connection = None;
        }
        self.drivers[client].requests += 1;
        self.send(client, node, Sender::Lock(index, command), args);
    }

    fn is_dead(&self, client: usize, node: usize) -> bool {
        let lifetime = self.drivers[client].peers[node].connected_at..self.kernel.now();
        self.plan.clients[client].links[node].dies_at.is_some_and(|at| lifetime.contains(&at))
    }

    fn connect(&mut self, client: usize, node: usize) {
        let peer = &mut self.drivers[client].peers[node];
        if peer.connection.is_none() {
            self.connections += 1;
            peer.connection = Some((self.connections, VecDeque::new()));
            peer.connected_at = self.kernel.now();
            self.send(client, node, Sender::Info, vec![b"INFO".into()]);
        }
    }

    fn send(&mut self, client: usize, node: usize, sender: Sender, args: Vec<Vec<u8>>) {
        self.connect(client, node);
        let open = self.drivers[client].peers[node].connection.as_mut();
        let &mut (connection, ref mut in_flight) = open.expect("it was just opened");

        in_flight.push_back(sender);
        if !self.is_dead(client, node) {
            let request = Request { node, connection, sender, sent_at: self.kernel.now(), args };
            self.transmit(client, node, connection, Own::Request(request));
        }
    }

    fn receive(
        &mut self,
        client: usize,
        node: usize,
        connection: usize,
        reply: Option<(Sender, Value)>,
    ) {
        let open = &mut self.drivers[client].peers[node].connection;
        let Some((_, in_flight)) = open.as_mut().filter(|it| it.0 == connection) else { return };

        if let Some((sender, value)) = reply {
            in_flight.remove(in_flight.iter().position(|it| *it == sender).expect("a command"));
            return self.complete(client, node, sender, Some(value));
        }

        for sender in open.take().into_iter().flat_map(|(_, in_flight)| in_flight) {
            self.complete(client, node, sender, None);
        }
        if self.is_watched(client, node)
            && let Some(lateness) = self.plan.clients[client].reconnects_after
        {
            let reconnects = &mut self.drivers[client].peers[node].reconnects;
            let delay = reconnects.next_delay(self.kernel.instant());
            self.kernel.after(delay.as_nanos() as u64 + lateness, client, Own::Reconnect(node));
        }
    }

    fn is_watched(&self, client: usize, node: usize) -> bool {
        let (now, list) = (self.kernel.instant(), &self.drivers[client].list);
        let mut own = self.locks.iter().filter(|lock| lock.client == client);
        own.any(|lock| lock.session.watched(now, list).contains(id(node)))
    }

    fn complete(&mut self, client: usize, node: usize, sender: Sender, value: Option<Value>) {
        // The only error is `LOADING`, and such a command has not run.
        let may_have_run = value.is_none() && !self.has(Bug::NeverRan) || self.has(Bug::AlwaysRan);
        let execution = if may_have_run { Execution::MayHaveRun } else { Execution::NotRun };
        let is_transient = !self.plan.clients[client].is_http && !self.has(Bug::NeverUnavailable);

        let value = value.filter(|value| !matches!(value, Value::Error(_)));
        match (sender, value) {
            (Sender::Info, Some(Value::Bytes(info))) => {
                let info = String::from_utf8(info).expect("text");
                self.note_evidence(client, node, &info);
                if self.plan.clients[client].has_rule {
                    self.note_server(client, node, &info);
                }
            }
            (Sender::Info, _) => {}
            (Sender::Query(query), value) => {
                self.end_query(query, value.as_ref());
                self.queries[query] = Some(value);
            }
            (Sender::Lock(lock, command), Some(value)) => self.answer(lock, command, &value),
            (Sender::Lock(lock, command), None) => self.input(lock, |session, _, now| {
                if is_transient {
                    session.handle_absence(now, command.id, "unavailable", execution);
                } else {
                    session.handle_failure(now, command.id, "unavailable", false);
                }
            }),
        }
    }

    fn answer(&mut self, index: usize, Command { id, op, .. }: Command, value: &Value) {
        let (mut reply, hints) = decode(self.plan.dialect, &op, value);

        let lock = &mut self.locks[index];
        if matches!(op, Op::Acquire { .. }) && lock.session.lease().is_none() {
            lock.is_warned = self.drivers[lock.client].is_warned();
            if self.plan.bug == Some(Bug::NoVeto) && matches!(reply, Reply::Rejected { .. }) {
                reply = Reply::Unknown;
            }
        }
        self.input(index, |session, list, now| session.handle_answer(now, list, id, reply, hints));
    }

    fn note_server(&mut self, client: usize, node: usize, info: &str) {
        let start = |info: &str| ServerStart::of(info.as_bytes(), info.as_bytes());
        let (now, driver) = (self.kernel.instant(), &mut self.drivers[client]);
        let has_restarted = driver.list.note_server(now, id(node), start(info).expect("a start"));

        if self.plan.bug == Some(Bug::NoGrace) && self.servers[node].crash.is_some() {
            // The first field of a name counts.
            let aged = "uptime_in_seconds:8 loading:0 rdb_last_load_keys_loaded:1";
            driver.peers[node].start = start(&format!("{aged} {info}"));
            driver.list = list(self.quorum);
            for (node, peer) in driver.peers.iter().enumerate() {
                peer.start.map(|start| driver.list.note_server(now, id(node), start));
            }
        }

        for index in 0..self.locks.len() {
            let lock = &self.locks[index];
            let is_held = lock.session.lease().is_some();
            let bug = if is_held { Bug::NoEarlyRenewal } else { Bug::KeepsVote };
            if has_restarted && lock.client == client && self.plan.bug != Some(bug) {
                self.input(index, |session, _, now| session.handle_restart(now, id(node)));
            }
        }
    }

    fn note_evidence(&mut self, client: usize, node: usize, info: &str) {
        let shows = |field| info.lines().any(|line| line == field);
        let run_id = info.lines().find(|line| line.starts_with("run_id:")).expect("a run_id");
        let is_empty =
            shows("rdb_last_load_keys_loaded:0") && shows("rdb_last_load_keys_expired:0");

        let (now, seen) = (self.kernel.now(), &mut self.drivers[client].peers[node].seen);
        let evidence = match (&*seen, self.servers[node].crash) {
            (Some((known, _)), _) if known == run_id => return,
            (Some(_), _) => Evidence::Enough,
            (None, _) if shows("loading:1") => Evidence::Enough,
            (None, None) => Evidence::NeverRestarted,
            (None, Some(it)) if now > it.back_at + it.loading + GRACE => Evidence::Enough,
            (None, Some(it)) if it.loading > MAX_UNSEEN_LOADING => Evidence::TooLate,
            (None, Some(_)) if is_empty => Evidence::NeedsOlderServer,
            (None, Some(_)) => Evidence::Enough,
        };
        *seen = Some((run_id.to_owned(), evidence));
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.plan.bug == Some(bug)
    }
}

impl Driver {
    fn is_warned(&self) -> bool {
        let has = |evidence| self.peers.iter().flat_map(|it| &it.seen).any(|it| it.1 == evidence);
        !has(Evidence::TooLate)
            && (!has(Evidence::NeedsOlderServer) || has(Evidence::NeverRestarted))
    }
}

fn list(quorum: Quorum) -> NodeList {
    let addresses = ["a", "b", "c", "d", "e"].map(str::as_bytes);
    NodeList::new(quorum, addresses.into_iter().take(quorum.nodes().len()))
}

fn id(node: usize) -> NodeId {
    NodeId::new(node).expect("a node")
}

pub(crate) fn encode(name: &str, op: &Op) -> Vec<Vec<u8>> {
    encode_in(Dialect::SCRIPTS, name, op)
}

/// Returns the command that reads the key `name`.
pub(crate) fn look(name: &str) -> Vec<Vec<u8>> {
    let mut buffer = [0; 256];
    let args = wire(name).encode_look(false, &mut buffer).expect("a command");
    args.as_slice().iter().map(|arg| arg.to_vec()).collect()
}

pub(crate) fn is_accepted(value: &Value) -> bool {
    *value == Value::ints([1]) || *value == Value::Status("OK")
}

fn encode_in(dialect: Dialect, name: &str, op: &Op) -> Vec<Vec<u8>> {
    let mut buffer = [0; 512];
    let wire = wire_in(dialect, name).with_hints();
    let args = wire.encode(op, Form::Sha1, &mut buffer).expect("a command");
    args.as_slice().iter().map(|arg| arg.to_vec()).collect()
}

fn decode(dialect: Dialect, op: &Op, value: &Value) -> (Reply, Hints) {
    let decode = |it: &wire::Value<'_>| (dialect.decode(op, it), dialect.hints(op, it));
    let (Answer::Reply(reply), hints) = lend(value, decode) else { panic!("{value:?}") };
    (reply, hints)
}

pub(crate) fn wire(name: &str) -> Wire<'_> {
    wire_in(Dialect::SCRIPTS, name)
}

fn wire_in(dialect: Dialect, name: &str) -> Wire<'_> {
    Wire::new(Keys::new(&[name.as_bytes()]).expect("a name"), dialect).expect("one key")
}
