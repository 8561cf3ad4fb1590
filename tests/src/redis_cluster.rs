//! A Redis Cluster of three masters.

use std::fmt::Write;
use std::fs;

use crate::{Cluster, RedisServer, RedisServerBuilder, eventually};

/// The slots of each master.
const SLOTS: [&str; 3] = ["0-5460", "5461-10922", "10923-16383"];

/// Starts a Redis Cluster: three masters with a third of the slots each, then `replicas` replicas
/// of the first master.
///
/// `configure` applies to all servers; `port` returns the port that a server announces to the
/// others.
///
/// Each server reads its peers from its `nodes.conf`. After `CLUSTER MEET` the servers would
/// discover each other by gossip, which is randomized: that usually takes two seconds, but
/// sometimes more than ten.
///
/// # Panics
///
/// If the servers do not start or do not connect to each other.
pub async fn redis_cluster(
    replicas: usize,
    mut configure: impl FnMut(RedisServerBuilder) -> RedisServerBuilder,
    port: impl Fn(&RedisServer) -> u16,
) -> Cluster {
    let count = SLOTS.len() + replicas;
    let servers = Cluster::start_with(count, |_, builder| configure(builder).cluster());
    let ids: Vec<String> =
        servers.iter().map(|server| server.query(&["CLUSTER", "MYID"])).collect();
    for (myself, server) in servers.iter().enumerate() {
        let mut config = String::new();
        for (index, (peer, id)) in servers.iter().zip(&ids).enumerate() {
            let (port, bus) = (port(peer), peer.bus_port());
            let myself = if index == myself { "myself," } else { "" };
            let role = match SLOTS.get(index) {
                Some(slots) => format!("master - 0 0 {} connected {slots}", index + 1),
                None => format!("slave {} 0 0 1 connected", ids[0]),
            };
            writeln!(config, "{id} 127.0.0.1:{port}@{bus} {myself}{role}").expect("a string grows");
        }
        config += "vars currentEpoch 3 lastVoteEpoch 0\n";
        server.kill();
        fs::write(server.directory().join("nodes.conf"), config).expect("the list of peers");
        server.restart();
    }
    let joined = |server: &RedisServer| {
        let info: String = server.query(&["CLUSTER", "INFO"]);
        let nodes: String = server.query(&["CLUSTER", "NODES"]);
        info.contains("cluster_state:ok") && !nodes.contains("disconnected")
    };
    eventually("all servers of the cluster are connected", async || servers.iter().all(joined))
        .await;
    servers
}
