//! One cycle of a worker: it chooses a resource, acquires its lock, and holds it.
//!
//! Usually the resource is random. But two kinds of fault wait until client 0 locks the first
//! resource. The other clients, its *rivals*, avoid that resource meanwhile:
//!
//! - *Cued faults* begin at a certain step of one acquire by client 0, such as the grant. Its
//!   worker announces these steps through `Cues`. The first resource is reserved for client 0 from
//!   the start of the fault phase until that acquire has ended.
//! - An outage of the nodes begins once client 0 holds the lock, so that it can test an extension.
//!   The rivals are excluded for that whole cycle.

use std::sync::Arc;
use std::time::Duration;

use super::{Lease, Stopped, Worker};
use crate::live::plan::First;

/// The resource that client 0 locks when faults wait for it.
pub(super) const FIRST_RESOURCE: usize = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cycle {
    /// Client 0 locks the first resource, and the outage of the nodes begins once it has the lock.
    BeforeOutage,
    /// Client 0 locks the first resource instead of a random one. It does so in every cycle if
    /// `plan_targets_client_0` returns `true`.
    Targeted,
    /// The client has drawn this resource.
    Random(usize),
}

/// The faults that are waiting for this cycle's lock to be granted. In most cycles, both fields are
/// `false`.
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
            // Keep the other clients (the *rivals*) away from the first resource for the whole
            // cycle, for two reasons. First, a correct extension fails during the outage. If a
            // rival locked some nodes, a faulty extension would fail too, and so look correct.
            // Second, a rival's retries would hide when the keys expire, because the harness trusts
            // its polls of a key only between commands on that key.
            Cycle::BeforeOutage => {
                cues.rivals.exclude_during(self.work(cycle)).await?;
                if self.shared.outage_start.is_waiting() {
                    return Ok(());
                }

                // The outage has begun. Lock the first resource once more, instead of drawing one,
                // because the other clients may be stuck waiting for the other resource. Competing
                // with them would split the nodes' votes when the outage ends, so that client 0
                // might get no grant. The run could then not detect a client that grants a lock too
                // late.
                self.work(Cycle::Targeted).await
            }
            // Register as a user of the first resource, so that client 0 can wait until this cycle
            // has ended when it needs the resource to itself.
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

        // Count this client's first grant, because the run's warm-up lasts until each client has
        // had a lock.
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

    /// Ends client 0's reservation of the first resource when its worker stops. The other clients
    /// would otherwise keep avoiding that resource.
    pub(super) fn cancel_reservation(&self) {
        if self.client == 0 && self.plan_targets_client_0() {
            self.shared.cues.end_reservation();
        }
    }

    /// Returns `true` if the first resource is currently reserved for client 0, so that the faults
    /// that wait for its acquire can hit it.
    fn is_reserved_for_cued_faults(&self) -> bool {
        // Ignore the reservation unless the plan targets client 0. `Cues` reserves the first
        // resource in every run, but in other runs no client would ever end the reservation.
        self.plan_targets_client_0() && self.shared.cues.is_reserved()
    }

    /// Returns `true` if the plan makes client 0 lock only the first resource (`First::Slow` or
    /// `First::Careless`), so that faults can wait for its acquire and hit it.
    fn plan_targets_client_0(&self) -> bool {
        self.shared.plan.work.first != First::Alike
    }
}
