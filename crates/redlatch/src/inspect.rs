//! Who holds a lock, as seen from outside.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use redlatch_core::wire::names::{POLLER, POLLER_SCORE};
use redlatch_core::wire::{Form, KeyState, Value, all_scripts, encode_declare_fresh};
use redlatch_core::{Agreement, Quorum, Token};
use redlatch_types::{Holder, Inspection, LockState, NodeInspection, NodeState, Place};

use crate::clock;
use crate::engine::{LockContext, command, unexpected};
use crate::holder::ClientNames;
use crate::node::{Connection, Node, NodeError, run_script, value};
use crate::notify::{client_of, parse};

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long an error may wait for the name of the holder.
const HOLDER_TIMEOUT: Duration = Duration::from_millis(500);

/// A node's answer.
struct Sighting {
    key: KeyState,
    /// The token of the holder, if it is one of ours.
    token: Option<Token>,
    /// The ids of the clients that wait.
    waiters: Vec<u64>,
}

pub(crate) async fn inspect(
    context: Arc<LockContext>,
    quorum: Quorum,
    names: Arc<ClientNames>,
) -> Inspection {
    let nodes = &context.nodes;
    let ask = |node| ask(node, |connection| sight(&context, node, connection));
    let sightings = join_all(nodes.iter().map(ask)).await;
    let keys: Vec<_> = sightings.iter().map(|sighting| Some(sighting.as_ref().ok()?.key)).collect();
    let (state, holder) = match Agreement::of(quorum, &keys) {
        Agreement::Free => (LockState::Free, None),
        Agreement::Undecided => (LockState::Undecided, None),
        Agreement::Held { remaining, node } => {
            let by = sightings.get(node.index()).and_then(|sighting| sighting.as_ref().ok());
            match (LockState::of(by.and_then(|by| by.token), remaining), by) {
                (state @ LockState::Held { .. }, Some(by)) => {
                    (state, name_holder(by, nodes, &names).await)
                }
                (state, _) => (state, None),
            }
        }
    };
    let waiters = sightings.iter().flatten().map(|sighting| &sighting.waiters);
    let waiters = waiters.max_by_key(|waiters| waiters.len()).into_iter().flatten();
    let anonymous = || "anonymous".into();
    let name = async |client: &u64| names.read(nodes, *client).await.unwrap_or_else(anonymous);
    let waiters = join_all(waiters.map(name)).await;
    let nodes = nodes.iter().zip(&sightings).map(|(node, sighting)| NodeInspection {
        node: node.name().clone(),
        state: match sighting {
            Ok(sighting) => Ok(NodeState::of(&sighting.key)),
            Err(error) => Err(error.to_string()),
        },
    });
    Inspection { state, holder, waiters, nodes: nodes.collect() }
}

/// Returns the holder that the first node names. For errors, which must not wait for slow nodes.
pub(crate) async fn find_holder(
    context: Arc<LockContext>,
    names: Arc<ClientNames>,
) -> Option<Holder> {
    let find = async {
        let ask = |node| ask(node, |connection| sight(&context, node, connection));
        let mut sightings: FuturesUnordered<_> = context.nodes.iter().map(ask).collect();
        while let Some(sighting) = sightings.next().await {
            if let Ok(sighting) = sighting
                && sighting.token.is_some()
            {
                return name_holder(&sighting, &context.nodes, &names).await;
            }
        }
        None
    };
    clock::timeout(HOLDER_TIMEOUT, find).await.ok()?
}

/// What a node has at the place of a lock.
pub(crate) async fn look_at(context: &LockContext, node: &Arc<Node>) -> Result<Place, String> {
    let sighting = ask(node, |connection| sight(context, node, connection)).await;
    let key = sighting.map(|sighting| (sighting.key, sighting.token.is_some()));
    Place::of(key.map_err(|error| error.to_string()))
}

async fn name_holder(
    sighting: &Sighting,
    nodes: &[Arc<Node>],
    names: &ClientNames,
) -> Option<Holder> {
    if sighting.token == Some(Token::READERS) {
        return Some(Holder::new("readers".into(), None));
    }
    let name = names.read(nodes, client_of(sighting.token?.nonce())).await?;
    Some(Holder::new(name, sighting.key.fence))
}

async fn sight(
    context: &LockContext,
    node: &Node,
    connection: Connection,
) -> Result<Sighting, NodeError> {
    let wire = context.wire(context.dialect.with(connection.compare)).map_err(NodeError::new)?;
    let mut buffer = vec![0; wire.buffer_len() * 2];
    let args = wire.encode_inspect(Form::Sha1, &mut buffer).map_err(NodeError::new)?;
    let key = run_script(node, &connection, command(&args));
    let mut buffer = vec![0; wire.buffer_len()];
    let queue = wire
        .encode_waiters(&mut buffer)
        .map_err(NodeError::new)?
        .map(|it| command(&it).arg("WITHSCORES").clone());
    let waiters = async { node.send(&connection, queue?).await.ok() };
    let (answer, waiters) = join(key, waiters).await;
    let answer = answer?;
    let token = token(&answer);
    Ok(Sighting {
        key: value::with_value(&answer, |value| wire.decode_inspect(value))
            .ok_or_else(unexpected)?,
        token,
        waiters: waiters.map(|queue| waiting_clients(&queue, token)).unwrap_or_default(),
    })
}

fn token(answer: &redis::Value) -> Option<Token> {
    let redis::Value::Array(items) = answer else { return None };
    let redis::Value::BulkString(token) = items.first()? else { return None };
    Token::from_hex(token).ok()
}

fn waiting_clients(queue: &redis::Value, holder: Option<Token>) -> Vec<u64> {
    let members = redis::from_redis_value_ref::<Vec<(Vec<u8>, f64)>>(queue).unwrap_or_default();
    let waiter = |(member, score): &(Vec<u8>, f64)| {
        let (nonce, since) = match member.strip_prefix(POLLER) {
            Some(nonce) => (nonce, score - POLLER_SCORE as f64),
            None => (&**member, *score),
        };
        // A waiter may stay in the queue until it releases the lock.
        let waits = holder.is_none_or(|token| !token.to_hex().starts_with(nonce));
        Some((since, parse(nonce).filter(|_| waits)?.0))
    };
    let mut waiters: Vec<_> = members.iter().filter_map(waiter).collect();
    waiters.sort_by(|one, other| one.0.total_cmp(&other.0));
    waiters.into_iter().map(|(_, client)| client).collect()
}

/// Tells the nodes that they are new. Returns the names of those that had not been used before.
pub(crate) async fn declare_fresh(nodes: Arc<[Arc<Node>]>, key_prefix: Arc<[u8]>) -> Vec<Arc<str>> {
    let ask = |node| ask(node, |connection| declare_node_fresh(node, connection, &key_prefix));
    let results = join_all(nodes.iter().map(ask)).await;
    let fresh = nodes.iter().zip(results).filter(|(_, result)| matches!(result, Ok(true)));
    fresh.map(|(node, _)| node.name().clone()).collect()
}

/// Returns `false` if the node has been used before.
async fn declare_node_fresh(
    node: &Node,
    connection: Connection,
    key_prefix: &[u8],
) -> Result<bool, NodeError> {
    let mut buffer = vec![0; 16 + key_prefix.len()];
    let args = encode_declare_fresh(key_prefix, Form::Sha1, &mut buffer).map_err(NodeError::new)?;
    let answer = run_script(node, &connection, command(&args)).await?;
    Ok(value::with_value(&answer, |value| matches!(value, Value::Array([Value::Int(1)]))))
}

/// Loads our scripts into the nodes.
pub(crate) async fn load_scripts(nodes: Arc<[Arc<Node>]>) -> Vec<Result<(), String>> {
    let load = |node| ask(node, |connection| load_node_scripts(node, connection));
    let results = join_all(nodes.iter().map(load)).await;
    results.into_iter().map(|result| result.map_err(|error| error.to_string())).collect()
}

async fn load_node_scripts(node: &Node, connection: Connection) -> Result<(), NodeError> {
    for script in all_scripts() {
        let mut command = redis::cmd("SCRIPT");
        command.arg("LOAD").arg(script.text);
        node.send(&connection, command).await?;
    }
    Ok(())
}

async fn ask<T, F: Future<Output = Result<T, NodeError>>>(
    node: &Arc<Node>,
    ask: impl Fn(Connection) -> F,
) -> Result<T, NodeError> {
    let answer = node.ask(clock::now().saturating_add(TIMEOUT), ask);
    let timeout = |_| Err(NodeError::new("no answer within 1 s"));
    clock::timeout(TIMEOUT, answer).await.unwrap_or_else(timeout)
}
