//! Connects to a Redis Cluster: one node, but many servers, each with its own settings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use redis::aio::ConnectionLike;
use redis::cluster_async::ClusterConnection;
use redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo};
use redis::{ConnectionInfo, RedisError, RedisResult, Value};

use super::shard::{Seed, Shard};
use super::{Connector, Credentials};
use crate::clock;
use crate::node::error::NodeError;
use crate::node::socket::Channel;

/// The connections to all primaries of a cluster.
pub(super) struct Cluster(ClusterConnection<Shard>);

impl Channel for Cluster {
    fn send(&self, command: Arc<redis::Cmd>) -> BoxFuture<'static, RedisResult<Value>> {
        let mut connection = self.0.clone();
        Box::pin(async move {
            let reply = connection.req_packed_command(&command).await;
            reply.and_then(Value::extract_error).map_err(explain_redirection)
        })
    }

    fn send_to_each(&self, command: redis::Cmd) -> BoxFuture<'static, RedisResult<Vec<Value>>> {
        let replies = fan_out(self.0.clone(), command);
        Box::pin(async { Ok(replies.await?.into_iter().map(|(_, reply)| reply).collect()) })
    }

    fn unreachable_primaries(&self) -> BoxFuture<'static, RedisResult<Vec<String>>> {
        // Probe with `CLUSTER SLOTS`, for which the user needs the ACL permission anyway.
        let command = redis::cmd("CLUSTER").arg("SLOTS").clone();
        let replies = fan_out(self.0.clone(), command);
        Box::pin(async {
            let replies = replies.await?;
            let mut primaries = replies.first().map(|(_, it)| primaries(it)).unwrap_or_default();
            // If there are as many replies as primaries, don't compare the addresses. With
            // `cluster-preferred-endpoint-type unknown-endpoint`, `CLUSTER SLOTS` names no hosts
            // (`addNodeToNodeReply` in `cluster.c` of Redis 7.0.15), so no address would match, and
            // all primaries would look unreachable.
            if primaries.len() <= replies.len() {
                return Ok(Vec::new());
            }

            primaries.retain(|primary| replies.iter().all(|(address, _)| address != primary));
            Ok(primaries.into_iter().collect())
        })
    }
}

/// Returns the address and the reply of each primary that redis-rs is connected to.
///
/// redis-rs 1.8.5 skips the other primaries without an error (the `TODO` in
/// `execute_on_multiple_nodes`, `cluster_handling/async_connection/mod.rs`). A command can thus
/// succeed without reaching all primaries, which `unreachable_primaries` detects.
async fn fan_out(
    mut connection: ClusterConnection<Shard>,
    command: redis::Cmd,
) -> RedisResult<Vec<(String, Value)>> {
    let routing = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
    let replies = connection.route_command(command, routing).await?;
    let replies = replies.into_map_iter().into_iter().flatten();
    replies.map(|(address, reply)| Ok((redis::from_redis_value(address)?, reply))).collect()
}

/// Reads the addresses of the primaries from a reply to `CLUSTER SLOTS`.
fn primaries(slots: &Value) -> BTreeSet<String> {
    let address = |range: &Value| {
        let [host, port, ..] = range.as_sequence()?.get(2)?.as_sequence()? else { return None };
        let host: String = redis::from_redis_value_ref(host).unwrap_or_default();
        Some(format!("{host}:{}", redis::from_redis_value_ref::<u16>(port).ok()?))
    };
    slots.as_sequence().into_iter().flatten().filter_map(address).collect()
}

/// Rewords a `MOVED` or `ASK` that redis-rs could not follow.
///
/// Without a connection to the primary of a slot, redis-rs 1.8.5 sends the command to another
/// server, which redirects it (`get_connection` in `cluster_handling/async_connection/mod.rs`).
/// After its retries, it returns only the last error (`choose_response` in `request.rs` there). For
/// a bare redirection, `Diagnosis::of` would advise the user to use a cluster client, although this
/// already is one. The word "redirections" in the new text suppresses that advice.
fn explain_redirection(error: RedisError) -> RedisError {
    match (error.code(), error.redirect_node()) {
        (Some(code), Some((address, _))) => {
            let detail = format!("to {address}, which cannot be reached (too many redirections)");
            redis::make_extension_error(code.to_owned(), Some(detail))
        }
        _ => error,
    }
}

impl Connector {
    /// Tries the seed servers concurrently, each with its own cluster client. The attempts are
    /// staggered, so that a healthy cluster gets only one set of connections.
    ///
    /// Given all seeds at once, redis-rs 1.8.5 waits for each, so one hung server would delay every
    /// connection. See `create_initial_connections` in `cluster_handling/async_connection/mod.rs`.
    pub(super) async fn connect_to_cluster(
        &self,
        credentials: Option<Credentials>,
        seeds: &[ConnectionInfo],
        timeout: Duration,
    ) -> Result<Cluster, NodeError> {
        const MAX_HEAD_START: Duration = Duration::from_millis(100);
        let count = u32::try_from(seeds.len()).unwrap_or(u32::MAX);
        let head_start = MAX_HEAD_START.min(timeout / 4 / count);
        let connect = |(place, index): (u32, usize)| {
            let seed = &seeds[index];
            let connect = self.connect_by_seed(credentials.clone(), seed, timeout);
            let password = credentials.as_ref().map(|it| &*it.password);
            let password = password.or(seed.redis_settings().password()).map(str::to_owned);
            Box::pin(async move {
                clock::sleep(head_start * place).await;
                connect.await.map_err(|error| NodeError::of_auth(&error, password.as_deref()))
            })
        };
        Ok(Cluster(select_ok((0..).zip(0..seeds.len()).map(connect)).await?.0))
    }

    async fn connect_by_seed(
        &self,
        credentials: Option<Credentials>,
        seed: &ConnectionInfo,
        timeout: Duration,
    ) -> RedisResult<ClusterConnection<Shard>> {
        /// Enough for a slot that is being migrated: `MOVED`, `ASK`, `TRYAGAIN`.
        const MAX_REDIRECTIONS: u32 = 4;
        /// The minimum and maximum delay between redirections. By default, redis-rs 1.8.5 waits at
        /// least 1.28 s (`DEFAULT_MIN_RETRY_WAIT_TIME` in `cluster_handling/client.rs`), so the
        /// command would miss its node timeout.
        const RETRY_WAIT_MS: (u64, u64) = (10, 40);
        // The cluster client of redis-rs 1.8.5 ignores the `TcpSettings` of its seed
        // (`get_connection_info` in `cluster_handling/mod.rs`). So set `TCP_NODELAY` again, or
        // Nagle's algorithm would delay commands: see `connection_info` in `url.rs`.
        let tcp = redis::io::tcp::TcpSettings::default().set_nodelay(true);
        // Set a `response_timeout`. The cluster client of redis-rs 1.8.5 has none by default, so a
        // hung server would keep it from following a slot to another server. Also set
        // `overall_response_timeout` to `None`, or the timeout would limit all retries together
        // (`cluster_handling/client.rs`).
        let mut cluster = redis::cluster::ClusterClientBuilder::new([seed.clone()])
            // Allow each server only half of our `timeout`. redis-rs 1.8.5 waits out the whole
            // `connection_timeout` for a hung server (`connect_and_check` in
            // `cluster_handling/async_connection/mod.rs`). The other half leaves it time to connect
            // to the remaining servers.
            .connection_timeout(timeout / 2)
            .min_retry_wait(RETRY_WAIT_MS.0)
            .max_retry_wait(RETRY_WAIT_MS.1)
            .async_dns_resolver(Seed::new(seed, self.resolver.clone()))
            .response_timeout(timeout)
            .overall_response_timeout(None)
            .retries(MAX_REDIRECTIONS)
            .tcp_settings(tcp);
        if let Some(Credentials { username, password }) = credentials {
            cluster = cluster.password(password);
            if let Some(username) = username {
                cluster = cluster.username(username);
            }
        }
        cluster.build()?.get_async_generic_connection().await
    }
}
