//! Health checks: everything that can be found out about nodes on demand.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, join3};
use redlatch_core::internal::names::COPY_FIELD;
use redlatch_core::internal::wire::DECLARE_FRESH;
use redlatch_core::wire::Dialect;
use redlatch_core::{Config, Instant, Op, Proposal, Token, Ttl};
use redlatch_types::{Resources, redact};

use crate::clock;
use crate::diagnostic::{Diagnostic, Problem, Property};
use crate::engine::{ClientDialect, LockContext, unexpected};
use crate::node::run_script;
use crate::node::script::args;
use crate::node::{
    Connection, ListRegistry, Node, NodeError, NodeErrorKind, ServerInfo, is_transport_error,
};

/// The time limit for checking one node, as a multiple of `query_timeout`.
const MAX_TIMEOUTS: u32 = 10;
/// The maximum time spent on reading a node's clock.
const MAX_READING: Duration = Duration::from_secs(1);
/// The ttl of the lock that the check takes.
const TRIAL_TTL: Duration = Duration::from_secs(10);
/// How many locks the check takes for each primary of a cluster.
///
/// The lock names are random, so the check cannot choose their primaries. If the slots are spread
/// evenly, the chance that a given primary gets no lock is less than one in a million.
const TRIALS_PER_PRIMARY: usize = 16;
/// How many times the check sends `TIME` to a node, unless `MAX_READING` elapses first. That is
/// enough for a median latency.
const READINGS: usize = 7;
/// A node counts as slow if its median latency exceeds `node_timeout / MAX_LATENCY_SHARE`. The
/// margin is needed because the slowest replies take twice the median or more.
const MAX_LATENCY_SHARE: u32 = 2;

/// The result of [`Redlatch::check_health`](crate::Redlatch::check_health).
///
/// Read it at startup or after a deployment to find nodes that are down or misconfigured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthReport {
    /// All nodes, in the order in which they were listed.
    pub nodes: Vec<NodeHealth>,
    /// The problems of each node, followed by the problems of the nodes as a whole.
    pub diagnostics: Vec<Diagnostic>,
}

/// The server version, latency and clock that the health check found for one node.
///
/// Use it to show the server and the latency of each node in a [`HealthReport`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeHealth {
    /// The name of the node.
    pub node: Arc<str>,
    /// The name and version of the server, if it reports them.
    pub server: Option<String>,
    /// The median latency of several replies, if the node replied.
    pub latency: Option<Duration>,
    /// The node's clock, if the node reports its time.
    pub clock: Option<ClockReading>,
}

/// The clock of a node, compared with this machine's clock.
///
/// Use it to monitor clock skew between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// By how many microseconds the node's clock is ahead; negative if it is behind.
    pub ahead_us: i64,
    /// The maximum error of the reading: half of the round trip.
    pub uncertainty: Duration,
}

/// The results of checking one node.
struct CheckResults {
    info: ServerInfo,
    latency: Duration,
    clock: Result<ClockReading, NodeError>,
    /// Whether the scripts have taken, extended and released a lock.
    runs_scripts: bool,
    /// The problems that the check's trial commands revealed.
    problems: Vec<Problem>,
}

/// The test lock that the health check takes and releases on each node.
struct Trial {
    context: Arc<LockContext>,
    token: Token,
    has_fence: bool,
    has_restart_guard: bool,
}

impl Trial {
    /// Returns a copy of this trial, with `suffix` appended to the resource name.
    fn with_suffix(&self, suffix: String) -> Self {
        let name = self.context.resources.names().next().unwrap_or_default();
        let resources = Resources::from(suffix).prefixed(name);
        let context = LockContext { resources, ..LockContext::clone(&self.context) };
        Self { context: Arc::new(context), ..*self }
    }
}

/// Checks the nodes, with a lock on the resource of `context`.
pub(crate) async fn check(
    context: Arc<LockContext>,
    nonce: [u8; 16],
    settings: Arc<ListRegistry>,
    config: Config,
    has_fence: bool,
) -> HealthReport {
    let (nodes, has_restart_guard) = (context.nodes.clone(), settings.has_restart_guard());
    let trial = Trial { context, token: Token::new(nonce, 1), has_fence, has_restart_guard };
    let query = |node| run_checks(node, &trial);
    let audits = join_all(nodes.iter().map(|node| node.sentinel_problems(config.node_timeout())));
    let (results, differences, of_sentinels) =
        join3(join_all(nodes.iter().map(query)), settings.compare(), audits).await;

    let mut report = HealthReport { nodes: Vec::new(), diagnostics: Vec::new() };
    for (index, (node, checks)) in nodes.iter().zip(&results).enumerate() {
        let mut problems = match checks {
            Ok(checks) => checks.problems(node, has_restart_guard, config.node_timeout()),
            Err(error) => vec![unreachable_problem(error)],
        };
        problems.extend(same_cluster_problem(index, &nodes, &results));
        problems.extend(node.address_problem());
        problems.extend(of_sentinels[index].iter().cloned());
        let of_node = differences.iter().filter(|(of, _)| *of == index);
        problems.extend(of_node.map(|(_, problem)| problem.clone()));
        let name = node.name();
        let diagnostic = |problem| Diagnostic { node: Some(name.clone()), problem };
        report.diagnostics.extend(problems.into_iter().map(diagnostic));
        let checks = checks.as_ref().ok();
        report.nodes.push(NodeHealth {
            node: name.clone(),
            server: checks.and_then(|checks| checks.info.version()),
            latency: checks.map(|checks| checks.latency),
            clock: checks.and_then(|checks| checks.clock.as_ref().ok()).copied(),
        });
    }
    let clocks = report.nodes.iter().filter_map(|node| Some((node.node.clone(), node.clock?)));
    let differing = differing_clocks(clocks.collect(), config.drift().margin(config.ttl()));
    report.diagnostics.extend(differing);
    let count = count_problem(nodes.len()).map(|problem| Diagnostic { node: None, problem });
    report.diagnostics.extend(count);
    report
}

fn unreachable_problem(error: &NodeError) -> Problem {
    let text = error.to_string();
    match &error.kind {
        NodeErrorKind::Denied | NodeErrorKind::Forbidden => Problem::Denied { error: text },
        NodeErrorKind::NoScripts => Problem::ScriptsForbidden { error: text },
        NodeErrorKind::SameServer(other) => Problem::SameServer { other: other.clone() },
        NodeErrorKind::Disconnected
        | NodeErrorKind::TimedOut
        | NodeErrorKind::Replica
        | NodeErrorKind::Other => Problem::Unreachable { error: text },
    }
}

/// Reports a problem if the node at `index` shares a server with a node that is listed before it.
///
/// This check is for clusters. The client compares single servers by `run_id` when it connects, but
/// a cluster has no single `run_id`.
fn same_cluster_problem(
    index: usize,
    nodes: &[Arc<Node>],
    results: &[Result<CheckResults, NodeError>],
) -> Option<Problem> {
    let info = |index: usize| Some(&results.get(index)?.as_ref().ok()?.info);
    let own = info(index)?;
    let other = (0..index).find(|&it| info(it).is_some_and(|it| it.shares_a_server_with(own)))?;
    Some(Problem::SameServer { other: nodes.get(other)?.name().clone() })
}

fn count_problem(nodes: usize) -> Option<Problem> {
    match nodes {
        1 => Some(Problem::OneNode),
        even if even % 2 == 0 => Some(Problem::EvenCount { nodes }),
        _ => None,
    }
}

/// Returns a diagnostic for each clock that differs from the median clock by more than `allowance`.
/// The uncertainty of both readings is subtracted from the difference first.
fn differing_clocks(
    mut clocks: Vec<(Arc<str>, ClockReading)>,
    allowance: Duration,
) -> Vec<Diagnostic> {
    clocks.sort_by_key(|(_, reading)| reading.ahead_us);
    let middle = clocks.len().saturating_sub(1) / 2;
    let Some((from, median)) = clocks.get(middle).cloned() else { return Vec::new() };
    let differing = clocks.into_iter().filter_map(|(node, reading)| {
        let difference = Duration::from_micros(reading.ahead_us.abs_diff(median.ahead_us));
        let by = difference.saturating_sub(reading.uncertainty + median.uncertainty);
        let problem = Problem::ClockDiffers { by, from: from.clone(), allowance };
        (by > allowance).then_some(Diagnostic { node: Some(node), problem })
    });
    differing.collect()
}

impl CheckResults {
    fn problems(
        &self,
        node: &Node,
        has_restart_guard: bool,
        node_timeout: Duration,
    ) -> Vec<Problem> {
        let latency = self.latency;
        let mut problems = node.problems_in(&self.info);
        // Don't report an old server version if the trial lock has shown that the scripts work.
        problems.retain(|it| !(self.runs_scripts && matches!(it, Problem::OldServer { .. })));
        // A replica is expected to reject locks, so omit `RejectsLocks` if `IsReplica` is reported.
        let is_replica = problems.contains(&Problem::IsReplica);
        let is_new = |it: &&Problem| !(is_replica && matches!(it, Problem::RejectsLocks { .. }));
        problems.extend(self.problems.iter().filter(is_new).cloned());
        let is_slow = latency > node_timeout / MAX_LATENCY_SHARE;
        problems.extend(is_slow.then_some(Problem::Slow { latency, node_timeout }));
        problems.extend(self.info.unverified(has_restart_guard));
        let clock_error = self.clock.as_ref().err();
        problems.extend(clock_error.map(|error| unverified(Property::Clock, "TIME", error)));
        problems
    }
}

fn unverified(property: Property, command: &'static str, error: &NodeError) -> Problem {
    Problem::Unverified { properties: vec![property], command, error: Some(error.to_string()) }
}

async fn run_checks(node: &Arc<Node>, trial: &Trial) -> Result<CheckResults, NodeError> {
    let timeout = node.query_timeout().saturating_mul(MAX_TIMEOUTS);
    let attempt = || async {
        let deadline = clock::now().saturating_add(timeout);
        let query = |connection| Prober { node, connection }.run_checks(trial);
        let checks = clock::timeout(timeout, node.query(deadline, query)).await;
        checks.unwrap_or_else(|_| Err(node.timed_out()))
    };

    // A connection that was open before the check may have died while idle, so retry after a
    // timeout. If the check opens the connection itself, don't retry.
    let was_connected = node.generation().is_some();
    if was_connected { node.retry_after_timeout(attempt).await } else { attempt().await }
}

/// Runs the checks on one node, over one connection.
struct Prober<'a> {
    node: &'a Arc<Node>,
    connection: Connection,
}

impl Prober<'_> {
    async fn run_checks(self, trial: &Trial) -> Result<CheckResults, NodeError> {
        let primaries =
            clock::timeout(self.node.query_timeout(), self.connection.check_primaries());
        primaries.await.unwrap_or_else(|_| Err(self.node.timed_out()))?;

        let (latency, clock) = self.read_clock().await?;
        let info = clock::timeout(self.node.query_timeout(), self.connection.server_info()).await;
        let info = info.unwrap_or_else(|_| Err(self.node.timed_out()))?;
        // Skip the trial lock if the node is one primary of a cluster, but is listed as a single
        // server. That primary serves only some hash slots, so the result would depend on the slot
        // of the lock's random name.
        let obstacle = match self.is_part_of_cluster(&info).await? {
            true => Some(Problem::PartOfCluster),
            false => self.lock_problem(trial, info.server_count()).await,
        };
        let runs_scripts =
            obstacle.is_none() && matches!(trial.context.dialect, ClientDialect::Scripts(_));
        let mut problems = Vec::from_iter(obstacle);
        problems.extend(self.scripts_problem(trial).await);
        if runs_scripts && info.evicts_only_keys_that_expire() {
            problems.extend(self.copy_problem(trial).await?);
        }
        if !trial.has_restart_guard && info.has_append_only_file() {
            problems.extend(self.sync_problem().await?);
        }
        Ok(CheckResults { info, latency, clock, runs_scripts, problems })
    }

    async fn is_part_of_cluster(&self, info: &ServerInfo) -> Result<bool, NodeError> {
        // Check only connections that are our own sockets. A connection from the application may be
        // a cluster client, which reaches all slots.
        if !info.is_cluster() || self.connection.socket().is_none() {
            return Ok(false);
        }
        let reply = self.send(redis::cmd("CLUSTER").arg("INFO").clone()).await?;
        let text = reply.ok().and_then(|value| redis::from_redis_value::<String>(value).ok());
        Ok(text.is_some_and(|text| !text.lines().any(|line| line == "cluster_size:1")))
    }

    /// Sends one command, with a timeout. An error reply from the node counts as a reply, and is
    /// returned in the inner result.
    async fn send(
        &self,
        command: redis::Cmd,
    ) -> Result<redis::RedisResult<redis::Value>, NodeError> {
        let reply = self.node.send(&self.connection, command);
        let reply = clock::timeout(self.node.query_timeout(), reply).await;
        match reply.map_err(|_| self.node.timed_out())?.and_then(redis::Value::extract_error) {
            Err(error) if is_transport_error(&error) => Err(error.into()),
            reply => Ok(reply),
        }
    }

    /// Sends `TIME` several times. Returns the median latency, and the clock reading from the
    /// fastest reply. If the user may not run `TIME`, the error replies still measure the latency.
    async fn read_clock(&self) -> Result<(Duration, Result<ClockReading, NodeError>), NodeError> {
        let (begin, wall) = (clock::now(), clock::wall());
        let mut latencies = Vec::with_capacity(READINGS);
        let mut best: Option<ClockReading> = None;
        let mut failure = NodeError::new("unexpected answer");
        for _ in 0..READINGS {
            let sent = clock::now();
            let reply = self.send(redis::cmd("TIME")).await?;
            let replied = clock::now();
            latencies.push(replied.saturating_duration_since(sent));
            match reply {
                Ok(value) => {
                    let readings = [best, reading(&value, wall, [begin, sent, replied])];
                    best = readings.into_iter().flatten().min_by_key(|one| one.uncertainty);
                }
                Err(error) => failure = error.into(),
            }
            if replied >= begin.saturating_add(MAX_READING) {
                break;
            }
        }
        latencies.sort_unstable();
        let median = latencies.get(latencies.len() / 2).copied().unwrap_or_default();
        Ok((median, best.ok_or(failure)))
    }

    /// Acquires, extends and releases the trial lock with the commands that clients use. No other
    /// client knows its resource.
    async fn try_lock(&self, trial: &Trial) -> Result<(), NodeError> {
        for command in self.lock_commands(trial)? {
            run_script(self.node, &self.connection, command).await?;
        }
        Ok(())
    }

    fn lock_commands(&self, trial: &Trial) -> Result<Vec<redis::Cmd>, NodeError> {
        // Try without the restart guard, which would quarantine a node that is still fresh.
        let dialect = match trial.context.dialect.with(self.connection.compare) {
            Dialect::Scripts { .. } => {
                Dialect::Scripts { restart_guard: None, fence_retention: Duration::ZERO }
            }
            plain @ Dialect::Plain { .. } => plain,
        };
        let proposal = Proposal::from_unix_micros(trial.context.wall_micros()).ok();
        let proposal =
            proposal.filter(|_| trial.has_fence && matches!(dialect, Dialect::Scripts { .. }));
        let (token, ttl) = (trial.token, |ttl| Ttl::new(ttl).map_err(NodeError::new));
        let ops = [
            Op::Acquire { token, ttl: ttl(TRIAL_TTL / 2)?, proposal },
            Op::Extend { token, ttl: ttl(TRIAL_TTL)? },
            Op::Release { token, position: None },
        ];
        ops.iter().map(|op| trial.context.encode(dialect, op)).collect()
    }

    /// Explains why the ACL has denied a key of the trial lock. If that is the lock's own key, or a
    /// name with a hash tag works, the user may have other names. Otherwise real locks fail too.
    async fn key_problem(&self, trial: &Trial, error: &NodeError) -> Problem {
        let resource = trial.context.resources.to_string();
        let lock_key = trial.context.resources.names().next().unwrap_or_default();
        let is_denied = async |key: &[u8]| {
            let reply = self.send(redis::cmd("PTTL").arg(key).clone()).await;
            matches!(reply, Ok(Err(error)) if error.code() == Some("NOPERM"))
        };
        let tagged = trial.with_suffix("{tag}".to_owned());
        if is_denied(lock_key).await || self.try_lock(&tagged).await.is_ok() {
            return Problem::NotTried { resource };
        }

        let name = String::from_utf8_lossy(&lock_key[trial.context.key_prefix.len()..]);
        let mut error = format!("{error}; the user lacks");
        for command in self.lock_commands(trial).unwrap_or_default() {
            for key in args(&command).into_iter().filter(|arg| arg.starts_with(b"redlatch:")) {
                if is_denied(key).await {
                    error.extend([" ~", &String::from_utf8_lossy(key).replace(&*name, "*")]);
                }
            }
        }
        Problem::RejectsLocks { error }
    }

    /// Tries the commands with which scripts keep the copy of a job's mark.
    async fn copy_problem(&self, trial: &Trial) -> Result<Option<Problem>, NodeError> {
        let key = trial.context.resources.names().next();
        let mut failure = None;
        for (name, args) in [
            ("HPTTL", &["FIELDS", "1", COPY_FIELD][..]),
            ("HGET", &[COPY_FIELD]),
            ("HPEXPIRE", &["1", "FIELDS", "1", COPY_FIELD]),
            ("HSET", &[COPY_FIELD, "1"]),
            ("DEL", &[]),
        ] {
            failure = self.send(redis::cmd(name).arg(key).arg(args).clone()).await?.err();
            if failure.is_some() {
                break;
            }
        }
        Ok(failure.map(|error| Problem::EvictsJobs { error: NodeError::from(error).to_string() }))
    }

    /// Tries a lock on every server of the node. `servers` is their number, which exceeds 1 for a
    /// cluster. Each server has its own ACL permissions, scripts and memory.
    async fn try_locks(&self, trial: &Trial, servers: usize) -> Result<(), NodeError> {
        self.try_lock(trial).await?;
        if servers == 1 {
            return Ok(());
        }

        let trials: Vec<_> = (1..servers * TRIALS_PER_PRIMARY)
            .map(|it| trial.with_suffix(format!("-{it}")))
            .collect();
        join_all(trials.iter().map(|it| self.try_lock(it))).await.into_iter().collect()
    }

    /// Checks that scripts can read the server's identity, which the restart guard needs. The
    /// script writes the identity to the trial lock's key, so the real restart guard is not
    /// affected.
    async fn try_guard(&self, trial: &Trial) -> Result<(), NodeError> {
        let key = trial.context.resources.names().next();
        let command = redis::cmd("EVALSHA").arg(DECLARE_FRESH.sha1).arg(1).arg(key).clone();
        run_script(self.node, &self.connection, command).await?;
        self.send(redis::cmd("DEL").arg(key).clone()).await??;
        Ok(())
    }

    async fn scripts_problem(&self, trial: &Trial) -> Option<Problem> {
        if !trial.context.dialect.has_scripts(self.connection.compare) {
            return None;
        }
        let scripts = self.connection.missing_scripts().await;
        (!scripts.is_empty()).then_some(Problem::MissingScripts { scripts })
    }

    /// Tries to take locks on the node. Returns the problem that prevents it, or `None` if it
    /// works.
    async fn lock_problem(&self, trial: &Trial, servers: usize) -> Option<Problem> {
        if let Dialect::Scripts { .. } = trial.context.dialect.with(self.connection.compare)
            && let Err(error) = self.connection.check_scripts().await
        {
            return Some(unreachable_problem(&error));
        }
        if let Err(error) = self.try_locks(trial, servers).await {
            if error.kind == NodeErrorKind::TimedOut {
                return Some(unreachable_problem(&error));
            }

            // Find out whether the ACL has denied the key or the command. Searching for "key" is
            // not enough: the error for a denied command includes the user name, which may be
            // `valkey`. So also exclude errors with " to run ", which appears only for a denied
            // command. See `getAclErrorMessage` in `acl.c` of Redis 7.2.4.
            let names_key = error.text.contains("key") && !error.text.contains(" to run ");
            let is_about_key = error.text.starts_with("NOPERM") && names_key;
            return Some(match is_about_key {
                true => self.key_problem(trial, &error).await,
                false => Problem::RejectsLocks { error: error.to_string() },
            });
        }
        if !trial.has_restart_guard {
            return None;
        }

        let error = self.try_guard(trial).await.err()?;
        if error.kind == NodeErrorKind::TimedOut {
            return Some(unreachable_problem(&error));
        }
        Some(Problem::NoRestartGuard { error: error.to_string() })
    }

    /// Checks whether a server of the node may reply before it has synced its append-only file.
    async fn sync_problem(&self) -> Result<Option<Problem>, NodeError> {
        let command = redis::cmd("CONFIG").arg("GET").arg("*appendfsync*").clone();
        let replies =
            clock::timeout(self.node.query_timeout(), self.connection.send_to_each(command));
        match replies.await.map_err(|_| self.node.timed_out())? {
            Ok(replies) => Ok(replies.into_iter().find_map(sync_problem_of)),
            Err(error) if is_transport_error(&error) => Err(error.into()),
            Err(error) => Ok(Some(unknown_sync(&error.into()))),
        }
    }
}

/// Returns a problem unless one server's reply to `CONFIG GET` shows that it always syncs its
/// append-only file before it replies.
fn sync_problem_of(reply: redis::Value) -> Option<Problem> {
    let settings: HashMap<String, String> = match reply.extract_error() {
        Ok(value) => redis::from_redis_value(value).unwrap_or_default(),
        Err(error) => return Some(unknown_sync(&error.into())),
    };
    let setting = |name| settings.get(name).map(String::as_str);
    match (setting("appendfsync"), setting("no-appendfsync-on-rewrite")) {
        (Some("always"), Some("yes")) => Some(Problem::NoSyncOnRewrite),
        (Some("always"), _) => None,
        (Some(other), _) => Some(Problem::SyncsLater { appendfsync: redact(other) }),
        (None, _) => Some(unknown_sync(&unexpected())),
    }
}

fn unknown_sync(error: &NodeError) -> Problem {
    unverified(Property::Sync, "CONFIG GET", error)
}

/// Compares a node's reply to `TIME` with our wall clock, at the midpoint between `sent` and
/// `replied`. `wall` is the time that our wall clock showed at the instant `begin`.
fn reading(
    value: &redis::Value,
    wall: Duration,
    [begin, sent, replied]: [Instant; 3],
) -> Option<ClockReading> {
    let redis::Value::Array(parts) = value else { return None };
    let [seconds, micros] = parts.as_slice() else { return None };
    let number = |part: &redis::Value| redis::from_redis_value_ref::<u64>(part).ok();
    let micros = Duration::from_micros(number(micros)?);
    let theirs = Duration::from_secs(number(seconds)?).checked_add(micros)?;
    let uncertainty = replied.saturating_duration_since(sent) / 2;
    let ours = wall + sent.saturating_duration_since(begin) + uncertainty;
    let micros = |duration: Duration| i64::try_from(duration.as_micros()).ok();
    let ahead_us = micros(theirs)?.checked_sub(micros(ours)?)?;
    Some(ClockReading { ahead_us, uncertainty })
}
