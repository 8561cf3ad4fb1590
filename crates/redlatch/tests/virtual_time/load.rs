//! The load map and its oracle for the native client, on connections from a connector.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Cmd, Pipeline, RedisError, RedisFuture, RedisResult, Value};
use redlatch::{Error, Options, Redlatch, clock_faults};
use redlatch_node::{Node, no_listener};
use tokio::runtime::Handle;
use tokio::time::{Instant, advance, sleep_until, timeout};

use crate::load_map::{self, Call, Caller, Network, Outcome, Plan};
use crate::network::{arguments, convert};
use crate::seed::first_seed;

#[test]
fn the_client_passes_the_load_map() {
    load_map::check_map(first_seed(), run_paused);
}

#[test]
fn the_client_fails_no_more_calls_than_the_oracles_reference() {
    load_map::check_oracle(first_seed(), run_paused);
}

fn run_paused(plan: Plan) -> Vec<Outcome> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().expect("a runtime").block_on(run(plan))
}

async fn run(plan: Plan) -> Vec<Outcome> {
    let node_timeout = plan.node_timeout();
    let Plan { network, calls, wait, deadline, end, .. } = plan;
    clock_faults::follow_tokio();
    let start = Instant::now();

    let stalls = network.client_stalls(end);
    tokio::spawn(async move {
        for stall in stalls {
            sleep_until(start + stall.start).await;
            advance(stall.end.saturating_sub(start.elapsed())).await;
        }
    });
    let redlatch = client(start, network);

    let mut tasks = Vec::new();
    for Call { at, caller, name, is_shared } in calls {
        if Instant::now() < start + at {
            sleep_until(start + at).await;
        }

        let redlatch = redlatch.clone();
        let options = Options::new(caller.ttl()).wait(caller.wait(wait, deadline));
        let options = node_timeout.map_or(options.clone(), |it| options.node_timeout(it));
        let options = if is_shared { options.shared() } else { options };
        tasks.push(tokio::spawn(async move {
            let mut granted_at = None;
            let mut work = async || {
                granted_at = Some(start.elapsed());
                if caller.stays() {
                    sleep_until(start + end).await;
                }
                Ok::<_, Error>(())
            };

            let is_ok = if caller.is_job() {
                let job = redlatch.once("order", name, options, async move |_| work().await);
                matches!(job.await, Ok(Some(())))
            } else {
                let call =
                    redlatch.using(format!("order:{name}"), options, async move |_| work().await);
                if caller == Caller::Impatient {
                    drop(timeout(deadline, call).await);
                    granted_at.is_some()
                } else {
                    call.await.is_ok()
                }
            };
            Outcome { decided_at: granted_at.unwrap_or_else(|| start.elapsed()), is_ok }
        }));
    }

    let mut outcomes = Vec::new();
    for task in tasks {
        outcomes.push(task.await.expect("no call panics"));
    }
    outcomes
}

fn client(start: Instant, network: Network) -> Redlatch {
    let count = network.nodes();
    let network = Arc::new(Mutex::new(network));

    let mut builder = Redlatch::builder().runtime(Handle::current()).accept_other_nodes();
    for index in 0..count {
        let node = Arc::new(Mutex::new(Node::new(index as u64 + 1)));
        let link = Connection { network: network.clone(), node, index, start, opened_at: start };
        let connect = move || {
            std::future::ready(Ok(Connection { opened_at: Instant::now(), ..link.clone() }))
        };
        builder = builder.connector(format!("node {index}"), connect);
    }
    builder.build().expect("a client")
}

#[derive(Clone)]
struct Connection {
    network: Arc<Mutex<Network>>,
    node: Arc<Mutex<Node>>,
    index: usize,
    start: Instant,
    opened_at: Instant,
}

impl Connection {
    /// Runs the command immediately. The link preserves the order of commands, and no other client
    /// could observe the difference.
    fn send(&self, command: &Cmd) -> (Instant, RedisResult<Value>) {
        let args = arguments(command);
        let opened_at = Some(self.opened_at - self.start);
        let mut network = self.network.lock().expect("no panic");
        let transit = network.send(self.start.elapsed(), self.index, opened_at, &args);

        let now = transit.runs_at.as_millis() as u64;
        let mut node = self.node.lock().expect("no panic");
        if let Some(run_id) = transit.run_id {
            node.restart_at(now, run_id, Duration::ZERO);
        }

        let reply = match transit.error {
            Some(load_map::REFUSED) => Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
            Some(error) => Err(error_reply(error)),
            None => {
                let reply = node.execute(now, &args, &mut no_listener);
                if let redlatch_node::Value::Error(text) = &reply {
                    Err(error_reply(text))
                } else {
                    Ok(convert(reply))
                }
            }
        };
        (self.start + transit.replies_at, reply)
    }
}

fn error_reply(text: &str) -> RedisError {
    let (code, detail) = text.split_once(' ').unwrap_or((text, ""));
    redis::make_extension_error(code.to_owned(), Some(detail.to_owned()))
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let (replies_at, reply) = self.send(command);
        Box::pin(async move {
            sleep_until(replies_at).await;
            reply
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
