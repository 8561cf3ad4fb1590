//! Faults that kill or pause the processes of lock clients.
//!
//! Each process belongs to a worker of the workload, so these faults send that worker an `Order`.
//! They return evidence of an effect only if the client held a lock at that moment.

use tokio::sync::oneshot;

use super::{Evidence, Injection};
use crate::live::workload::Order;

impl Injection<'_> {
    /// Only waits, because the clients got their false wall clocks when they started.
    pub(super) async fn keep_wall_clocks(&self) -> Evidence {
        self.sustain().await;
        self.clients.iter().map(|client| format!("c{client} had a false wall clock")).collect()
    }

    /// Kills the clients. They are not restarted, so the fault ends at once.
    pub(super) async fn kill_clients(&self) -> Evidence {
        let mut evidence = Evidence::new();
        for &client in &self.clients {
            let held_lock = self.send_order(client, Order::Kill).await;
            if held_lock {
                evidence.push(format!("c{client} was killed while it held a lock"));
            }
        }
        evidence
    }

    /// Suspends the clients for the fault's duration.
    pub(super) async fn pause_clients(&self) -> Evidence {
        let mut evidence = Evidence::new();
        for &client in &self.clients {
            let held_lock = self.send_order(client, Order::Pause).await;
            if held_lock {
                evidence.push(format!("c{client} was paused while it held a lock"));
            }
        }

        self.sustain().await;

        for &client in &self.clients {
            self.send_order(client, Order::Resume).await;
        }
        evidence
    }

    /// Sends an order to a client's worker, and returns the reply.
    ///
    /// The reply to `Kill` and `Pause` is whether the client held a lock. If no worker runs, the
    /// result is the default, `false`.
    async fn send_order<T: Default>(
        &self,
        client: usize,
        make_order: fn(oneshot::Sender<T>) -> Order,
    ) -> T {
        let Some(worker) = self.context.orders.get(client) else { return T::default() };

        let (reply_sender, reply) = oneshot::channel();
        if worker.send(make_order(reply_sender)).await.is_err() {
            return T::default();
        }
        reply.await.unwrap_or_default()
    }
}
