//! Connects to a Redis Cluster: one node, but many servers, each with its own settings.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use redis::cluster_async::ClusterConnection;
use redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo};
use redis::{ConnectionInfo, RedisResult, Value};

use super::{Connector, Credentials};
use crate::clock;
use crate::node::error::NodeError;
use crate::node::socket::Channel;

/// The connections to all primaries of a cluster.
pub(super) struct Cluster(ClusterConnection);

impl Channel for Cluster {
    fn send(&self, command: Arc<redis::Cmd>) -> BoxFuture<'static, RedisResult<Value>> {
        Channel::send(&self.0, command)
    }

    fn send_to_each(&self, command: redis::Cmd) -> BoxFuture<'static, RedisResult<Vec<Value>>> {
        let mut connection = self.0.clone();
        let routing = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
        Box::pin(async move {
            let by_address = connection.route_command(command, routing).await?.into_map_iter();
            Ok(by_address.into_iter().flatten().map(|(_, answer)| answer).collect())
        })
    }
}

impl Connector {
    /// Tries the servers of the address side by side, because redis-rs would wait for all of them.
    /// Each has a head start on the next, so that a healthy cluster gets one set of connections.
    pub(super) async fn connect_to_cluster(
        &self,
        login: Option<Credentials>,
        seeds: &[ConnectionInfo],
        timeout: Duration,
    ) -> Result<Cluster, NodeError> {
        const MAX_HEAD_START: Duration = Duration::from_millis(100);
        let count = u32::try_from(seeds.len()).unwrap_or(u32::MAX);
        let head_start = MAX_HEAD_START.min(timeout / 4 / count);
        let connect = |(place, index): (u32, usize)| {
            let seed = &seeds[index];
            let connect = self.connect_by_seed(login.clone(), seed, timeout);
            let password = login.as_ref().map(|it| &*it.password);
            let password = password.or(seed.redis_settings().password()).map(str::to_owned);
            Box::pin(async move {
                clock::sleep(head_start * place).await;
                connect.await.map_err(|error| NodeError::of_login(&error, password.as_deref()))
            })
        };
        Ok(Cluster(select_ok((0..).zip(0..seeds.len()).map(connect)).await?.0))
    }

    async fn connect_by_seed(
        &self,
        login: Option<Credentials>,
        seed: &ConnectionInfo,
        timeout: Duration,
    ) -> RedisResult<ClusterConnection> {
        /// Enough for a slot that moves: `MOVED`, `ASK`, `TRYAGAIN`.
        const MAX_REDIRECTIONS: u32 = 4;
        /// The minimum and maximum delay between redirections. The default exceeds a node timeout.
        const RETRY_WAIT_MS: (u64, u64) = (10, 40);
        let tcp = redis::io::tcp::TcpSettings::default().set_nodelay(true);
        // Without a response timeout, a hung server would keep redis-rs from following a slot.
        let mut cluster = redis::cluster::ClusterClientBuilder::new([seed.clone()])
            // redis-rs waits for a hung server, and must still connect to the others in time.
            .connection_timeout(timeout / 2)
            .min_retry_wait(RETRY_WAIT_MS.0)
            .max_retry_wait(RETRY_WAIT_MS.1)
            .async_dns_resolver(self.resolver.clone())
            .response_timeout(timeout)
            .overall_response_timeout(None)
            .retries(MAX_REDIRECTIONS)
            .tcp_settings(tcp);
        if let Some(Credentials { username, password }) = login {
            cluster = cluster.password(password);
            if let Some(username) = username {
                cluster = cluster.username(username);
            }
        }
        cluster.build()?.get_async_connection().await
    }
}
