//! The workload of the clients: contend for a few resources, work under the lock, and release it.
//!
//! A `Worker` alternates between a rest and a *cycle*, in which it locks one resource once. It
//! records each call for the judge. Faults pause or kill its client through an `Order`.

mod calls;
mod control;
mod cycle;
mod final_checks;
mod hold;
mod orders;
mod output;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use fastrand::Rng;
use redlatch_simulator::internal::judge::Resource;
use tokio::sync::{mpsc, oneshot};

use self::control::{Lifecycle, LongHolds, OutageStart};
pub(super) use self::output::{FailedCall, Operation, Output};
use super::adapter::{Ability, Adapter, Handle, Hello};
use super::cues::Cues;
use super::plan::Plan;
use super::record::{Recorder, client_of};
use super::scale::Scale;
use crate::history::What;

/// A worker's seed is the plan's seed times this number, plus an offset for the client. The
/// multiplication gives the workers of consecutive plan seeds different seeds.
const SEED_STRIDE: u64 = 31;

/// A fault's request to a worker to pause, resume or kill its client.
#[derive(Debug)]
pub(super) enum Order {
    /// Pauses the client until `Resume`. The reply says whether it held a lock.
    Pause(oneshot::Sender<bool>),
    /// Resumes the client.
    Resume(oneshot::Sender<()>),
    /// Kills the client. The reply says whether it held a lock.
    Kill(oneshot::Sender<bool>),
}

/// State that all clients of a run share.
#[derive(Debug)]
pub(super) struct Shared {
    plan: Arc<Plan>,
    /// The factor by which the run multiplies its timeouts, for example on a slow machine.
    scale: Scale,
    recorder: Arc<Recorder>,
    resources: Vec<NamedResource>,
    /// Whether the client under test can extend a lock.
    pub(super) can_extend: bool,

    // The signals by which the run and its faults control the workers.
    pub(super) cues: Arc<Cues>,
    pub(super) lifecycle: Lifecycle,
    pub(super) long_holds: LongHolds,
    pub(super) outage_start: OutageStart,
}

impl Shared {
    pub(super) fn new(
        plan: &Arc<Plan>,
        scale: Scale,
        recorder: &Arc<Recorder>,
        hello: &Hello,
        resource_names: impl Iterator<Item = String>,
    ) -> Self {
        let resources = resource_names.map(|name| NamedResource {
            name,
            named_key: OnceLock::new(),
            state: Mutex::default(),
        });

        Self {
            plan: Arc::clone(plan),
            scale,
            recorder: Arc::clone(recorder),
            resources: resources.collect(),
            can_extend: hello.can(Ability::Extend),
            cues: Arc::new(Cues::new(plan, scale)),
            lifecycle: Lifecycle::default(),
            long_holds: LongHolds::default(),
            outage_start: OutageStart::default(),
        }
    }

    /// Returns the Redis key of each resource: the one that a grant has named, or else the one that
    /// `hello` describes.
    pub(super) fn keys(&self, hello: &Hello) -> Vec<String> {
        let key_of = |resource: &NamedResource| {
            resource.named_key.get().cloned().unwrap_or_else(|| hello.key_of(&resource.name))
        };
        self.resources.iter().map(key_of).collect()
    }

    /// Returns `true` if the client names its keys in its grants, but has not yet named all.
    pub(super) fn is_learning_keys(&self) -> bool {
        let named = self.resources.iter().filter(|it| it.named_key.get().is_some()).count();
        0 < named && named < self.resources.len()
    }
}

/// A resource that a lock protects, with the name of that lock.
#[derive(Debug)]
struct NamedResource {
    name: String,
    /// The lock's Redis key, once a grant has named it.
    named_key: OnceLock<String>,
    state: Mutex<Resource>,
}

/// Drives one client through the workload.
#[derive(Debug)]
pub(super) struct Worker {
    client: usize,
    adapter: Adapter,
    shared: Arc<Shared>,
    orders: mpsc::Receiver<Order>,
    rng: Rng,
    acquire_count: u32,
    is_killed: bool,
    has_had_lock: bool,
    output: Output,
}

/// The lock under which a client works.
struct Lease {
    handle: Handle,
    fence: Option<u64>,
    granted_at: Duration,
    valid_until: Duration,
    is_lost: bool,
}

/// An error that stops the worker: its client has died or hangs, or the run has ended.
#[derive(Debug)]
struct Stopped;

impl Worker {
    pub(super) fn new(
        client: usize,
        adapter: Adapter,
        shared: Arc<Shared>,
        orders: mpsc::Receiver<Order>,
    ) -> Self {
        let seed = shared.plan.seed.wrapping_mul(SEED_STRIDE).wrapping_add(client as u64 + 1);
        Self {
            client,
            adapter,
            shared,
            orders,
            rng: Rng::with_seed(seed),
            acquire_count: 0,
            is_killed: false,
            has_had_lock: false,
            output: Output::default(),
        }
    }

    /// Runs the workload until the run stops, or the client dies or hangs.
    pub(super) async fn run(mut self) -> Self {
        while !self.shared.lifecycle.is_stopped() {
            if self.run_cycle().await.is_err() || self.rest().await.is_err() {
                break;
            }
        }

        self.cancel_reservation();
        // Replace `orders` with a closed channel. That drops the queued orders and makes new ones
        // fail, so no fault waits for a reply from this stopped worker.
        let (_, closed_channel) = mpsc::channel(1);
        self.orders = closed_channel;
        self
    }

    /// Returns `true` if the client can still handle requests.
    pub(super) const fn is_usable(&self) -> bool {
        !self.is_killed && self.output.fatal_error.is_none()
    }

    /// Returns the client's errors and stderr. Dropping its adapter kills the process.
    pub(super) fn into_output(mut self) -> Output {
        // `abandon` also sets `crashed_at` if the client prints an invalid line, because that line
        // may be the fatal error of a runtime that is about to exit. If the process is still
        // running now, it has not crashed, so clear the field.
        if self.output.crashed_at.is_some() && self.adapter.is_running() {
            self.output.crashed_at = None;
        }

        let lines = self.adapter.stderr_lines().into_iter();
        Output {
            stderr: lines.map(|(at, line)| (self.to_run_time(at), line)).collect(),
            ..self.output
        }
    }

    fn ttl(&self) -> Duration {
        self.shared.plan.ttl()
    }

    fn random_duration(&mut self, (min_ms, max_ms): (u32, u32)) -> Duration {
        Duration::from_millis(self.rng.u32(min_ms..=max_ms.max(min_ms)).into())
    }

    fn now(&self) -> Duration {
        self.shared.recorder.now()
    }

    /// Converts an instant to the time since the start of the run.
    fn to_run_time(&self, at: Instant) -> Duration {
        self.shared.recorder.since(at)
    }

    /// Records an event of this client.
    fn note(&self, at: Duration, what: What) {
        self.shared.recorder.note(at, client_of(self.client), what);
    }

    /// Waits for a random time between two locks.
    async fn rest(&mut self) -> Result<(), Stopped> {
        let length = self.random_duration(self.shared.plan.work.rest_ms);
        let no_lease = None;
        self.idle_until(Instant::now() + length, no_lease).await?;
        Ok(())
    }
}
