//! A driver for many clients of one lock, and their nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use redlatch_core::internal::lists::same_server;
use redlatch_core::{
    Cause, Command, CommandId, Config, Event, Hints, Instant, Loss, NodeId, NodeList, NodeSet,
    QueuePosition, Quorum, Reply, Retry, Session, Ttl,
};
use redlatch_node::no_listener;

use crate::kernel::{Due, Input, Kernel, MS, Node, Output, no_reply};

/// One letter for each node. `A` to `E` are five servers; `a` and `b` are database 1 of the servers
/// `A` and `B`.
const NODES: &str = "ABCDEab";

#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) groups: &'static [Group],
    /// The number of clients in each group.
    pub(crate) clients: usize,
    /// Overrides the kind of each group.
    pub(crate) kind: Option<Kind>,
    pub(crate) seconds: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) wait_ms: u64,
    /// The mean hold time. `pause_ms` is the mean pause before a client's next acquire.
    pub(crate) hold_ms: u64,
    pub(crate) pause_ms: u64,
    /// Whether all clients begin together, as under cron: within 20 ms after each multiple of
    /// `pause_ms`. Each such round counts as one contended acquire, which fails if no client gets
    /// the lock.
    pub(crate) is_cron: bool,
    /// One of these faults happens in each period, at a random time.
    pub(crate) faults: &'static [Fault],
    pub(crate) faults_every_ms: u64,
}

/// Clients with the same list, in the same location.
#[derive(Clone, Copy)]
pub(crate) struct Group {
    /// The group's node list, as letters of [`NODES`].
    pub(crate) nodes: &'static str,
    /// The suffix of each host name.
    pub(crate) domain: &'static str,
    pub(crate) round_trips_ms: [u64; 4],
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// One client for all locks.
    Service,
    /// A process for each lock, as with the CLI.
    Process,
    /// A client for each request, as over HTTP. It polls, and does not delay its first grant to
    /// wait for the remaining nodes.
    Request,
}

#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// A node restarts without data.
    Restart,
    /// A node restarts with the data that it had at the previous fault.
    Restore,
    /// A node runs its commands up to a second late.
    Hang,
    /// The next holder crashes while it releases, and leaves its key on one node.
    StaleKey,
    /// A proxy sends a node's next acquire twice.
    Repeat,
}

/// A planted bug, with which the driver disables a part of R20.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    RuleOff,
    NoVeto,
    VetoNotRepeated,
    NoFirstWait,
    SuspectsNotAwaited,
    NeverHarmless,
    EndsGrantedLock,
    DigestOfLabels,
    DigestWithoutDatabase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Metrics {
    pub(crate) acquires: u64,
    pub(crate) grants: u64,
    pub(crate) failed: u64,
    /// Acquires during which a client of another group held the lock.
    pub(crate) contended: u64,
    /// Grants while a client of another group held the lock.
    pub(crate) two_holders: u64,
    /// The number of attempts that had a majority, but failed as contended because of R20.
    pub(crate) vetoes: u64,
    pub(crate) warnings: u64,
    pub(crate) server_checks: u64,
    /// Locks that were refused because two nodes are one server.
    pub(crate) refusals: u64,
    /// Locks that were lost. The work is shorter than the ttl, so only the check for conflicting
    /// node lists (R20) could cause a loss.
    pub(crate) lost: u64,
}

impl Scenario {
    /// Adds the outcome of this seed to `figures`.
    pub(crate) fn run(&self, seed: u64, bug: Option<Bug>, figures: &mut Metrics) {
        let mut world = World {
            scenario: self,
            figures,
            bug,
            kernel: Kernel::new(seed),
            nodes: Default::default(),
            clients: Vec::new(),
            calls: Vec::new(),
            open: Vec::new(),
            next_holder_dies: false,
        };
        for group in (0..self.groups.len()).flat_map(|group| [group].repeat(self.clients)) {
            let client = world.add_client(group);
            world.pause(client);
        }
        let every = self.faults_every_ms * MS;
        for period in (0..self.seconds * 1_000 * MS / every).filter(|_| !self.faults.is_empty()) {
            let at = period * every + world.kernel.dice.between(0, every);
            let fault = world.kernel.dice.pick(self.faults);
            world.kernel.at(at, 0, Own::Fault(fault));
        }
        while let Some((number, due)) = world.kernel.advance() {
            world.handle(number, due);
        }
        assert!(world.open.is_empty(), "seed {seed}: acquires never ended");
        let (acquires, failed, contended) = world.count();
        figures.acquires += acquires;
        figures.failed += failed;
        figures.contended += contended;
    }
}

enum Own {
    /// A client acquires. The event's number identifies the client instead of a call.
    Begin,
    Fault(Fault),
    /// The node has missed a deadline.
    Silence(NodeId),
    Done,
}

#[derive(Clone, Copy, Default)]
struct Server {
    data: Node,
    backup: Node,
    down_until: u64,
    hangs_until: u64,
    repeats: bool,
}

struct Client {
    group: usize,
    list: NodeList,
    /// The first half of the client's nonces.
    id: [u8; 8],
    silent: NodeSet,
    /// The nodes that have reported a holder with a different node list. Only a planted bug reads
    /// this set.
    suspects: NodeSet,
}

/// One acquire, the work under the lock, and the release.
struct Call {
    client: usize,
    session: Session,
    began: u64,
    is_contended: bool,
    was_granted: bool,
    /// The node that gets no release from this call, because the call's process crashed before
    /// sending it.
    died_before: Option<usize>,
}

struct World<'a> {
    scenario: &'a Scenario,
    figures: &'a mut Metrics,
    bug: Option<Bug>,
    kernel: Kernel<Own>,
    nodes: [Server; NODES.len()],
    clients: Vec<Client>,
    calls: Vec<Call>,
    /// The calls that are acquiring or holding the lock.
    open: Vec<usize>,
    next_holder_dies: bool,
}

impl World<'_> {
    /// Returns how many acquires there were, how many failed, and how many were contended.
    fn count(&self) -> (u64, u64, u64) {
        let Scenario { is_cron, pause_ms, .. } = *self.scenario;
        let count = |counts: &dyn Fn(&Call) -> bool| {
            let calls = self.calls.iter().filter(|call| counts(call));
            let rounds = calls.clone().map(|call| call.began / (pause_ms * MS));
            (if is_cron { rounds.collect::<BTreeSet<_>>().len() } else { calls.count() }) as u64
        };
        let all = count(&|_| true);
        (all, all - count(&|it| it.was_granted), count(&|it| is_cron || it.is_contended))
    }

    fn handle(&mut self, number: usize, due: Due<Own>) {
        match due {
            Due::Command(command) => self.run_command(number, command),
            Due::Input(Input::Answer(id, reply, hints)) => self.answer(number, id, reply, hints),
            Due::Input(it) => self.input(number, |session, list, now| it.apply(session, list, now)),
            Due::Own(Own::Begin) => self.acquire(number),
            Due::Own(Own::Fault(fault)) => self.inject(fault),
            Due::Own(Own::Silence(node)) => {
                self.clients[self.calls[number].client].silent.insert(node)
            }
            Due::Own(Own::Done) => self.finish(number),
        }
    }

    // The clients.

    fn kind(&self, group: usize) -> Kind {
        self.scenario.kind.unwrap_or(self.scenario.groups[group].kind)
    }

    fn add_client(&mut self, group: usize) -> usize {
        let Group { nodes, domain, .. } = self.scenario.groups[group];
        let address = |(index, node): (usize, char)| {
            let has_database = node.is_lowercase() && self.bug != Some(Bug::DigestWithoutDatabase);
            let database = if has_database { "/1" } else { "" };
            match self.bug == Some(Bug::DigestOfLabels) {
                true => format!("node-{index}"),
                false => format!("{}{domain}:6379{database}", node.to_ascii_lowercase()),
            }
        };
        let addresses: Vec<_> = nodes.char_indices().map(address).collect();
        let quorum = Quorum::of(nodes.len()).expect("1 to 4 nodes");
        let list = NodeList::new(quorum, addresses.iter().map(String::as_bytes));
        let list = match (self.bug, self.kind(group)) {
            (Some(Bug::RuleOff), _) => NodeList::unchecked(quorum),
            (Some(Bug::NoFirstWait), _) | (_, Kind::Request) => {
                list.with_first_wait(Duration::ZERO)
            }
            (_, Kind::Process) => list.with_first_wait(Duration::from_millis(200)),
            (_, Kind::Service) => list,
        };
        let mut id = self.kernel.dice.next().to_be_bytes();
        list.mark(&mut id);
        let (silent, suspects) = (NodeSet::EMPTY, NodeSet::EMPTY);
        self.clients.push(Client { group, list, id, silent, suspects });
        self.clients.len() - 1
    }

    fn pause(&mut self, client: usize) {
        let (now, pause) = (self.kernel.now(), self.scenario.pause_ms * MS);
        let at = match self.scenario.is_cron {
            true => (now + 1).next_multiple_of(pause) + self.kernel.dice.between(0, 20 * MS),
            false => now + self.kernel.dice.between(0, 2 * pause),
        };
        if at < self.scenario.seconds * 1_000 * MS {
            self.kernel.at(at, client, Own::Begin);
        }
    }

    fn acquire(&mut self, client: usize) {
        let Scenario { groups, ttl_ms, wait_ms, .. } = *self.scenario;
        let (began, group) = (self.kernel.now(), self.clients[client].group);
        let kind = self.kind(group);
        let client = if kind == Kind::Service { client } else { self.add_client(group) };
        let quorum = Quorum::of(groups[group].nodes.len()).expect("1 to 4 nodes");
        let config = Config::new(quorum, Ttl::from_millis(ttl_ms).expect("a ttl"));
        let wait = Duration::from_millis(wait_ms);
        let retry = if wait.is_zero() { Retry::never() } else { Retry::within(wait) };
        let mut session = Session::new(config.expect("a long ttl").with_retry(retry));
        let listens = kind != Kind::Request && !wait.is_zero();
        session.set_queue_position(listens.then(|| QueuePosition::since_millis(began / MS + 1)));
        let mut nonce = u128::from(self.kernel.dice.next()).to_be_bytes();
        nonce[..8].copy_from_slice(&self.clients[client].id);
        let number = self.calls.len();
        self.calls.push(Call {
            client,
            session,
            began,
            is_contended: false,
            was_granted: false,
            died_before: None,
        });
        let is_contended = self.rivals(number).any(|it| self.holds(it));
        self.calls[number].is_contended = is_contended;
        self.open.push(number);
        self.input(number, |session, list, now| {
            session.acquire_on(now, list, nonce, None).expect("a new session is idle");
        });
    }

    fn answer(&mut self, number: usize, id: CommandId, reply: Reply, mut hints: Hints) {
        let client = &mut self.clients[self.calls[number].client];
        client.silent.remove(id.node());
        let other = hints.holder.filter(|holder| holder.to_be_bytes() != client.id[..4]);
        if let Some(other) = other {
            client.suspects.insert(id.node());
            if self.bug == Some(Bug::NoVeto) {
                hints.holder = None;
            } else if self.bug == Some(Bug::NeverHarmless) {
                // Pretend that the holder's list has sixteen nodes. Our few nodes can never overlap
                // every majority of such a list, so the client never judges that list to be
                // harmless.
                hints.holder = Some(other | 0xF << 16);
            }
        }
        let loses = self.bug == Some(Bug::EndsGrantedLock) && other.is_some();
        self.input(number, |session, list, now| {
            if loses && session.lease().is_some() {
                session.lose(now, Loss::Rejected);
            }
            session.handle_answer(now, list, id, reply, hints);
        });
    }

    fn input(&mut self, number: usize, input: impl FnOnce(&mut Session, &mut NodeList, Instant)) {
        let call = &mut self.calls[number];
        let client = &mut self.clients[call.client];
        let ignores_suspects = self.bug == Some(Bug::SuspectsNotAwaited);
        let ignored = if ignores_suspects { client.suspects } else { NodeSet::EMPTY };
        call.session.set_silent(client.silent.union(ignored));
        input(&mut call.session, &mut client.list, self.kernel.instant());
        self.figures.warnings += u64::from(client.list.poll_warning().is_some());
        while let Some(output) = self.kernel.poll(number, &mut self.calls[number].session) {
            match output {
                Output::Command(it)
                    if self.calls[number].died_before == Some(it.id.node().index()) => {}
                Output::Command(it) => self.send(number, it.id.node(), Due::Command(it)),
                Output::Event(event) => self.report(number, event),
            }
        }
    }

    fn report(&mut self, number: usize, event: Event) {
        match event {
            Event::Granted(_) if self.is_refused(number) => self.finish(number),
            Event::Granted(_) => {
                let rivals: Vec<_> = self.rivals(number).collect();
                self.figures.grants += 1;
                self.figures.two_holders += u64::from(rivals.iter().any(|it| self.holds(*it)));
                for rival in rivals {
                    self.calls[rival].is_contended |= !self.holds(rival);
                }
                self.calls[number].was_granted = true;
                let hold = self.scenario.hold_ms * MS;
                let work = self.kernel.dice.between(hold / 2, hold * 3 / 2);
                self.kernel.after(work, number, Own::Done);
            }
            Event::Retrying { cause, tally, .. } | Event::Failed { cause, tally } => {
                let majority = self.calls[number].session.config().quorum().majority();
                let is_veto =
                    matches!(cause, Cause::Contended { .. }) && tally.accepted.len() >= majority;
                self.figures.vetoes += u64::from(is_veto);
                // Plant `VetoNotRepeated` by ending the call here. A vetoed attempt is normally
                // repeated as a free attempt, which does not count towards the limit on attempts.
                // The bug cannot be planted with `with_free_attempts(0)`, because that would also
                // disable the retries after split votes.
                let gives_up = is_veto && self.bug == Some(Bug::VetoNotRepeated);
                if gives_up || matches!(event, Event::Failed { .. }) {
                    self.finish(number);
                }
            }
            Event::Lost { .. } => self.figures.lost += 1,
            Event::Released(_) | Event::Extended(_) | Event::AtRisk { .. } => {}
        }
    }

    /// Returns `true` if the client finds that two of its nodes are the same server. It queries the
    /// nodes' identities only if its list needs that check. The query takes no simulated time.
    fn is_refused(&mut self, number: usize) -> bool {
        let client = &mut self.clients[self.calls[number].client];
        if !client.list.needs_server_check() {
            return false;
        }
        let nodes = self.scenario.groups[client.group].nodes.to_uppercase();
        let infos: Vec<_> = nodes.bytes().map(|node| format!("run_id:{node:040x}")).collect();
        let is_same = same_server(&infos).is_some();
        client.list.set_same_server(is_same);
        self.figures.server_checks += 1;
        self.figures.refusals += u64::from(is_same);
        is_same
    }

    fn finish(&mut self, number: usize) {
        let Some(place) = self.open.iter().position(|it| *it == number) else { return };
        self.open.swap_remove(place);
        if self.calls[number].was_granted && std::mem::take(&mut self.next_holder_dies) {
            self.calls[number].died_before = Some(self.kernel.dice.between(0, 2) as usize);
        }
        // Ignore the error: there is nothing to release after a failure or a loss.
        self.input(number, |session, _, now| session.release(now).unwrap_or(()));
        self.pause(self.calls[number].client);
    }

    fn group(&self, number: usize) -> usize {
        self.clients[self.calls[number].client].group
    }

    /// Returns the open calls of other groups.
    fn rivals(&self, number: usize) -> impl Iterator<Item = usize> {
        self.open.iter().copied().filter(move |it| self.group(*it) != self.group(number))
    }

    fn holds(&self, number: usize) -> bool {
        self.calls[number].session.lease().is_some()
    }

    // The network and the nodes.

    /// Sends a message, which takes half a round trip, ±40%. A few messages are late.
    fn send(&mut self, number: usize, node: NodeId, due: Due<Own>) {
        let round_trip = self.scenario.groups[self.group(number)].round_trips_ms[node.index()] * MS;
        let delay = self.kernel.dice.between(round_trip * 3 / 10, round_trip * 7 / 10);
        let delay = delay + if self.kernel.dice.chance(1) { 50 * MS } else { 0 };
        self.kernel.send(Some((self.calls[number].client, node)), delay, number, due);
    }

    fn run_command(&mut self, number: usize, command: Command) {
        let (now, Command { id, op, deadline }) = (self.kernel.now(), command);
        let letter = self.scenario.groups[self.group(number)].nodes.as_bytes()[id.node().index()];
        let node = &mut self.nodes[NODES.find(char::from(letter)).expect("a node")];
        if now < node.hangs_until {
            if deadline.as_nanos() < node.hangs_until {
                self.kernel.at(deadline.as_nanos(), number, Own::Silence(id.node()));
            }
            return self.kernel.send(None, node.hangs_until - now, number, Due::Command(command));
        }
        if now < node.down_until {
            return self.send(number, id.node(), no_reply(id));
        }
        let wall = now / MS + 1;
        if op.takes_key() && std::mem::take(&mut node.repeats) {
            node.data.cell.apply(wall, &op, &mut no_listener);
        }
        let (answer, notified) = self.kernel.execute(&mut node.data, wall, id, &op);
        for waiter in notified {
            // Look up the node in the waiter's own list, where it may have a different index.
            let place = self.scenario.groups[self.group(waiter)].nodes.find(char::from(letter));
            let node = place.and_then(NodeId::new).expect("it has joined this node's queue");
            self.send(waiter, node, Due::Input(Input::Notification(node)));
        }
        self.send(number, id.node(), answer);
    }

    fn inject(&mut self, fault: Fault) {
        let until = self.kernel.now() + self.kernel.dice.between(0, 1_000 * MS);
        let node = &mut self.nodes[self.kernel.dice.between(0, 2) as usize];
        match fault {
            Fault::Restart => (node.data, node.down_until) = (Node::default(), until),
            Fault::Restore => (node.data, node.down_until) = (node.backup, until),
            Fault::Hang => node.hangs_until = node.hangs_until.max(until),
            Fault::StaleKey => self.next_holder_dies = true,
            Fault::Repeat => node.repeats = true,
        }
        self.nodes.iter_mut().for_each(|node| node.backup = node.data);
    }
}
