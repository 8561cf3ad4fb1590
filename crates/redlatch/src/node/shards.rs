//! Checks that a node is not a sharding proxy, before the node gets its first batch.
//!
//! A sharding proxy may forward `INFO` to one of its servers, and so look like a standalone server.
//! It would run a whole batch on the server that owns the batch's first key. The other keys would
//! be set on the wrong server, and another client could take the same locks on the right one.

use std::sync::{Arc, Weak};

use futures_util::future::try_join_all;
use redlatch_core::internal::wire::BATCH;
use redlatch_core::internal::wire::batch::{MAX_CHECK_PAUSE, MIN_CHECK_PAUSE, SHARD_SAMPLES};
use tokio::sync::oneshot;

use super::socket::Channel;
use super::{Node, NodeError, Socket};
use crate::clock;

/// Enables batches on the connection with this `generation`, if all keys go to a single server.
///
/// The check starts only when `burst` reports enough commands for a batch, so a client that never
/// needs batches does not pay for it. The task ends at the latest when the connection does.
pub(super) async fn allow_batches(
    node: Weak<Node>,
    generation: u64,
    run_id: String,
    mut burst: oneshot::Receiver<Vec<u8>>,
) -> Option<()> {
    // Look up the socket for each use, so that this task does not keep a replaced connection open.
    let socket = || {
        let connection = node.upgrade()?.connection_if_up()?;
        connection.socket().filter(|_| connection.generation == generation).cloned()
    };
    let mut delay = MIN_CHECK_PAUSE;
    loop {
        let key = burst.await.ok()?;
        let check = has_all_keys(socket()?, &run_id, &key);
        if let Ok(has_all) = node.upgrade()?.within_connect_timeout(check).await {
            return socket().filter(|_| has_all).map(|socket| socket.allow_batches());
        }
        clock::sleep(delay).await;
        delay = delay.saturating_mul(2).min(MAX_CHECK_PAUSE);
        burst = socket()?.next_burst();
    }
}

/// Returns `true` if keys that resemble `key` all lead to the server with this `run_id`.
///
/// For each sample key, this sends a batch without commands. The batch script then returns the
/// `run_id` of the server that runs it, which shows where a proxy sends that key.
async fn has_all_keys(socket: Socket, run_id: &str, key: &[u8]) -> Result<bool, NodeError> {
    let server_of = |head: [&str; 2], sample| {
        let mut command = redis::Cmd::new();
        command.arg(&head).arg(1).arg(variant(key, sample)).arg("");
        let reply = socket.send(Arc::new(command));
        async { reply.await?.extract_error() }
    };
    let by_hash = ["EVALSHA", BATCH.sha1];
    if let Err(error) = server_of(by_hash, 0).await {
        if error.code() != Some("NOSCRIPT") {
            return Err(error.into());
        }
        server_of(["EVAL", BATCH.text], 0).await?;
    }
    let servers = try_join_all((0..SHARD_SAMPLES).map(|sample| server_of(by_hash, sample))).await?;
    let expected = redis::Value::BulkString(run_id.into());
    Ok(servers.iter().all(|server| *server == expected))
}

/// Returns a key that begins and ends like `key`, so that the user's ACL allows it, but that has a
/// different hash.
fn variant(key: &[u8], sample: u64) -> Vec<u8> {
    // Insert the sample's digits into the hash tag, if there is one. A proxy may hash only the tag
    // in braces, so digits outside the tag would send all samples to one server. See `hash_tag` in
    // the README of twemproxy 0.5.
    let open = key.iter().position(|byte| *byte == b'{').unwrap_or(key.len());
    let close = key[open..].iter().position(|byte| *byte == b'}').map_or(key.len(), |at| open + at);
    // Scramble the sample's number. With an FNV hash, keys that differ in one digit can land on the
    // same shard, and the samples would miss the other shards. `fnv1a_64` is the default hash of
    // twemproxy 0.5 (`CONF_DEFAULT_HASH` in `nc_conf.h`).
    let digits = format!("{:016x}", (sample + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    [&key[..close], digits.as_bytes(), &key[close..]].concat()
}
