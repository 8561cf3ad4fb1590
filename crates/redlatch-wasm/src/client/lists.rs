//! Registers the client's list of nodes, as [`redlatch_core::lists`] says.

use std::boxed::Box;
use std::rc::Rc;
use std::time::Duration;
use std::vec::Vec;

use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redlatch_core::lists::{self, Comparison, Registration};
use redlatch_core::wire::Dialect;
use redlatch_core::{NodeId, NodeSet};
use redlatch_types::{Error, settings_key};

use super::Inner;
use crate::nodes::Value;

impl Inner {
    /// Keeps the list registered for a lock with this ttl, in the background.
    pub(super) fn renew_list(self: &Rc<Self>, ttl: Duration) {
        let Some(schedule) = &self.schedule else { return };
        if let Some(keep) = schedule.borrow_mut().poll(self.now(), ttl) {
            let this = self.clone();
            self.runtime.spawn(Box::pin(async move { drop(this.register(keep).await) }));
        }
    }

    async fn register(&self, keep: Duration) -> Result<(), Error> {
        let restart_guard_ms = match self.dialect {
            Dialect::Scripts { restart_guard: Some(max_ttl), .. } => max_ttl.millis(),
            Dialect::Scripts { .. } | Dialect::Plain { .. } => 0,
        };
        let own = Registration { restart_guard_ms, client: b"", keep };
        // `node 1` is no address.
        let names = self.nodes.iter().map(|node| node.address.as_bytes());
        let client = (u128::from_be_bytes(self.nonce()?) >> 64) as u64;
        let mut comparison = Comparison::new(self.quorum, names, client);
        let mut nodes = self.quorum.nodes();
        let texts = self.ask_lists(&mut nodes, &comparison, None).await;
        comparison.note_ids(&texts);
        if texts.iter().filter(|it| !it.is_empty()).count() >= self.quorum.majority() {
            self.ask_lists(&mut nodes, &comparison, Some(&own)).await;
        }
        if let Some(schedule) = &self.schedule {
            schedule.borrow_mut().finish(nodes.len() >= self.quorum.majority());
        }
        Ok(())
    }

    /// Asks these nodes, and leaves those that answered.
    async fn ask_lists(
        &self,
        nodes: &mut NodeSet,
        comparison: &Comparison,
        registration: Option<&Registration<'_>>,
    ) -> Vec<Vec<u8>> {
        let key = settings_key(&self.key_prefix);
        let ask = |id: NodeId| {
            let mut args = Vec::new();
            comparison.encode(&key, id, registration, &mut |arg| args.push(arg.to_vec()));
            self.nodes[id.index()].send(args, lists::TIMEOUT).map(move |answer| (id, answer))
        };
        let mut answers: FuturesUnordered<_> = std::mem::take(nodes).iter().map(ask).collect();
        let (mut texts, mut timer) =
            (std::vec![Vec::new(); self.nodes.len()], self.runtime.sleep(lists::TIMEOUT));
        while let Either::Left((Some((id, answer)), _)) = select(answers.next(), &mut timer).await {
            // A user without the right to the settings need not ask before each lock.
            if answer.as_ref().err().is_none_or(|error| error.is_denied()) {
                nodes.insert(id);
            }
            if let Ok(Value::Text(text)) = answer {
                texts[id.index()] = text;
            }
            if answers.len() == self.nodes.len() - self.quorum.majority() {
                timer = self.runtime.sleep(lists::GRACE);
            }
        }
        texts
    }
}
