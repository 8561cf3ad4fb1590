//! Injects the faults of a plan, and records what shows that they struck.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::count;
use super::cues::Cues;
use super::network::Network;
use super::node::{Node, NodeError};
use super::plan::{Cue, Fault};
use super::proxy::{self, Command, Connections, Link, Match, Rule, Then};
use super::record::{FaultRecord, Recorder, client_of};
use super::workload::Order;
use crate::history::{Process, What};
use crate::plan::{Direction, FaultKind, Keep, Target, Tier};

/// The delay between retries.
const AGAIN: Duration = Duration::from_millis(2);
/// How long to try to occupy a key, or to wait for the command that a fault targets.
const MAX_MEET: Duration = Duration::from_secs(2);
/// The value that the other program writes into a key.
pub(super) const FOREIGN: &str = "the-key-of-another-program";

/// How long it keeps the key at most.
const MAX_OCCUPIED: Duration = Duration::from_secs(10);
/// Removes that key, and no other.
const LEAVE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) \
                     else return 0 end";
/// Commands by which locks are taken, where their keys are not known.
const LOCKING: [&str; 3] = ["SET", "EVAL", "EVALSHA"];
/// Commands by which some clients check a key before they lock it. A fault must not be used up on
/// them.
const READING: [&str; 7] = ["GET", "EXISTS", "TTL", "PTTL", "WATCH", "HGET", "HEXISTS"];
/// The interval between flushes of the script cache.
const FORGET_EVERY: Duration = Duration::from_millis(10);

pub(super) type Filter = Arc<dyn Fn(&Command) -> bool + Send + Sync>;

/// The targets of faults.
pub(super) struct Field {
    pub(super) faults: Vec<Fault>,
    /// The nodes, and behind them one that takes an address over if there is a failover.
    pub(super) nodes: Vec<Arc<dyn Node>>,
    /// How many nodes the clients use.
    pub(super) used: usize,
    pub(super) network: Arc<Network>,
    /// The key of each resource; none if any command may be of a lock.
    pub(super) keys: Vec<String>,
    /// Picks the commands of locks where `keys` cannot list them in advance.
    pub(super) filter: Option<Filter>,
    /// The database of the keys.
    pub(super) database: u32,
    pub(super) cues: Arc<Cues>,
    /// How many clients, or ways of clients, the network has.
    pub(super) clients: usize,
    /// How to pause and kill each client; none where they cannot be.
    pub(super) orders: Vec<mpsc::Sender<Order>>,
    pub(super) recorder: Arc<Recorder>,
    /// Gets the number of each fault that has taken effect or has ended, once or more.
    pub(super) in_effect: Option<std::sync::mpsc::Sender<u16>>,
}

impl Field {
    /// For clients that go on whatever happens: no fault waits for them, and none strikes their
    /// process.
    pub(super) fn without_clients(
        faults: Vec<Fault>,
        nodes: &[Arc<dyn Node>],
        network: &Arc<Network>,
        keys: &[String],
        ways: usize,
    ) -> Self {
        Self {
            faults,
            nodes: nodes.to_vec(),
            used: nodes.len(),
            network: Arc::clone(network),
            keys: keys.to_vec(),
            filter: None,
            database: 0,
            cues: Arc::new(Cues::given()),
            clients: ways,
            orders: Vec::new(),
            recorder: Arc::new(Recorder::new(Instant::now())),
            in_effect: None,
        }
    }

    /// Tells which commands acquire, extend or release a lock: those that may write its key.
    fn is_of_lock(&self) -> impl Fn(&Command) -> bool + Send + use<> {
        let keys: Vec<Vec<u8>> = self.keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        let filter = self.filter.clone();
        move |command| {
            if let Some(filter) = &filter {
                return filter(command);
            }
            keys.is_empty() && LOCKING.iter().any(|name| command.is(name))
                || command.args().iter().skip(1).any(|argument| keys.contains(argument))
                    && !is_reading(command)
        }
    }

    /// The first resource's key; without one, a key that is never there.
    fn first_key(&self) -> String {
        self.keys.first().cloned().unwrap_or_default()
    }
}

pub(super) fn is_reading(command: &Command) -> bool {
    READING.iter().any(|name| command.is(name))
}

/// Whether any of these faults has struck, given that commands went its way.
pub(super) fn has_struck(faults: &[Fault], records: &[FaultRecord]) -> bool {
    // These leave no evidence but the commands that they meet.
    let is_silent = |it: &Fault| {
        matches!(it.kind, FaultKind::Pause | FaultKind::Cut { .. } | FaultKind::Slow { .. })
    };
    records.iter().any(|it| it.evidence.is_some()) || faults.iter().any(is_silent)
}

/// Injects all faults of the plan, each in its time. Returns what became of each, in their order;
/// all are over then.
pub(super) async fn inject_all(field: &Arc<Field>) -> Vec<FaultRecord> {
    let faults = (0..).zip(&field.faults);
    let inject = |(number, fault): (u16, &Fault)| {
        tokio::spawn(inject_when_due(Arc::clone(field), number, *fault))
    };
    let tasks: Vec<_> = faults.map(inject).collect();
    let mut records = Vec::new();
    for task in tasks {
        records.push(task.await.unwrap_or_default());
    }
    records
}

async fn inject_when_due(field: Arc<Field>, number: u16, fault: Fault) -> FaultRecord {
    let has_come = match fault.when {
        Cue::Start => true,
        Cue::Asking => field.cues.asked().await,
        Cue::Granted => field.cues.granted().await,
    };
    if !has_come {
        return FaultRecord::default();
    }
    sleep(Duration::from_millis(fault.at_ms.into())).await;
    let began = field.recorder.now();
    let injection = Injection::new(&field, number, fault);
    let injected = injection.run().await;
    injection.announce();
    let ended = field.recorder.now();
    note(&field.recorder, number, &fault, (began, ended));
    let (evidence, trouble) = match injected {
        Ok(struck) => ((!struck.is_empty()).then(|| struck.join(", ")), None),
        Err(error) => (None, Some(error.to_string())),
    };
    FaultRecord { began: Some(began), ended: Some(ended), evidence, trouble }
}

/// Puts a fault into the history.
fn note(recorder: &Recorder, fault: u16, of: &Fault, (began, ended): (Duration, Duration)) {
    let process = match of.target {
        Target::Node(node) => Process::Node(node),
        Target::Client(client) | Target::Link(client, _) => client_of(client.into()),
        Target::All => Process::Harness,
    };
    recorder.note(began, process, What::FaultBegan { fault });
    recorder.note(ended, process, What::FaultEnded { fault });
    let clock = |at, ahead: i128, ppm| {
        let ahead = i64::try_from(ahead).unwrap_or(0);
        recorder.note(at, process, What::Clock { ahead, ppm });
    };
    if let (FaultKind::Crash { .. }, Target::Node(_)) = (of.kind, of.target) {
        recorder.note(began, process, What::Crashed);
        recorder.note(ended, process, What::Restarted);
    } else if let FaultKind::Rate { ppm } = of.kind {
        clock(began, 0, ppm);
        clock(ended, (ended - began).as_nanos() as i128 * i128::from(ppm) / 1_000_000, 0);
    } else if let FaultKind::Jump { by_us } = of.kind {
        clock(began, 0, 0);
        clock(ended, i128::from(by_us) * 1_000, 0);
    }
}

/// Immediate evidence that a fault took effect. Where commands have to show it, the log is looked
/// at later.
type Struck = Result<Vec<String>, NodeError>;

/// A fault, and what it strikes.
struct Injection<'a> {
    field: &'a Field,
    number: u16,
    kind: FaultKind,
    lasts: Duration,
    nodes: Vec<usize>,
    clients: Vec<usize>,
    links: Vec<(usize, usize)>,
}

impl<'a> Injection<'a> {
    fn new(field: &'a Field, number: u16, fault: Fault) -> Self {
        let (clients, nodes) = (0..field.clients, 0..field.used);
        let target = fault.target;
        let links =
            clients.clone().flat_map(|client| nodes.clone().map(move |node| (client, node)));
        Self {
            field,
            number,
            kind: fault.kind,
            lasts: Duration::from_millis(fault.for_ms.into()),
            links: links.filter(|(client, node)| target.is_link(*client, *node)).collect(),
            nodes: nodes.filter(|node| target.is_node(*node)).collect(),
            clients: clients.filter(|client| target.is_client(*client)).collect(),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults are not of this tier")]
    async fn run(&self) -> Struck {
        let database = self.field.database;
        match self.kind {
            FaultKind::Crash { .. } if !self.clients.is_empty() => self.kill_clients().await,
            FaultKind::Crash { keep } => self.crash(keep).await,
            FaultKind::Pause if !self.clients.is_empty() => self.pause_clients().await,
            FaultKind::Pause => self.pause().await,
            FaultKind::Cut { direction } => self.cut(direction).await,
            FaultKind::Slow { by_us } => self.slow(Duration::from_micros(by_us.into())).await,
            FaultKind::Refuse => self.refuse().await,
            FaultKind::Rate { ppm } => self.run_clocks(ppm).await,
            FaultKind::Jump { by_us } => {
                self.on_first_key("dropped a key", move |node, key| {
                    let before: u64 = node.query_in(database, &["EXISTS", key])?;
                    node.jump(by_us / 1_000)?;
                    Ok(before)
                })
                .await
            }
            FaultKind::Evict => self.evict().await,
            FaultKind::Flush => {
                let flush = move |node: &(dyn Node + 'static), _: &str| {
                    let keys = node.query_in(database, &["DBSIZE"])?;
                    node.flush()?;
                    Ok(keys)
                };
                self.on_first_key("lost its keys", flush).await
            }
            FaultKind::Failover => self.fail_over().await,
            FaultKind::ForgetScripts => self.forget_scripts().await,
            FaultKind::ReadOnly => self.make_read_only().await,
            FaultKind::Duplicate { permille } => self.duplicate(permille).await,
            FaultKind::HoldRequest { reset } => self.hold_request(reset).await,
            FaultKind::DropReply => self.drop_reply(Then::Hang).await,
            FaultKind::ResetReply => self.drop_reply(Then::Reset).await,
            FaultKind::OccupyKey => self.occupy_key().await,
            other => match other.check(Tier::Live) {
                Ok(()) => Err(failed("the plan", &"nothing injects this fault")),
                Err(error) => Err(failed("the plan", &error)),
            },
        }
    }

    /// Says that the fault has taken effect.
    fn announce(&self) {
        if let Some(in_effect) = &self.field.in_effect {
            // The receiver is gone once it has heard of the first faults.
            let _ = in_effect.send(self.number);
        }
    }

    /// Keeps a fault that has taken effect for its time.
    async fn last(&self) {
        self.announce();
        sleep(self.lasts).await;
    }

    /// Runs a blocking operation on a node, on another thread.
    async fn on_node<T: Send + 'static>(
        &self,
        node: usize,
        act: impl FnOnce(&(dyn Node + 'static)) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, NodeError> {
        let node = Arc::clone(&self.field.nodes[node]);
        let name = node.name().to_owned();
        let done = spawn_blocking(move || act(&*node)).await;
        done.unwrap_or_else(|error| Err(failed(&name, &error)))
    }

    /// Does something to a link, which may block, on another thread.
    async fn on_link(
        &self,
        (client, node): (usize, usize),
        act: impl FnOnce(&Link) -> std::io::Result<()> + Send + 'static,
    ) -> Result<(), NodeError> {
        let network = Arc::clone(&self.field.network);
        let name = self.field.nodes[node].name();
        let done = spawn_blocking(move || act(network.link(client, node))).await;
        done.map_err(|error| failed(name, &error))?.map_err(|error| failed(name, &error))
    }

    /// Runs an operation on each node. The operation returns how many keys it removed.
    async fn on_first_key(
        &self,
        what: &str,
        act: impl Fn(&(dyn Node + 'static), &str) -> Result<u64, NodeError> + Copy + Send + 'static,
    ) -> Struck {
        let mut struck = Vec::new();
        for node in &self.nodes {
            let key = self.field.first_key();
            let gone = self.on_node(*node, move |node| act(node, &key)).await?;
            struck.extend((gone > 0).then(|| format!("n{node} {what}")));
        }
        Ok(struck)
    }

    async fn evict(&self) -> Struck {
        let Field { database, used, ref orders, .. } = *self.field;
        // A single server is often a cache too. A rehearsal spares the application's other keys.
        let is_cache = used == 1 && !orders.is_empty();
        let evict = move |node: &(dyn Node + 'static), key: &str| {
            let expires = node.query_in::<i64>(database, &["PTTL", key])? != -1;
            let policy = if expires && !is_cache { "volatile-ttl" } else { "allkeys-lru" };
            node.evict_by(policy, database, &[key])
        };
        self.on_first_key("evicted keys", evict).await
    }

    async fn crash(&self, keep: Keep) -> Struck {
        let mut struck = Vec::new();
        for &node in &self.nodes {
            let had = match keep {
                // Another fault may have stopped the node already.
                Keep::Synced => self.dump_first_key(node).await.unwrap_or_default(),
                Keep::All | Keep::Nothing => None,
            };

            let began = Instant::now();
            self.on_node(node, |node| node.kill()).await?;
            self.last().await;
            self.on_node(node, move |node| node.start(keep)).await?;

            // The next client may have set its own key by now.
            let has = self.dump_first_key(node).await?;
            let down = format!("n{node} was down for {} ms", began.elapsed().as_millis());
            match keep {
                Keep::All => struck.push(down),
                Keep::Synced if has.is_some() && has == had => {}
                Keep::Synced | Keep::Nothing => {
                    struck.push(format!("{down} and came back without the key"));
                }
            }
        }
        Ok(struck)
    }

    /// Returns the value of the first resource's key, which need not be a string.
    async fn dump_first_key(&self, node: usize) -> Result<Option<Vec<u8>>, NodeError> {
        let (database, key) = (self.field.database, self.field.first_key());
        self.on_node(node, move |node| node.query_in(database, &["DUMP", &key])).await
    }

    async fn pause(&self) -> Struck {
        for node in &self.nodes {
            self.on_node(*node, |node| node.pause()).await?;
        }
        self.last().await;
        for node in &self.nodes {
            self.on_node(*node, |node| node.resume()).await?;
        }
        Ok(Vec::new())
    }

    fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().map(|(client, node)| self.field.network.link(*client, *node))
    }

    async fn cut(&self, direction: Direction) -> Struck {
        self.links().for_each(|link| link.cut(Some(direction)));
        self.last().await;
        self.links().for_each(|link| link.cut(None));
        Ok(Vec::new())
    }

    async fn slow(&self, by: Duration) -> Struck {
        self.links().for_each(|link| link.set_delay(by, by));
        self.last().await;
        self.links().for_each(|link| link.set_delay(Duration::ZERO, Duration::ZERO));
        Ok(Vec::new())
    }

    async fn refuse(&self) -> Struck {
        for link in &self.links {
            let refuse = |link: &Link| {
                link.connections(Connections::Refuse)?;
                link.reset_all()
            };
            self.on_link(*link, refuse).await?;
        }
        self.last().await;
        for link in &self.links {
            self.on_link(*link, |link| link.connections(Connections::Pass)).await?;
        }
        Ok(self.links.iter().map(|(client, node)| format!("c{client}–n{node} refused")).collect())
    }

    async fn run_clocks(&self, ppm: i32) -> Struck {
        let mut before = Vec::new();
        for node in &self.nodes {
            let start = move |node: &(dyn Node + 'static)| {
                // An earlier fault may have left it wrong.
                let ahead = ahead_ms(node)?;
                node.set_clock(ahead, ppm).map(|()| ahead)
            };
            before.push(self.on_node(*node, start).await?);
        }
        let began = Instant::now();
        self.last().await;
        let mut struck = Vec::new();
        for (node, before) in self.nodes.iter().zip(before) {
            let ahead = move |node: &(dyn Node + 'static)| {
                let ahead = ahead_ms(node)?;
                // Keep the offset: correcting the clock would make it jump.
                let gained = began.elapsed().as_millis() as i64 * i64::from(ppm) / 1_000_000;
                node.set_clock(before + gained, 0).map(|()| ahead)
            };
            let ahead = self.on_node(*node, ahead).await?;
            struck.push(format!("n{node}'s clock was {ahead:+} ms off"));
        }
        // The clock of a client has run at this rate since its start. Without orders there are no
        // processes of clients.
        for client in self.clients.iter().filter(|_| !self.field.orders.is_empty()) {
            struck.push(format!("c{client}'s clock ran at {:+} %", f64::from(ppm) / 1e4));
        }
        Ok(struck)
    }

    /// Fails over to the last node, which replicates the first from the start. Replication stops
    /// when client 0 is about to acquire, and the replica takes over the address after the grant.
    async fn fail_over(&self) -> Struck {
        let replica = self.field.nodes.len() - 1;
        self.on_node(replica, |replica| replica.command(&["REPLICAOF", "NO", "ONE"])).await?;
        if !self.field.orders.is_empty() {
            // A replica that has missed the last release, too, would keep other clients out.
            let key = self.field.first_key();
            self.on_node(replica, move |replica| replica.command(&["DEL", &key])).await?;
        }
        self.field.cues.begin();
        if !self.field.cues.granted().await {
            return Ok(Vec::new());
        }
        let mut struck = Vec::new();
        for node in &self.nodes {
            let had = self.dump_first_key(*node).await?;
            self.on_node(*node, |node| node.kill()).await?;
            for client in 0..self.field.clients {
                let address = self.field.nodes[replica].addr();
                self.field.network.link(client, *node).lead_to(address);
            }
            let has = self.dump_first_key(replica).await?;
            if had.is_some() && had != has {
                struck.push(format!("the replica of n{node} had not the key that n{node} had"));
            }
        }
        Ok(struck)
    }

    async fn forget_scripts(&self) -> Struck {
        let end = Instant::now() + self.lasts;
        let mut times = 0;
        while Instant::now() < end {
            for node in &self.nodes {
                self.on_node(*node, |node| node.flush_scripts()).await?;
                times += 1;
            }
            self.announce();
            sleep(FORGET_EVERY).await;
        }
        Ok(Vec::from_iter((times > 0).then(|| format!("{times} times"))))
    }

    /// Lets nodes follow a server that does not exist, so that they keep their data.
    async fn make_read_only(&self) -> Struck {
        for node in &self.nodes {
            self.on_node(*node, |node| node.command(&["REPLICAOF", "127.0.0.1", "1"])).await?;
        }
        self.last().await;
        let mut struck = Vec::new();
        for node in &self.nodes {
            self.on_node(*node, |node| node.command(&["REPLICAOF", "NO", "ONE"])).await?;
            let errors: String =
                self.on_node(*node, |node| node.query(&["INFO", "errorstats"])).await?;
            struck.extend(errors.contains("READONLY").then(|| format!("n{node} rejected writes")));
        }
        Ok(struck)
    }

    /// Lets `fault` strike the next command of a lock, on each link.
    fn strike_next(&self, fault: proxy::Fault) -> Vec<Rule> {
        let next = || Match::any().when(self.field.is_of_lock()).nth(1);
        let rules = self.links().map(|link| link.inject(next(), fault)).collect();
        self.announce();
        rules
    }

    /// Waits until the rule strikes. Returns whether it did in time.
    async fn has_struck(&self, rule: &Rule) -> bool {
        let deadline = Instant::now() + self.field.cues.scale.of(MAX_MEET);
        while rule.struck() == 0 && Instant::now() < deadline {
            sleep(AGAIN).await;
        }
        rule.struck() > 0
    }

    async fn duplicate(&self, permille: u16) -> Struck {
        let inject = |link: &Link| {
            let is_of_lock = self.field.is_of_lock();
            let is_chosen =
                move |command: &Command| is_of_lock(command) && fastrand::u16(..1_000) < permille;
            link.inject(Match::any().when(is_chosen), proxy::Fault::Duplicate)
        };
        let rules: Vec<Rule> = self.links().map(inject).collect();
        self.last().await;
        Ok(release(&rules))
    }

    async fn hold_request(&self, reset: bool) -> Struck {
        let rules = self.strike_next(proxy::Fault::HoldRequest);
        self.field.cues.begin();
        for (link, rule) in self.links.iter().zip(&rules) {
            if self.has_struck(rule).await && reset {
                self.on_link(*link, Link::reset_all).await?;
            }
        }
        self.last().await;
        Ok(release(&rules))
    }

    async fn drop_reply(&self, then: Then) -> Struck {
        let rules = self.strike_next(proxy::Fault::DropReply(then));
        self.field.cues.begin();
        for rule in &rules {
            self.has_struck(rule).await;
        }
        self.last().await;
        let struck = release(&rules);
        if then == Then::Hang && !struck.is_empty() {
            // Lost data makes the connection useless, which one end eventually notices.
            for link in &self.links {
                self.on_link(*link, Link::reset_all).await?;
            }
        }
        Ok(struck)
    }

    /// Takes the key when it is free, and gives it back when client 0 was granted the lock.
    async fn occupy_key(&self) -> Struck {
        let ttl_ms = self.field.cues.scale.of(MAX_OCCUPIED).as_millis();
        let mut occupied = Vec::new();
        let deadline = Instant::now() + self.field.cues.scale.of(MAX_MEET);
        for node in &self.nodes {
            let key = self.field.first_key();
            let take = move |node: &(dyn Node + 'static)| {
                while Instant::now() < deadline {
                    let reply =
                        node.command(&["SET", &key, FOREIGN, "NX", "PX", &ttl_ms.to_string()])?;
                    if matches!(reply, redis::Value::Okay) {
                        return Ok(true);
                    }
                    std::thread::sleep(AGAIN);
                }
                Ok(false)
            };
            if self.on_node(*node, take).await? {
                occupied.push(*node);
            }
        }
        self.field.cues.begin();
        let is_granted = self.field.cues.granted().await;
        for node in &occupied {
            let key = self.field.first_key();
            let leave = move |node: &(dyn Node + 'static)| {
                node.command(&["EVAL", LEAVE, "1", &key, FOREIGN])
            };
            self.on_node(*node, leave).await?;
        }
        let has_struck = is_granted && !occupied.is_empty();
        Ok(Vec::from_iter(has_struck.then(|| "another program had the key".to_owned())))
    }

    /// Has each client's worker do something. Returns the clients that held a lock then.
    async fn order<T: Default>(&self, order: fn(oneshot::Sender<T>) -> Order) -> Vec<(usize, T)> {
        let mut answers = Vec::new();
        for client in &self.clients {
            let (done, answer) = oneshot::channel();
            let Some(orders) = self.field.orders.get(*client) else { continue };
            if orders.send(order(done)).await.is_ok() {
                answers.push((*client, answer.await.unwrap_or_default()));
            }
        }
        answers
    }

    async fn kill_clients(&self) -> Struck {
        let killed = self.order(Order::Kill).await.into_iter().filter(|(_, held)| *held);
        Ok(killed.map(|(client, _)| format!("c{client} was killed while it held a lock")).collect())
    }

    async fn pause_clients(&self) -> Struck {
        let paused = self.order(Order::Pause).await.into_iter().filter(|(_, held)| *held);
        self.last().await;
        self.order(Order::Resume).await;
        Ok(paused.map(|(client, _)| format!("c{client} was paused while it held a lock")).collect())
    }
}

/// Returns how far the clock of a node is ahead of ours.
fn ahead_ms(node: &(dyn Node + 'static)) -> Result<i64, NodeError> {
    let ours =
        || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
    let (before, clock, after) = (ours(), node.clock()?.as_millis() as i64, ours());
    // It was read at some moment in between.
    Ok(clock - clock.clamp(before, after.max(before)))
}

fn failed(node: &str, error: &impl ToString) -> NodeError {
    NodeError::Failed { node: node.to_owned(), what: "a fault".to_owned(), why: error.to_string() }
}

/// Ends the rules, and tells how many commands they struck.
fn release(rules: &[Rule]) -> Vec<String> {
    rules.iter().for_each(Rule::release);
    let struck: usize = rules.iter().map(Rule::struck).sum();
    Vec::from_iter((struck > 0).then(|| format!("it struck {}", count(struck, "command"))))
}
