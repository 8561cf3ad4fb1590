//! Injects one fault of a plan into real servers, links or clients, and ends it again.
//!
//! `Injection::run` calls one method for each kind of fault. Most have three steps: begin the
//! fault, `sustain` it for its planned duration, and undo it. Each returns its evidence. Cuts,
//! delays and pauses of nodes return none, because only the command log shows whether they affected
//! a command.
//!
//! Faults that aim at one lock use the key of the run's first resource. A *lock command* is one
//! that may write a lock's key.

mod clocks;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use std::{io, thread};

use redlatch_simulator::internal::Tier;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{FOREIGN_VALUE, FaultContext};
use crate::live::count;
use crate::live::node::{Node, NodeError};
use crate::live::plan::Fault;
use crate::live::proxy::{self, Connections, Link, LinkId, Match, Rule, Then};
use crate::live::workload::Order;
use crate::plan::{Direction, FaultKind, Keep};

/// The polling interval of `set_foreign_key` and `wait_until_fired`.
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// How long `occupy_key` tries to set its key, and how long `wait_until_fired` waits for a matching
/// command.
const TARGET_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between flushes of the script cache.
const SCRIPT_FLUSH_INTERVAL: Duration = Duration::from_millis(10);

/// The ttl of the key that `OccupyKey` sets.
const FOREIGN_KEY_TTL: Duration = Duration::from_secs(10);

/// A script that deletes a key only if it still has the given value.
const DELETE_IF_SAME: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) \
                     else return 0 end";

/// The reply of `PTTL` for a key that never expires.
const NO_EXPIRY: i64 = -1;

/// Phrases for the report that show that a fault took effect, such as "n1 lost its keys". Evidence
/// from the command log is added later.
type Evidence = Vec<String>;

/// A fault, and the nodes, clients and links that it targets.
pub(super) struct Injection<'a> {
    context: &'a FaultContext,
    /// The index of the fault in its plan.
    index: u16,
    kind: FaultKind,
    duration: Duration,
    /// The indices of the targeted nodes. `on_node` provides the server for an index.
    nodes: Vec<usize>,
    /// The indices of the targeted clients.
    clients: Vec<usize>,
    /// The targeted link, or all links of the targeted nodes and clients.
    link_ids: Vec<LinkId>,
    /// Whether a clock jump has really changed the `TIME` of all its nodes. It is `false` if the
    /// jump was emulated by changing the ttls of their keys.
    pub(super) has_moved_clocks: AtomicBool,
}

impl<'a> Injection<'a> {
    /// Expands the fault's target into lists of nodes, clients and links.
    pub(super) fn new(context: &'a FaultContext, index: u16, fault: Fault) -> Self {
        let target = fault.target;

        let mut link_ids = Vec::new();
        for client in 0..context.clients {
            for node in 0..context.nodes_in_use {
                if target.is_link(client, node) {
                    link_ids.push(LinkId { client, node });
                }
            }
        }

        Self {
            context,
            index,
            kind: fault.kind,
            duration: Duration::from_millis(fault.for_ms.into()),
            nodes: (0..context.nodes_in_use).filter(|node| target.is_node(*node)).collect(),
            clients: (0..context.clients).filter(|client| target.is_client(*client)).collect(),
            link_ids,
            has_moved_clocks: AtomicBool::new(false),
        }
    }

    /// Injects the fault, and returns when it has ended.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other faults exist only in simulations"
    )]
    pub(super) async fn run(&self) -> Result<Evidence, NodeError> {
        // A crash or a pause hits either clients or nodes, never both. `Target::All` includes both,
        // and in that case the fault hits the clients.
        let targets_clients = !self.clients.is_empty();

        match self.kind {
            FaultKind::Crash { .. } if targets_clients => Ok(self.kill_clients().await),
            FaultKind::Crash { keep } => self.crash_nodes(keep).await,
            FaultKind::Pause if targets_clients => Ok(self.pause_clients().await),
            FaultKind::Pause if self.nodes.is_empty() && !self.link_ids.is_empty() => {
                Err(injection_error("the plan", &"a pause needs a node or a client, not a link"))
            }
            FaultKind::Pause => self.pause_nodes().await,
            FaultKind::Cut { direction } => Ok(self.cut_links(direction).await),
            FaultKind::Slow { by_us } => Ok(self.delay_links(by_us).await),
            FaultKind::Refuse => self.refuse_connections().await,
            FaultKind::Rate { ppm } => self.change_clock_rates(ppm).await,
            FaultKind::Jump { by_us } => self.jump_clocks(by_us).await,
            FaultKind::WallSkew { .. } => Ok(self.keep_wall_clocks().await),
            FaultKind::Evict => self.evict().await,
            FaultKind::Flush => self.flush().await,
            FaultKind::Failover => self.fail_over().await,
            FaultKind::ForgetScripts => self.forget_scripts().await,
            FaultKind::ReadOnly => self.make_read_only().await,
            FaultKind::Duplicate { permille } => Ok(self.duplicate_commands(permille).await),
            FaultKind::HoldRequest { reset } => self.hold_request(reset).await,
            FaultKind::DropReply => self.drop_reply(Then::Hang).await,
            FaultKind::ResetReply => self.drop_reply(Then::Reset).await,
            FaultKind::OccupyKey => self.occupy_key().await,
            // Real servers cannot have the remaining kinds of fault. Let `FaultKind::check` provide
            // the reason for the error.
            other => match Tier::Live.check(other) {
                Ok(()) => Err(injection_error("the plan", &"nothing injects this fault")),
                Err(error) => Err(injection_error("the plan", &error)),
            },
        }
    }

    /// Tells a rehearsal that waits for its initial faults that this one is in effect. Does nothing
    /// in other runs. Repeated calls are harmless.
    pub(super) fn announce_in_effect(&self) {
        if let Some(sender) = &self.context.effect_sender {
            // Ignore a send error: the rehearsal drops the receiver once its initial faults are in
            // effect.
            let _ = sender.send(self.index);
        }
    }

    /// Reports that the fault is in effect, and waits for its planned duration.
    async fn sustain(&self) {
        self.announce_in_effect();
        sleep(self.duration).await;
    }

    /// Runs a blocking operation on the server of node number `node`, on another thread.
    async fn on_node<T: Send + 'static>(
        &self,
        node: usize,
        operation: impl FnOnce(&(dyn Node + 'static)) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, NodeError> {
        let server = Arc::clone(&self.context.nodes[node]);
        let name = server.name().to_owned();
        let joined = spawn_blocking(move || operation(&*server)).await;
        joined.unwrap_or_else(|error| Err(injection_error(&name, &error)))
    }

    /// Kills and restarts the nodes, one after the other. `keep` selects which data survives.
    async fn crash_nodes(&self, keep: Keep) -> Result<Evidence, NodeError> {
        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            evidence.extend(self.crash_node(node, keep).await?);
        }
        Ok(evidence)
    }

    /// Kills and restarts one node, and returns the evidence.
    ///
    /// Returns `None` if the crash is a power loss (`Keep::Synced`), and the key of the run's first
    /// resource has survived it. The fault has then had no effect on the lock.
    async fn crash_node(&self, node: usize, keep: Keep) -> Result<Option<String>, NodeError> {
        // For a power loss (`Keep::Synced`), read the lock's key before the crash, to see
        // afterwards whether it has survived. With `Keep::All` and `Keep::Nothing`, that is known
        // in advance.
        let value_before = match keep {
            // Ignore errors, because another fault may have stopped the node already.
            Keep::Synced => self.dump_first_key(node).await.unwrap_or_default(),
            Keep::All | Keep::Nothing => None,
        };

        let began = Instant::now();
        self.on_node(node, |server| server.kill()).await?;
        self.sustain().await;
        self.on_node(node, move |server| server.start(keep)).await?;

        // Compare the values instead of just checking that the key exists, because the next client
        // may have set its own key by now.
        let value_after = self.dump_first_key(node).await?;
        let key_survived = value_after.is_some() && value_after == value_before;

        let downtime = format!("n{node} was down for {} ms", began.elapsed().as_millis());
        Ok(match keep {
            Keep::All => Some(downtime),
            Keep::Synced if key_survived => None,
            Keep::Synced | Keep::Nothing => {
                Some(format!("{downtime} and came back without the key"))
            }
        })
    }

    /// Pauses the nodes. Only the command log shows whether that has delayed a command.
    async fn pause_nodes(&self) -> Result<Evidence, NodeError> {
        for &node in &self.nodes {
            self.on_node(node, |server| server.pause()).await?;
        }

        self.sustain().await;

        for &node in &self.nodes {
            self.on_node(node, |server| server.resume()).await?;
        }
        Ok(Evidence::new())
    }

    /// Fails over to a replica that has missed a lock. The replica is an extra node, the last one.
    ///
    /// 1. Replication stops, while client 0 waits to acquire.
    /// 2. Client 0 gets the lock, so its key is on the primary but not on the replica.
    /// 3. The primary is killed, and the proxies route new connections to the replica.
    async fn fail_over(&self) -> Result<Evidence, NodeError> {
        let replica = self.context.nodes.len() - 1;
        self.stop_replication(replica).await?;
        if self.context.controls_clients() {
            // Delete the lock's key on the replica, which may still have it from the previous
            // holder. That old key would keep a second client out after the failover, and so hide
            // that the lock is lost.
            //
            // Don't do this in a rehearsal: a user's application does not wait for this fault, so
            // the key may belong to a current holder.
            let key = self.context.first_key();
            self.on_node(replica, move |server| server.command(&["DEL", &key])).await?;
        }

        // Let client 0 go ahead with its acquire, which has been waiting for this signal.
        self.context.cues.announce_fault_begun();
        let is_granted = self.context.cues.wait_for_grant().await;
        if !is_granted {
            return Ok(Evidence::new());
        }

        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            let value_on_primary = self.dump_first_key(node).await?;
            self.on_node(node, |server| server.kill()).await?;
            self.redirect_clients(node, replica);

            let value_on_replica = self.dump_first_key(replica).await?;
            let is_lock_lost = value_on_primary.is_some() && value_on_primary != value_on_replica;
            if is_lock_lost {
                evidence.push(format!("the replica of n{node} had not the key that n{node} had"));
            }
        }
        Ok(evidence)
    }

    /// Empties the script caches repeatedly, because clients reload their scripts immediately.
    async fn forget_scripts(&self) -> Result<Evidence, NodeError> {
        let end = Instant::now() + self.duration;
        let mut flushes = 0;
        while Instant::now() < end {
            for &node in &self.nodes {
                self.on_node(node, |server| server.flush_scripts()).await?;
                flushes += 1;
            }
            // Tell a waiting rehearsal that the fault is in effect. Other faults do that in
            // `sustain`, which this one does not call. Repeating the announcement is harmless.
            self.announce_in_effect();
            sleep(SCRIPT_FLUSH_INTERVAL).await;
        }

        if flushes == 0 {
            return Ok(Evidence::new());
        }
        // `flushes` is the total over all targeted nodes.
        Ok(vec![format!("{flushes} times")])
    }

    /// Makes the nodes replicas of a nonexistent server, so they reject writes but keep their data.
    async fn make_read_only(&self) -> Result<Evidence, NodeError> {
        for &node in &self.nodes {
            self.on_node(node, |server| server.command(&["REPLICAOF", "127.0.0.1", "1"])).await?;
        }

        self.sustain().await;

        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            self.stop_replication(node).await?;

            let error_counters: String =
                self.on_node(node, |server| server.query(&["INFO", "errorstats"])).await?;
            if error_counters.contains("READONLY") {
                evidence.push(format!("n{node} rejected writes"));
            }
        }
        Ok(evidence)
    }

    /// Turns a replica into a primary, which keeps its data and accepts writes.
    async fn stop_replication(&self, node: usize) -> Result<(), NodeError> {
        self.on_node(node, |server| server.command(&["REPLICAOF", "NO", "ONE"])).await?;
        Ok(())
    }

    /// Routes all new connections for `primary` to `replica`.
    fn redirect_clients(&self, primary: usize, replica: usize) {
        let address = self.context.nodes[replica].addr();
        for client in 0..self.context.clients {
            self.context.network.link(client, primary).lead_to(address);
        }
    }

    /// Returns the serialized value of the first resource's lock key on `node`, or `None` if the
    /// key does not exist.
    ///
    /// Unlike `GET`, `DUMP` also works for clients that store a lock in a hash.
    async fn dump_first_key(&self, node: usize) -> Result<Option<Vec<u8>>, NodeError> {
        let database = self.context.database;
        let key = self.context.first_key();
        self.on_node(node, move |server| server.query_in(database, &["DUMP", &key])).await
    }

    /// Deletes all keys on the targeted nodes. Returns evidence only for nodes that had a key in
    /// the locks' database.
    async fn flush(&self) -> Result<Evidence, NodeError> {
        let database = self.context.database;

        self.remove_keys("lost its keys", move |server, _key| {
            let keys_before = server.query_in(database, &["DBSIZE"])?;
            server.flush()?;
            Ok(keys_before)
        })
        .await
    }

    /// Lowers the nodes' memory limits until they evict the first resource's lock key.
    async fn evict(&self) -> Result<Evidence, NodeError> {
        let database = self.context.database;

        self.remove_keys("evicted keys", move |server, key| {
            let never_expires = server.query_in::<i64>(database, &["PTTL", key])? == NO_EXPIRY;
            // Use `allkeys-lru` if the lock key has no expiry, because `volatile-ttl` never evicts
            // such a key.
            let policy = if never_expires { "allkeys-lru" } else { "volatile-ttl" };
            server.evict_by(policy, database, &[key])
        })
        .await
    }

    /// Calls `remove` with each targeted server and the first resource's lock key.
    ///
    /// `remove` returns how many keys it has affected. Unless that count is 0, the evidence gets
    /// the node's name followed by `effect`, as in "n1 lost its keys".
    async fn remove_keys<F>(&self, effect: &str, remove: F) -> Result<Evidence, NodeError>
    where
        F: Fn(&dyn Node, &str) -> Result<u64, NodeError> + Copy + Send + 'static,
    {
        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            let key = self.context.first_key();
            let affected_keys = self.on_node(node, move |server| remove(server, &key)).await?;
            if affected_keys > 0 {
                evidence.push(format!("n{node} {effect}"));
            }
        }
        Ok(evidence)
    }

    /// Sets the lock's key on the targeted nodes, as another program would.
    ///
    /// Client 0 then has to get the lock from the remaining nodes. Once it has, the foreign keys
    /// are deleted, which leaves the targeted nodes free for other clients.
    async fn occupy_key(&self) -> Result<Evidence, NodeError> {
        let cues = &self.context.cues;
        // Apply `cues.scale`, the factor by which a run lengthens all its times on a slow machine.
        let ttl = cues.scale.of(FOREIGN_KEY_TTL);
        let deadline = Instant::now() + cues.scale.of(TARGET_TIMEOUT);

        let mut occupied_nodes = Vec::new();
        for &node in &self.nodes {
            let key = self.context.first_key();
            let setting =
                self.on_node(node, move |server| set_foreign_key(server, &key, ttl, deadline));
            if setting.await? {
                occupied_nodes.push(node);
            }
        }

        // Let client 0 go ahead with its acquire, which has been waiting for this signal.
        cues.announce_fault_begun();
        let is_granted = cues.wait_for_grant().await;

        for &node in &occupied_nodes {
            let key = self.context.first_key();
            self.on_node(node, move |server| delete_foreign_key(server, &key)).await?;
        }

        if !is_granted || occupied_nodes.is_empty() {
            return Ok(Evidence::new());
        }
        Ok(vec!["another program had the key".to_owned()])
    }

    /// Holds back all traffic in `direction`, and delivers it when the fault ends.
    async fn cut_links(&self, direction: Direction) -> Evidence {
        self.links().for_each(|link| link.cut(Some(direction)));
        self.sustain().await;
        self.links().for_each(|link| link.cut(None));
        Evidence::new()
    }

    /// Delays each request and each reply by `delay_us`.
    async fn delay_links(&self, delay_us: u32) -> Evidence {
        let delay = Duration::from_micros(delay_us.into());

        self.links().for_each(|link| link.set_delay(delay, delay));
        self.sustain().await;
        self.links().for_each(|link| link.set_delay(Duration::ZERO, Duration::ZERO));
        Evidence::new()
    }

    /// Refuses new connections, and resets the existing ones.
    async fn refuse_connections(&self) -> Result<Evidence, NodeError> {
        for &id in &self.link_ids {
            self.on_link(id, |link| {
                link.connections(Connections::Refuse)?;
                link.reset_all()
            })
            .await?;
        }

        self.sustain().await;

        let mut evidence = Evidence::new();
        for &id in &self.link_ids {
            self.on_link(id, |link| link.connections(Connections::Pass)).await?;
            evidence.push(format!("c{}–n{} refused", id.client, id.node));
        }
        Ok(evidence)
    }

    /// Delivers a random fraction of the lock commands twice.
    async fn duplicate_commands(&self, permille: u16) -> Evidence {
        let mut rules = Vec::new();
        for link in self.links() {
            let is_lock_command = self.context.lock_command_predicate();
            let chosen = Match::any()
                .when(move |command| is_lock_command(command) && fastrand::u16(..1_000) < permille);
            rules.push(link.inject(chosen, proxy::Fault::Duplicate));
        }

        self.sustain().await;
        release_rules(&rules)
    }

    /// Holds back the next lock command on each link, and delivers it when the fault ends.
    ///
    /// With `reset`, the client loses its connection meanwhile, so its later commands overtake the
    /// held command on a new connection.
    async fn hold_request(&self, reset: bool) -> Result<Evidence, NodeError> {
        let rules = self.inject_into_next_command(proxy::Fault::HoldRequest);
        for (&id, rule) in self.link_ids.iter().zip(&rules) {
            let has_fired = self.wait_until_fired(rule).await;
            if has_fired && reset {
                self.on_link(id, Link::reset_all).await?;
            }
        }

        self.sustain().await;
        Ok(release_rules(&rules))
    }

    /// Drops the reply to the next lock command on each link. The connection then hangs or resets.
    async fn drop_reply(&self, then: Then) -> Result<Evidence, NodeError> {
        let rules = self.inject_into_next_command(proxy::Fault::DropReply(then));
        for rule in &rules {
            self.wait_until_fired(rule).await;
        }

        self.sustain().await;

        let evidence = release_rules(&rules);
        let has_dropped_reply = !evidence.is_empty();
        if then == Then::Hang && has_dropped_reply {
            // After dropping a reply, the proxy delivers no later reply on that connection, even
            // once the rule is released. Reset the connection, as TCP eventually would.
            for &id in &self.link_ids {
                self.on_link(id, Link::reset_all).await?;
            }
        }
        Ok(evidence)
    }

    /// Injects `fault` into the next lock command on each link. Returns one rule for each link.
    fn inject_into_next_command(&self, fault: proxy::Fault) -> Vec<Rule> {
        let mut rules = Vec::new();
        for link in self.links() {
            let next_lock_command = Match::any().when(self.context.lock_command_predicate()).nth(1);
            rules.push(link.inject(next_lock_command, fault));
        }

        // Announce the fault now, before it has hit a command. The sender of that command is
        // waiting for the announcement, and sends nothing until then. The sender is either a
        // rehearsal of a user's application or client 0 of a scenario, so notify both.
        self.announce_in_effect();
        self.context.cues.announce_fault_begun();
        rules
    }

    /// Waits until the rule fires. Returns `false` on a timeout.
    async fn wait_until_fired(&self, rule: &Rule) -> bool {
        let has_fired = || rule.hits() > 0;
        // Apply `cues.scale`, the factor by which a run lengthens all its times on a slow machine.
        let deadline = Instant::now() + self.context.cues.scale.of(TARGET_TIMEOUT);
        while !has_fired() && Instant::now() < deadline {
            sleep(RETRY_DELAY).await;
        }
        has_fired()
    }

    /// Returns the targeted links, in the order of `link_ids`.
    fn links(&self) -> impl Iterator<Item = &Link> {
        self.link_ids.iter().map(|id| self.context.network.link(id.client, id.node))
    }

    /// Runs a blocking operation on a link, on another thread.
    async fn on_link(
        &self,
        id: LinkId,
        operation: impl FnOnce(&Link) -> io::Result<()> + Send + 'static,
    ) -> Result<(), NodeError> {
        let network = Arc::clone(&self.context.network);
        let name = self.context.nodes[id.node].name();

        let joined = spawn_blocking(move || operation(network.link(id.client, id.node))).await;
        let result = joined.map_err(|error| injection_error(name, &error))?;
        result.map_err(|error| injection_error(name, &error))
    }

    /// Waits out a `WallSkew` fault. There is nothing to inject, because the clients got their
    /// faked wall clocks when they started.
    async fn keep_wall_clocks(&self) -> Evidence {
        self.sustain().await;
        self.clients.iter().map(|client| format!("c{client} had a false wall clock")).collect()
    }

    /// Kills the clients. They are not restarted, so the fault ends immediately.
    async fn kill_clients(&self) -> Evidence {
        let mut evidence = Evidence::new();
        for &client in &self.clients {
            let held_lock = self.send_order(client, Order::Kill).await;
            if held_lock {
                evidence.push(format!("c{client} was killed while it held a lock"));
            }
        }
        evidence
    }

    /// Suspends the clients for the fault's duration.
    async fn pause_clients(&self) -> Evidence {
        let mut evidence = Evidence::new();
        for &client in &self.clients {
            let held_lock = self.send_order(client, Order::Pause).await;
            if held_lock {
                evidence.push(format!("c{client} was paused while it held a lock"));
            }
        }

        self.sustain().await;

        for &client in &self.clients {
            self.send_order(client, Order::Resume).await;
        }
        evidence
    }

    /// Sends an order to a client's worker, and returns the reply.
    ///
    /// The reply to `Kill` and `Pause` is whether the client held a lock. If no worker runs, the
    /// result is the default, `false`.
    ///
    /// Each client process belongs to a worker, so only that worker can kill or pause it.
    async fn send_order<T: Default>(
        &self,
        client: usize,
        make_order: fn(oneshot::Sender<T>) -> Order,
    ) -> T {
        let Some(worker) = self.context.orders.get(client) else { return T::default() };

        let (reply_sender, reply) = oneshot::channel();
        if worker.send(make_order(reply_sender)).await.is_err() {
            return T::default();
        }
        reply.await.unwrap_or_default()
    }
}

/// Creates the error for a fault that could not be injected. `culprit` names a node or the plan.
fn injection_error(culprit: &str, error: &impl ToString) -> NodeError {
    let node = culprit.to_owned();
    NodeError::Failed { node, what: "a fault".to_owned(), why: error.to_string() }
}

/// Sets `key` as soon as no client holds it. Returns `true` if the key was set before the deadline.
fn set_foreign_key(
    server: &dyn Node,
    key: &str,
    ttl: Duration,
    deadline: Instant,
) -> Result<bool, NodeError> {
    let ttl_ms = ttl.as_millis().to_string();
    while Instant::now() < deadline {
        let reply = server.command(&["SET", key, FOREIGN_VALUE, "NX", "PX", &ttl_ms])?;
        if matches!(reply, redis::Value::Okay) {
            return Ok(true);
        }
        thread::sleep(RETRY_DELAY);
    }
    Ok(false)
}

/// Deletes `key`, unless the foreign value has expired and a client has set the key since.
fn delete_foreign_key(server: &dyn Node, key: &str) -> Result<(), NodeError> {
    server.command(&["EVAL", DELETE_IF_SAME, "1", key, FOREIGN_VALUE])?;
    Ok(())
}

/// Deactivates the proxy `rules`. Returns evidence such as "it struck 3 commands", or no evidence
/// if the rules have not affected any command.
fn release_rules(rules: &[Rule]) -> Evidence {
    rules.iter().for_each(Rule::release);

    let affected_commands: usize = rules.iter().map(Rule::hits).sum();
    if affected_commands == 0 {
        return Evidence::new();
    }
    vec![format!("it struck {}", count(affected_commands, "command"))]
}
