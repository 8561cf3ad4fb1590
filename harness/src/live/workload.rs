//! The workload of the clients: contend for a few resources, work under the lock, give it up.
//!
//! The client under test is a child process (`Adapter`). A `Worker` plays the application that uses
//! it, and records each call for the judge. Faults pause or kill the client through an `Order`.
//!
//! Some faults have to hit a client at a certain step, for example just after a grant. They target
//! client 0, which then locks only the first resource, and signals its steps through `Cues`.

mod calls;
mod hold;
mod orders;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::adapter::{Adapter, Failure, Handle};
use super::cues::Cues;
use super::plan::{First, Plan};
use super::record::{Demand, Recorder, client_of};
use super::scale::Scale;
use crate::history::What;
use crate::judge::Resource;

/// The resource that client 0 locks when a fault targets it.
const FIRST_RESOURCE: usize = 0;
/// Spreads the seeds of plans apart, so that the workers of neighbouring seeds differ.
const SEED_STRIDE: u64 = 31;
/// The pause between two acquires of a lock that has to be granted.
const DEMAND_PAUSE: Duration = Duration::from_millis(10);

/// The effect of a fault on a client.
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
    pub(super) plan: Arc<Plan>,
    pub(super) scale: Scale,
    pub(super) cues: Arc<Cues>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) can_extend: bool,
    pub(super) resources: Vec<NamedResource>,
}

/// A resource that a lock protects, with the name of that lock.
#[derive(Debug)]
pub(super) struct NamedResource {
    name: String,
    state: Mutex<Resource>,
}

impl NamedResource {
    pub(super) fn new(name: String) -> Self {
        Self { name, state: Mutex::default() }
    }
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
    /// Whether an outage is waiting for this worker to get its next lock.
    is_awaited_by_outage: bool,
    output: Output,
}

/// A client's messages, which explain a failure.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) failed_calls: Vec<FailedCall>,
    /// The last lines of its standard error.
    pub(super) stderr: Vec<(Duration, String)>,
    /// The error after which the worker gave up on the client. `None` while the client works.
    pub(super) fatal_error: Option<String>,
    /// When the client crashed, if it did. A kill by the harness does not count.
    pub(super) crashed_at: Option<Duration>,
    /// Whether the client has held a lock until it expired.
    pub(super) has_held_until_expiry: bool,
}

/// A call that the client answered with an error.
#[derive(Debug)]
pub(super) struct FailedCall {
    pub(super) at: Duration,
    pub(super) operation: Operation,
    pub(super) failure: Failure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Acquire,
    Extension,
    Release,
}

impl Operation {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Acquire => "acquire",
            Self::Extension => "extension",
            Self::Release => "release",
        }
    }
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
            is_awaited_by_outage: false,
            output: Output::default(),
        }
    }

    /// Runs the workload until the run stops, or the client dies or hangs.
    pub(super) async fn run(mut self) -> Self {
        while !self.shared.cues.is_stopped() {
            if self.run_iteration().await.is_err() {
                break;
            }
            let rest = self.random_duration(self.shared.plan.work.rest_ms);
            if self.idle_until(Instant::now() + rest, None).await.is_err() {
                break;
            }
        }

        // Free the first resource, or the other clients would keep avoiding it.
        if self.is_targeted_client() {
            self.shared.cues.end_reservation();
        }
        // Close the channel and drop its orders, so that no fault waits for a stopped worker.
        let (_, closed_channel) = mpsc::channel(1);
        self.orders = closed_channel;
        self
    }

    /// Whether the client can still handle requests.
    pub(super) const fn is_usable(&self) -> bool {
        !self.is_killed && self.output.fatal_error.is_none()
    }

    /// Kills the client's process, and returns its errors and stderr.
    pub(super) fn into_output(mut self) -> Output {
        // A client that wrote an invalid line has crashed only if its process has exited since.
        if self.output.crashed_at.is_some() && self.adapter.is_running() {
            self.output.crashed_at = None;
        }

        let lines = self.adapter.stderr_lines().into_iter();
        Output {
            stderr: lines.map(|(at, line)| (self.to_run_time(at), line)).collect(),
            ..self.output
        }
    }

    /// Whether the plan gives client 0 a special behavior, so that faults can target its steps.
    fn has_targeted_client(&self) -> bool {
        self.shared.plan.work.first != First::Alike
    }

    fn is_targeted_client(&self) -> bool {
        self.client == 0 && self.has_targeted_client()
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

    /// Chooses a resource, and locks it once.
    async fn run_iteration(&mut self) -> Result<(), Stopped> {
        let cues = Arc::clone(&self.shared.cues);
        self.is_awaited_by_outage = self.client == 0 && cues.is_holder_awaited();
        if self.is_awaited_by_outage {
            // A rival could take some nodes, and then even a faulty extension would fail. On a
            // slow machine, its retries would also hide from the observer when the keys are gone.
            return cues.without_rivals(self.work_on(FIRST_RESOURCE)).await;
        }

        let resource = self.choose_resource(&cues);
        if self.is_targeted_client() || resource != FIRST_RESOURCE {
            return self.work_on(resource).await;
        }

        // Register as a rival for client 0's resource, so that it can wait until that is free.
        cues.as_rival(self.work_on(resource)).await
    }

    fn choose_resource(&mut self, cues: &Cues) -> usize {
        if self.is_targeted_client() {
            return FIRST_RESOURCE;
        }

        let count = self.shared.resources.len();
        let is_reserved = self.has_targeted_client() && cues.is_reserved();
        let must_avoid_first = is_reserved || cues.are_rivals_excluded();
        if must_avoid_first && count > 1 {
            // Choose among the other resources.
            return 1 + self.rng.usize(..count - 1);
        }
        self.rng.usize(..count)
    }

    /// Acquires the lock of a resource, works under it, and releases it.
    async fn work_on(&mut self, resource: usize) -> Result<(), Stopped> {
        let cues = Arc::clone(&self.shared.cues);

        // An acquire is cued if faults have waited for it. They also need to learn its result.
        let is_cued = self.is_targeted_client() && cues.announce_acquire().await;
        let wait = Duration::from_millis(self.shared.plan.shape.wait_ms.into());
        let granted = self.acquire(resource, wait).await;
        if is_cued {
            cues.finish_cued_acquire(matches!(granted, Ok(Some(_))));
        }

        let Some(lease) = granted? else { return Ok(()) };
        if !self.has_had_lock {
            self.has_had_lock = true;
            cues.count_first_grant();
        }
        self.hold(resource, lease, is_cued).await
    }

    /// Lets a lock expire, and releases it while the `next` worker holds it. A client that does not
    /// compare tokens then deletes the keys of `next`, which the judge will find.
    pub(super) async fn release_late(&mut self, next: &mut Self) {
        let ttl = self.ttl();
        // Separates the steps clearly, even on a busy machine.
        let margin = ttl / 10;
        // Long enough to see missing keys, but well within the lease of `next`.
        let observation_time = ttl / 2;

        let Ok(Some(expired_lease)) = self.acquire(FIRST_RESOURCE, ttl).await else { return };
        sleep(ttl + margin).await;

        let next_grant = next.acquire(FIRST_RESOURCE, ttl).await;
        sleep(margin).await;
        drop(self.release(expired_lease).await);

        sleep(observation_time).await;
        if let Ok(Some(lease)) = next_grant {
            drop(next.release(lease).await);
        }
    }

    /// Tries to acquire a free lock until it is granted or `due` has passed.
    pub(super) async fn demand(&mut self, resource: usize, due: Duration) -> Demand {
        let mut demand = Demand {
            client: self.client,
            resource,
            asked: self.now(),
            due,
            granted: None,
            last: String::new(),
        };

        while self.is_usable() && self.now() < due {
            let left = due.saturating_sub(self.now());
            match self.acquire(resource, left.min(self.ttl())).await {
                Ok(Some(lease)) => {
                    demand.granted = Some(lease.granted_at);
                    drop(self.release(lease).await);
                    break;
                }
                Ok(None) => {
                    if let Some(call) = self.output.failed_calls.last() {
                        demand.last.clone_from(&call.failure.text);
                    }
                    sleep(DEMAND_PAUSE).await;
                }
                Err(Stopped) => demand.last = "it has crashed, or hangs".to_owned(),
            }
        }
        demand
    }
}
