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
use redlatch_wasm::{Node, NodeError, Options, Redlatch, Runtime as _, Value};

use self::load_map::{CALL_TTL, Call, Caller, HOLDER_TTL, Network, Outcome, Plan};
use crate::world::{World, seed, value};

#[test]
fn the_client_passes_the_load_map() {
    load_map::check_map(seed::first_seed() + 3, run);
}

#[test]
fn the_client_fails_no_more_calls_than_with_a_fixed_window() {
    load_map::check_oracle(seed::first_seed() + 3, run);
}

fn run(Plan { network, calls, wait, deadline, end, .. }: Plan) -> Vec<Outcome> {
    let nodes = network.nodes();
    let world = World::of(nodes);
    let network = Rc::new(RefCell::new(network));
    let node = |index| Connection { world: world.clone(), network: network.clone(), index };
    let builder = Redlatch::builder().runtime(world.clone());
    let client = (0..nodes).map(node).fold(builder, |builder, node| builder.node(node));
    let client = client.build().expect("a client");

    let call = async |Call { at, caller, name, is_shared }| {
        world.sleep(at).await;
        let ttl = if caller == Caller::Holder { HOLDER_TTL } else { CALL_TTL };
        let options = Options::new(ttl).wait(caller.wait(wait, deadline));
        let options = if is_shared { options.shared() } else { options };

        let granted_at = Cell::new(None);
        let call = pin!(client.using(format!("order:{name}"), options, async |_| {
            granted_at.set(Some(world.now()));
            if caller == Caller::Holder {
                world.sleep(end - world.now()).await;
            }
        }));

        let is_ok = match caller {
            Caller::Impatient => {
                select(call, world.sleep(deadline)).await;
                granted_at.get().is_some()
            }
            Caller::Patient | Caller::Hurried | Caller::NotWaiting | Caller::Holder => {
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

        let reply = match transit.error {
            Some(error) => Err(NodeError::new(error)),
            None => value(self.world.execute_at(transit.runs_at, self.index, &args)),
        };
        let arrival = self.world.sleep(transit.replies_at - now);
        async move {
            arrival.await;
            reply
        }
    }

    fn prefers_hashes(&self) -> bool {
        true
    }
}
