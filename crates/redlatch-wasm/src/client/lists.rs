//! Registers the client's node list, as described in [`redlatch_core::internal::lists`]. Detects a
//! server that is listed twice.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redlatch_core::internal::lists::{self, Comparison, Registration};
use redlatch_core::internal::wire::LISTS;
use redlatch_core::wire::Dialect;
use redlatch_core::{NodeId, OtherList};
use redlatch_types::internal::settings_key;
use redlatch_types::{Error, InvalidInput};

use super::Inner;
use super::peer::Peer;
use crate::nodes::Value;

impl Inner {
    pub(super) fn warn_of(&self, other: OtherList) {
        let common: Vec<_> =
            other.common.iter().map(|node| &*self.nodes[node.index()].name).collect();
        self.runtime.warn(&format!(
            "redlatch: a client with another list of nodes ({} in all) has a lock of this client on {}, so both \
             could hold it. Give all clients of a lock the same nodes under the same addresses",
            other.nodes,
            common.join(", ")
        ));
    }

    /// Fails if one server is listed twice. Queries the nodes only if a duplicate is suspected.
    pub(super) async fn check_servers(&self, within: Duration) -> Result<(), Error> {
        if !self.list.borrow().needs_server_check() {
            return Ok(());
        }
        let same = lists::same_server(&self.query_lists(&self.comparison()?, None, within).await);
        self.list.borrow_mut().set_same_server(same.is_some());
        let name = |node: NodeId| self.nodes[node.index()].name.clone();
        same.map_or(Ok(()), |(one, other)| {
            Err(InvalidInput::SameServer(name(one), name(other)).into())
        })
    }

    /// Renews the registration of the node list in the background, if it would not outlast a lock
    /// with this `ttl`.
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
        let mut comparison = self.comparison()?;
        let texts = self.query_lists(&comparison, None, lists::TIMEOUT).await;
        comparison.note_ids(&texts);
        if lists::same_server(&texts).is_some() {
            self.list.borrow_mut().set_same_server(true);
        } else if texts.iter().filter(|text| !text.is_empty()).count() >= self.quorum.majority() {
            let own = Registration { restart_guard_ms, client: b"", keep };
            self.query_lists(&comparison, Some(&own), lists::TIMEOUT).await;
        }
        Ok(())
    }

    fn comparison(&self) -> Result<Comparison, Error> {
        let client = (u128::from_be_bytes(self.nonce()?) >> 64) as u64;
        Ok(Comparison::new(self.quorum, self.nodes.iter().map(|it| it.address.as_bytes()), client))
    }

    /// Sends the `comparison` to all nodes, and returns their replies in node order. The entry is
    /// empty for a node that did not reply.
    async fn query_lists(
        &self,
        comparison: &Comparison,
        registration: Option<&Registration<'_>>,
        within: Duration,
    ) -> Vec<Vec<u8>> {
        let key = settings_key(&self.key_prefix);
        let query = |id: NodeId| {
            let mut args = Vec::new();
            comparison.encode(&key, id, registration, &mut |arg| args.push(arg.to_vec()));
            args.splice(..2, ["EVALSHA", LISTS.sha1].map(Vec::from));
            query(&self.nodes[id.index()], args, within).map(move |text| (id, text))
        };
        let mut replies: FuturesUnordered<_> = self.quorum.nodes().iter().map(query).collect();
        let (mut texts, mut timer) =
            (vec![Vec::new(); self.nodes.len()], self.runtime.sleep(within));
        while let Either::Left((Some((id, text)), _)) = select(replies.next(), &mut timer).await {
            texts[id.index()] = text;
            if replies.len() == self.nodes.len() - self.quorum.majority() {
                timer = self.runtime.sleep(lists::GRACE.min(within));
            }
        }
        texts
    }
}

async fn query(node: &Peer, args: Vec<Vec<u8>>, within: Duration) -> Vec<u8> {
    let reply = match node.send(args, within).await {
        // Fall back on `INFO server`, which also identifies the server. The Redis user may be
        // allowed to run it even without access to the script or its key.
        Err(error) if error.is_denied() => {
            node.send(["INFO", "server"].map(Vec::from).into(), within).await
        }
        reply => reply,
    };
    if let Ok(Value::Text(text)) = reply { text } else { Vec::new() }
}
