//! Tests the Rust client in the simulator.

use std::borrow::Cow;

use redlatch_core::{Config, Instant, Lease};
use redlatch_simulator::check::Invariants;
use redlatch_simulator::client::{Bug, Native};
use redlatch_simulator::internal::Campaign;
use redlatch_simulator::plan::{Fault, FaultKind, Keep, Plan, Profile, Retries, Target};
use redlatch_simulator::sim::{Client, Environment, Input, Outbox, System, check, replay};

use crate::seed::{first_seed, seeds};

#[path = "../../../tests/simulation/seed.rs"]
mod seed;

const CLIENT: Native = Native { bug: None };

#[test]
fn a_calm_world_grants_locks() {
    let plan = Plan::calm(first_seed(), Profile::Synchronous);
    let outcome = check(&plan, &CLIENT).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(outcome.grants > 4, "{outcome:?}");
}

#[test]
fn equal_seeds_give_equal_histories() {
    for seed in seeds(20) {
        let plan = Plan::draw(seed, Profile::Asynchronous);
        let run = || replay(&plan, &CLIENT, Invariants::ALL).expect("a legal plan");
        let ((first, history), (second, again)) = (run(), run());
        assert_eq!(history.to_json_lines(), again.to_json_lines(), "seed {seed}");
        assert_eq!(first, second);
    }
}

#[test]
fn the_client_keeps_its_promises() {
    for profile in Profile::ALL {
        let campaign = Campaign { first: first_seed(), ..Campaign::new(profile, 40) };
        let report = campaign.run_native(&|_| {});
        assert_eq!(report.failures, [], "{profile}");
    }
}

/// A regression seed. One node has not replied by the time of the release, so the client may treat
/// its connection as idle, and replace it (R21). The release needs that node for a majority, so the
/// client may have to send the release again.
#[test]
fn a_release_may_wait_for_an_idle_connection_to_be_replaced() {
    let plan = Plan::draw(0x126d_6f6a_bc82, Profile::Synchronous);
    check(&plan, &CLIENT).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Returns a plan in which three clients constantly contend for one lock, and hold it for a
/// millisecond on average.
fn contended(seed: u64, nodes: u8, faults: &[Fault]) -> Plan {
    let mut plan = Plan { faults: faults.to_vec(), ..Plan::calm(seed, Profile::Synchronous) };
    let shape = &mut plan.shape;
    (shape.nodes, shape.clients, shape.horizon_ms) = (nodes, 3, 4_000);
    (shape.ttl_ms, shape.node_timeout_ms, shape.network.latency_us) = (10_000, 500, 200);
    (shape.work.think_ms, shape.work.hold_ms, shape.work.access_permille) = (1, 2, 0);
    shape.retries = Retries {
        max_attempts: u32::MAX,
        wait_ms: Some(60_000),
        delay_min_ms: 10,
        delay_max_ms: 1_000,
    };
    plan
}

/// Returns `true` if the lock changes hands quickly, with more than 2,000 grants in the run. If
/// each release notifies the next client, there is a grant about every 1.8 ms.
fn is_brisk(system: &impl System, plan: &Plan) -> bool {
    let outcome = check(plan, system).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{} grants: {plan}", outcome.grants);
    outcome.grants > 2_000
}

fn restart(node: u8) -> Fault {
    Fault {
        at_us: 100_000 + u64::from(node) * 1_000_000,
        for_us: 20_000,
        target: Target::Node(node),
        kind: FaultKind::Crash { keep: Keep::All },
    }
}

#[test]
fn a_released_lock_is_granted_at_once() {
    for nodes in [5, 4] {
        assert!(is_brisk(&CLIENT, &contended(first_seed(), nodes, &[])));
    }
}

/// Requires only two of six runs to be fast: in a few runs of a hundred, a fault delays one of the
/// 2,000 turns by half a second or more.
#[test]
fn while_nodes_hang_or_restart_a_released_lock_is_mostly_granted_at_once() {
    fn has_two_brisk_runs(system: &impl System, faults: &[Fault]) -> bool {
        let brisk = seeds(6).filter(|seed| is_brisk(system, &contended(*seed, 5, faults)));
        brisk.take(2).count() == 2
    }

    let hung = vec![Fault { for_us: u64::MAX, kind: FaultKind::Pause, ..restart(0) }];
    let restarts = (0..4).map(restart).collect();
    for faults in [hung, restarts] {
        assert!(has_two_brisk_runs(&CLIENT, &faults));
        assert!(!has_two_brisk_runs(&IgnoresNotifications(CLIENT), &faults));
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in Bug::ALL {
        // Allow plenty of seeds. A campaign ends at its first violation, so spare seeds cost
        // nothing.
        let campaign =
            Campaign { first: first_seed(), ..Campaign::new(Profile::Synchronous, 5_000) };
        let report = campaign.run(&Native { bug: Some(bug) }, |_| {});
        assert_ne!(report.failures, [], "{bug:?}");
    }
}

/// A planted bug: the client ignores notifications.
#[derive(Clone, Copy, Debug)]
struct IgnoresNotifications<T>(T);

impl<S: System> System for IgnoresNotifications<S> {
    type Request = S::Request;
    type Client = IgnoresNotifications<S::Client>;
    type Node = S::Node;

    fn client(&self, config: &Config) -> Self::Client {
        IgnoresNotifications(self.0.client(config))
    }

    fn node(&self) -> S::Node {
        self.0.node()
    }

    fn environment(&self) -> Environment {
        self.0.environment()
    }

    fn adapt<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        self.0.adapt(plan)
    }
}

impl<C: Client> Client for IgnoresNotifications<C> {
    type Request = C::Request;

    fn input(&mut self, now: Instant, input: Input<C::Request>, out: &mut Outbox<C::Request>) {
        let input =
            if matches!(input, Input::Notification { .. }) { Input::Timeout } else { input };
        self.0.input(now, input, out);
    }

    fn wake_at(&self) -> Option<Instant> {
        self.0.wake_at()
    }

    fn lease(&self) -> Option<Lease> {
        self.0.lease()
    }

    fn is_idle(&self) -> bool {
        self.0.is_idle()
    }

    fn is_quiet(&self) -> bool {
        self.0.is_quiet()
    }

    fn got_reply(&self) -> bool {
        self.0.got_reply()
    }
}
