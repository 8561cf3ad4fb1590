//! Two fixed sequences of calls, which workers make after the random workload has stopped.
//!
//! The faults are over by then, and the other clients are idle. As always, a worker only records
//! what its client does, and the judge evaluates the record later.
//!
//! The results of releases are dropped here, because `Worker::release` records a failure itself.

use std::time::Duration;

use tokio::time::sleep;

use super::cycle::FIRST_RESOURCE;
use super::{Stopped, Worker};
use crate::live::record::Demand;

/// The delay before `demand_lock` retries a failed acquire.
const DEMAND_RETRY_DELAY: Duration = Duration::from_millis(10);

impl Worker {
    /// Lets a lock expire, and releases it while the `next` worker holds it. A client that does not
    /// compare tokens then deletes the keys of `next`, which the judge will find.
    pub(in crate::live) async fn release_late(&mut self, next: &mut Self) {
        let ttl = self.ttl();
        // A pause that keeps the steps apart, even on a busy machine.
        let margin = ttl / 10;
        // How long `next` keeps its lock after the late release. This is long enough for the
        // harness's polls of the nodes to notice deleted keys, but well within the lease of `next`.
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

    /// Checks that the client has recovered: retries a free lock until it is granted, or until
    /// `deadline`. The returned `Demand` tells the judge that this lock had to be granted.
    pub(in crate::live) async fn demand_lock(
        &mut self,
        resource: usize,
        deadline: Duration,
    ) -> Demand {
        let requested_at = self.now();
        let deadline = deadline + self.shared.plan.restart_pause();
        let mut granted = None;
        let mut last_error = String::new();

        while self.is_usable() && self.now() < deadline {
            let time_left = deadline.saturating_sub(self.now());
            match self.acquire(resource, time_left.min(self.ttl())).await {
                Ok(Some(lease)) => {
                    granted = Some(lease.granted_at);
                    drop(self.release(lease).await);
                    break;
                }
                Ok(None) => {
                    if let Some(call) = self.output.failed_calls.last() {
                        last_error.clone_from(&call.failure.text);
                    }
                    sleep(DEMAND_RETRY_DELAY).await;
                }
                // The client is no longer usable, which ends the loop.
                Err(Stopped) => last_error = String::from("it has crashed, or hangs"),
            }
        }

        Demand {
            client: self.client,
            resource,
            requested_at,
            due: deadline,
            granted,
            last: last_error,
        }
    }
}
