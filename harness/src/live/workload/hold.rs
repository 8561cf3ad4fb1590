//! The part of a worker that runs between a grant and the release.
//!
//! The worker imitates an application that updates a resource under the lock: it reads a value,
//! waits, and writes. If another client has written in between, the resource detects a lost update.
//! A `HoldPlan` says how long the worker waits, and whether it extends the lock meanwhile.

use std::sync::PoisonError;

use super::hold_plan::{HoldKind, HoldPlan};
use super::orders::Wakeup;
use super::turn::Awaited;
use super::{Lease, Stopped, Worker};
use crate::history::{Process, What};
use crate::judge::Access;
use crate::live::record::history_index;

impl Worker {
    /// Works under the lock: reads the resource, waits, writes it, and releases the lock.
    pub(super) async fn hold(
        &mut self,
        resource: usize,
        mut lease: Lease,
        awaited: Awaited,
    ) -> Result<(), Stopped> {
        let value = self.read(resource, lease.fence);
        let plan = self.plan_hold(&lease, awaited);
        let wakeup = self.wait_and_extend(&mut lease, &plan).await?;

        // Imitate a careful program, which checks its lease before it writes. A pause counts as
        // falling between the check and the write, so a paused client writes regardless.
        let is_valid = !lease.is_lost && self.now() < lease.valid_until;
        if let Some(value) = value
            && (wakeup == Wakeup::Paused || is_valid)
        {
            self.write(resource, lease.fence, value);
        }
        self.release(lease).await
    }

    /// Keeps the lock as planned, unless the client is paused or reports a loss first.
    async fn wait_and_extend(
        &mut self,
        lease: &mut Lease,
        plan: &HoldPlan,
    ) -> Result<Wakeup, Stopped> {
        let start = self.shared.recorder.instant(lease.granted_at);
        let mut end = start + plan.length;

        if let Some(extend_after) = plan.extend_after {
            let extend_at = start + extend_after;
            let wakeup = self.idle_until(extend_at, Some(lease)).await?;
            if wakeup != Wakeup::Elapsed {
                return Ok(wakeup);
            }

            let is_extended = self.extend(lease).await?;
            if is_extended && plan.kind.outlasts_lease() {
                // The expiry has moved, and the end moves with it.
                end = end.max(start + self.length_past_expiry(lease));
            } else if !is_extended && plan.kind == HoldKind::UntilExpiry {
                // Stop here. The client may go on trying, so the expiry to wait for is unknown.
                end = extend_at;
            }
        }

        self.idle_until(end, Some(lease)).await
    }

    /// Reads the resource. Returns `None` if it rejects the fence.
    fn read(&self, resource: usize, fence: Option<u64>) -> Option<u64> {
        let mutex = &self.shared.resources[resource].state;
        let value = mutex.lock().unwrap_or_else(PoisonError::into_inner).read(fence);

        // Events use 0 for a missing fence or value.
        let what = What::Read {
            client: history_index(self.client),
            fence: fence.unwrap_or(0),
            accepted: value.is_some(),
            value: value.unwrap_or(0),
        };
        self.shared.recorder.note(self.now(), Process::Resource(history_index(resource)), what);
        value
    }

    /// Writes to the resource, based on `value_read`, and records the result.
    fn write(&self, resource: usize, fence: Option<u64>, value_read: u64) {
        let mutex = &self.shared.resources[resource].state;
        let mut state = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        let access = state.write(fence, value_read);

        let what = What::Written {
            client: history_index(self.client),
            fence: fence.unwrap_or(0),
            accepted: access != Access::Rejected,
            value: state.value(),
            lost_update: access == Access::LostUpdate,
        };
        self.shared.recorder.note(self.now(), Process::Resource(history_index(resource)), what);
    }
}
