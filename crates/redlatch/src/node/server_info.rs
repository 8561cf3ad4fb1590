//! Reads the `INFO` of a node's servers, and finds problems in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use redis::Value;
use redlatch_core::ServerStart;
use redlatch_core::internal::lists::server_id;
use redlatch_core::wire::Compare;
use redlatch_types::redact;

use super::error::NodeError;
use super::socket::Channel;
use crate::diagnostic::{Problem, Property};

/// The oldest Redis that the scripts are tested with. This version also has ACL permissions for
/// pub/sub channels.
const MIN_VERSION: [u32; 3] = [6, 2, 0];
/// The first Redis version whose scripts obey `min-replicas-to-write` (redis/redis#10160).
const MIN_VERSION_FOR_REPLICAS: [u32; 3] = [6, 2, 7];

/// The `INFO` of each server behind a node: one, or the primaries of a cluster.
pub(crate) struct ServerInfo {
    servers: Vec<Server>,
    /// The error that a server returned instead of a section of `INFO`, if any.
    error: Option<String>,
}

/// Sections of `INFO`; empty if the server does not report them.
#[derive(Default)]
struct Server {
    server: String,
    replication: String,
    memory: String,
    persistence: String,
    /// Whether the server writes to a log on several machines before it replies. If so, a promoted
    /// replica has all locks.
    has_shared_log: bool,
}

impl ServerInfo {
    /// Queries the servers on `channel`. Sections that the user may not read stay empty.
    pub(crate) async fn query(
        channel: &dyn Channel,
        client: Option<&redis::Client>,
    ) -> Result<Self, NodeError> {
        let names = ["server", "replication", "memory", "persistence"];
        let replies = join_all(names.map(|name| query_section(channel, name))).await;

        let mut servers: BTreeMap<String, Server> = BTreeMap::new();
        let mut missing = None;
        for (index, reply) in replies.into_iter().enumerate() {
            match reply {
                Ok(Section::Texts(texts)) => {
                    for (address, text) in texts {
                        *servers.entry(address).or_default().sections()[index] = text;
                    }
                }
                Ok(Section::Missing(error)) => missing = Some(error),
                // Prefer an earlier error, which may say why the server has closed the connection.
                Err(error) => return Err(missing.map_or(error, NodeError::new)),
            }
        }

        let mut servers: Vec<_> = servers.into_values().collect();
        servers.resize_with(servers.len().max(1), Server::default);
        for it in &mut servers {
            // Also detect AWS MemoryDB by the `os:` field, the only way to recognize it behind a
            // custom host name. MemoryDB's replicas cannot forget a lock, so the client should not
            // warn about them. The field's value is unconfirmed on a real MemoryDB, but
            // zvi-code/valkey-search-bench looks for the same text (`getEngineType` in
            // `loader/search_utils.c`, commit 298bd66).
            it.has_shared_log = client.is_some_and(is_memory_db)
                || field(&it.server, "os:") == Some("Amazon MemoryDB");
        }
        Ok(Self { servers, error: missing })
    }

    pub(crate) fn run_id(&self) -> Option<&str> {
        self.only()?.run_id()
    }

    pub(crate) fn start(&self) -> Option<ServerStart> {
        let it = self.only()?;
        ServerStart::of(it.server.as_bytes(), it.persistence.as_bytes())
    }

    /// Returns `true` if the user lacks the permission for `INFO`.
    pub(crate) fn is_denied(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.contains("NOPERM"))
    }

    pub(crate) const fn server_count(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn shares_a_server_with(&self, other: &Self) -> bool {
        let is_of_other = |id| other.servers.iter().any(|it| it.run_id() == Some(id));
        self.servers.iter().filter_map(Server::run_id).any(is_of_other)
    }

    pub(crate) fn is_sentinel(&self) -> bool {
        self.servers.iter().any(|it| it.has_mode("sentinel"))
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.servers.iter().any(|it| it.replica().is_some())
    }

    pub(crate) fn evicts_only_keys_that_expire(&self) -> bool {
        let mut problems = self.servers.iter().filter_map(Server::eviction);
        problems
            .any(|it| matches!(it, Problem::Evicts { policy } if policy.starts_with("volatile")))
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.servers.iter().any(|it| it.has_mode("cluster"))
    }

    /// Returns `true` if `INFO` describes one standalone server, unless that is a Redis older than
    /// `MIN_VERSION`. This rules out most proxies, which refuse `INFO`, name another mode, or have
    /// no `run_id`. A proxy that forwards `INFO` to a server passes this test, and
    /// [`shards`](super::shards) has to detect it.
    pub(crate) fn is_standalone(&self) -> bool {
        let is_recent = |it: &Server| it.run_id().is_some() && it.age().is_none();
        self.only().is_some_and(|it| it.has_mode("standalone") && is_recent(it))
    }

    /// Returns how the plain dialect compares lock tokens on this node. A cluster always uses
    /// scripts, because its servers may support different commands.
    pub(crate) fn compare(&self, is_cluster: bool) -> Compare {
        let only = self.only().filter(|_| !is_cluster);
        only.map_or(Compare::Script, |it| Compare::of_server(it.server.as_bytes()))
    }

    /// Returns the name and version of the first server.
    pub(crate) fn version(&self) -> Option<String> {
        let (name, version) = self.servers.first()?.product()?;
        Some(redact(&format!("{name} {version}")))
    }

    pub(crate) fn has_append_only_file(&self) -> bool {
        self.servers.iter().all(|it| it.has_append_only_file() == Some(true))
    }

    /// Returns `true` if the server refuses locks unless replicas follow it
    /// (`min-replicas-to-write`). Returns `false` for a Redis older than 6.2.7, whose scripts
    /// ignore that setting.
    pub(crate) fn needs_replicas(&self) -> bool {
        let server = self.only().filter(|it| it.version_below(MIN_VERSION_FOR_REPLICAS).is_none());
        server.and_then(|it| field(&it.replication, "min_slaves_good_slaves:")).is_some()
    }

    /// Returns the host and the port of each replica, or `None` if the server does not name them.
    pub(crate) fn replicas(&self) -> Option<Vec<(String, u16)>> {
        let address = |line: &str| {
            let (_, details) = line.strip_prefix("slave")?.split_once(':')?;
            let detail = |name| details.split(',').find_map(|it: &str| it.strip_prefix(name));
            Some((detail("ip=")?.to_owned(), detail("port=")?.parse().ok()?))
        };
        let replication = Some(&self.only()?.replication).filter(|it| !it.is_empty())?;
        Some(replication.lines().filter_map(address).collect())
    }

    /// Returns each problem that any server has, once.
    pub(crate) fn problems(&self, has_restart_guard: bool) -> Vec<Problem> {
        let count = self.servers.iter().filter_map(Server::risky_replicas).sum();
        let mut problems = Vec::from_iter((count > 0).then_some(Problem::HasReplicas { count }));

        for it in &self.servers {
            let own = [it.replica(), it.eviction(), it.persistence(has_restart_guard), it.age()];
            for problem in own.into_iter().flatten() {
                if !problems.contains(&problem) {
                    problems.push(problem);
                }
            }
        }
        problems
    }

    /// Returns a problem that lists the properties, such as the eviction policy, that could not be
    /// checked because `INFO` does not report them.
    pub(crate) fn unverified(&self, has_restart_guard: bool) -> Option<Problem> {
        let mut unreported = self.servers.iter().map(|it| it.unreported(has_restart_guard));
        let properties = unreported.find(|properties| !properties.is_empty())?;
        Some(Problem::Unverified { properties, command: "INFO", error: self.error.clone() })
    }

    fn only(&self) -> Option<&Server> {
        self.servers.first().filter(|_| self.servers.len() == 1)
    }
}

impl Server {
    const fn sections(&mut self) -> [&mut String; 4] {
        [&mut self.server, &mut self.replication, &mut self.memory, &mut self.persistence]
    }

    fn run_id(&self) -> Option<&str> {
        str::from_utf8(server_id(self.server.as_bytes())?).ok()
    }

    fn has_mode(&self, mode: &str) -> bool {
        // Check both field names, or a Valkey sentinel or cluster would go unnoticed. Valkey 8.0
        // calls the field `server_mode`, unless `extended-redis-compatibility` is set (`INFO` in
        // its `server.c`).
        ["redis_mode:", "server_mode:"].iter().any(|it| field(&self.server, it) == Some(mode))
    }

    /// Returns the name and the version of the server.
    ///
    /// Redis comes last, because other servers also report a fixed `redis_version`, which says
    /// nothing about them. Valkey 8.0 reports 7.2.4 (`REDIS_VERSION` in its `version.h`).
    fn product(&self) -> Option<(&'static str, &str)> {
        let version =
            |name: &str| field(&self.server, &format!("{}_version:", name.to_lowercase()));
        let names = ["Valkey", "Kvrocks", "Dragonfly", "Garnet", "Redis"];
        names.into_iter().find_map(|name| Some((name, version(name)?)))
    }

    fn has_append_only_file(&self) -> Option<bool> {
        field(&self.persistence, "aof_enabled:").map(|enabled| enabled != "0")
    }

    fn unreported(&self, has_restart_guard: bool) -> Vec<Property> {
        let memory = (field(&self.memory, "maxmemory:"), field(&self.memory, "maxmemory_policy:"));
        let reported = [
            (Property::Identity, self.run_id().is_some()),
            (Property::Version, self.product().is_some()),
            (Property::Replication, field(&self.replication, "role:").is_some()),
            (Property::Eviction, memory.0 == Some("0") || memory.1.is_some()),
            (Property::Persistence, has_restart_guard || self.has_append_only_file().is_some()),
        ];
        let missing = reported.into_iter().filter(|(_, is_reported)| !is_reported);
        missing.map(|(property, _)| property).collect()
    }

    /// Counts the replicas that may have forgotten locks when they are promoted.
    fn risky_replicas(&self) -> Option<u64> {
        let count = field(&self.replication, "connected_slaves:")?.parse().ok()?;
        (!self.has_shared_log).then_some(count)
    }

    fn replica(&self) -> Option<Problem> {
        // Treat every role other than `master` as a replica, not only `slave`. KeyDB 5.3.3 reports
        // `active-replica` (Snapchat/KeyDB#165), and such a server accepts writes, so it would
        // otherwise pass as a primary.
        (field(&self.replication, "role:")? != "master").then_some(Problem::IsReplica)
    }

    /// Returns a problem if the server may evict keys. The `volatile-*` policies count too, because
    /// all our keys have a ttl, except for the restart guard's marker.
    fn eviction(&self) -> Option<Problem> {
        let policy = field(&self.memory, "maxmemory_policy:")?;
        // Redis Cloud has a limit, but does not show it.
        let may_evict = field(&self.memory, "maxmemory:") != Some("0") && policy != "noeviction";
        may_evict.then(|| Problem::Evicts { policy: redact(policy) })
    }

    /// Returns a problem if the server forgets locks when it restarts. Snapshots do not count as
    /// persistence: they are always older than the latest locks.
    fn persistence(&self, has_restart_guard: bool) -> Option<Problem> {
        let forgets = !has_restart_guard && !self.has_shared_log && !self.has_append_only_file()?;
        forgets.then_some(Problem::NotPersistent)
    }

    fn age(&self) -> Option<Problem> {
        Some(Problem::OldServer { version: redact(self.version_below(MIN_VERSION)?) })
    }

    /// Returns the version of a Redis that is older than `min`.
    fn version_below(&self, min: [u32; 3]) -> Option<&str> {
        let (_, version) = self.product().filter(|(name, _)| *name == "Redis")?;
        let mut numbers = version.split('.').map(|it| it.parse::<u32>().ok());
        let found = [numbers.next()??, numbers.next()??, numbers.next().flatten().unwrap_or(0)];
        (found < min).then_some(version)
    }
}

/// Returns `true` if the host name belongs to AWS MemoryDB. Behind another name, only the `os:`
/// field of `INFO` identifies it.
fn is_memory_db(server: &redis::Client) -> bool {
    let address = server.get_connection_info().addr().to_string();
    address.contains(".memorydb.") && address.contains(".amazonaws.com")
}

enum Section {
    /// The text of each server, by its address. The address is empty unless the node is a cluster.
    Texts(Vec<(String, String)>),
    /// The reason why the section is missing.
    Missing(String),
}

async fn query_section(channel: &dyn Channel, name: &str) -> Result<Section, NodeError> {
    let mut command = redis::cmd("INFO");
    command.arg(name);
    match channel.send(Arc::new(command)).await.and_then(Value::extract_error) {
        Ok(Value::Map(replies)) => {
            let texts = replies.into_iter().map(|(address, info)| (text(address), text(info)));
            Ok(Section::Texts(texts.collect()))
        }
        Ok(info) => Ok(Section::Texts(vec![(String::new(), text(info))])),
        // Fail only if the connection is broken or the reply is `NOAUTH`. Don't fail if the command
        // timed out: a cluster connection that the application supplied is still usable while one
        // shard hangs.
        Err(error) if error.is_unrecoverable_error() || error.code() == Some("NOAUTH") => {
            Err(error.into())
        }
        Err(error) => Ok(Section::Missing(NodeError::from(error).to_string())),
    }
}

/// Returns the text of a string reply, or an empty string for any other value.
fn text(value: Value) -> String {
    if let Value::BulkString(bytes) = &value {
        String::from_utf8_lossy(bytes).into()
    } else if let Value::VerbatimString { text, .. } = value {
        text
    } else {
        String::new()
    }
}

/// Returns the value of a field in a section of `INFO`.
fn field<'a>(section: &'a str, name: &str) -> Option<&'a str> {
    section.lines().find_map(|line| line.strip_prefix(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn min_replicas_to_write_counts_only_where_scripts_obey_it() {
        for (version, obeys) in
            [("6.2.6", false), ("6.2.7", true), ("6.2.14", true), ("7.0.0", true)]
        {
            let server = Server {
                server: format!("redis_version:{version}"),
                replication: "min_slaves_good_slaves:1".to_owned(),
                ..Server::default()
            };
            let info = ServerInfo { servers: vec![server], error: None };
            assert_eq!(info.needs_replicas(), obeys, "{version}");
        }
    }
}
