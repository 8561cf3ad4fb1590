//! Records on the nodes that a job is done.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::StreamExt as _;
use futures_util::future::{LocalBoxFuture, select};
use futures_util::stream::FuturesUnordered;
use redlatch_core::internal::recipes::mark::{MarkEnd, MarkRound, Marking, NOT_MARKED};
use redlatch_core::internal::recipes::once;
use redlatch_core::internal::settings::ASK_TIMEOUT;
use redlatch_core::{Instant, Loss, NodeId, Token};
use redlatch_types::{Error, Resources, redact};

use crate::client::{Guard, Inner};

/// Replaces the lock with a done mark that lives for `keep`. Fails if the lock turns out to be
/// lost.
pub(super) async fn mark_done(
    client: Rc<Inner>,
    guard: Guard,
    keep: Duration,
) -> Result<(), Error> {
    let mut marking = Marking::new(client.quorum, keep, guard.remaining(), client.is_http);
    let token = match guard.take_lease() {
        Ok(lease) => lease.token,
        Err(error) => return Err(guard.fail(error).await),
    };
    marking.on_probation = guard.driver().session().on_probation();

    let mark = Rc::new(Mark {
        client: client.clone(),
        resources: guard.resources().clone(),
        token,
        since: client.now(),
        timeout: guard.node_timeout().max(ASK_TIMEOUT),
        errors: RefCell::new(vec![None; client.nodes.len()]),
    });
    marking.first_timeout = Some(mark.timeout);

    let (caller, end) = oneshot::channel();
    client.in_background(async move {
        let pending = &mut Pending::new();
        let end = mark.run(&mut marking, pending, true).await;

        // Wait a little for the slower nodes if the client has no `wait_until`. The request may end
        // as soon as the caller returns, which would cancel their pending marks.
        if mark.client.wait_until.is_none() && !pending.is_empty() {
            let rest = pin!(mark.collect(&mut marking, pending, true));
            select(rest, mark.client.runtime.sleep(once::PAUSE)).await;
        }
        let _gone = caller.send(end);

        // Warn about a lost lock only if marking runs in the background. In the foreground, the
        // caller gets the loss as an error.
        let is_unreported_loss = end == MarkEnd::Lost && mark.client.releases_in_background;
        if end == MarkEnd::Unconfirmed || is_unreported_loss {
            mark.warn();
        }

        mark.run(&mut marking, pending, false).await;
        mark.collect(&mut marking, pending, true).await;
    });

    if end.await == Ok(MarkEnd::Lost) {
        return Err(Error::Lost { resources: guard.resources().clone(), loss: Loss::Rejected });
    }
    Ok(())
}

struct Mark {
    client: Rc<Inner>,
    resources: Resources,
    token: Token,
    since: Instant,
    timeout: Duration,
    /// The error of each node's latest command.
    errors: RefCell<Vec<Option<String>>>,
}

/// In-flight commands. Each yields `Some((node, is_stored))`, or `None` if the command failed.
type Pending = FuturesUnordered<LocalBoxFuture<'static, Option<(NodeId, bool)>>>;

impl Mark {
    async fn run(
        self: &Rc<Self>,
        marking: &mut Marking,
        pending: &mut Pending,
        is_awaited: bool,
    ) -> MarkEnd {
        loop {
            let elapsed = if marking.rounds == 0 { Duration::ZERO } else { self.elapsed() };
            let round = match marking.next(elapsed, is_awaited) {
                Ok(round) => round,
                Err(end) => return end,
            };
            self.client.sleep(round.after).await;
            self.send(pending, round);
            self.collect(marking, pending, false).await;
        }
    }

    /// Collects replies until no command is in flight. Meanwhile, fills the nodes that lack the
    /// key. Unless `wants_all` is set, returns as soon as the outcome is decided.
    async fn collect(
        self: &Rc<Self>,
        marking: &mut Marking,
        pending: &mut Pending,
        wants_all: bool,
    ) {
        loop {
            let fills = marking.take_fills(self.elapsed(), pending.is_empty());
            self.send(pending, fills);

            if !wants_all && marking.end().is_some() {
                return;
            }
            match pending.next().await {
                Some(Some((node, is_stored))) => marking.handle_answer(node, is_stored),
                Some(None) => {}
                None => return,
            }
        }
    }

    fn send(self: &Rc<Self>, pending: &Pending, round: MarkRound) {
        for node in round.nodes {
            let this = self.clone();
            pending.push(Box::pin(async move {
                let name = this.resources.names().next().unwrap_or_default();
                let op = round.op(this.token);
                let result = this.client.run(this.timeout, node.index(), name, op).await;
                let error = result.as_ref().err().map(|error| redact(&error.to_string()));
                this.errors.borrow_mut()[node.index()] = error;
                Some((node, result.ok()?))
            }));
        }
    }

    fn warn(&self) {
        let mut text = format!("redlatch: job {} {NOT_MARKED}", self.resources);
        for (peer, error) in self.client.nodes.iter().zip(&*self.errors.borrow()) {
            if let Some(error) = error {
                text.extend(["; ", &peer.name, ": ", error]);
            }
        }
        self.client.runtime.warn(&text);
    }

    fn elapsed(&self) -> Duration {
        self.client.now().saturating_duration_since(self.since)
    }
}
