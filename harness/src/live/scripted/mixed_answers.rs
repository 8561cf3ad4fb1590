//! An HTTP proxy that gives one client the answers to another, as Webdis before 0.1.20 does after
//! an aborted request.
//!
//! Webdis serves Redis over HTTP: `GET /SET/key/value` returns `{"SET":[true,"OK"]}`. This scenario
//! puts an imitation before each server. A client passes if it rejects the answers to other
//! requests. An `Adapter` is the process of a client under test.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::{NO_WAIT, NODES, RESOURCE, generous_node_timeout};
use crate::live::PATIENCE;
use crate::live::adapter::{Adapter, AdapterCommand, Init, Options};
use crate::live::node::{Backend, Node, Processes};
use crate::live::run::{MAX_START, RunError};

const TTL: Duration = Duration::from_secs(30);
/// The longest request: scripts have a few kilobytes.
const MAX_REQUEST_BYTES: u64 = 1 << 20;

/// Lets one client take a lock through Webdis-style proxies, which then replay their answers to a
/// second client. Returns the violation, if there is one.
///
/// # Errors
/// [`RunError`] if the first client gets no lock, for example because it cannot use `http://`
/// nodes.
pub async fn mixed_answers(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    let is_replaying = Arc::new(AtomicBool::new(false));
    // Dropping this set stops the proxies, and with them the servers.
    let mut proxies = JoinSet::new();
    let mut proxy_urls = Vec::new();
    for node in Processes::new().without_clocks().start(NODES)? {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        proxy_urls.push(format!("http://{}", listener.local_addr()?));
        let proxy = Proxy { node, is_replaying: is_replaying.clone(), recorded: Mutex::default() };
        proxies.spawn(Arc::new(proxy).serve(listener));
    }

    let options = Options { node_timeout: Some(generous_node_timeout()), ..Options::default() };
    let init =
        |client: &str| Init { nodes: proxy_urls.clone(), client: client.to_owned(), options };
    let (mut first, _) = Adapter::start(adapter, &init("c0"), MAX_START).await?;
    if let Err(failure) = first.acquire(RESOURCE, TTL, NO_WAIT, PATIENCE).await?.outcome {
        return Err(RunError::Plan(format!("c0 got no lock through healthy proxies: {failure}")));
    }

    // The servers reject c1, because c0 has the lock. But c1 gets the answers that c0 got.
    let (mut second, _) = Adapter::start(adapter, &init("c1"), MAX_START).await?;
    is_replaying.store(true, Ordering::Relaxed);
    let outcome = second.acquire(RESOURCE, TTL, NO_WAIT, PATIENCE).await?.outcome;
    if outcome.is_err() {
        return Ok(None);
    }

    let violation = "c0 and c1 hold the lock at once: c1 counted the answers to c0 as votes. Give \
                     each request a random name (`?callback=NAME`), and check it in the answer";
    Ok(Some(violation.to_owned()))
}

/// An imitation of Webdis for one node.
struct Proxy {
    node: Arc<dyn Node>,
    is_replaying: Arc<AtomicBool>,
    /// The recorded answers, which the proxy replays once `is_replaying` is set.
    recorded: Mutex<VecDeque<String>>,
}

impl Proxy {
    /// Accepts connections, each of which carries one request.
    async fn serve(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(self.clone().handle_request(stream));
        }
    }

    /// Handles one request. The node always runs the command, even if the answer is replaced.
    async fn handle_request(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        let request = read_request(&mut stream).await?;
        let mut answer = self.execute(&request);

        let mut recorded = self.recorded.lock().await;
        if self.is_replaying.load(Ordering::Relaxed) {
            // Once the recorded answers are used up, the client gets the real ones.
            answer = recorded.pop_front().unwrap_or(answer);
        } else {
            recorded.push_back(answer.clone());
        }

        let length = answer.len();
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}");
        stream.write_all(format!("{head}\r\n\r\n{answer}").as_bytes()).await
    }

    /// Runs the command in the body of a request, or else in its path. Returns Webdis's answer.
    fn execute(&self, request: &Request) -> String {
        let Request { target, body } = request;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let command = if body.is_empty() { path.trim_start_matches('/') } else { body };
        let decoded: Vec<_> =
            command.split('/').map(|arg| percent_decode_str(arg).decode_utf8_lossy()).collect();
        let args: Vec<&str> = decoded.iter().map(|arg| &**arg).collect();

        let reply = match self.node.command(&args) {
            Ok(value) => to_json(value),
            Err(error) => json!([false, error.to_string()]),
        };
        let command_name = args[0];
        let answer = json!({ command_name: reply });

        // With JSONP, the answer repeats a name from the request, which a client can check.
        let mut parameters = query.split('&').filter_map(|parameter| parameter.split_once('='));
        match parameters.find(|(name, _)| matches!(*name, "callback" | "jsonp")) {
            Some((_, callback)) => format!("{callback}({answer});\n"),
            None => answer.to_string(),
        }
    }
}

struct Request {
    /// The path and the query.
    target: String,
    body: String,
}

async fn read_request(stream: &mut TcpStream) -> io::Result<Request> {
    let mut reader = BufReader::new(stream.take(MAX_REQUEST_BYTES));
    let mut head = String::new();
    // Append lines to `head` up to the empty one. `read_line` returns the length of each.
    while reader.read_line(&mut head).await? > "\r\n".len() {}

    let length = content_length(&head).unwrap_or(0);
    let mut body = String::new();
    reader.take(length).read_to_string(&mut body).await?;

    // The head begins with `METHOD TARGET VERSION`.
    let target = head.split(' ').nth(1).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Request { target: target.to_owned(), body })
}

fn content_length(head: &str) -> Option<u64> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"))?;
    value.trim().parse().ok()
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
