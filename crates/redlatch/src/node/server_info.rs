//! Reads a server's `INFO`, and finds problems in it.

use std::sync::Arc;

use futures_util::future::join_all;
use redlatch_core::lists::server_id;
use redlatch_types::redact;

use super::error::NodeError;
use super::socket::Channel;
use crate::diagnostic::{Problem, Property};

/// The oldest Redis that the scripts are tested with. It also has users with rights to
/// channels.
const MIN_VERSION: (u32, u32) = (6, 2);

/// Sections of `INFO`; empty where the server says nothing.
#[derive(Default)]
pub(crate) struct ServerInfo {
    pub(crate) server: String,
    replication: String,
    memory: String,
    persistence: String,
    /// Whether the server writes to a log on several machines before it answers. Its replicas have
    /// forgotten nothing when they take over.
    has_shared_log: bool,
    /// Why a section is missing, if the server says so.
    error: Option<String>,
}

impl ServerInfo {
    /// Queries the server on `channel`. Sections that the user may not read stay empty.
    pub(crate) async fn ask(
        channel: &dyn Channel,
        server: Option<&redis::Client>,
    ) -> Result<Self, NodeError> {
        let has_shared_log = server.is_some_and(is_memory_db);
        let names = ["server", "replication", "memory", "persistence"];
        let answers = join_all(names.map(|name| ask_section(channel, name))).await;
        let mut info = Self { has_shared_log, ..Self::default() };
        let sections =
            [&mut info.server, &mut info.replication, &mut info.memory, &mut info.persistence];
        for (section, answer) in sections.into_iter().zip(answers) {
            match answer {
                Ok(Section::Text(text)) => *section = text,
                Ok(Section::Missing(error)) => info.error = error,
                // Prefer an earlier error, which may say why the server has closed the connection.
                Err(error) => return Err(info.error.map_or(error, NodeError::new)),
            }
        }
        // Behind a custom host name, only this field identifies MemoryDB.
        info.has_shared_log |= field(&info.server, "os:") == Some("Amazon MemoryDB");
        Ok(info)
    }

    pub(crate) fn run_id(&self) -> Option<&str> {
        str::from_utf8(server_id(self.server.as_bytes())?).ok()
    }

    pub(crate) fn is_sentinel(&self) -> bool {
        self.has_mode("sentinel")
    }

    /// Whether the answer is that of a standalone server. Most proxies refuse `INFO`, name another
    /// mode, or have no `run_id`; [`shards`](super::shards) finds those that pass it on.
    pub(crate) fn is_standalone(&self) -> bool {
        self.has_mode("standalone") && self.run_id().is_some() && self.age().is_none()
    }

    fn has_mode(&self, mode: &str) -> bool {
        ["redis_mode:", "server_mode:"].iter().any(|it| field(&self.server, it) == Some(mode))
    }

    /// Name and version of the server.
    pub(crate) fn version(&self) -> Option<String> {
        self.product().map(|(name, version)| redact(&format!("{name} {version}")))
    }

    /// Other servers also report a fixed `redis_version`, which says nothing about them.
    fn product(&self) -> Option<(&'static str, &str)> {
        let version =
            |name: &str| field(&self.server, &format!("{}_version:", name.to_lowercase()));
        let names = ["Valkey", "Kvrocks", "Dragonfly", "Garnet", "Redis"];
        names.into_iter().find_map(|name| Some((name, version(name)?)))
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.has_mode("cluster")
    }

    pub(crate) fn has_append_only_file(&self) -> Option<bool> {
        field(&self.persistence, "aof_enabled:").map(|enabled| enabled != "0")
    }

    pub(crate) fn problems(&self, has_restart_guard: bool) -> Vec<Problem> {
        let problems = [
            self.replicas(),
            self.replica(),
            self.eviction(),
            self.persistence(has_restart_guard),
            self.age(),
        ];
        problems.into_iter().flatten().collect()
    }

    /// The properties that the server does not report although they matter.
    pub(crate) fn unverified(&self, has_restart_guard: bool) -> Option<Problem> {
        let memory = (field(&self.memory, "maxmemory:"), field(&self.memory, "maxmemory_policy:"));
        let reported = [
            (Property::Identity, self.run_id().is_some()),
            (Property::Version, self.version().is_some()),
            (Property::Replication, field(&self.replication, "role:").is_some()),
            (Property::Eviction, memory.0 == Some("0") || memory.0.and(memory.1).is_some()),
            (Property::Persistence, has_restart_guard || self.has_append_only_file().is_some()),
        ];
        let missing = reported.into_iter().filter(|(_, is_reported)| !is_reported);
        let properties: Vec<_> = missing.map(|(property, _)| property).collect();
        let error = self.error.clone();
        (!properties.is_empty()).then_some(Problem::Unverified {
            properties,
            command: "INFO",
            error,
        })
    }

    fn replicas(&self) -> Option<Problem> {
        let count = field(&self.replication, "connected_slaves:")?.parse().ok()?;
        (count > 0 && !self.has_shared_log).then_some(Problem::HasReplicas { count })
    }

    fn replica(&self) -> Option<Problem> {
        // Not `== "slave"`: some servers have other roles, such as `active-replica`.
        (field(&self.replication, "role:")? != "master").then_some(Problem::IsReplica)
    }

    /// All our keys except the marker of the restart guard expire, so the policies for volatile
    /// keys evict them too.
    fn eviction(&self) -> Option<Problem> {
        let policy = field(&self.memory, "maxmemory_policy:")?;
        let limit = field(&self.memory, "maxmemory:")?;
        let may_evict = limit != "0" && policy != "noeviction";
        may_evict.then(|| Problem::Evicts { policy: redact(policy) })
    }

    /// Snapshots do not count: they are always older than the latest locks.
    fn persistence(&self, has_restart_guard: bool) -> Option<Problem> {
        let forgets = !has_restart_guard && !self.has_shared_log && !self.has_append_only_file()?;
        forgets.then_some(Problem::NotPersistent)
    }

    fn age(&self) -> Option<Problem> {
        let (_, version) = self.product().filter(|(name, _)| *name == "Redis")?;
        let mut numbers = version.split('.').map(str::parse::<u32>);
        let is_old = (numbers.next()?.ok()?, numbers.next()?.ok()?) < MIN_VERSION;
        is_old.then(|| Problem::OldServer { version: redact(version) })
    }
}

/// AWS MemoryDB, which does not say in `INFO` that it is different from Redis.
fn is_memory_db(server: &redis::Client) -> bool {
    let address = server.get_connection_info().addr().to_string();
    address.contains(".memorydb.") && address.contains(".amazonaws.com")
}

enum Section {
    Text(String),
    /// The section is missing, with the reason if known.
    Missing(Option<String>),
}

async fn ask_section(channel: &dyn Channel, name: &str) -> Result<Section, NodeError> {
    let mut command = redis::cmd("INFO");
    command.arg(name);
    match channel.send(Arc::new(command)).await.and_then(redis::Value::extract_error) {
        Ok(redis::Value::BulkString(info)) => {
            Ok(Section::Text(String::from_utf8_lossy(&info).into()))
        }
        Ok(redis::Value::VerbatimString { text, .. }) => Ok(Section::Text(text)),
        // A connection to a cluster returns the answers of all its servers.
        Ok(_) => Ok(Section::Missing(None)),
        Err(error) if error.is_unrecoverable_error() || error.code() == Some("NOAUTH") => {
            Err(error.into())
        }
        Err(error) => Ok(Section::Missing(Some(NodeError::from(error).to_string()))),
    }
}

/// The value of a field in a section of `INFO`.
fn field<'a>(section: &'a str, name: &str) -> Option<&'a str> {
    section.lines().find_map(|line| line.strip_prefix(name))
}
