//! One client of the stress test, which takes locks and uses them in random ways.
//!
//! In each *cycle*, the worker acquires a lock, reads the resource that it protects, holds the lock
//! for a while, writes, and releases. It reports each step to the judge, which all workers share.
//!
//! The judge also simulates the resources. Each is a counter that rejects an access if it has seen
//! a larger fence. `resource` is always an index.

use std::ops::{Range, RangeTo};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use redlatch::{Error, Guard, Options, Redlatch};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{HANG_TIMEOUT, Shared};
use crate::live::stress::StressBug;

/// The timeout for one node's reply.
const NODE_TIMEOUT: Duration = Duration::from_millis(300);
/// How much the planted memory bug leaks per acquire: the size of one lock's state.
const STATE_BYTES: usize = 512;

/// The random start delay, which staggers the clients.
const START_DELAY_MS: RangeTo<u64> = ..3_000;
/// The time between two cycles.
const REST_MS: Range<u64> = 100..900;
/// How long an acquire waits for its lock.
const WAIT_MS: RangeTo<u64> = ..1_500;
const CANCEL_AFTER_MS: RangeTo<u64> = ..30;
const WORK_MS: Range<u64> = 2..60;
/// The delay before a worker writes although it has lost its lock. It gives the next holder time to
/// access the resource first.
const LATE_WRITE_DELAY_MS: RangeTo<u64> = ..40;

/// The share of cycles after which a new client replaces the old one.
const REPLACE_PERMILLE: u16 = 4;
/// The share of locks that are renewed in the background.
const RENEW_PERCENT: u8 = 5;
/// The share of acquires that are cancelled if they take longer than `CANCEL_AFTER_MS`.
const CANCEL_PERCENT: u8 = 5;
/// The share of guards that are dropped, and so released in the background.
const DROP_PERCENT: u8 = 10;

/// The limit of background renewal, in ttls. It is well above the longest hold.
const MAX_RENEWAL_TTLS: u32 = 3;
/// A worker's seed is the run's seed times this number, plus the client's number. The
/// multiplication spreads the seeds of consecutive runs apart.
const SEED_MULTIPLIER: u64 = 31;

/// The task that drives one client.
pub(super) struct Worker {
    client: usize,
    shared: Arc<Shared>,
    is_stopped: watch::Receiver<bool>,
    rng: Rng,
}

impl Worker {
    pub(super) fn new(
        client: usize,
        shared: &Arc<Shared>,
        is_stopped: &watch::Receiver<bool>,
    ) -> Self {
        let seed = shared.init.seed.wrapping_mul(SEED_MULTIPLIER).wrapping_add(client as u64);
        let rng = Rng::with_seed(seed);
        Self { client, shared: Arc::clone(shared), is_stopped: is_stopped.clone(), rng }
    }

    /// Runs one cycle after another, with a pause before each, until the test stops.
    pub(super) async fn run(mut self) {
        if self.shared.is_planted(StressBug::Task) {
            tokio::spawn(std::future::pending::<()>());
        }
        let Some(mut redlatch) = self.shared.connect(self.client) else { return };
        if self.shared.is_planted(StressBug::Client) && self.client == 0 {
            std::mem::forget(redlatch.clone());
        }

        let mut rest = Duration::from_millis(self.rng.u64(START_DELAY_MS));
        while !self.is_stopped_within(rest).await {
            self.run_cycle(&redlatch).await;

            if self.rng.u16(..1_000) < REPLACE_PERMILLE {
                self.shared.counts().replaced += 1;
                // Test both ways to end a client: a shutdown, and a drop that cleans up in the
                // background.
                if self.rng.bool() {
                    redlatch.shutdown().await;
                }
                let Some(another) = self.shared.connect(self.client) else { return };
                redlatch = another;
            }
            rest = Duration::from_millis(self.rng.u64(REST_MS));
        }
        redlatch.shutdown().await;
    }

    /// Waits for `duration`, or until the test stops. Returns whether it has stopped.
    async fn is_stopped_within(&mut self, duration: Duration) -> bool {
        timeout(duration, self.is_stopped.wait_for(|stopped| *stopped)).await.is_ok()
    }

    /// Acquires one lock, works under it, and releases it, in one of many ways.
    async fn run_cycle(&mut self, redlatch: &Redlatch) {
        let shared = Arc::clone(&self.shared);
        let resource = self.rng.usize(..shared.init.resources.len());
        let (options, is_renewed) = self.draw_options();

        let Some(guard) = self.acquire(redlatch, resource, &options).await else { return };
        shared.counts().grants += 1;
        let fence = guard.fence();
        shared.judge.begin_hold(resource, self.client, &guard);

        // `None` if the resource rejects the fence. The worker then has nothing to update.
        let value_read = shared.judge.read(resource, self.client, fence);
        let after_hold = self.hold(redlatch, guard, resource, &options, is_renewed).await;
        if let Some(value_read) = value_read
            && after_hold.should_write
        {
            self.write(resource, fence, value_read);
        }

        // End the hold in the judge before releasing. Another client may get the lock before the
        // release returns, and the judge would then see two holders.
        shared.judge.end_hold(resource, self.client);
        if let Some(guard) = after_hold.guard
            && !self.chance(DROP_PERCENT)
        {
            self.detect_hang("release", resource, guard.release()).await;
        }
    }

    /// Draws the options for an acquire. Also returns whether they enable background renewal.
    fn draw_options(&mut self) -> (Options, bool) {
        let ttl = self.shared.ttl();
        let wait = Duration::from_millis(self.rng.u64(WAIT_MS));
        let mut options = Options::new(ttl).node_timeout(NODE_TIMEOUT).wait(wait);

        let is_renewed = self.chance(RENEW_PERCENT);
        if is_renewed {
            options = options.renew_up_to(ttl * MAX_RENEWAL_TTLS);
        }
        (options, is_renewed)
    }

    /// Writes to the resource, and counts the write as accepted or as rejected for its fencing
    /// token.
    fn write(&self, resource: usize, fence: Option<u64>, value_read: u64) {
        let is_accepted = self.shared.judge.write(resource, self.client, fence, value_read);
        if is_accepted {
            self.shared.counts().writes += 1;
        } else {
            self.shared.counts().rejected_writes += 1;
        }
    }

    /// Tries to acquire a lock. On failure, counts the reason and returns `None`.
    async fn acquire(
        &mut self,
        redlatch: &Redlatch,
        resource: usize,
        options: &Options,
    ) -> Option<Guard> {
        let shared = Arc::clone(&self.shared);
        shared.counts().acquires += 1;
        if shared.is_planted(StressBug::Memory) {
            std::mem::forget(std::hint::black_box(vec![1_u8; STATE_BYTES]));
        }

        shared.judge.begin_acquire(resource, self.client);
        let acquire = redlatch.acquire(&*shared.init.resources[resource], options.clone());
        let result = self.finish_or_cancel(resource, acquire).await;
        if let Some(Ok(guard)) = result {
            return Some(guard);
        }

        shared.judge.fail_acquire(resource, self.client);
        match result {
            Some(Err(Error::Contended { .. })) => shared.counts().contended += 1,
            Some(_) => shared.counts().unavailable += 1,
            // The acquire was cancelled or has hung, and `finish_or_cancel` has recorded that.
            None => {}
        }
        None
    }

    /// Waits for an acquire. In `CANCEL_PERCENT` of the calls, cancels it if it has not finished
    /// after a short random time. Returns `None` if it was cancelled or has hung.
    async fn finish_or_cancel<T>(
        &mut self,
        resource: usize,
        acquire: impl IntoFuture<Output = T>,
    ) -> Option<T> {
        if !self.chance(CANCEL_PERCENT) {
            return self.detect_hang("acquire", resource, acquire).await;
        }

        let cancel_after = Duration::from_millis(self.rng.u64(CANCEL_AFTER_MS));
        let result = timeout(cancel_after, acquire).await.ok();
        if result.is_none() {
            self.shared.counts().dropped += 1;
        }
        result
    }

    /// Uses the lock in a random way, and decides whether the worker then writes.
    async fn hold(
        &mut self,
        redlatch: &Redlatch,
        guard: Guard,
        resource: usize,
        options: &Options,
        is_renewed: bool,
    ) -> AfterHold {
        let shared = Arc::clone(&self.shared);
        let ttl = shared.ttl();
        let work = Duration::from_millis(self.rng.u64(WORK_MS));

        let is_lost = match Usage::draw(&mut self.rng, is_renewed) {
            Usage::Renewed => is_lost_within(&guard, ttl + work).await,
            Usage::Plain => is_lost_within(&guard, work).await,
            Usage::Extend => {
                let is_lost = is_lost_within(&guard, work).await;
                let extension = self.detect_hang("extension", resource, guard.extend()).await;
                if let Some(Ok(())) = extension {
                    shared.counts().extensions += 1;
                }
                is_lost
            }
            Usage::Overrun => {
                let loss = self.detect_hang("wait for the loss", resource, guard.lost()).await;
                let has_hung = loss.is_none();
                if has_hung {
                    return AfterHold::ABANDONED;
                }
                return self.prepare_late_write(guard).await;
            }
            Usage::HandOver => return self.hand_over(redlatch, guard, resource, options),
        };

        if is_lost {
            return self.prepare_late_write(guard).await;
        }
        // Like a careful application, check the lock once more before writing.
        AfterHold { should_write: guard.is_valid(), guard: Some(guard) }
    }

    /// Exports the lock and adopts it again, as if it moved to another process.
    fn hand_over(
        &self,
        redlatch: &Redlatch,
        guard: Guard,
        resource: usize,
        options: &Options,
    ) -> AfterHold {
        // End the hold in the judge now, because the judge watches the old guard, and `into_parts`
        // consumes that guard. Don't call `begin_hold` for the adopted guard: adopting is not a new
        // grant.
        self.shared.judge.end_hold(resource, self.client);
        let Ok(parts) = guard.into_parts() else { return AfterHold::ABANDONED };
        let Ok(guard) = redlatch.adopt(&parts, options) else { return AfterHold::ABANDONED };

        self.shared.counts().handovers += 1;
        AfterHold { should_write: guard.is_valid(), guard: Some(guard) }
    }

    /// Records a lost lock. The worker then writes anyway, to test fencing.
    async fn prepare_late_write(&mut self, guard: Guard) -> AfterHold {
        self.shared.counts().losses += 1;
        if guard.is_valid() {
            let story =
                format!("c{} was notified of a loss, but its lock is still valid", self.client);
            self.shared.judge.add_finding("api", story);
        }

        sleep(Duration::from_millis(self.rng.u64(LATE_WRITE_DELAY_MS))).await;
        AfterHold { guard: Some(guard), should_write: true }
    }

    /// Returns `true` in `percent` of 100 calls.
    fn chance(&mut self, percent: u8) -> bool {
        self.rng.u8(..100) < percent
    }

    /// Waits for an operation. If it hangs, reports that to the judge and returns `None`.
    async fn detect_hang<T>(
        &self,
        name: &str,
        resource: usize,
        operation: impl IntoFuture<Output = T>,
    ) -> Option<T> {
        let result = timeout(self.shared.ttl() + HANG_TIMEOUT, operation).await.ok();
        if result.is_none() {
            let story = format!("c{}'s {name} of r{resource} hangs", self.client);
            self.shared.judge.add_finding("termination", story);
        }
        result
    }
}

/// Waits for `duration`, or until the lock is lost. Returns whether it was lost.
async fn is_lost_within(guard: &Guard, duration: Duration) -> bool {
    timeout(duration, guard.lost()).await.is_ok()
}

/// A way to use a lock.
enum Usage {
    /// Works beyond the ttl, so that the lock depends on its background renewal.
    Renewed,
    /// Works until the lock has expired.
    Overrun,
    /// Works briefly, and then extends the lock.
    Extend,
    /// Exports the lock, and adopts it again.
    HandOver,
    /// Works briefly.
    Plain,
}

impl Usage {
    fn draw(rng: &mut Rng, is_renewed: bool) -> Self {
        // Draw this even for a renewed lock, which ignores it: skipping the draw would change the
        // run that each seed generates.
        let percentile = rng.u8(..100);
        if is_renewed {
            return Self::Renewed;
        }

        // The width of a range is its share in percent. Overruns are rare, as each takes a ttl.
        match percentile {
            ..=2 => Self::Overrun,
            3..=17 => Self::Extend,
            18..=19 => Self::HandOver,
            _ => Self::Plain,
        }
    }
}

/// The result of a hold.
struct AfterHold {
    /// The guard to release, if the worker still has one.
    guard: Option<Guard>,
    /// Whether the worker goes on to write to the resource.
    should_write: bool,
}

impl AfterHold {
    /// After a hang or a failed handover, there is nothing to write or release.
    const ABANDONED: Self = Self { guard: None, should_write: false };
}
