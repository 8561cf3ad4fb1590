//! Reaches the replicas of a node, to load scripts into them.
//!
//! Since 7.0, Redis does not replicate `SCRIPT LOAD` (redis/redis#9812), so a promoted replica
//! would lack the scripts. A user without the ACL permission for `EVAL` cannot resend them, and
//! would get `NOSCRIPT` for every lock.

use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};

use super::endpoint::{Endpoint, Sentinels, display};
use super::{Connection, Node, NodeError};

impl Node {
    /// Sends `commands` to each replica of the server of `connection`. Returns a reason for each
    /// replica that has not received them.
    pub(crate) async fn send_to_replicas(
        &self,
        connection: &Connection,
        commands: &[Arc<redis::Cmd>],
    ) -> Vec<String> {
        // A cluster needs nothing more: redis-rs 1.8.5 already sends `SCRIPT LOAD` to its replicas
        // (`RouteBy::AllNodes` in `cluster_handling/routing.rs`).
        if self.endpoint.is_cluster() {
            return Vec::new();
        }

        let info = self.within_connect_timeout(connection.server_info()).await;
        let replicas = info.ok().and_then(|info| info.replicas());
        match (&self.endpoint, replicas) {
            (Endpoint::Sentinels(sentinels), Some(replicas)) => {
                let send = |address| self.send_to_replica(sentinels, address, commands);
                let results = join_all(replicas.into_iter().map(send)).await;
                results.into_iter().filter_map(|it| Some(it.err()?.to_string())).collect()
            }
            (Endpoint::Sentinels(_), None) => {
                vec!["its replicas: the server does not name them to this user (+info)".to_owned()]
            }
            // Without sentinels, only report the replicas. Connecting would send them the password,
            // and the client sends it only to servers that it finds through the node's address.
            (_, replicas) => {
                let replicas = replicas.into_iter().flatten();
                replicas.map(|(host, port)| format!("its replica {host}:{port}")).collect()
            }
        }
    }

    async fn send_to_replica(
        &self,
        sentinels: &Sentinels,
        (host, port): (String, u16),
        commands: &[Arc<redis::Cmd>],
    ) -> Result<(), NodeError> {
        let server = sentinels.server_at(host, port);
        let name = format!("its replica {}", display(server.addr()));

        let sent = self.within_connect_timeout(async {
            let endpoint = Endpoint::Client(Arc::new(redis::Client::open(server)?));
            let client = &self.client;
            let connected = client.connector.connect(
                &self.name,
                &endpoint,
                client.connect_timeout,
                &client.inbox,
            );
            let channel = connected.await?.channel;

            let send = async |command: &Arc<redis::Cmd>| {
                channel.send(command.clone()).await?.extract_error()
            };
            try_join_all(commands.iter().map(send)).await?;
            Ok(())
        });
        sent.await.map_err(|error| error.explained(&name))
    }
}
