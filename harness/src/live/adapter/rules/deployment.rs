//! Tests a client in faulty deployments: lists of servers that differ, and proxies that misbehave.

use std::collections::VecDeque;
use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::trial::{
    Client, LONG_TTL, MAX_START, NODES, Outcome, RESOURCE, RuleError, RuleResult,
    require_conclusive,
};
use crate::live::PATIENCE;
use crate::live::adapter::{Ability, AdapterCommand, FailureKind, Options};
use crate::live::finding::{Excuse, Problem};
use crate::live::node::{Backend, Node, Processes};
use crate::live::proxy::{Fault, Link, Match, Then};

/// The client's timeout for one node. It is long enough for a busy machine, but shorter than
/// `PATIENCE`, the harness's timeout for the client's reply.
const NODE_TIMEOUT: Duration = PATIENCE.checked_div(2).expect("the divisor is not zero");
const TTL: Duration = Duration::from_secs(30);

/// Configures one client with servers 0 to 2, and another with servers 2 to 4.
///
/// Each client can get a majority of its own list without the other's servers, so both may get the
/// lock. A client passes if it notices the misconfiguration on the shared server.
pub(crate) async fn different_lists(adapter: &AdapterCommand) -> RuleResult {
    let shared_server = NODES - 1;
    let servers = Processes::new().without_clocks().start(shared_server + NODES)?;
    let urls: Vec<_> = servers.iter().map(|server| server.url()).collect();

    let mut first = start(adapter, "c0", &urls[..=shared_server], NODE_TIMEOUT).await?;
    let began = Instant::now();
    if let Err(failure) = first.try_acquire(RESOURCE, TTL, Duration::ZERO).await?.outcome {
        return Err(RuleError::Skipped(format!("c0 got no lock on healthy nodes: {failure}")));
    }

    let mut second = start(adapter, "c1", &urls[shared_server..], NODE_TIMEOUT).await?;
    let outcome = second.try_acquire(RESOURCE, TTL, Duration::ZERO).await?.outcome;
    require_conclusive("the acquire of c1", &outcome)?;
    if outcome.is_err() {
        return Ok(Outcome::Passed);
    }

    require_within_ttl(began)?;
    let violation = "c0 (n0, n1, n2) and c1 (n2, n3, n4) hold the lock at once. Let a token \
                     tell its client's list, and fail an attempt that meets a key of another list";
    Ok(Outcome::LibraryBug(Problem::TwoHolders, Excuse::Never, violation.to_owned()))
}

const IDLE_NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long connections idle before they are dropped. A real load balancer waits for minutes.
const IDLE: Duration = Duration::from_millis(1500);

/// Silently drops a client's idle connections before an acquire, an extension and a release. New
/// connections still work.
///
/// A proxy in front of each server emulates a load balancer that drops idle connections. The
/// servers stay healthy, so a client passes if it retries its call on a new connection.
pub(crate) async fn idle_connection_dropped(adapter: &AdapterCommand) -> RuleResult {
    let servers = Processes::new().without_clocks().start(NODES)?;
    let links = servers.iter().map(|server| Link::alone(&server.url(), server.addr()));
    let links = links.collect::<Result<Vec<_>, _>>()?;

    let urls: Vec<_> = links.iter().map(Link::url).collect();
    let mut client = start(adapter, "c0", &urls, IDLE_NODE_TIMEOUT).await?;

    // Lock an unrelated resource first, so that the client opens its connections.
    if let Err(failure) = client.try_acquire("first", LONG_TTL, Duration::ZERO).await?.outcome {
        return Err(RuleError::Skipped(format!("c0 got no lock on healthy nodes: {failure}")));
    }

    forget_connections(&links).await;
    let grant = match client.try_acquire(RESOURCE, LONG_TTL, Duration::ZERO).await?.outcome {
        Ok(grant) => grant,
        Err(failure) => return Ok(failed_call("an acquire", failure)),
    };

    if client.hello.can(Ability::Extend) {
        forget_connections(&links).await;
        if let Err(failure) = client.try_extend(&grant.handle, LONG_TTL).await?.outcome {
            return Ok(failed_call("an extension", failure));
        }
    }

    forget_connections(&links).await;
    if let Err(failure) = client.try_release(&grant.handle).await?.outcome {
        return Ok(failed_call("a release", failure));
    }
    Ok(Outcome::Passed)
}

fn failed_call(call: &str, failure: impl Display) -> Outcome {
    let seen = format!(
        "{call} failed although all nodes were healthy: {failure}. If an idle connection stays \
         silent while a new one answers, repeat the call on the new one"
    );
    Outcome::LibraryBug(Problem::NoLock, Excuse::ShortStall, seen)
}

/// Lets the existing connections idle, and then drops all requests on them.
async fn forget_connections(links: &[Link]) {
    sleep(IDLE).await;
    for link in links {
        // Match only the connections that exist now. A link numbers its connections from 1 upwards,
        // so later connections get numbers above `newest`.
        let commands = link.log().commands;
        let newest = commands.iter().map(|command| command.connection).max().unwrap_or(0);
        let on_existing_connections =
            Match::any().when(move |command| command.connection() <= newest);
        link.inject(on_existing_connections, Fault::DropRequest(Then::Hang));
    }
}

/// The largest request body that the mock Webdis proxy accepts. Lua scripts take a few kilobytes.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Lets one client take a lock through Webdis-style proxies, which then replay their responses to a
/// second client.
///
/// Webdis serves Redis over HTTP: `GET /SET/key/value` returns `{"SET":[true,"OK"]}`. Before 0.1.20
/// it mixes up responses after an aborted request. A client passes if it rejects responses that
/// were meant for other requests.
pub(crate) async fn mixed_answers(adapter: &AdapterCommand) -> RuleResult {
    let is_replaying = Arc::new(AtomicBool::new(false));
    // Dropping this set stops the proxies, and with them the servers.
    let mut proxies = JoinSet::new();
    let mut proxy_urls = Vec::new();
    let has_replayed = Arc::new(AtomicBool::new(false));
    for node in Processes::new().without_clocks().start(NODES)? {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        proxy_urls.push(format!("http://{}", listener.local_addr()?));
        let proxy = Proxy {
            node,
            is_replaying: is_replaying.clone(),
            has_replayed: has_replayed.clone(),
            recorded: Mutex::default(),
        };
        proxies.spawn(Arc::new(proxy).serve(listener));
    }

    let mut first = start(adapter, "c0", &proxy_urls, NODE_TIMEOUT).await?;
    let began = Instant::now();
    if let Err(failure) = first.try_acquire(RESOURCE, TTL, Duration::ZERO).await?.outcome {
        return Err(RuleError::Skipped(format!(
            "c0 got no lock through healthy proxies: {failure}"
        )));
    }

    // Let c1 try to acquire. The servers reject it, because c0 has the lock, but the proxies give
    // c1 the successful responses that they have recorded for c0.
    let mut second = start(adapter, "c1", &proxy_urls, NODE_TIMEOUT).await?;
    is_replaying.store(true, Ordering::Relaxed);
    let reply = second.try_acquire(RESOURCE, TTL, Duration::ZERO).await?;
    if let Err(failure) = reply.outcome {
        // Accept even `unavailable`: a client that discards the replayed responses is right to
        // report that. But skip the test if c1 may not have read any of them.
        if failure.kind == FailureKind::Timeout || reply.read - reply.sent >= NODE_TIMEOUT {
            return Err(RuleError::Disturbed("c1 may have timed out before it read a response"));
        }
        if !has_replayed.load(Ordering::Relaxed) {
            return Err(RuleError::Skipped("c1 failed before it reached a proxy".to_owned()));
        }
        return Ok(Outcome::Passed);
    }

    require_within_ttl(began)?;
    let violation = "c0 and c1 hold the lock at once: c1 counted the answers to c0 as votes. Give \
                     each request a random name (`?callback=NAME`), and check it in the answer";
    Ok(Outcome::LibraryBug(Problem::TwoHolders, Excuse::Never, violation.to_owned()))
}

/// Fails if a lock that was requested at `began` may have expired, so that c1 may rightly have it.
fn require_within_ttl(began: Instant) -> Result<(), RuleError> {
    if began.elapsed() >= TTL {
        return Err(RuleError::Disturbed("the lock of c0 may have expired before c1 got it"));
    }
    Ok(())
}

async fn start(
    adapter: &AdapterCommand,
    name: &str,
    urls: &[String],
    node_timeout: Duration,
) -> Result<Client, RuleError> {
    let options = Options { node_timeout: Some(node_timeout), ..Options::default() };
    Ok(Client::start(adapter, name, urls, options, MAX_START).await?)
}

/// A mock Webdis proxy for one node.
struct Proxy {
    node: Arc<dyn Node>,
    is_replaying: Arc<AtomicBool>,
    /// Whether any proxy has handled a request since `is_replaying` was set.
    has_replayed: Arc<AtomicBool>,
    /// The recorded responses, which the proxy replays once `is_replaying` is set.
    recorded: Mutex<VecDeque<String>>,
}

impl Proxy {
    /// Accepts connections, each of which carries one request.
    async fn serve(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let proxy = self.clone();
            let service = service_fn(move |request| proxy.clone().handle_request(request));
            // `half_close` lets a client shut down its side of the connection after its request.
            let connection = http1::Builder::new()
                .keep_alive(false)
                .half_close(true)
                .serve_connection(TokioIo::new(stream), service);
            connections.spawn(connection);
        }
    }

    /// Handles one request. The node always runs the command, even if the response is replaced.
    async fn handle_request(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<String>, Box<dyn Error + Send + Sync>> {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await?.to_bytes();
        let mut response = self.execute(&head.uri, str::from_utf8(&body)?);

        let mut recorded = self.recorded.lock().await;
        if self.is_replaying.load(Ordering::Relaxed) {
            self.has_replayed.store(true, Ordering::Relaxed);
            // Once the recorded responses are used up, the client gets the real ones.
            response = recorded.pop_front().unwrap_or(response);
        } else {
            recorded.push_back(response.clone());
        }

        Ok(Response::new(response))
    }

    /// Runs the Redis command in the request's body, or in its path if the body is empty. Returns
    /// the response that Webdis would send.
    fn execute(&self, uri: &Uri, body: &str) -> String {
        let command = if body.is_empty() { uri.path().trim_start_matches('/') } else { body };
        let decoded: Vec<_> =
            command.split('/').map(|arg| percent_decode_str(arg).decode_utf8_lossy()).collect();
        let args: Vec<&str> = decoded.iter().map(|arg| &**arg).collect();

        let reply = match self.node.command(&args) {
            Ok(value) => to_json(value),
            Err(error) => json!([false, error.to_string()]),
        };
        let command_name = args[0];
        let response = json!({ command_name: reply });

        // Support JSONP: if the request names a callback, wrap the response in that name. A client
        // can use the name to check that a response belongs to its request.
        let query = uri.query().unwrap_or_default();
        let mut parameters = query.split('&').filter_map(|parameter| parameter.split_once('='));
        match parameters.find(|(name, _)| matches!(*name, "callback" | "jsonp")) {
            Some((_, callback)) => format!("{callback}({response});\n"),
            None => response.to_string(),
        }
    }
}

/// Encodes a Redis reply as Webdis does.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other values are of RESP3")]
fn to_json(value: redis::Value) -> Value {
    match value {
        redis::Value::Int(number) => number.into(),
        redis::Value::BulkString(bytes) => String::from_utf8_lossy(&bytes).into(),
        redis::Value::Array(items) => items.into_iter().map(to_json).collect(),
        redis::Value::Okay => json!([true, "OK"]),
        redis::Value::SimpleString(status) => json!([true, status]),
        _ => Value::Null,
    }
}
