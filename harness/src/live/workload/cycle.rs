//! One cycle of a worker: it chooses a resource, acquires its lock, and holds it.
//!
//! Usually the resource is random. But two kinds of fault wait until client 0 locks the first
//! resource. Its rivals avoid that resource meanwhile:
//!
//! - *Cued faults* hit a certain step, such as the grant, which client 0 announces through `Cues`.
//!   The resource is reserved from the start of the fault phase until that acquire has ended.
//! - An outage tests an extension by client 0. The rivals are excluded for that whole cycle.

use std::sync::Arc;
use std::time::Duration;

use super::{Lease, Stopped, Worker};
use crate::live::plan::First;

/// The resource that client 0 locks when faults wait for it.
pub(super) const FIRST_RESOURCE: usize = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cycle {
    /// Client 0 takes the first resource, and the outage begins once it has the lock.
    BeforeOutage,
    /// Client 0 takes the first resource, as it always does if the plan targets it.
    Targeted,
    /// The client has drawn this resource.
    Random(usize),
}

/// Which faults were waiting for a grant. For most grants, none were.
#[derive(Clone, Copy)]
pub(super) struct Awaited {
    pub(super) by_cued_faults: bool,
    pub(super) by_outage: bool,
}

impl Worker {
    pub(super) async fn run_cycle(&mut self) -> Result<(), Stopped> {
        let cues = Arc::clone(&self.shared.cues);
        let cycle = self.choose_cycle();
        match cycle {
            // Keep the rivals away for the whole cycle. If a rival locked some nodes, even a faulty
            // extension would fail, and so look correct. A rival's retries would also hide when the
            // keys expire, since the harness trusts its polls of a key only between commands.
            Cycle::BeforeOutage => {
                cues.rivals.exclude_during(self.work(cycle)).await?;
                if self.shared.outage_start.is_waiting() {
                    return Ok(());
                }

                // Lock the first resource once more, instead of drawing one. The rivals may be
                // stuck on the other resource. Joining them would split the votes at the end of the
                // outage, and hide a grant that comes too late.
                self.work(Cycle::Targeted).await
            }
            // Register as a rival, so that client 0 can wait until this client has left.
            Cycle::Random(FIRST_RESOURCE) => cues.rivals.join_during(self.work(cycle)).await,
            Cycle::Targeted | Cycle::Random(_) => self.work(cycle).await,
        }
    }

    fn choose_cycle(&mut self) -> Cycle {
        if self.client == 0 && self.shared.outage_start.is_waiting() {
            Cycle::BeforeOutage
        } else if self.client == 0 && self.plan_targets_client_0() {
            Cycle::Targeted
        } else {
            Cycle::Random(self.draw_resource())
        }
    }

    /// Draws a resource, but leaves the first resource to client 0 while a fault needs it.
    fn draw_resource(&mut self) -> usize {
        let count = self.shared.resources.len();
        let must_avoid_first =
            self.is_reserved_for_cued_faults() || self.shared.cues.rivals.are_excluded();
        if must_avoid_first && count > 1 {
            1 + self.rng.usize(..count - 1)
        } else {
            self.rng.usize(..count)
        }
    }

    /// Acquires the lock of the cycle's resource, works under it, and releases it.
    async fn work(&mut self, cycle: Cycle) -> Result<(), Stopped> {
        let resource = match cycle {
            Cycle::BeforeOutage | Cycle::Targeted => FIRST_RESOURCE,
            Cycle::Random(resource) => resource,
        };
        let awaited = Awaited {
            by_cued_faults: self.client == 0 && self.is_reserved_for_cued_faults(),
            by_outage: cycle == Cycle::BeforeOutage,
        };

        let wait = Duration::from_millis(self.shared.plan.shape.wait_ms.into());
        let granted = if awaited.by_cued_faults {
            self.acquire_with_cues(resource, wait).await?
        } else {
            self.acquire(resource, wait).await?
        };
        let Some(lease) = granted else { return Ok(()) };

        // The warm-up lasts until each client has had a lock.
        if !self.has_had_lock {
            self.has_had_lock = true;
            self.shared.lifecycle.count_first_grant();
        }
        self.hold(resource, lease, awaited).await
    }

    /// Acquires, and announces the start and the result to the faults that wait for them.
    async fn acquire_with_cues(
        &mut self,
        resource: usize,
        wait: Duration,
    ) -> Result<Option<Lease>, Stopped> {
        self.shared.cues.announce_acquire().await;
        let granted = self.acquire(resource, wait).await;
        match granted {
            Ok(Some(_)) => self.shared.cues.announce_grant(),
            Ok(None) | Err(Stopped) => self.shared.cues.announce_failure(),
        }
        granted
    }

    /// Frees the first resource when client 0 stops, or the others would keep avoiding it.
    pub(super) fn cancel_reservation(&self) {
        if self.client == 0 && self.plan_targets_client_0() {
            self.shared.cues.end_reservation();
        }
    }

    /// Returns `true` if the first resource is reserved right now.
    fn is_reserved_for_cued_faults(&self) -> bool {
        // Check the plan too: `Cues` reserves the first resource in every run, even if no client
        // will use it and end the reservation.
        self.plan_targets_client_0() && self.shared.cues.is_reserved()
    }

    /// Returns `true` if the plan gives client 0 a special behavior, so that cued faults can hit
    /// it.
    fn plan_targets_client_0(&self) -> bool {
        self.shared.plan.work.first != First::Alike
    }
}
