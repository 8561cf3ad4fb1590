//! Carries out a plan on real servers, and records what happens.
//!
//! Each client is a child process (`Adapter`) that a `Worker` drives, and reaches the nodes through
//! proxies (`Network`). A run has four phases:
//!
//! 1. Warm-up: the workers run until each client has had a lock.
//! 2. Faults: the workers continue while the plan's faults are injected and healed.
//! 3. Recovery: the workload stops, and each client in turn has to acquire each lock.
//! 4. Collection: the observations of clients, proxies and nodes are joined into a `Record`.

mod calm;
mod clients;
mod observers;
mod phases;
mod validity;
mod workers;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;

use super::context::Context;
use super::skew::{Skew, find_unreached};
use super::{POLL_INTERVAL, RunError, Setup, nodes};
use crate::live::adapter::Hello;
use crate::live::judge::CLEAN_UP;
use crate::live::network::Network;
use crate::live::node::Node;
use crate::live::plan::Plan;
use crate::live::record::{Record, Recorder};
use crate::live::scale::Scale;
use crate::live::scenario::Scenario;

/// How long a client's process may take to start and connect: interpreters take a second, on a busy
/// machine more.
pub(in crate::live) const MAX_START: Duration = Duration::from_secs(30);
/// The upper limit when `MAX_START` is stretched for a slow machine.
pub(super) const MAX_SLOW_START: Duration = MAX_START.saturating_mul(4);

/// The nodes, the network and the settings of one run on real servers.
pub(super) struct Stage<'a> {
    scenario: &'a Scenario,
    setup: &'a Setup,
    plan: Arc<Plan>,
    /// The factor by which times are stretched on a slow machine. `plan` is already stretched.
    scale: Scale,
    nodes: Vec<Arc<dyn Node>>,
    network: Arc<Network>,
    recorder: Arc<Recorder>,
}

/// Everything that was observed in a run.
pub(super) struct Recording {
    /// The input of the judge.
    pub(super) record: Record,
    /// The client's description of itself.
    pub(super) hello: Hello,
    /// Further observations, which help to explain the findings.
    pub(super) context: Context,
}

impl<'a> Stage<'a> {
    /// Starts the nodes and their proxies. All times of the run count from `origin`.
    pub(super) fn new(
        setup: &'a Setup,
        scenario: &'a Scenario,
        plan: &Plan,
        scale: Scale,
        origin: Instant,
    ) -> Result<Self, RunError> {
        let nodes = nodes::start(&*setup.backend, plan)?;
        // A replica for a failover comes last, and gets no proxy.
        let proxied_nodes = &nodes[..plan.shape.nodes.into()];
        let network = Arc::new(Network::start(proxied_nodes, plan.shape.clients.into(), origin)?);

        let plan = Arc::new(plan.clone());
        let recorder = Arc::new(Recorder::new(origin));
        Ok(Self { scenario, setup, plan, scale, nodes, network, recorder })
    }

    /// Starts the clients, and runs all phases.
    pub(super) async fn play(self) -> Result<Recording, RunError> {
        let (adapters, hello) = self.start_clients().await?;
        let unreached = find_unreached(&self.plan, &adapters);
        // Each client names its Redis keys in its own way, which its `Hello` describes.
        let keys: Vec<String> = self.resource_names().map(|name| hello.key_of(&name)).collect();

        let observers = self.start_observers(&keys, &hello)?;
        let running = self.start_workers(adapters, &hello);
        let workload = self.run_phases(running, &keys).await?;
        // The observers still run, and record how long leftover keys stay.
        self.wait_until_free(keys.clone()).await;

        let (record, mut context) = self.collect(observers, workload, &keys, &hello).await;
        self.add_calm_checks(&record, &mut context).await?;
        if self.plan.has_skew() {
            let observed = || Skew::of(&self.plan, &record, &context.outputs);
            context.skew = Some(unreached.map_or_else(observed, Skew::Unusable));
        }
        Ok(Recording { record, hello, context })
    }

    /// Returns how long a client may take to start in this run.
    fn max_start(&self) -> Duration {
        self.scale.of(MAX_START).clamp(MAX_START, MAX_SLOW_START)
    }

    fn resource_names(&self) -> impl Iterator<Item = String> {
        (0..self.plan.shape.resources).map(|index| format!("{}-r{index}", self.setup.prefix))
    }

    /// Waits until the keys are gone from all nodes, or should long have expired.
    async fn wait_until_free(&self, keys: Vec<String>) {
        // A key may stay for its ttl, and for the time that a client has to clean up. Wait twice as
        // long, so that the judge sees one that stays too long.
        let max_wait = self.plan.ttl() * 2 + self.scale.of(CLEAN_UP * 2);
        let deadline = Instant::now() + max_wait;
        let nodes = self.nodes.clone();

        let polling = spawn_blocking(move || {
            while Instant::now() < deadline && has_any_key(&nodes, &keys) {
                thread::sleep(POLL_INTERVAL);
            }
        });
        drop(polling.await);
    }
}

/// Whether some node has one of `keys`. A node that does not answer counts as having none.
fn has_any_key(nodes: &[Arc<dyn Node>], keys: &[String]) -> bool {
    let mut command = vec!["EXISTS"];
    command.extend(keys.iter().map(String::as_str));
    nodes.iter().any(|node| node.query::<u64>(&command).is_ok_and(|count| count > 0))
}

fn millis(count: u32) -> Duration {
    Duration::from_millis(count.into())
}
