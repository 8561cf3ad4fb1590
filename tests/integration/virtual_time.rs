//! The client in simulated time: a paused runtime, nodes in memory, and a network that takes its
//! time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Arg, Cmd, ErrorKind, Pipeline, RedisError, RedisFuture, Value};
use redlatch::{Loss, Options, Redlatch, clock_faults};
use redlatch_node::{Command, Node, no_listener};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

const HOUR: Duration = Duration::from_secs(3_600);
const TTL: Duration = Duration::from_secs(30);

#[tokio::test(start_paused = true)]
async fn a_lock_is_renewed_for_hours_and_lost_in_time() {
    clock_faults::follow_tokio();
    let network =
        Arc::new(Network { began: Instant::now(), is_down: false.into(), commands: 0.into() });
    let mut builder = Redlatch::builder().runtime(Handle::current()).accept_other_nodes();
    for run_id in 1..=3 {
        let node = Arc::new(Mutex::new(Node::new(run_id)));
        let connection = Connection { network: network.clone(), node };
        builder = builder.connection(format!("node {run_id}"), connection);
    }
    let redlatch = builder.build().expect("a client");

    let options = Options::new(TTL).renew_up_to(24 * HOUR);
    let guard = redlatch.acquire("job", options).await.expect("a free lock");
    sleep(5 * HOUR).await;
    assert!(guard.is_valid() && !guard.is_at_risk());
    // One renewal in a third of the ttl, and none too many.
    let renewals = network.commands.load(Ordering::Relaxed) / 3;
    assert!((1_700..2_000).contains(&renewals), "{renewals}");

    network.is_down.store(true, Ordering::Relaxed);
    let cut_off = Instant::now();
    assert_eq!(guard.lost().await, Loss::Expired);
    let held_for = cut_off.elapsed();
    assert!(TTL / 2 < held_for && held_for <= TTL, "{held_for:?}");
}

struct Network {
    began: Instant,
    is_down: AtomicBool,
    commands: AtomicU64,
}

#[derive(Clone)]
struct Connection {
    network: Arc<Network>,
    node: Arc<Mutex<Node>>,
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            sleep(Duration::from_millis(1)).await;
            if self.network.is_down.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            self.network.commands.fetch_add(1, Ordering::Relaxed);
            let args = command.args_iter().filter_map(|arg| match arg {
                Arg::Simple(arg) => Some(arg),
                Arg::Cursor | _ => None,
            });
            let args: Vec<_> = args.collect();
            let error = |text| RedisError::from((ErrorKind::Client, text));
            let command = Command::parse(&args).map_err(error)?;
            let now = self.network.began.elapsed().as_millis().try_into().expect("a few hours");
            let value = self.node.lock().expect("a node").run(now, &command, &mut no_listener);
            Ok(convert(value))
        })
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

fn convert(value: redlatch_node::Value) -> Value {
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
