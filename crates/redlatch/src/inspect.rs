//! Who holds a lock, as seen from outside.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use redlatch_core::internal::inspection::{Content, Sighting};
use redlatch_core::internal::names::{POLLER, POLLER_SCORE};
use redlatch_core::{Quorum, Token};
use redlatch_types::internal::{lock_state, node_state};
use redlatch_types::{Holder, Inspection, NodeInspection};

use crate::clock;
use crate::engine::keys::{read_key, sighting};
use crate::engine::{LockContext, command};
use crate::holder::ClientNames;
use crate::node::{Connection, Node, NodeError};
use crate::notify::{client_of, parse};

pub(crate) async fn inspect(
    context: Arc<LockContext>,
    quorum: Quorum,
    names: Arc<ClientNames>,
) -> Inspection {
    let nodes = &context.nodes;
    let query = context.query(quorum.nodes());
    let read = |node| query.run(node, |connection| read_key_and_queue(&context, node, connection));
    let replies = join_all(nodes.iter().map(read)).await;
    let sightings: Vec<_> = replies.iter().map(|reply| Some(reply.as_ref().ok()?.0)).collect();
    let (state, holder) = match lock_state(quorum, &sightings) {
        (state, Some(sighting)) => (state, name_holder(&sighting, nodes, &names).await),
        (state, None) => (state, None),
    };
    let waiters = replies.iter().flatten().map(|(_, waiters)| waiters);
    let waiters = waiters.max_by_key(|waiters| waiters.len()).into_iter().flatten();
    let anonymous = || "anonymous".into();
    let name = async |client: &u64| names.read(nodes, *client).await.unwrap_or_else(anonymous);
    let waiters = join_all(waiters.map(name)).await;
    let nodes = nodes.iter().zip(&replies).map(|(node, reply)| NodeInspection {
        node: node.name().clone(),
        state: match reply {
            Ok((sighting, _)) => Ok(node_state(&sighting.key)),
            Err(error) => Err(error.to_string()),
        },
    });
    Inspection { state, holder, waiters, nodes: nodes.collect() }
}

/// Returns the holder from the first node that reports one. Used for error messages, which must not
/// wait for slow nodes.
pub(crate) async fn find_holder(
    context: Arc<LockContext>,
    names: Arc<ClientNames>,
) -> Option<Holder> {
    let find = async {
        let query = context.query(context.settings.quorum.nodes());
        let read = |node| query.run(node, |it| read_key_and_queue(&context, node, it));
        let mut replies: FuturesUnordered<_> = context.nodes.iter().map(read).collect();
        let mut record = None;
        while let Some(reply) = replies.next().await {
            let sighting =
                reply.map_or_else(|it| Sighting::of_error(it.text.as_bytes()), |it| Some(it.0));
            match sighting.map(|it| (it, it.content())) {
                // A key without a ttl is application data, not a lock. Report it if no node shows a
                // holder, because the rejection of `SET NX` alone does not tell the user about it.
                Some((_, Content::Record)) => record = Holder::of_content(Content::Record),
                Some((_, Content::Free | Content::Foreign)) | None => {}
                Some((it, Content::Lock | Content::Reserved)) => {
                    return name_holder(&it, &context.nodes, &names).await;
                }
                Some((_, content @ (Content::Done | Content::Readers | Content::Revoked))) => {
                    return Holder::of_content(content);
                }
            }
        }
        record
    };
    clock::timeout(context.nodes.first()?.query_timeout() / 2, find).await.ok()?
}

async fn name_holder(
    sighting: &Sighting,
    nodes: &[Arc<Node>],
    names: &ClientNames,
) -> Option<Holder> {
    let name = names.read(nodes, client_of(sighting.token?.nonce())).await?;
    Some(Holder::new(name, sighting.key.fence))
}

/// Returns the key of a lock on one node, and the ids of the clients that wait for it there.
async fn read_key_and_queue(
    context: &LockContext,
    node: &Arc<Node>,
    connection: Connection,
) -> Result<(Sighting, Vec<u64>), NodeError> {
    let wire = context.wire(context.dialect.with(connection.compare)).map_err(NodeError::new)?;
    let key = read_key(context, node, &connection, true);
    let mut buffer = vec![0; wire.buffer_len()];
    let args = wire.encode_waiters(&mut buffer).map_err(NodeError::new)?;
    let queue = args.map(|it| command(&it).arg("WITHSCORES").clone());
    let waiters = async { node.send(&connection, queue?).await.ok() };
    let (reply, waiters) = join(key, waiters).await;
    let sighting = sighting(&reply?)?;
    Ok((sighting, waiters.map(|queue| waiting_clients(&queue, sighting.token)).unwrap_or_default()))
}

fn waiting_clients(queue: &redis::Value, holder: Option<Token>) -> Vec<u64> {
    let members = redis::from_redis_value_ref::<Vec<(Vec<u8>, f64)>>(queue).unwrap_or_default();
    let waiter = |(member, score): &(Vec<u8>, f64)| {
        let (nonce, since) = match member.strip_prefix(POLLER) {
            Some(nonce) => (nonce, score - POLLER_SCORE as f64),
            None => (&**member, *score),
        };
        // Leave out the holder, which may still be in the queue although it no longer waits.
        let waits = holder.is_none_or(|token| !token.to_hex().starts_with(nonce));
        Some((since, parse(nonce).filter(|_| waits)?.0))
    };
    let mut waiters: Vec<_> = members.iter().filter_map(waiter).collect();
    waiters.sort_by(|one, other| one.0.total_cmp(&other.0));
    waiters.into_iter().map(|(_, client)| client).collect()
}
