//! Runs the shared load scenarios of `tests/simulation/load_map` against this crate's client, on
//! connections that reconnect automatically.

#[path = "../../../../tests/simulation/load_map/mod.rs"]
mod load_map;

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::select;
use futures_util::stream::FuturesOrdered;
use redlatch_wasm::{Error, Node, NodeError, Options, Progress, Redlatch, Runtime as _, Value};

use self::load_map::{Call, Caller, Network, Outcome, Plan};
use crate::world::{World, seed, value};

#[test]
fn the_client_passes_the_load_map() {
    load_map::check_map(seed::first_seed() + 3, run);
}

#[test]
fn the_client_fails_no_more_calls_than_the_oracles_reference() {
    load_map::check_oracle(seed::first_seed() + 3, run);
}

fn run(plan: Plan) -> Vec<Outcome> {
    let node_timeout = plan.node_timeout();
    let Plan { network, calls, wait, deadline, end, .. } = plan;
    let nodes = network.nodes();
    let world = World::of(nodes);

    let (stalled, stalls) = (world.clone(), network.client_stalls(end));
    world.spawn(Box::pin(async move {
        for stall in stalls {
            stalled.sleep(stall.start.saturating_sub(stalled.now())).await;
            stalled.compute(stall.end.saturating_sub(stalled.now()));
        }
    }));

    let network = Rc::new(RefCell::new(network));
    let node = |index| Connection {
        world: world.clone(),
        network: network.clone(),
        index,
        replied_at: Rc::default(),
    };
    let builder = Redlatch::builder().runtime(world.clone());
    let client = (0..nodes).map(node).fold(builder, |builder, node| builder.node(node));
    let client = client.build().expect("a client");

    let call = async |Call { at, caller, name, is_shared }| {
        world.sleep(at).await;
        let options = Options::new(caller.ttl()).wait(caller.wait(wait, deadline));
        let options = node_timeout.map_or(options.clone(), |it| options.node_timeout(it));
        let options = if is_shared { options.shared() } else { options };

        let granted_at = Cell::new(None);
        let work = async |_| {
            granted_at.set(Some(world.now()));
            if caller.stays() {
                world.sleep(end.saturating_sub(world.now())).await;
            }
            Ok::<_, Error>(())
        };

        let is_ok = if caller.is_job() {
            matches!(client.once("order", name, options, work).await, Ok(Some(())))
        } else {
            let call = pin!(client.using(format!("order:{name}"), options, work));
            if caller == Caller::Impatient {
                select(call, world.sleep(deadline)).await;
                granted_at.get().is_some()
            } else {
                call.await.is_ok()
            }
        };
        Outcome { decided_at: granted_at.get().unwrap_or(world.now()), is_ok }
    };

    let calls: FuturesOrdered<_> = calls.into_iter().map(call).collect();
    let outcomes = world.run(calls.collect());
    world.end_request();
    outcomes
}

struct Connection {
    world: World,
    network: Rc<RefCell<Network>>,
    index: usize,
    replied_at: Rc<Cell<Duration>>,
}

impl Node for Connection {
    /// Runs the command immediately, and delays only its reply. That is safe, because the link
    /// keeps commands in order, and no other client can observe the difference.
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let now = self.world.now();
        let transit = self.network.borrow_mut().send(now, self.index, None, &args);

        if let Some(run_id) = transit.run_id {
            self.world.restart_at(transit.runs_at, self.index, run_id);
        }

        let reply = match transit.error {
            Some(error) => Err(NodeError::new(error)),
            None => value(self.world.execute_at(transit.runs_at, self.index, &args)),
        };
        let arrival = self.world.sleep(transit.replies_at - now);
        let (world, replied_at) = (self.world.clone(), self.replied_at.clone());
        async move {
            arrival.await;
            if transit.error != Some(load_map::REFUSED) {
                replied_at.set(world.now());
            }
            reply
        }
    }

    fn is_ordered(&self) -> bool {
        true
    }

    fn progress(&self) -> Option<Progress> {
        Some(Progress { connection: 0, silence: self.world.now() - self.replied_at.get() })
    }

    fn prefers_hashes(&self) -> bool {
        true
    }
}
