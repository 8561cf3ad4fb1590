//! Takes the workers, each of which drives one client, through the phases of a run.
//!
//! ```text
//! | warm-up | before_ms | faults, for at least during_ms | after_ms | recovery |
//! |<------------- the workers contend for locks ------------------->|
//! ```
//!
//! The warm-up lasts until each client has had a lock. The three times come from the plan.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::workers::RunningWorkers;
use super::{Stage, millis};
use crate::history::{Process, What};
use crate::live::cues::SIGNAL_TIMEOUT;
use crate::live::inject::{self, FaultContext};
use crate::live::record::{Demand, FaultRecord};
use crate::live::run::RunError;
use crate::live::workload::{Shared, Worker};

/// How long clients may take to get their first lock. They must connect, and a restart guard makes
/// them wait for a ttl.
const MAX_WARM_UP: Duration = Duration::from_secs(10);

/// The workers after their run, and what was done to them.
pub(super) struct FinishedWorkload {
    pub(super) workers: Vec<Worker>,
    /// Why the warm-up failed, in which case no faults were injected. `None` if it succeeded.
    pub(super) warm_up_error: Option<String>,
    pub(super) fault_phase: FaultPhase,
    /// The acquires of the recovery phase, each of which had to succeed.
    pub(super) demands: Vec<Demand>,
}

/// The faults as they were injected, and the time from the start of their phase until the healing.
pub(super) struct FaultPhase {
    pub(super) faults: Vec<FaultRecord>,
    pub(super) during: Range<Duration>,
}

impl Stage<'_> {
    /// Runs the warm-up, the faults and the recovery. `keys` has the Redis key of each resource.
    pub(super) async fn run_phases(
        &self,
        running: RunningWorkers,
        keys: &[String],
    ) -> Result<FinishedWorkload, RunError> {
        if let Err(error) = running.warm_up(self.scale.of(MAX_WARM_UP)).await {
            return self.finish_without_faults(running, error).await;
        }

        let context = self.fault_context(&running, keys);
        sleep(millis(self.plan.work.before_ms)).await;
        let fault_phase = self.run_fault_phase(&running.shared, &context).await?;
        sleep(millis(self.plan.work.after_ms)).await;

        let mut workers = running.stop().await?;
        let demands = self.check_recovery(&mut workers, keys.len()).await;
        self.release_late_if_calm(&mut workers).await;

        Ok(FinishedWorkload { workers, warm_up_error: None, fault_phase, demands })
    }

    /// Ends a run whose warm-up has failed. Faults would prove nothing, so their phase is empty.
    async fn finish_without_faults(
        &self,
        running: RunningWorkers,
        warm_up_error: String,
    ) -> Result<FinishedWorkload, RunError> {
        sleep(millis(self.plan.work.before_ms)).await;
        let began = self.begin_fault_phase(&running.shared);
        let healed = self.end_fault_phase().await?;
        sleep(millis(self.plan.work.after_ms)).await;

        Ok(FinishedWorkload {
            workers: running.stop().await?,
            warm_up_error: Some(warm_up_error),
            fault_phase: FaultPhase { faults: Vec::new(), during: began..healed },
            demands: Vec::new(),
        })
    }

    /// Gives the faults access to the nodes, the network and the workers.
    fn fault_context(&self, running: &RunningWorkers, keys: &[String]) -> Arc<FaultContext> {
        Arc::new(FaultContext {
            faults: self.plan.faults.clone(),
            nodes: self.nodes.clone(),
            nodes_in_use: self.plan.shape.nodes.into(),
            network: Arc::clone(&self.network),
            keys: keys.to_vec(),
            // The keys are known and in the default database, so no filter has to find them.
            database: 0,
            filter: None,
            cues: Arc::clone(&running.shared.cues),
            clients: running.tasks.len(),
            orders: running.orders.clone(),
            recorder: Arc::clone(&self.recorder),
            // A run waits for the end of all faults, and needs no notice of their effects.
            effect_sender: None,
        })
    }

    /// Injects and heals the faults.
    async fn run_fault_phase(
        &self,
        shared: &Shared,
        context: &Arc<FaultContext>,
    ) -> Result<FaultPhase, RunError> {
        // Begin an outage of the nodes while a lock is held, so that it tests an extension too.
        if self.scenario.is_outage && shared.can_extend {
            shared.outage_start.wait_for_holder(self.scale.of(SIGNAL_TIMEOUT)).await;
        }

        let began = self.begin_fault_phase(shared);
        let min_duration = sleep(millis(self.plan.work.during_ms));
        let (faults, ()) = tokio::join!(inject::inject_all(context), min_duration);
        let healed = self.end_fault_phase().await?;

        Ok(FaultPhase { faults, during: began..healed })
    }

    /// Tells the workers that the faults begin, and returns the time.
    fn begin_fault_phase(&self, shared: &Shared) -> Duration {
        let began = self.recorder.now();
        shared.cues.begin_fault_phase();
        // To test validity, workers keep the locks that they get in this window until they expire.
        if let Some(window) = self.long_hold_window(began) {
            shared.long_holds.request(window);
        }
        began
    }

    /// Heals the network, and returns the time.
    async fn end_fault_phase(&self) -> Result<Duration, RunError> {
        let network = Arc::clone(&self.network);
        spawn_blocking(move || network.heal()).await.unwrap_or(Ok(()))?;

        let healed = self.recorder.now();
        self.recorder.note(healed, Process::Harness, What::Healed);
        Ok(healed)
    }

    /// Checks recovery after the faults: each client in turn must acquire each free lock.
    async fn check_recovery(&self, workers: &mut [Worker], resources: usize) -> Vec<Demand> {
        let time_limit = self.scale.max_progress(&self.plan);
        let mut demands = Vec::new();

        for resource in 0..resources {
            for worker in workers.iter_mut().filter(|worker| worker.is_usable()) {
                let demand = worker.demand_lock(resource, self.recorder.now() + time_limit).await;
                let has_failed = demand.granted.is_none();
                demands.push(demand);

                // One failure decides the run, and each takes seconds.
                if has_failed {
                    return demands;
                }
            }
        }
        demands
    }
}
