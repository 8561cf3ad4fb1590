//! Nodes that restart, their connections, and a driver with the duties that `Session` lists.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use redlatch_core::internal::restarts::Reconnects;
use redlatch_core::wire::{self, Answer, Dialect, Form, Keys, Wire};
use redlatch_core::{
    Command, Event, Execution, Instant, NodeId, NodeList, Op, Quorum, Reply, ServerStart, Session,
    Token,
};
use redlatch_node::{Key, Node, Notified, Value};

use super::plan::{Bug, Crash, NAME, Plan, SECOND};
use crate::kernel::{Due, EPOCH_MS, Input, Kernel, MS, Output, lend};

/// The promised grace. The world states it itself, so that a shorter one fails.
pub(super) const GRACE: u64 = 6 * SECOND;
/// A new client counts the grace from the server's start. If loading takes longer than this, too
/// little of the grace is left for a holder to renew and stop.
const MAX_UNSEEN_LOADING: u64 = 200 * MS;

pub(super) struct World<'a> {
    pub(super) plan: &'a Plan,
    pub(super) quorum: Quorum,
    pub(super) kernel: Kernel<Own>,
    pub(super) locks: Vec<Lock>,
    /// The result of each query: `None` while it is pending, and `Some(None)` if it has failed.
    pub(super) queries: Vec<Option<Option<Value>>>,
    pub(super) drivers: Vec<Driver>,
    servers: Vec<Server>,
    snapshots: Vec<Node>,
    connections: usize,
}

/// One session, and what has become of it.
pub(super) struct Lock {
    pub(super) client: usize,
    pub(super) name: String,
    pub(super) session: Session,
    pub(super) token: Option<Token>,
    granted: Option<Token>,
    /// The latest event.
    pub(super) event: Option<Event>,
    /// Whether the client could know of each recent restart at the latest vote on an attempt.
    pub(super) is_warned: bool,
    /// When the latest extension was sent, and the latest that has succeeded.
    extending_from: u64,
    pub(super) extended_from: u64,
    /// The latest end that the lease has ever had.
    pub(super) promised_until: u64,
    /// When the first release after the grant was sent.
    pub(super) released_at: Option<u64>,
}

/// An event of this world. Its number identifies a client, unless it names a crash.
pub(super) enum Own {
    Wake,
    Request {
        node: usize,
        connection: usize,
        is_first: bool,
        args: Vec<Vec<u8>>,
    },
    /// `None` if the connection is closed.
    Reply {
        node: usize,
        connection: usize,
        value: Option<Value>,
    },
    Reconnect(usize),
    Save(usize),
    Crash(usize),
    Start(usize),
}

struct Server {
    data: Node,
    is_down: bool,
    /// The crash from which the running process has started.
    crash: Option<Crash>,
    /// The client and the number of each open connection.
    connections: BTreeSet<(usize, usize)>,
}

pub(super) struct Driver {
    pub(super) list: NodeList,
    peers: Vec<Peer>,
}

/// A client's side of one node.
#[derive(Default)]
struct Peer {
    /// The number of the open connection, and the senders of its commands in flight.
    connection: Option<(usize, VecDeque<Sender>)>,
    reconnects: Reconnects,
    /// The `run_id` of the latest server, and what its `INFO` has shown.
    seen: Option<(String, Evidence)>,
    start: Option<ServerStart>,
}

enum Sender {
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
    pub(super) fn new(plan: &'a Plan) -> Self {
        let quorum = Quorum::of(plan.nodes).expect("1 to 16 nodes");
        let server = |index: usize| {
            let mut data = Node::new(index as u64 + 1);
            if index >= quorum.majority() && plan.leftover_until > 0 {
                let expires_at = EPOCH_MS + plan.leftover_until / MS;
                let key = Key { token: Token::new([0; 16], 1), expires_at };
                data.set_key(NAME.as_bytes(), Some(key));
            }
            Server { data, is_down: false, crash: None, connections: BTreeSet::new() }
        };
        let driver = |_| Driver {
            list: list(quorum),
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
            connections: 0,
        }
    }

    /// Handles the next event, and returns the client whose calls may be able to go on.
    pub(super) fn advance(&mut self) -> Option<usize> {
        let (number, due) = self.kernel.advance()?;
        let event = match due {
            Due::Own(event) => event,
            Due::Input(input) => {
                self.input(number, |session, list, now| input.apply(session, list, now));
                return Some(self.locks[number].client);
            }
            Due::Command(_) => unreachable!("commands travel as requests"),
        };

        match event {
            Own::Wake => {}
            Own::Request { node, connection, is_first, args } => {
                let value = self.execute(number, node, connection, is_first, &args);
                self.transmit(number, node, Own::Reply { node, connection, value });
            }
            Own::Reply { node, connection, value } => self.receive(number, node, connection, value),
            Own::Reconnect(node) if self.is_watched(number, node) => self.connect(number, node),
            Own::Reconnect(_) => {}
            Own::Save(index) => {
                self.snapshots[index] = self.servers[self.plan.crashes[index].node].data.clone();
            }
            Own::Crash(index) => self.crash(self.plan.crashes[index].node),
            Own::Start(index) => self.start(index),
        }
        Some(number)
    }

    // The nodes and the network.

    /// Returns `true` if a majority has `token` in the key `name`.
    pub(super) fn is_on_majority(&self, name: &str, token: Token) -> bool {
        let key = |node: usize| self.servers[node].data.key(self.wall(node), name.as_bytes());
        let keys = (0..self.plan.nodes).filter_map(key);
        keys.filter(|key| key.token == token).count() >= self.quorum.majority()
    }

    /// Returns `true` if a node that has never restarted has the lock's `token`.
    pub(super) fn has_promised_key(&self, lock: usize, token: Token) -> bool {
        let name = self.locks[lock].name.as_bytes();
        let steady =
            self.servers.iter().enumerate().filter(|(_, it)| !it.is_down && it.crash.is_none());
        let mut keys = steady.filter_map(|(node, it)| it.data.key(self.wall(node), name));
        keys.any(|key| key.token == token)
    }

    fn wall(&self, node: usize) -> u64 {
        let is_behind =
            self.plan.bug == Some(Bug::ClockResets) && self.servers[node].crash.is_some();
        self.kernel.wall() - if is_behind { 60_000 } else { 0 }
    }

    fn crash(&mut self, node: usize) {
        self.servers[node].is_down = true;
        for (client, connection) in std::mem::take(&mut self.servers[node].connections) {
            self.transmit(client, node, Own::Reply { node, connection, value: None });
        }
    }

    fn start(&mut self, index: usize) {
        let crash = self.plan.crashes[index];
        self.servers[crash.node].crash = Some(crash);

        let mut data = self.snapshots[index].clone();
        let run_id = 100 + index as u64;
        data.restart_at(self.wall(crash.node), run_id, Duration::from_nanos(crash.loading));
        self.servers[crash.node].data = data;
        self.servers[crash.node].is_down = false;
    }

    /// Runs a command. Returns `None` if its connection is refused or closed.
    fn execute(
        &mut self,
        client: usize,
        node: usize,
        connection: usize,
        is_first: bool,
        args: &[Vec<u8>],
    ) -> Option<Value> {
        let (wall, server) = (self.wall(node), &mut self.servers[node]);
        if is_first && !server.is_down {
            server.connections.insert((client, connection));
        }
        server.connections.get(&(client, connection))?;

        let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
        let mut notified = Vec::new();
        let value = server.data.execute(wall, &args, &mut |nonce| {
            let has_nonce = |lock: &Lock| lock.token.is_some_and(|it| it.nonce() == *nonce);
            notified.extend(self.locks.iter().position(has_nonce));
            Notified::Delivered
        });

        for lock in notified {
            let delay = self.delay(self.locks[lock].client, node);
            self.kernel.send(None, delay, lock, Due::Input(Input::Notification(id(node))));
        }
        Some(value)
    }

    fn transmit(&mut self, client: usize, node: usize, message: Own) {
        self.kernel.after(self.delay(client, node), client, message);
    }

    /// Returns a message's delay. It has no jitter, so that runs with and without the rule differ
    /// only by what the rule does.
    fn delay(&self, client: usize, node: usize) -> u64 {
        let (now, link) = (self.kernel.now(), &self.plan.clients[client].links[node]);
        link.one_way + if link.stall.contains(&now) { link.stall.end - now } else { 0 }
    }

    // The driver.

    pub(super) fn add(&mut self, client: usize, name: &str, session: Session) -> usize {
        self.locks.push(Lock {
            client,
            name: name.to_owned(),
            session,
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

    pub(super) fn input(
        &mut self,
        index: usize,
        input: impl FnOnce(&mut Session, &mut NodeList, Instant),
    ) {
        let Lock { client, ref mut session, .. } = self.locks[index];
        input(session, &mut self.drivers[client].list, self.kernel.instant());

        while let Some(output) = self.kernel.poll(index, &mut self.locks[index].session) {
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
                    let args = encode(&lock.name, &command.op);
                    self.send(
                        client,
                        command.id.node().index(),
                        Sender::Lock(index, command),
                        args,
                    );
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
    }

    /// Sends a command that belongs to no session, and returns its index in `queries`.
    pub(super) fn query(&mut self, client: usize, node: usize, args: Vec<Vec<u8>>) -> usize {
        self.send(client, node, Sender::Query(self.queries.len()), args);
        self.queries.push(None);
        self.queries.len() - 1
    }

    fn connect(&mut self, client: usize, node: usize) {
        let connection = &mut self.drivers[client].peers[node].connection;
        if connection.is_none() {
            self.connections += 1;
            *connection = Some((self.connections, VecDeque::new()));
            self.send(client, node, Sender::Info, vec![b"INFO".into()]);
        }
    }

    fn send(&mut self, client: usize, node: usize, sender: Sender, args: Vec<Vec<u8>>) {
        self.connect(client, node);
        let open = self.drivers[client].peers[node].connection.as_mut();
        let &mut (connection, ref mut in_flight) = open.expect("it was just opened");

        let is_first = matches!(sender, Sender::Info);
        in_flight.push_back(sender);
        self.transmit(client, node, Own::Request { node, connection, is_first, args });
    }

    fn receive(&mut self, client: usize, node: usize, connection: usize, value: Option<Value>) {
        let open = &mut self.drivers[client].peers[node].connection;
        let Some((_, in_flight)) = open.as_mut().filter(|it| it.0 == connection) else { return };

        if value.is_some() {
            let sender = in_flight.pop_front().expect("a command");
            return self.complete(client, node, sender, value);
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
        // The only error is `LOADING`.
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
            (Sender::Query(query), value) => self.queries[query] = Some(value),
            (Sender::Lock(lock, command), Some(value)) => self.answer(lock, command, &value),
            (Sender::Lock(lock, command), None) => self.input(lock, |session, _, now| {
                session.handle_absence(now, command.id, (), Execution::MayHaveRun);
            }),
        }
    }

    fn answer(&mut self, index: usize, Command { id, op, .. }: Command, value: &Value) {
        let decode = |it: &wire::Value<'_>| {
            (Dialect::SCRIPTS.decode(&op, it), Dialect::SCRIPTS.hints(&op, it))
        };
        let (Answer::Reply(mut reply), hints) = lend(value, decode) else { panic!("{value:?}") };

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

pub(super) fn encode(name: &str, op: &Op) -> Vec<Vec<u8>> {
    let mut buffer = [0; 512];
    let args = wire(name).with_hints().encode(op, Form::Sha1, &mut buffer).expect("a command");
    args.as_slice().iter().map(|arg| arg.to_vec()).collect()
}

pub(super) fn wire(name: &str) -> Wire<'_> {
    Wire::new(Keys::new(&[name.as_bytes()]).expect("a name"), Dialect::SCRIPTS).expect("one key")
}
