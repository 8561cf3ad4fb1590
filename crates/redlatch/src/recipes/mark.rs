//! Stores a marker on the nodes which records that a job is done.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use redlatch_core::internal::recipes::mark::{MarkEnd, MarkRound, Marking};
use redlatch_core::internal::recipes::once;
use redlatch_core::{Instant, Loss, NodeId, Token};
use redlatch_types::Error;

use crate::client::{Inner, Redlatch};
use crate::clock;
use crate::diagnostic::{Diagnostic, Problem};
use crate::engine::LockContext;
use crate::guard::Guard;
use crate::inspect::run;
use crate::node::{Connection, Node, NodeError, Query};
use crate::recorder::End;

impl Redlatch {
    /// Replaces the lock with its job's done marker, which lasts for `keep`. Returns a diagnostic
    /// if too few nodes confirm the marker. Fails if the lock turns out to be lost.
    #[doc(hidden)]
    pub async fn mark_done(
        &self,
        mut guard: Guard,
        keep: Duration,
    ) -> Result<Option<Diagnostic>, Error> {
        let resources = guard.resources().clone();
        // `take_lease` removes the lock from the engine. Count the lease as active anyway, so that
        // `shutdown` waits until the done marker is stored.
        let detached = self.inner.engine.detach_lease();
        let (lease, on_probation, _) = match guard.take_lease(End::Released) {
            Ok(taken) => taken,
            Err(error) => return Err(guard.fail(error).await),
        };
        let marking = Marking::new(self.inner.quorum, keep, clock::until(lease.valid_until), false);

        let mut mark = Mark {
            client: Arc::downgrade(&self.inner),
            keys: self.keys(&resources).into(),
            pending: FuturesUnordered::new(),
            errors: BTreeMap::new(),
            token: lease.token,
            since: clock::now(),
            marking: Marking { on_probation, ..marking },
        };

        let metrics = self.inner.metrics.clone();
        let shared = self.inner.shared.clone();
        let task = async move {
            let end = mark.run(true).await;
            metrics.marked(end);

            // The result is decided, but slower nodes may still be storing the marker. Wait briefly
            // for them, because the process may exit when this call returns.
            let _late = clock::timeout(once::PAUSE, mark.collect(true)).await;
            drop(detached);

            let errors = mark.errors.values().cloned().collect();
            tokio::spawn(async move {
                mark.run(false).await;
                mark.collect(true).await;
            });

            match end {
                MarkEnd::Stored => Ok(None),
                MarkEnd::Lost => Err(Error::Lost { resources, loss: Loss::Rejected }),
                MarkEnd::Unconfirmed => {
                    let problem = Problem::NotMarked { resources, errors };
                    let diagnostic = Diagnostic { node: None, problem };
                    shared.reporter.report_always(diagnostic.clone());
                    Ok(Some(diagnostic))
                }
            }
        };
        self.spawn(task).await?
    }
}

struct Mark {
    /// Weak, so that the background retries end when the client is dropped.
    client: Weak<Inner>,
    keys: Arc<[Arc<LockContext>]>,
    /// The in-flight commands. Each yields its node, and whether the node has stored the marker.
    pending: FuturesUnordered<BoxFuture<'static, (NodeId, Result<bool, NodeError>)>>,
    /// The latest error of each node, prefixed with the node's name. A later reply from the node
    /// removes its error.
    errors: BTreeMap<usize, String>,
    token: Token,
    since: Instant,
    marking: Marking,
}

impl Mark {
    async fn run(&mut self, is_awaited: bool) -> MarkEnd {
        loop {
            let round = match self.marking.next(self.elapsed(), is_awaited) {
                Ok(round) => round,
                Err(end) => return end,
            };
            if !round.after.is_zero() {
                clock::sleep(round.after).await;
            }

            let is_closed = |client: Arc<Inner>| client.closing.has_begun();
            if !is_awaited && self.client.upgrade().is_none_or(is_closed) {
                return MarkEnd::Unconfirmed;
            }

            self.send(round);
            self.collect(false).await;
        }
    }

    /// Collects replies until no command is pending. Unless `wants_all` is set, returns as soon as
    /// the result is decided.
    ///
    /// Meanwhile, fills the nodes that have rejected the marker, once `Marking` allows it.
    async fn collect(&mut self, wants_all: bool) {
        loop {
            let fills = self.marking.take_fills(self.elapsed(), self.pending.is_empty());
            self.send(fills);
            if !wants_all && self.marking.end().is_some() {
                return;
            }

            match self.pending.next().await {
                Some((node, Ok(is_stored))) => {
                    self.errors.remove(&node.index());
                    self.marking.handle_answer(node, is_stored);
                }
                Some((node, Err(error))) => {
                    drop(self.errors.insert(node.index(), error.to_string()))
                }
                None => return,
            }
        }
    }

    fn send(&self, round: MarkRound) {
        if round.nodes.is_empty() {
            return;
        }

        // A fill is no repetition either: no node gets two.
        let is_first = self.marking.rounds <= 1 || round.is_fill;
        let query =
            |key: &Arc<LockContext>| key.query(self.marking.quorum.nodes()).urgent(is_first);
        let queries: Arc<[Query]> = self.keys.iter().map(query).collect();

        for id in round.nodes {
            let (keys, queries) = (self.keys.clone(), queries.clone());
            let token = self.token;
            let store_all = async move {
                let mut is_stored = true;
                for (key, query) in keys.iter().zip(&*queries) {
                    let node = &key.nodes[id.index()];
                    let result = store(node, key, query, round, token).await;
                    is_stored &= result.map_err(|error| error.explained(node.name()))?;
                }
                Ok(is_stored)
            };
            self.pending.push(Box::pin(async move { (id, store_all.await) }));
        }
    }

    fn elapsed(&self) -> Duration {
        clock::now().saturating_duration_since(self.since)
    }
}

/// Sends one round's command for one key. Returns `true` if the node has the marker.
async fn store(
    node: &Arc<Node>,
    key: &LockContext,
    query: &Query,
    round: MarkRound,
    token: Token,
) -> Result<bool, NodeError> {
    query
        .run(node, move |connection: Connection| async move {
            let is_stored = run(key, node, &connection, round.op(token)).await?;
            if is_stored || round.is_fill || key.dialect.has_scripts(connection.compare) {
                return Ok(is_stored);
            }

            // `SET … IFEQ` compares with one value. The key may hold the marker of an earlier
            // round.
            run(key, node, &connection, round.op(token.done())).await
        })
        .await
}
