//! Polls each sentinel for the primary once a second, and keeps the latest replies.

use std::collections::HashMap;
use std::time::Duration;

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{Client, RedisError, Value};
use redlatch_core::Instant;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Connector;
use crate::clock;
use crate::node::endpoint::{Sentinels, display};
use crate::node::error::{NodeError, NodeErrorKind};
use crate::node::primary::{HostAndPort, SentinelReply, agreed_on};

/// The polling interval, and the timeout for a reply on an open connection.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a new connection waits for the other sentinels after the first reply.
const AFTER_FIRST: Duration = Duration::from_millis(200);
/// How long a new connection waits for the other sentinels after a majority agrees. One of them may
/// be leading a failover, and already know the new primary.
const AFTER_MAJORITY: Duration = Duration::from_millis(20);
/// A primary that has not replied to a sentinel's pings for this long counts as down.
///
/// A sentinel pings each second, but by default flags a primary as down only after 30 s. Until
/// then, a sentinel that is left over from an earlier set-up could lead us to a dead server. See
/// `sentinel_ping_period` and `sentinel_default_down_after` in `sentinel.c` of Redis 7.0.15.
const DOWN_MS: u64 = 3000;
/// How long to stop sending `SENTINEL MASTER` to a sentinel that has refused it. Each refusal adds
/// an entry to the sentinel's ACL log.
const REFUSAL_BACKOFF: Duration = Duration::from_mins(1);

const LOGIN: &str =
    "(sentinels have their own login, which is set by `?sentinel_username=…&sentinel_password=…`)";

/// For each listed sentinel, the result of the last completed query, or `None` before the first.
type Results = Vec<Option<Result<SentinelReply, NodeError>>>;

/// Runs a task for each sentinel, so that a hung sentinel delays no other. Dropping this aborts the
/// tasks.
pub(super) struct Poll {
    results: watch::Receiver<Results>,
    _tasks: JoinSet<()>,
}

impl Poll {
    pub(super) fn start(connector: &Connector, all: &Sentinels, connect_timeout: Duration) -> Self {
        let (sender, results) = watch::channel(vec![None; all.sentinels.len()]);
        let mut tasks = JoinSet::new();

        for (index, client) in all.sentinels.iter().enumerate() {
            let sender = sender.clone();
            let mut sentinel = Sentinel {
                connector: connector.clone(),
                client: client.clone(),
                primary: all.primary.clone(),
                connection: None,
                named: None,
                may_query_state_at: Instant::ZERO,
            };
            tasks.spawn(async move {
                loop {
                    let result = sentinel.query(connect_timeout).await;
                    sender.send_modify(|results| results[index] = Some(result));
                    clock::sleep(INTERVAL).await;
                }
            });
        }
        Self { results, _tasks: tasks }
    }

    /// Returns the latest reply of each sentinel, or `None` for a sentinel whose last query failed
    /// or that has not replied yet.
    pub(super) fn latest(&self) -> Vec<Option<SentinelReply>> {
        latest_replies(&self.results.borrow())
    }

    /// Waits until a sentinel replies or fails. Returns `false` if none ever will.
    pub(super) async fn changed(&mut self) -> bool {
        self.results.changed().await.is_ok()
    }

    /// Waits for the first replies of the sentinels, and fails if all sentinels fail. Once one has
    /// replied, waits at most `max_wait` for the others.
    pub(super) async fn first_round(&mut self, max_wait: Duration) -> Result<(), NodeError> {
        let has_reply = |latest: &[Option<SentinelReply>]| latest.iter().any(Option::is_some);
        self.wait_for_all_or(has_reply).await;

        let others = async {
            self.wait_for_all_or(|latest| agreed_on(latest).is_some()).await;
            clock::timeout(AFTER_MAJORITY, self.wait_for_all_or(|_| false)).await
        };
        let _some_hang = clock::timeout(AFTER_FIRST.min(max_wait), others).await;

        if has_reply(&self.latest()) {
            return Ok(());
        }
        Err(NodeError::joined(&self.errors()))
    }

    /// Waits until each sentinel has replied or failed, and returns the errors.
    pub(super) async fn errors_of_all(&mut self) -> Vec<NodeError> {
        self.wait_for_all_or(|_| false).await;
        self.errors()
    }

    /// Waits until the latest replies meet a condition.
    pub(super) async fn wait_for(&mut self, is_met: impl Fn(&[Option<SentinelReply>]) -> bool) {
        drop(self.results.wait_for(|it| is_met(&latest_replies(it))).await);
    }

    fn errors(&self) -> Vec<NodeError> {
        self.results.borrow().iter().flatten().filter_map(|it| it.clone().err()).collect()
    }

    async fn wait_for_all_or(&mut self, is_enough: impl Fn(&[Option<SentinelReply>]) -> bool) {
        let is_over =
            |it: &Results| it.iter().all(Option::is_some) || is_enough(&latest_replies(it));
        drop(self.results.wait_for(is_over).await);
    }
}

fn latest_replies(results: &Results) -> Vec<Option<SentinelReply>> {
    results.iter().map(|result| result.clone()?.ok()).collect()
}

struct Sentinel {
    connector: Connector,
    client: Client,
    primary: String,
    /// The connection on which the sentinel last replied.
    connection: Option<MultiplexedConnection>,
    named: Option<HostAndPort>,
    may_query_state_at: Instant,
}

impl Sentinel {
    /// Queries the sentinel on the open connection, and on a new connection if that fails.
    async fn query(&mut self, connect_timeout: Duration) -> Result<SentinelReply, NodeError> {
        if let Some(connection) = self.connection.take()
            && let Ok(Ok(reply)) = clock::timeout(INTERVAL, self.query_on(connection)).await
        {
            return Ok(reply);
        }

        let attempt = async {
            let connection = self.connector.connect_multiplexed(&self.client, None).await?;
            self.query_on(connection).await
        };
        let result = clock::timeout(connect_timeout, attempt).await;
        let result = result.unwrap_or_else(|_| Err(NodeError::new("no answer")));
        result.map_err(|error| self.explain(error))
    }

    async fn query_on(
        &mut self,
        mut connection: MultiplexedConnection,
    ) -> Result<SentinelReply, NodeError> {
        // Query the epoch (`SENTINEL MASTER`) before the address. In the opposite order, a failover
        // between the two commands would pair the old primary's address with the new epoch.
        let mut commands = redis::pipe();
        if clock::now() >= self.may_query_state_at {
            commands.cmd("SENTINEL").arg("MASTER").arg(&self.primary);
        }
        commands.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&self.primary);
        let mut replies = connection.req_packed_commands(&commands, 0, commands.len()).await?;

        let address = replies.pop().unwrap_or(Value::Nil).extract_error()?;
        let Some(address) = redis::from_redis_value(address).map_err(RedisError::from)? else {
            return Err(NodeError::new(format!("knows no primary {}", self.primary)));
        };

        let state = replies.pop().unwrap_or(Value::Nil);
        if matches!(state, Value::ServerError(_)) {
            self.may_query_state_at = clock::now().saturating_add(REFUSAL_BACKOFF);
        }

        self.connection = Some(connection);
        let mut reply = parse_reply(address, &redis::from_redis_value(state).unwrap_or_default());
        let previous = self.named.replace(reply.address.clone());
        reply.has_switched = previous.is_some_and(|it| it != reply.address);
        Ok(reply)
    }

    fn explain(&self, mut error: NodeError) -> NodeError {
        let info = self.client.get_connection_info();
        let lacks_password = info.redis_settings().password().is_none();
        if lacks_password && error.kind == NodeErrorKind::Denied {
            error.text = format!("{error} {LOGIN}").into();
        }
        error.explained(&format!("sentinel {}", display(info.addr())))
    }
}

/// Combines an address with the `state` that `SENTINEL MASTER` has returned.
fn parse_reply(address: HostAndPort, state: &HashMap<String, String>) -> SentinelReply {
    let field = |name| state.get(name).map(String::as_str);
    let number = |name| field(name)?.parse::<u64>().ok();

    // Use the health fields only if `state` describes the server at `address`. During a failover,
    // the leading sentinel already names the new primary and has the new epoch, but
    // `SENTINEL MASTER` still describes the former primary. The new primary would look down. See
    // `sentinelGetCurrentMasterAddress` in `sentinel.c` of Redis 7.0.15.
    let (host, port) = &address;
    let is_described = field("ip") == Some(host) && number("port") == Some(u64::from(*port));
    SentinelReply {
        epoch: number("config-epoch"),
        is_down: is_described && number("last-ok-ping-reply") > Some(DOWN_MS),
        is_replica: is_described && field("role-reported") == Some("slave"),
        has_switched: false,
        is_failing_over: field("flags").is_some_and(|it| it.contains("failover_in_progress")),
        address,
    }
}
