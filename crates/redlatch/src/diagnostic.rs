//! Problems with the configuration of nodes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redlatch_core::internal::recipes::mark::NOT_MARKED;
use redlatch_core::internal::settings::HELD_LONG;
use redlatch_core::internal::wire::Diagnosis;
use redlatch_types::{Resources, Vote, Votes};

/// A problem with a node, or with all nodes together. `Display` names the node and says what is
/// wrong, without credentials.
///
/// Log it for your operators. It comes from a health check or from
/// [`Builder::on_diagnostic`](crate::Builder::on_diagnostic).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The name of the node; `None` if the problem concerns all nodes.
    pub node: Option<Arc<str>>,
    /// The problem that was found.
    pub problem: Problem,
}

/// How serious a [`Diagnostic`] is.
///
/// Use it to choose a log level, or to decide whether to alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Locks are safe. There is something to improve.
    Advice,
    /// The node does not report the information that the check needs.
    Unknown,
    /// Locks are less safe, or less available, than they should be.
    Warning,
}

/// The problem that a [`Diagnostic`] reports.
///
/// Match on it to handle or ignore one kind of problem.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Problem {
    /// The client gets no usable connection to the node, or no reply in time.
    Unreachable {
        /// The reason.
        error: String,
    },
    /// The node rejects the user or the password.
    Denied {
        /// The node's error reply.
        error: String,
    },
    /// The node is the same server as another one, so its vote would count twice.
    SameServer {
        /// The name of the other node.
        other: Arc<str>,
    },
    /// The node has replicas. A replica that is promoted may have forgotten locks (R16).
    HasReplicas {
        /// The number of connected replicas.
        count: u64,
    },
    /// The node is a replica: it rejects writes, or its primary overwrites them.
    IsReplica,
    /// The node may evict keys when its memory is full.
    Evicts {
        /// Its `maxmemory-policy`.
        policy: String,
    },
    /// The node may evict keys that expire, and cannot store the copy of a finished job's mark. So
    /// the job can run again.
    #[non_exhaustive]
    EvictsJobs {
        /// The node's error reply to a command for that copy.
        error: String,
    },
    /// The node has no append-only file, and there is no restart guard: after a crash it has
    /// forgotten locks.
    NotPersistent,
    /// The node replies before it has synced its append-only file, and there is no restart guard:
    /// after a crash it has forgotten the latest locks.
    SyncsLater {
        /// Its `appendfsync`.
        appendfsync: String,
    },
    /// The server is a Redis older than 6.2, the oldest version that Redlatch is tested with.
    OldServer {
        /// Its version.
        version: String,
    },
    /// The node does not run scripts for this user.
    ScriptsForbidden {
        /// The node's error reply.
        error: String,
    },
    /// The node's clock differs from another node's clock by more than the allowance for drift.
    ClockDiffers {
        /// A lower bound for the difference.
        by: Duration,
        /// The name of the other node.
        from: Arc<str>,
        /// The allowance for drift.
        allowance: Duration,
    },
    /// Another client of the node has a different node list, so two majorities need not share a
    /// node. While both run, two clients can hold one lock.
    OtherNodes {
        /// How many nodes this client has.
        ours: usize,
        /// How many nodes the other client has.
        theirs: usize,
        /// How many nodes both have.
        common: usize,
    },
    /// Another client of the node has a different restart guard. Both clients get only the
    /// protection of the shorter guard.
    OtherRestartGuard {
        /// The guard of this client; zero if it has none.
        ours: Duration,
        /// The guard of the other client.
        theirs: Duration,
    },
    /// Another client of a semaphore has a different number of permits.
    OtherPermits {
        /// The name of the semaphore.
        semaphore: Arc<str>,
        /// How many permits this client has.
        ours: usize,
        /// How many permits the other client has.
        theirs: usize,
    },
    /// The node's median latency is more than half of the node timeout.
    Slow {
        /// The median latency of several replies.
        latency: Duration,
        /// The node timeout.
        node_timeout: Duration,
    },
    /// Parts of the node's address have no effect. Clients in other languages may use them.
    UnusedAddressParts {
        /// The parts, such as `` `timeout` ``.
        parts: Vec<String>,
    },
    /// The number of nodes is even. One node fewer would tolerate as many failures.
    EvenCount {
        /// The number of nodes.
        nodes: usize,
    },
    /// There is only one node. If it fails, there are no locks.
    OneNode,
    /// The node does not report some properties, so they could not be checked.
    Unverified {
        /// The properties.
        properties: Vec<Property>,
        /// The command that reports them.
        command: &'static str,
        /// The node's error; `None` if its reply omits the properties.
        error: Option<String>,
    },
    /// The node replies, but does not grant locks: its memory or its disk is full, it lacks
    /// replicas, or the user lacks an ACL permission.
    RejectsLocks {
        /// The node's error reply.
        error: String,
    },
    /// The user may not lock the resource that the health check uses.
    NotTried {
        /// The name of the resource, with the key prefix.
        resource: String,
    },
    /// Scripts cannot read the identity of the server, so it grants no lock with a restart guard.
    NoRestartGuard {
        /// The node's error reply.
        error: String,
    },
    /// The node does not sync its append-only file while it saves in the background, and there is
    /// no restart guard.
    NoSyncOnRewrite,
    /// The node lacks scripts of this version, and the user may not send them. Commands that
    /// need them fail on this node.
    MissingScripts {
        /// Their names, such as `acquire`.
        scripts: Vec<&'static str>,
    },
    /// A job of `once` has run, but too few nodes have confirmed its done marker within 5 s. The
    /// client keeps trying until the lock expires.
    #[non_exhaustive]
    NotMarked {
        /// The lock of the run.
        resources: Resources,
        /// The latest error of each node that has failed, prefixed with the node's name.
        errors: Vec<String>,
    },
    /// The node is one of several primaries of a Redis Cluster, but is listed as a single server.
    PartOfCluster,
    /// A sentinel of the node does not reply, rejects the credentials, or does not know the
    /// primary.
    #[non_exhaustive]
    SentinelFails {
        /// The sentinel's address, and the reason.
        error: String,
    },
    /// A sentinel reports a different server from the one that the client follows, but that server
    /// is not known to be a second primary.
    #[non_exhaustive]
    SentinelDiffers {
        /// The sentinel's address.
        sentinel: String,
        /// The address that the sentinel reports.
        named: String,
        /// Why the difference may be harmless, such as a failover that is in progress.
        reason: &'static str,
    },
    /// A sentinel reports a live primary other than the one that the client follows. A client that
    /// trusts this sentinel locks on that server, so two clients can hold one lock.
    #[non_exhaustive]
    OtherPrimary {
        /// The sentinel's address.
        sentinel: String,
        /// The address that the sentinel reports.
        named: String,
        /// The address that the client follows.
        followed: String,
    },
    /// Work has held a lock for an hour, and may be stuck. The client keeps renewing the lock. It
    /// reports this once for each lock that has no [limit](crate::Options::renew_up_to).
    #[non_exhaustive]
    LongHold {
        /// The locked resources.
        resources: Resources,
    },
}

/// A property of a node that can be [unverified](Problem::Unverified).
///
/// It tells you what to verify yourself when the client cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Property {
    /// Whether it is the same server as another node.
    Identity,
    /// Its version.
    Version,
    /// Whether it has replicas, or is one.
    Replication,
    /// Whether it may evict keys.
    Eviction,
    /// Whether it has an append-only file.
    Persistence,
    /// Whether it syncs its append-only file before it replies.
    Sync,
    /// Its clock.
    Clock,
}

impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Identity => "whether it is the same server as another node",
            Self::Version => "its version",
            Self::Replication => "whether it has replicas or is one",
            Self::Eviction => "whether it may evict keys",
            Self::Persistence => "whether it has an append-only file",
            Self::Sync => "whether it syncs its append-only file before it answers",
            Self::Clock => "whether its clock agrees with the others",
        })
    }
}

/// The kind, severity and texts of a problem.
struct Description {
    kind: &'static str,
    severity: Severity,
    message: String,
    hint: String,
}

impl Problem {
    /// Creates [`Self::NotMarked`] from the nodes' responses to the mark.
    pub(crate) fn not_marked(resources: Resources, votes: &Votes) -> Self {
        let errors = votes.iter().filter_map(|(name, vote)| {
            let Vote::Failed(error) = vote else { return None };
            Some(format!("{name}: {error}"))
        });
        Self::NotMarked { resources, errors: errors.collect() }
    }

    /// Returns a stable name for programs, such as `has_replicas`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.describe().kind
    }

    /// Returns how serious the problem is.
    #[must_use]
    pub fn severity(&self) -> Severity {
        self.describe().severity
    }

    /// Returns a hint on how to fix the problem.
    #[must_use]
    pub fn hint(&self) -> String {
        self.describe().hint
    }

    fn describe(&self) -> Description {
        let describe = |kind, severity, message: String, hint: &str| Description {
            kind,
            severity,
            message,
            hint: hint.to_owned(),
        };
        let warning =
            |kind, message: String, hint| describe(kind, Severity::Warning, message, hint);
        match self {
            Self::Unreachable { error } if Vote::is_unreachable(error) => warning(
                "unreachable",
                format!("cannot be reached: {error}"),
                "check that the server runs, and its address",
            ),
            Self::Unreachable { error } => warning("unreachable", format!("cannot be used: {error}"), advice(error)),
            Self::PartOfCluster => warning(
                "part_of_cluster",
                "is one of several primaries of a Redis Cluster, so it can lock only some names".into(),
                "list the whole Redis Cluster as one node, with redis+cluster:// or a cluster client",
            ),
            Self::SentinelFails { error } => describe(
                "sentinel_fails",
                Severity::Advice,
                format!("cannot use {error}"),
                "check that sentinel, its address and its login: clients need most sentinels to notice a failover reliably",
            ),
            Self::SentinelDiffers { sentinel, named, reason } => describe(
                "sentinel_differs",
                Severity::Advice,
                format!("has the sentinel {sentinel}, which names {named} instead of the primary's address; {reason}"),
                "if that lasts, correct the sentinel: `SENTINEL GET-MASTER-ADDR-BY-NAME` should give the same answer on all",
            ),
            Self::OtherPrimary { sentinel, named, followed } => warning(
                "other_primary",
                format!(
                    "has the sentinel {sentinel}, which names the live primary {named} instead of {followed}: \
                     clients could lock on both"
                ),
                "stop the server that should not be the primary, or make it a replica, and correct or remove the sentinels \
                 that name it (see docs/failover.md)",
            ),
            Self::Denied { error } => warning(
                "denied",
                format!("rejects the login: {error}"),
                "correct user and password in its URL, or the user on the server",
            ),
            Self::SameServer { other } => warning(
                "same_server",
                format!("is the same server as {other}"),
                "list each server once",
            ),
            Self::HasReplicas { count } => {
                let replicas = if *count == 1 { "replica" } else { "replicas" };
                warning(
                    "has_replicas",
                    format!("has {count} {replicas}; one that takes over may have forgotten locks"),
                    "remove the replicas and automatic failover; with Sentinel you can keep them, if you \
                     have both the restart guard and `min-replicas-to-write`, which locks obey from Redis 6.2.7 on; \
                     on ElastiCache, keep them if its durability is `sync`",
                )
            }
            Self::IsReplica => warning(
                "is_replica",
                "is a replica of another server".into(),
                "list a primary instead, or make this server one (`REPLICAOF NO ONE`)",
            ),
            Self::Evicts { policy } => {
                // `volatile-ttl` evicts the keys that expire soonest. Lock keys expire before fence
                // keys, so the message says that locks are evicted first.
                let what = match policy.as_str() {
                    "volatile-ttl" => "locks, those that expire next first, and then fence numbers",
                    _ => "locks and fence numbers",
                };
                warning(
                    "evicts",
                    format!("may evict {what} when its memory is full (maxmemory-policy {policy})"),
                    "set `maxmemory-policy noeviction`, and use a separate server for locks",
                )
            }
            Self::EvictsJobs { error } => warning(
                "evicts_jobs",
                format!("may evict the mark of a finished job, which then runs again: {error}"),
                "to keep a copy of each mark, use Redis 7.4 or Valkey 9, and give the user +hset +hget +hpexpire +hpttl",
            ),
            Self::NotPersistent => warning(
                "not_persistent",
                "has no append-only file, and there is no restart guard: it forgets locks when it restarts"
                    .into(),
                "set `appendonly yes` and `appendfsync always`, or, except on a cluster, give all clients the same restart guard",
            ),
            Self::SyncsLater { appendfsync } => warning(
                "syncs_later",
                format!(
                    "answers before it has synced its append-only file (appendfsync {appendfsync}), and there \
                     is no restart guard: it forgets the latest locks when it crashes"
                ),
                "set `appendfsync always`, or, except on a cluster, give all clients the same restart guard",
            ),
            Self::NoSyncOnRewrite => warning(
                "no_sync_on_rewrite",
                "does not sync its append-only file while it saves in the background, and there is \
                 no restart guard: it forgets the latest locks if it crashes then"
                    .into(),
                "set `no-appendfsync-on-rewrite no`, or, except on a cluster, give all clients the same restart guard",
            ),
            Self::RejectsLocks { error } => {
                warning("rejects_locks", format!("rejects locks: {error}"), advice(error))
            }
            Self::NotTried { resource } => describe(
                "not_tried",
                Severity::Advice,
                format!("was not tried with a lock: the user may not lock {resource} (NOPERM)"),
                "check again with a key prefix that the user has rights for",
            ),
            Self::NoRestartGuard { error } => warning(
                "no_restart_guard",
                format!("grants no lock with a restart guard: {error}"),
                "let scripts call INFO (+info); where a service forbids that, or has no run_id, \
                 leave the guard out and rely on its persistence",
            ),
            Self::OldServer { version } => warning(
                "old_server",
                format!("runs Redis {version}, which is too old"),
                "use Redis 6.2 or later, or Valkey; until then, only the plain dialect works",
            ),
            Self::ScriptsForbidden { error } if error.contains("unknown command") => warning(
                "scripts_forbidden",
                format!("runs no scripts: {error}"),
                "switch scripts on at the server, or use the plain dialect",
            ),
            Self::ScriptsForbidden { error } => warning(
                "scripts_forbidden",
                format!("runs no scripts for this user: {error}"),
                "give the user +evalsha, and load the scripts with `redlatch load-scripts` or give the user +eval \
                 (see docs/permissions.md)",
            ),
            Self::MissingScripts { scripts } => warning(
                "missing_scripts",
                format!("lacks scripts that this user may not send: {}", scripts.join(", ")),
                "run `redlatch load-scripts` of this version as a user with +script|load, after each start of \
                 the server",
            ),
            Self::ClockDiffers { by, from, allowance } => warning(
                "clock_differs",
                format!(
                    "has a clock that differs from that of {from} by at least {} ms; {} ms are allowed",
                    by.as_millis(),
                    allowance.as_millis()
                ),
                "let NTP adjust both clocks gradually: locks expire early when a clock jumps forward",
            ),
            Self::OtherNodes { ours, theirs, common } => warning(
                "other_nodes",
                format!(
                    "is used by a client with other nodes, or other names for them (it has {theirs}, this client has {ours}, and \
                     they are known to share {common}): if they lock the same resource, both could hold it"
                ),
                "give all clients of a lock the same nodes under the same addresses, or each application a key \
                 prefix; in a move, wait until the list before the last step has expired (see docs/node-lists.md)",
            ),
            Self::OtherRestartGuard { ours, theirs } => warning(
                "other_restart_guard",
                format!(
                    "was used by a client with a restart guard of {theirs:?}, and that of this client is {ours:?}"
                ),
                "give all clients the same restart guard",
            ),
            Self::OtherPermits { semaphore, ours, theirs } => warning(
                "other_permits",
                format!(
                    "was used by a client with {theirs} permits for the semaphore {semaphore}, and this client has {ours}"
                ),
                "give all clients the same number of permits",
            ),
            Self::Slow { latency, node_timeout } => warning(
                "slow",
                format!(
                    "needs {} ms to answer, and has {} ms",
                    latency.as_millis(),
                    node_timeout.as_millis()
                ),
                "move the server closer, reduce its load, or allow a longer node timeout or ttl",
            ),
            Self::UnusedAddressParts { parts } => describe(
                "unused_address_parts",
                Severity::Advice,
                format!("has parts in its address that have no effect here: {}", parts.join(", ")),
                "take them out, or use the options of Redlatch",
            ),
            Self::EvenCount { nodes } => {
                let (fewer, more) = (nodes.saturating_sub(1), nodes.saturating_add(1));
                describe(
                    "even_count",
                    Severity::Advice,
                    format!("{nodes} nodes tolerate no more failures than {fewer}"),
                    &format!("use {fewer}, or {more} to tolerate one failure more"),
                )
            }
            Self::NotMarked { resources, errors } => {
                let causes: String = errors.iter().flat_map(|error| ["; ", error]).collect();
                let known = errors.iter().find_map(|error| Diagnosis::of(error.as_bytes()));
                warning(
                    "not_marked",
                    format!("job {resources} {NOT_MARKED}{causes}"),
                    known.map_or("check the nodes", Diagnosis::advice),
                )
            }
            Self::LongHold { resources } => warning(
                "long_hold",
                format!("lock {resources} {HELD_LONG}"),
                "check whether the work is stuck; `renew_up_to` (`--max-hold`) sets a limit",
            ),
            Self::OneNode => describe(
                "one_node",
                Severity::Advice,
                "one node tolerates no failure".into(),
                "use three or five nodes that fail independently",
            ),
            Self::Unverified { properties, command, error } => {
                let properties: Vec<_> = properties.iter().map(Property::to_string).collect();
                let properties = properties.join("; ");
                let right = command.split(' ').next().unwrap_or_default().to_ascii_lowercase();
                let (message, hint) = match error {
                    Some(error) => (
                        format!("rejects {command} ({error}), so it is not known {properties}"),
                        match Diagnosis::of(error.as_bytes()) {
                            Some(Diagnosis::Rights) => format!("give the user +{right}, or check it yourself"),
                            Some(_) | None => "check it yourself".to_owned(),
                        },
                    ),
                    None => (
                        format!("does not say in {command} {properties}"),
                        "check it yourself".to_owned(),
                    ),
                };
                describe("unverified", Severity::Unknown, message, &hint)
            }
        }
    }
}

fn advice(error: &str) -> &'static str {
    Diagnosis::of(error.as_bytes())
        .map_or("no further advice is known for this error", Diagnosis::advice)
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe().message)
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "node {node} {}", self.problem),
            None => self.problem.fmt(f),
        }
    }
}
