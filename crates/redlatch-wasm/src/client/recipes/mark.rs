//! Notes on the nodes that a job is done.

use std::format;
use std::rc::Rc;
use std::string::ToString as _;
use std::time::Duration;

use futures_channel::{mpsc, oneshot};
use futures_util::StreamExt as _;
use redlatch_core::inspection::Replacement;
use redlatch_core::recipes::mark::{MarkEnd, MarkRound, Marking, NOT_MARKED};
use redlatch_core::settings::ASK_TIMEOUT;
use redlatch_core::wire::{EXTEND, MARK, Script};
use redlatch_core::{Instant, Loss, Token};
use redlatch_types::{Error, Resources};

use crate::client::inspect::owned;
use crate::client::{Guard, Inner};
use crate::nodes::NodeError;

/// Replaces the lock by the note that its job is done, for `keep`. Fails if the lock turns out to
/// be lost.
pub(super) async fn mark_done(
    client: Rc<Inner>,
    guard: Guard,
    keep: Duration,
) -> Result<(), Error> {
    let mut marking = Marking::new(client.quorum, keep, guard.remaining(), client.is_http);
    let mark = Rc::new(Mark {
        client: client.clone(),
        resources: guard.resources().clone(),
        token: guard.take_lease()?.token,
        since: client.now(),
        timeout: guard.node_timeout().max(ASK_TIMEOUT),
    });
    let (caller, end) = oneshot::channel();
    client.in_background(async move {
        let end = mark.run(&mut marking, true).await;
        let _gone = caller.send(end);
        if end == MarkEnd::Unconfirmed {
            mark.client.runtime.warn(&format!("redlatch: job {} {NOT_MARKED}", mark.resources));
            mark.run(&mut marking, false).await;
        }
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
}

impl Mark {
    async fn run(self: &Rc<Self>, marking: &mut Marking, is_awaited: bool) -> MarkEnd {
        loop {
            let elapsed = self.client.now().saturating_duration_since(self.since);
            match marking.next(elapsed, is_awaited) {
                Ok(round) => self.send(marking, round).await,
                Err(end) => return end,
            }
        }
    }

    async fn send(self: &Rc<Self>, marking: &mut Marking, round: MarkRound) {
        self.client.pause(round.after).await;
        let (sender, mut answers) = mpsc::unbounded();
        for node in round.nodes {
            let (this, sender) = (self.clone(), sender.clone());
            self.client.in_background(async move {
                let is_stored = this.store(node.index(), round.ttl_ms).await.ok()?;
                sender.unbounded_send((node, is_stored)).ok()
            });
        }
        drop(sender);
        while let Some((node, is_stored)) = answers.next().await {
            if marking.handle_answer(node, is_stored) {
                break;
            }
        }
    }

    /// Stores the mark on one node. Returns `false` if the node has neither the token nor its mark.
    async fn store(&self, node: usize, ttl_ms: u64) -> Result<bool, NodeError> {
        let Self { client, resources, token, timeout, .. } = self;
        let key = [&client.key_prefix, resources.names().next().unwrap_or_default()].concat();
        let ttl = ttl_ms.to_string().into_bytes();
        let ask = |args: &[&[u8]]| client.ask_within(*timeout, node, owned(args));
        let run =
            |it: Script| ask(&[b"EVALSHA", it.sha1.as_bytes(), b"1", &key, &token.to_hex(), &ttl]);
        match run(MARK).await {
            // The Redis user may not send this script, and the node has only the scripts of an
            // earlier version.
            Err(error) if error.is_denied() => run(EXTEND).await?,
            answer => return Ok(answer?.lend(Replacement::is_accepted)),
        };
        let is_stored = client.replace(node, resources, Replacement::done(*token)).await?;
        if is_stored {
            // The winner's key may outlive `keep`, and an extension does not shorten it.
            drop(ask(&[b"PEXPIRE", &key, &ttl]).await);
        }
        Ok(is_stored)
    }
}
