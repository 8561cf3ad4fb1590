//! Stores the client's node list and restart guard on the nodes, and compares them with the
//! settings of other clients. Also detects a server that is listed twice. See
//! [`redlatch_core::internal::lists`] for the protocol.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redlatch_core::internal::lists::{self, Comparison, Conflict, Registration, Schedule};
use redlatch_core::internal::wire::LISTS;
use redlatch_core::wire::Compare;
use redlatch_core::{NodeId, NodeList, NodeSet, OtherList, Quorum};
use redlatch_types::InvalidInput;
use tokio::runtime::Handle;

use super::{Connection, Node, NodeError, NodeErrorKind, run_script};
use crate::diagnostic::Problem;
use crate::sync::lock;
use crate::{clock, environment};

const FLUSH_TIMEOUT: Duration = Duration::from_millis(25);

pub(crate) struct ListRegistry {
    pub(crate) nodes: Arc<[Arc<Node>]>,
    pub(crate) quorum: Quorum,
    pub(crate) list: Arc<Mutex<NodeList>>,
    pub(crate) key: Vec<u8>,
    /// Zero if there is no restart guard.
    pub(crate) restart_guard: Duration,
    pub(crate) client_name: String,
    pub(crate) accepts_other_nodes: bool,
    pub(crate) is_plain: bool,
    pub(crate) runtime: Handle,
    /// The registration schedule, and the registration that is in flight.
    pub(crate) schedule: Mutex<(Schedule, Option<Registering>)>,
}

type Registering = Shared<BoxFuture<'static, ()>>;

/// The replies to one query that was sent to several nodes.
struct Round {
    /// The reply of each node, by index. An entry is empty if its node did not reply.
    texts: Vec<Vec<u8>>,
    /// The nodes that replied, even if only with an error.
    reached: NodeSet,
    /// The names of two nodes that turned out to be the same server, if any.
    same_server: Option<(Arc<str>, Arc<str>)>,
}

impl ListRegistry {
    pub(crate) const fn has_restart_guard(&self) -> bool {
        !self.restart_guard.is_zero()
    }

    /// Stores the node list on the nodes, in the background, if the schedule says that this is due.
    /// `ttl` is the ttl of the lock that is being acquired or extended, which the stored list has
    /// to outlast.
    pub(crate) fn register(self: &Arc<Self>, ttl: Duration) {
        if self.accepts_other_nodes {
            return;
        }
        let (schedule, running) = &mut *lock(&self.schedule);
        if running.is_none()
            && let Some(keep) = schedule.poll(clock::now(), ttl)
        {
            let this = self.clone();
            let task = self.runtime.spawn(async move {
                let is_registered = this.compare_and_register(keep).await;
                let (schedule, running) = &mut *lock(&this.schedule);
                schedule.finish(is_registered);
                *running = None;
            });
            *running = Some(task.map(drop).boxed().shared());
        }
    }

    /// Gives a registration that is in flight time to send its commands before the process exits.
    pub(crate) async fn flush(self: Arc<Self>) {
        self.await_registration(FLUSH_TIMEOUT).await;
    }

    async fn await_registration(&self, within: Duration) {
        let running = lock(&self.schedule).1.clone();
        if let Some(running) = running {
            drop(clock::timeout(within, running).await);
        }
    }

    pub(crate) fn needs_server_check(&self) -> bool {
        lock(&self.list).needs_server_check()
    }

    /// Fails if two nodes are the same server. Nodes that take longer than `within` to reply are
    /// not checked.
    pub(crate) async fn check_servers(
        self: Arc<Self>,
        within: Duration,
    ) -> Result<(), InvalidInput> {
        // Wait for a registration that is in flight. To detect a duplicate server that has no
        // `run_id`, the check writes a marker through one node and finds it through the other. A
        // concurrent registration would overwrite that marker.
        self.await_registration(within).await;
        let same = self.query_ids(&self.comparison(), within).await.same_server;
        lock(&self.list).set_same_server(same.is_some());
        same.map_or(Ok(()), |(one, other)| Err(InvalidInput::SameServer(one, other)))
    }

    /// Records that two nodes seem to be the same server, so that the next acquire checks for
    /// duplicates.
    pub(crate) fn note_same_server(&self) {
        if !self.accepts_other_nodes {
            lock(&self.list).set_same_server(true);
        }
    }

    /// Warns, once, that a lock's holder uses a different node list.
    pub(crate) fn warn_of(&self, other: OtherList) {
        let (node, problem) = self.other_nodes(other.nodes, other.common);
        self.nodes[node].report(problem);
    }

    fn other_nodes(&self, theirs: usize, common: NodeSet) -> (usize, Problem) {
        let problem = Problem::OtherNodes { ours: self.nodes.len(), theirs, common: common.len() };
        (common.iter().next().map_or(0, NodeId::index), problem)
    }

    /// Compares and registers the node list. Returns `true` if a majority of the nodes replied.
    async fn compare_and_register(&self, keep: Duration) -> bool {
        let mut comparison = self.comparison();
        let round = self.query_ids(&comparison, lists::TIMEOUT).await;
        for (node, problem) in self.problems(comparison.judge(&round.texts), &round) {
            self.nodes[node].report(problem);
        }
        if round.same_server.is_some() {
            self.note_same_server();
        }
        let has_majority = round.reached.len() >= self.quorum.majority();
        if has_majority && !round.texts.iter().all(Vec::is_empty) {
            let restart_guard_ms = clock::micros(self.restart_guard) / 1_000;
            let own = Registration { restart_guard_ms, client: self.client_name.as_bytes(), keep };
            self.query(round.reached, lists::TIMEOUT, |node, arg| {
                comparison.encode(&self.key, node, Some(&own), arg)
            })
            .await;
        }
        has_majority
    }

    /// Returns the differences from other clients' settings, each with the index of a node that
    /// shows the difference.
    pub(crate) async fn compare(&self) -> Vec<(usize, Problem)> {
        let mut comparison = self.comparison();
        let nodes = self.quorum.nodes();
        let read = |node, arg: &mut dyn FnMut(&[u8])| comparison.encode_read(&self.key, node, arg);
        let round = self.query(nodes, lists::TIMEOUT, read).await;
        self.problems(comparison.judge(&round.texts), &round)
    }

    fn comparison(&self) -> Comparison {
        let random = environment::with(|it| it.random()).unwrap_or_default();
        let address = |node: &Arc<Node>| match node.address() {
            address if address.is_empty() => node.name().to_string(),
            address => address,
        };
        let addresses: Vec<_> = self.nodes.iter().map(address).collect();
        Comparison::new(self.quorum, addresses.iter().map(String::as_bytes), random)
    }

    fn problems(&self, conflict: Option<Conflict<'_>>, round: &Round) -> Vec<(usize, Problem)> {
        let mut problems = Vec::new();
        if let Some(Conflict::OtherList { nodes, common, .. }) = conflict {
            problems.push(self.other_nodes(nodes, common));
        }
        let ours = self.restart_guard;
        problems.extend(round.texts.iter().enumerate().find_map(|(node, text)| {
            let theirs = lists::restart_guard(text).filter(|theirs| *theirs != ours)?;
            Some((node, Problem::OtherRestartGuard { ours, theirs }))
        }));
        problems
    }

    /// Runs the first round of a comparison, in which the nodes identify themselves.
    async fn query_ids(&self, comparison: &Comparison, within: Duration) -> Round {
        let nodes = self.quorum.nodes();
        self.query(nodes, within, |node, arg| comparison.encode(&self.key, node, None, arg)).await
    }

    async fn query(
        &self,
        nodes: NodeSet,
        within: Duration,
        encode: impl Fn(NodeId, &mut dyn FnMut(&[u8])),
    ) -> Round {
        let query = |id: NodeId| {
            let mut args = Vec::new();
            encode(id, &mut |arg| args.push(arg.to_vec()));
            query(&self.nodes[id.index()], self.is_plain, args).map(move |reply| (id, reply))
        };
        let name = |id: NodeId| self.nodes[id.index()].name().clone();
        let mut replies: FuturesUnordered<_> = nodes.iter().map(query).collect();
        let texts = vec![Vec::new(); self.nodes.len()];
        let mut round = Round { texts, reached: NodeSet::EMPTY, same_server: None };
        let mut deadline = clock::now().saturating_add(within);
        while let Ok(Some((id, reply))) =
            clock::timeout(clock::until(deadline), replies.next()).await
        {
            match reply {
                Ok(text) => {
                    round.texts[id.index()] = text;
                    round.reached.insert(id);
                }
                Err(NodeError { kind: NodeErrorKind::SameServer(other), .. }) => {
                    round.same_server = Some((other, name(id)));
                }
                Err(_) => {}
            }
            if 2 * replies.len() < self.nodes.len() {
                deadline = deadline.min(clock::now().saturating_add(lists::GRACE));
            }
        }
        let marked = lists::same_server(&round.texts).map(|(one, other)| (name(one), name(other)));
        Round { same_server: round.same_server.or(marked), ..round }
    }
}

/// Runs the `LISTS` script on one node.
///
/// Fails only if the node cannot be reached. Other errors count as an empty reply, because the user
/// may lack the ACL permission for the key that stores the clients' settings.
async fn query(node: &Arc<Node>, is_plain: bool, args: Vec<Vec<u8>>) -> Result<Vec<u8>, NodeError> {
    let command = redis::cmd("EVALSHA").arg(LISTS.sha1).arg(&args[2..]).clone();
    let run = async |connection: Connection| {
        // Skip this node: the plain dialect promises to run no script on a server with `IFEQ`.
        if is_plain && connection.compare != Compare::Script {
            return Ok(Vec::new());
        }
        match run_script(node, &connection, command.clone()).await {
            Ok(redis::Value::BulkString(text)) => Ok(text),
            Err(error) if error.kind == NodeErrorKind::Disconnected => Err(error),
            Ok(_) | Err(_) => Ok(Vec::new()),
        }
    };
    node.query(clock::now(), run).await
}
