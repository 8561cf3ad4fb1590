//! Starts and stops the workers of a run on real servers.
//!
//! A `Worker` is a task that makes one client (`Adapter`) acquire and release locks in a loop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Stage;
use crate::live::adapter::{Adapter, Hello};
use crate::live::run::{POLL_INTERVAL, RunError};
use crate::live::workload::{Order, Shared, Worker};

/// The capacity of a worker's channel for orders from faults.
const MAX_ORDERS: usize = 4;

/// The workers while they run, one for each client.
pub(super) struct RunningWorkers {
    pub(super) shared: Arc<Shared>,
    /// The channels through which faults pause or kill each client. Closing one aborts its worker.
    pub(super) orders: Vec<mpsc::Sender<Order>>,
    pub(super) tasks: Vec<JoinHandle<Worker>>,
}

impl Stage<'_> {
    pub(super) fn start_workers(&self, adapters: Vec<Adapter>, hello: &Hello) -> RunningWorkers {
        let resources = self.resource_names();
        let shared =
            Arc::new(Shared::new(&self.plan, self.scale, &self.recorder, hello, resources));

        let mut orders = Vec::new();
        let mut tasks = Vec::new();
        for (client, adapter) in adapters.into_iter().enumerate() {
            let (sender, receiver) = mpsc::channel(MAX_ORDERS);
            let worker = Worker::new(client, adapter, Arc::clone(&shared), receiver);
            orders.push(sender);
            tasks.push(tokio::spawn(worker.run()));
        }
        RunningWorkers { shared, orders, tasks }
    }
}

impl RunningWorkers {
    /// Waits until each client has had a lock. The error is a message for the user.
    pub(super) async fn warm_up(&self, max_wait: Duration) -> Result<(), String> {
        let clients = self.tasks.len();
        let deadline = Instant::now() + max_wait;

        loop {
            let ready = self.shared.lifecycle.warmed_up_clients();
            if ready >= clients {
                return Ok(());
            }

            let have_all_stopped = self.tasks.iter().all(JoinHandle::is_finished);
            if have_all_stopped || Instant::now() >= deadline {
                return Err(format!(
                    "only {ready} of {clients} clients were granted a lock on healthy nodes"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets each worker finish its current lock. The clients' processes keep running.
    pub(super) async fn stop(self) -> Result<Vec<Worker>, RunError> {
        self.shared.lifecycle.stop();

        let mut workers = Vec::new();
        for task in self.tasks {
            workers.push(task.await.map_err(|error| RunError::Plan(error.to_string()))?);
        }
        Ok(workers)
    }
}
