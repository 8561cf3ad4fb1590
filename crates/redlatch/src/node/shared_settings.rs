//! Registers the client's nodes and restart guard, and compares them with those of other clients,
//! as [`redlatch_core::lists`] says.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redlatch_core::lists::{self, Comparison, Conflict, Registration, Schedule};
use redlatch_core::wire::{Compare, LISTS};
use redlatch_core::{NodeId, NodeSet, Quorum};
use tokio::runtime::Handle;

use super::{Connection, Node, NodeError, NodeErrorKind, run_script};
use crate::diagnostic::Problem;
use crate::sync::lock;
use crate::{clock, environment};

const FLUSH_TIMEOUT: Duration = Duration::from_millis(25);

pub(crate) struct SharedSettings {
    pub(crate) nodes: Arc<[Arc<Node>]>,
    pub(crate) quorum: Quorum,
    pub(crate) key: Vec<u8>,
    /// Zero if there is none.
    pub(crate) restart_guard: Duration,
    pub(crate) client_name: String,
    pub(crate) accepts_other_nodes: bool,
    pub(crate) is_plain: bool,
    pub(crate) runtime: Handle,
    /// With the registration that is under way.
    pub(crate) schedule: Mutex<(Schedule, Option<Registering>)>,
}

type Registering = Shared<BoxFuture<'static, ()>>;

/// The answers to one round.
struct Round {
    /// Empty where there is none.
    texts: Vec<Vec<u8>>,
    /// The nodes that answered, if only with an error.
    reached: NodeSet,
}

impl SharedSettings {
    pub(crate) const fn has_restart_guard(&self) -> bool {
        !self.restart_guard.is_zero()
    }

    /// Keeps the list registered for a lock with this ttl, in the background.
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

    /// Gives a registration that is under way the time to send its commands, before the process ends.
    pub(crate) async fn flush(self: Arc<Self>) {
        let running = lock(&self.schedule).1.clone();
        if let Some(running) = running {
            drop(clock::timeout(FLUSH_TIMEOUT, running).await);
        }
    }

    /// Returns whether most nodes took part.
    async fn compare_and_register(&self, keep: Duration) -> bool {
        let mut comparison = self.comparison();
        let round = self
            .ask(self.quorum.nodes(), |node, arg| comparison.encode(&self.key, node, None, arg))
            .await;
        for (node, problem) in self.problems(comparison.judge(&round.texts), &round) {
            self.nodes[node].report(problem);
        }
        let has_majority = round.reached.len() >= self.quorum.majority();
        if has_majority && !round.texts.iter().all(Vec::is_empty) {
            let restart_guard_ms = clock::micros(self.restart_guard) / 1_000;
            let own = Registration { restart_guard_ms, client: self.client_name.as_bytes(), keep };
            self.ask(round.reached, |node, arg| {
                comparison.encode(&self.key, node, Some(&own), arg)
            })
            .await;
        }
        has_majority
    }

    /// Returns how the settings differ from those of other clients, with a node that shows it.
    pub(crate) async fn compare(&self) -> Vec<(usize, Problem)> {
        let mut comparison = self.comparison();
        let round = self
            .ask(self.quorum.nodes(), |node, arg| comparison.encode_read(&self.key, node, arg))
            .await;
        self.problems(comparison.judge(&round.texts), &round)
    }

    fn comparison(&self) -> Comparison {
        let random = environment::with(|it| it.random()).unwrap_or_default();
        Comparison::new(self.quorum, self.nodes.iter().map(|it| it.name().as_bytes()), random)
    }

    fn problems(&self, conflict: Option<Conflict<'_>>, round: &Round) -> Vec<(usize, Problem)> {
        let mut problems = Vec::new();
        if let Some(Conflict::OtherList { nodes: theirs, common, .. }) = conflict {
            let problem =
                Problem::OtherNodes { ours: self.nodes.len(), theirs, common: common.len() };
            problems.push((common.iter().next().map_or(0, NodeId::index), problem));
        }
        let ours = self.restart_guard;
        problems.extend(round.texts.iter().enumerate().find_map(|(node, text)| {
            let theirs = lists::restart_guard(text).filter(|theirs| *theirs != ours)?;
            Some((node, Problem::OtherRestartGuard { ours, theirs }))
        }));
        problems
    }

    async fn ask(&self, nodes: NodeSet, encode: impl Fn(NodeId, &mut dyn FnMut(&[u8]))) -> Round {
        let ask = |id: NodeId| {
            let mut args = Vec::new();
            encode(id, &mut |arg| args.push(arg.to_vec()));
            ask(&self.nodes[id.index()], self.is_plain, args).map(move |answer| (id, answer))
        };
        let mut answers: FuturesUnordered<_> = nodes.iter().map(ask).collect();
        let texts = vec![Vec::new(); self.nodes.len()];
        let mut round = Round { texts, reached: NodeSet::EMPTY };
        let mut deadline = clock::now().saturating_add(lists::TIMEOUT);
        while let Ok(Some((id, answer))) =
            clock::timeout(clock::until(deadline), answers.next()).await
        {
            if let Ok(text) = answer {
                round.texts[id.index()] = text;
                round.reached.insert(id);
            }
            if 2 * answers.len() < self.nodes.len() {
                deadline = deadline.min(clock::now().saturating_add(lists::GRACE));
            }
        }
        round
    }
}

/// Fails only if the node cannot be reached. Its user may lack the right to the settings.
async fn ask(node: &Arc<Node>, is_plain: bool, args: Vec<Vec<u8>>) -> Result<Vec<u8>, NodeError> {
    let command = redis::cmd("EVALSHA").arg(LISTS.sha1).arg(&args[2..]).clone();
    let run = async |connection: Connection| {
        // There, the plain dialect promises to run no script.
        if is_plain && connection.compare != Compare::Script {
            return Ok(Vec::new());
        }
        match run_script(node, &connection, command.clone()).await {
            Ok(redis::Value::BulkString(text)) => Ok(text),
            Err(error) if error.kind == NodeErrorKind::Disconnected => Err(error),
            Ok(_) | Err(_) => Ok(Vec::new()),
        }
    };
    node.ask(clock::now(), run).await
}
