//! The repair of a held lock (R22), in the model checker and in random plans.

use std::sync::atomic::{AtomicU64, Ordering};

use redlatch_core::{Config, Reply, Token};
use redlatch_node::internal::Cell;
use redlatch_node::{Notify, WallMillis};
use redlatch_simulator::check::Invariant;
use redlatch_simulator::internal::{CoreClient, CoreRequest, RepairModel};
use redlatch_simulator::model::{Bounds, Budget};
use redlatch_simulator::plan::{Plan, Profile};
use redlatch_simulator::sim::{Node, Request, Shipped, System};

use crate::{campaign, passes};

#[test]
fn the_models_of_repair_hold() {
    for model in RepairModel::ALL {
        let outcome = model.explore(&model.bounds(), &Budget::default()).expect("a model");
        println!("{outcome}");
        if let Some(story) = &outcome.violation {
            panic!("{outcome}\n{story}");
        }
        assert!(outcome.complete && outcome.missing.is_empty(), "{:?}", outcome.missing);
    }
}

#[test]
fn a_revocation_takes_effect_also_beside_a_crash() {
    let model = RepairModel::Revoked;
    let outcome = model.explore(&Bounds { crashes: 1, ..model.bounds() }, &Budget::default());
    let outcome = outcome.expect("a model");
    assert!(outcome.complete && outcome.missing.is_empty(), "{outcome}");
}

/// Shows a known limitation of the protocol, which needs one more crash than the model's default
/// bounds allow:
///
/// 1. A repair is delayed in the network.
/// 2. A later repair reaches the node, and the node passes its probation.
/// 3. The node loses the key again.
/// 4. The delayed repair arrives and sets the key. Like a late acquire, it hides that the node had
///    lost the key in between.
#[test]
fn a_stale_repair_can_hide_a_rival() {
    let model = RepairModel::Unguarded;
    let outcome = model.explore(&Bounds { crashes: 2, ..model.bounds() }, &Budget::default());
    let story = outcome.expect("a model").violation.expect("a violation");
    println!("{story}");

    let repairs = story.steps.iter().filter(|step| step.contains("accepts the repair"));
    assert_eq!((story.invariant, repairs.count()), (Invariant::Api, 2), "{story}");
}

/// With this seed, a node accepts an extension while it is on probation after a repair. That
/// acceptance must not count, so the lease ends anyway.
#[test]
fn a_node_on_probation_promises_nothing() {
    for profile in Profile::ALL {
        passes(&Plan::draw(0x13, profile));
    }
}

#[test]
fn random_plans_repair_nodes() {
    for profile in Profile::ALL {
        assert_eq!(campaign(profile, 500).run(&CountsRepairs, |_| {}).failures, []);
        let repairs = ACCEPTED_REPAIRS.swap(0, Ordering::Relaxed);
        println!("{profile:?}: {repairs} repairs");
        assert!(repairs > 0, "{profile:?}");
    }
}

/// Counts the repairs that nodes have accepted. It has to be a static, because a node is `Copy` and
/// has no context in which to keep a counter.
static ACCEPTED_REPAIRS: AtomicU64 = AtomicU64::new(0);

struct CountsRepairs;

impl System for CountsRepairs {
    type Request = CoreRequest;
    type Client = CoreClient;
    type Node = CountingNode;

    fn client(&self, config: &Config) -> CoreClient {
        Shipped.client(config)
    }

    fn node(&self) -> CountingNode {
        CountingNode(Shipped.node())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct CountingNode(Cell);

impl Node for CountingNode {
    type Request = CoreRequest;

    fn apply(&mut self, now: WallMillis, request: &CoreRequest, notify: Notify<'_>) -> Reply {
        let reply = Node::apply(&mut self.0, now, request, notify);
        if request.is_repair() && matches!(reply, Reply::Accepted { .. }) {
            ACCEPTED_REPAIRS.fetch_add(1, Ordering::Relaxed);
        }
        reply
    }

    fn expire_fence(&mut self, now: WallMillis) {
        Node::expire_fence(&mut self.0, now);
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.0.owner(now)
    }

    fn remaining_ms(&self, now: WallMillis) -> Option<u64> {
        self.0.remaining_ms(now)
    }

    fn fence(&self) -> u64 {
        self.0.fence
    }

    fn has_waiters(&self) -> bool {
        self.0.has_waiters()
    }

    fn drop_key(&mut self) {
        self.0.drop_key();
    }

    fn drop_all(&mut self) {
        self.0.drop_all();
    }
}
