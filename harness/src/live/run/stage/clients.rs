//! Starts the client processes of a run, each with its own proxies in front of the nodes.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Stage;
use crate::live::adapter::{Adapter, CLIENT_RATE_VARIABLE, Hello, Init, Options};
use crate::live::proxy::Connections;
use crate::live::run::{RunError, skew};
use crate::live::scenario::Focus;

/// How long `spawn_clients_partitioned` waits for the clients before it heals the partition.
const MAX_PARTITION: Duration = Duration::from_secs(3);

impl Stage<'_> {
    /// Starts the clients as the scenario requires. Also returns their description of themselves.
    pub(super) async fn start_clients(&self) -> Result<(Vec<Adapter>, Hello), RunError> {
        let clients = usize::from(self.plan.shape.clients);
        match self.scenario.focus {
            Focus::Start => self.spawn_clients_partitioned(clients).await,
            Focus::Faults | Focus::Commands | Focus::Validity | Focus::Mixture => {
                self.spawn_clients(clients).await
            }
        }
    }

    /// Starts all clients at the same time.
    async fn spawn_clients(&self, clients: usize) -> Result<(Vec<Adapter>, Hello), RunError> {
        let options = Options {
            max_ttl: self.plan.ttl(),
            // A client that has no restart guard ignores this option.
            restart_guard: true,
            node_timeout: Some(Duration::from_millis(self.plan.shape.node_timeout_ms.into())),
        };
        let max_start = self.max_start();

        let mut starting = Vec::new();
        for client in 0..clients {
            let mut command = self.setup.adapter.clone();
            let drift_ppm = self.plan.client_rate(client);
            if drift_ppm != 0 {
                // Ask the client to let its clock drift. For clients that cannot, the harness
                // imitates the drift in the leases that it records. libfaketime is no alternative:
                // under it, timed futex waits, such as those of Rust's `std`, never end.
                command.environment.insert(CLIENT_RATE_VARIABLE.to_owned(), drift_ppm.to_string());
            }
            let skew_us = self.plan.client_skew_us(client);
            if skew_us != 0 {
                skew::shift_clock(&mut command, skew_us);
            }

            let init =
                Init { nodes: self.network.urls(client), client: format!("c{client}"), options };
            let start = async move { Adapter::start(&command, &init, max_start).await };
            starting.push(tokio::spawn(start));
        }

        let mut adapters = Vec::new();
        // All clients are the same program, so one description is enough.
        let mut first_hello = None;
        for task in starting {
            let started = task.await.map_err(|error| RunError::Plan(error.to_string()))?;
            let (adapter, hello) = started?;
            adapters.push(adapter);
            first_hello.get_or_insert(hello);
        }

        let hello = first_hello.ok_or_else(|| RunError::Plan("there are no clients".to_owned()))?;
        Ok((adapters, hello))
    }

    /// Starts the clients while each can reach only a different minority of the nodes. A client is
    /// allowed to wait for the other nodes, or to refuse to start without them.
    async fn spawn_clients_partitioned(
        &self,
        clients: usize,
    ) -> Result<(Vec<Adapter>, Hello), RunError> {
        self.confine_to_minorities(clients)?;

        let mut starting = pin!(self.spawn_clients(clients));
        let during_partition = timeout(MAX_PARTITION, &mut starting).await;
        // Keep the partition for a while: some clients connect only after their reply to `init`.
        sleep(self.plan.ttl()).await;
        self.network.heal()?;

        let first_attempt = match during_partition {
            Ok(result) => result,
            // A client is waiting for the other nodes.
            Err(_) => starting.await,
        };
        match first_attempt {
            Ok(started) => Ok(started),
            // A client has refused to start without them.
            Err(_) => self.spawn_clients(clients).await,
        }
    }

    /// Makes the proxies of each client refuse connections to all but a minority of the nodes.
    fn confine_to_minorities(&self, clients: usize) -> Result<(), RunError> {
        let nodes = usize::from(self.plan.shape.nodes);
        let minority = (nodes - 1) / 2;
        for client in 0..clients {
            // With five nodes, client 0 reaches nodes 0 and 1, client 1 nodes 2 and 3, and so on.
            let first_reachable = client * minority;
            for offset in minority..nodes {
                let node = (first_reachable + offset) % nodes;
                self.network.link(client, node).connections(Connections::Refuse)?;
            }
        }
        Ok(())
    }
}
