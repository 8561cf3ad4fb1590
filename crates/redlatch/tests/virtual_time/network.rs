//! In-memory nodes with a 1 ms round trip, and faults that hit all of them simultaneously.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Arg, Cmd, ErrorKind, Pipeline, RedisError, RedisFuture, RedisResult, Value};
use redlatch::{Redlatch, clock_faults};
use redlatch_node::internal::Command;
use redlatch_node::{Node, no_listener};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

const ROUND_TRIP: Duration = Duration::from_millis(1);
/// No node replies to a command whose key begins with this, as if a shard of a cluster hung.
pub(crate) const DEAD_SHARD: &str = "{a}";
/// The nodes reject a command whose key begins with this, as if its slot were being moved.
pub(crate) const MOVING_SLOT: &str = "{d}";
/// The first slot, the last slot and the port of each shard. `DEAD_SHARD` is in the last one.
const SHARDS: [[i64; 3]; 2] = [[0, 15_000, 7_001], [15_001, 16_383, 7_002]];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// The nodes run their commands only when the fault ends.
    Hang,
    /// Connections break, and new ones are refused during the fault. The nodes keep their data.
    Restart,
    /// The first node stays down, and only the second node hangs.
    HangAndLoseOne,
}

pub(crate) struct Network {
    began: Instant,
    /// The service time of each command. A node runs its commands sequentially.
    command_time: Duration,
    state: Mutex<State>,
}

struct State {
    nodes: Vec<Node>,
    hangs_until: Instant,
    refuses_until: Instant,
    /// A connection breaks when this changes.
    restarts: u32,
    lost_node: Option<usize>,
    /// The shards that the nodes report. Empty unless they say that they are a cluster.
    shards: &'static [[i64; 3]],
    commands: u64,
    /// When a node got a semaphore's number of permits.
    comparisons: Vec<Duration>,
}

struct Request {
    command: Cmd,
    sent_at: Instant,
    restarts: u32,
    answer: oneshot::Sender<RedisResult<Value>>,
}

impl Network {
    pub(crate) fn start(nodes: u64, command_time: Duration) -> (Redlatch, Arc<Self>) {
        clock_faults::follow_tokio();
        let began = Instant::now();
        let state = State {
            nodes: (1..=nodes).map(Node::new).collect(),
            hangs_until: began,
            refuses_until: began,
            restarts: 0,
            lost_node: None,
            shards: &[],
            commands: 0,
            comparisons: Vec::new(),
        };
        let network = Arc::new(Self { began, command_time, state: Mutex::new(state) });

        let mut builder = Redlatch::builder().runtime(Handle::current()).accept_other_nodes();
        for node in 0..nodes as usize {
            let (requests, queue) = mpsc::unbounded_channel();
            tokio::spawn(network.clone().serve(node, queue));

            let network = network.clone();
            let connect = move || std::future::ready(network.connect(node, requests.clone()));
            builder = builder.connector(format!("node {node}"), connect);
        }
        (builder.build().expect("a client"), network)
    }

    pub(crate) fn apply_fault(&self, fault: Fault, length: Duration) {
        let mut state = self.state();
        match fault {
            Fault::Hang => state.hangs_until = Instant::now() + length,
            Fault::HangAndLoseOne => {
                state.hangs_until = Instant::now() + length;
                state.lost_node = Some(0);
            }
            Fault::Restart => {
                state.refuses_until = Instant::now() + length;
                state.restarts += 1;
            }
        }
    }

    /// Makes each node report that it is a cluster. Otherwise its shards are hidden, as by a proxy.
    pub(crate) fn reveal_shards(&self) {
        self.state().shards = &SHARDS;
    }

    /// As `reveal_shards`, but one shard has all slots, as before a resharding.
    pub(crate) fn reveal_one_shard(&self) {
        self.state().shards = &[[0, 16_383, 7_001]];
    }

    /// Counts the commands that all nodes have run.
    pub(crate) fn commands(&self) -> u64 {
        self.state().commands
    }

    pub(crate) fn comparisons(&self) -> Vec<Duration> {
        self.state().comparisons.clone()
    }

    /// Returns `true` if a majority has a key for this resource.
    pub(crate) fn is_locked(&self, resource: &str) -> bool {
        let nodes = &self.state().nodes;
        let keys = nodes.iter().filter_map(|node| node.key(self.millis(), resource.as_bytes()));
        2 * keys.count() > nodes.len()
    }

    fn connect(
        &self,
        node: usize,
        requests: mpsc::UnboundedSender<Request>,
    ) -> RedisResult<Connection> {
        let state = self.state();
        if Instant::now() < state.refuses_until || state.lost_node == Some(node) {
            return Err(io::Error::from(io::ErrorKind::ConnectionRefused).into());
        }
        Ok(Connection { requests, restarts: state.restarts })
    }

    /// Runs one node's commands in order, even if their sender has cancelled them.
    async fn serve(self: Arc<Self>, node: usize, mut queue: mpsc::UnboundedReceiver<Request>) {
        let mut free_at = self.began;
        while let Some(Request { command, sent_at, restarts, answer }) = queue.recv().await {
            let is_lost = self.state().lost_node == Some(node);
            if is_lost || restarts != self.state().restarts {
                drop(answer.send(Err(io::Error::from(io::ErrorKind::BrokenPipe).into())));
                continue;
            }

            let is_spared = self.state().lost_node.is_some() && node > 1;
            let hangs_until = if is_spared { self.began } else { self.state().hangs_until };
            let begins_at = free_at.max(sent_at + ROUND_TRIP).max(hangs_until);
            free_at = begins_at + self.command_time;
            // A timer would round the time of each command up to a millisecond.
            if free_at > Instant::now() {
                sleep_until(free_at).await;
            }
            drop(answer.send(self.run(node, &command)));
        }
    }

    fn run(&self, node: usize, command: &Cmd) -> RedisResult<Value> {
        let shards = self.state().shards;
        if !shards.is_empty()
            && let Some(reply) = describe_cluster(&arguments(command), shards)
        {
            self.state().commands += 1;
            return Ok(reply);
        }

        if arguments(command).iter().any(|arg| arg.starts_with(MOVING_SLOT.as_bytes())) {
            let detail = "Multiple keys request during rehashing of slot".to_owned();
            return Err(redis::make_extension_error("TRYAGAIN".to_owned(), Some(detail)));
        }

        if let [b"SET", _, _, b"EX", _, b"GET"] = arguments(command)[..] {
            self.state().comparisons.push(self.began.elapsed());
            return Ok(Value::Nil);
        }

        let error = |text| RedisError::from((ErrorKind::Client, text));
        let command = Command::parse(&arguments(command)).map_err(error)?;

        let mut state = self.state();
        state.commands += 1;
        Ok(convert(state.nodes[node].run(self.millis(), &command, &mut no_listener)))
    }

    fn millis(&self) -> u64 {
        self.began.elapsed().as_millis().try_into().expect("a few hours")
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no command has panicked")
    }
}

#[derive(Clone)]
struct Connection {
    requests: mpsc::UnboundedSender<Request>,
    restarts: u32,
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        if arguments(command).iter().any(|arg| arg.starts_with(DEAD_SHARD.as_bytes())) {
            return Box::pin(std::future::pending());
        }

        let (answer, result) = oneshot::channel();
        let (command, sent_at, restarts) = (command.clone(), Instant::now(), self.restarts);
        self.requests.send(Request { command, sent_at, restarts, answer }).expect("the node runs");
        Box::pin(async { result.await.expect("the node runs") })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        _: &'a Pipeline,
        _: usize,
        _: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        unreachable!("the client sends no pipelines")
    }

    fn get_db(&self) -> i64 {
        0
    }
}

fn describe_cluster(command: &[&[u8]], shards: &[[i64; 3]]) -> Option<Value> {
    let range = |[first, last, port]: [i64; 3]| {
        let primary = Value::Array(vec![Value::BulkString("db".into()), Value::Int(port)]);
        Value::Array(vec![Value::Int(first), Value::Int(last), primary])
    };
    match command {
        [b"INFO", b"server"] => Some(Value::BulkString("redis_mode:cluster".into())),
        [b"CLUSTER", b"SLOTS"] => Some(Value::Array(shards.iter().copied().map(range).collect())),
        _ => None,
    }
}

pub(crate) fn arguments(command: &Cmd) -> Vec<&[u8]> {
    let args = command.args_iter().filter_map(|arg| match arg {
        Arg::Simple(arg) => Some(arg),
        Arg::Cursor | _ => None,
    });
    args.collect()
}

pub(crate) fn convert(value: redlatch_node::Value) -> Value {
    match value {
        redlatch_node::Value::Nil => Value::Nil,
        redlatch_node::Value::Int(int) => Value::Int(int),
        redlatch_node::Value::Status(text) => Value::SimpleString(text.to_owned()),
        redlatch_node::Value::Bytes(bytes) => Value::BulkString(bytes),
        redlatch_node::Value::Array(items) => {
            Value::Array(items.into_iter().map(convert).collect())
        }
        redlatch_node::Value::Error(text) => panic!("{text}"),
    }
}
