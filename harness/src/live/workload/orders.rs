//! The part of a worker that waits between two calls, and meanwhile pauses or kills its client.
//!
//! The worker owns the client's process, so a fault sends the worker an `Order`. The reply says
//! whether the client held a lock, which shows that the fault had its intended effect.

use std::time::Instant;

use tokio::sync::oneshot;
use tokio::time::sleep_until;

use super::{Lease, Order, Stopped, Worker};
use crate::history::What;

/// The reason why `idle_until` returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wakeup {
    /// The deadline has passed.
    Elapsed,
    /// The client was paused while it held a lock, and has resumed.
    Paused,
    /// The client reported the loss of its lock.
    Lost,
}

impl Worker {
    /// Sleeps, and handles orders from faults meanwhile. A pause or a loss wakes a holder early.
    pub(super) async fn idle_until(
        &mut self,
        until: Instant,
        mut lease: Option<&mut Lease>,
    ) -> Result<Wakeup, Stopped> {
        let holds_lock = lease.is_some();
        loop {
            tokio::select! {
                // Handle orders and losses first, even if the deadline has already passed.
                biased;
                order = self.orders.recv() => match order {
                    Some(Order::Pause(reply)) => {
                        self.pause_client(reply, holds_lock).await?;
                        if holds_lock {
                            return Ok(Wakeup::Paused);
                        }
                    }
                    Some(Order::Kill(reply)) => return Err(self.kill_client(reply, holds_lock)),
                    // The client is already running, so just reply. This happens if two pauses
                    // overlap: the first to end has resumed the client.
                    Some(Order::Resume(reply)) => drop(reply.send(())),
                    // The run has ended.
                    None => return Err(Stopped),
                },
                // `lost` returns `None` if the client has closed its stdout. Ignore that here,
                // because the next operation reports it.
                Some(loss) = self.adapter.lost(), if holds_lock => {
                    // Ignore a late report about an earlier lock.
                    if let Some(held) = lease.as_mut().filter(|held| held.handle == loss.handle) {
                        self.note_loss(loss.read, held);
                        return Ok(Wakeup::Lost);
                    }
                }
                () = sleep_until(until.into()) => return Ok(Wakeup::Elapsed),
            }
        }
    }

    /// Pauses the client's process, and waits for the order to resume or kill it.
    async fn pause_client(
        &mut self,
        reply: oneshot::Sender<bool>,
        holds_lock: bool,
    ) -> Result<(), Stopped> {
        let paused = self.adapter.pause();
        let _ = reply.send(holds_lock && paused.is_ok());

        loop {
            match self.orders.recv().await {
                Some(Order::Resume(reply)) => {
                    // If the process has died meanwhile, the next operation reports that.
                    let _ = self.adapter.resume();
                    let _ = reply.send(());
                    return Ok(());
                }
                Some(Order::Kill(reply)) => return Err(self.kill_client(reply, holds_lock)),
                // A second fault wants to pause the client. It is already paused, so just reply.
                Some(Order::Pause(reply)) => drop(reply.send(holds_lock)),
                None => return Err(Stopped),
            }
        }
    }

    /// Kills the client's process, and reports to the fault whether the client held a lock.
    fn kill_client(&mut self, reply: oneshot::Sender<bool>, holds_lock: bool) -> Stopped {
        // Record the crash before killing the process. The event tells the judge that the client no
        // longer relies on any lock.
        self.is_killed = true;
        self.note(self.now(), What::Crashed);
        self.adapter.kill();
        let _ = reply.send(holds_lock);
        Stopped
    }
}
