//! One client of the demo. It takes the lock, reads the protected resource, and writes it back.
//!
//! Sometimes it pauses until its lock has expired, so that the resource has a late write to reject.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::history::What;
use crate::plan::{FaultKind, Target};
use fastrand::Rng;
use redlatch::{Options, Redlatch};
use tokio::time::sleep;

use super::recorder::{AcquireCall, Recorder};
use super::{LOCK, TTL};

/// A client holds every 16th lock for too long.
const PAUSE_EVERY: u32 = 16;
/// Client 0 first pauses during its second grant. Each further client first pauses `PAUSE_STAGGER`
/// grants later than the previous one.
const FIRST_PAUSE: u32 = 2;
const PAUSE_STAGGER: u32 = 4;
/// How much longer than the ttl a pause lasts.
const OVERRUN_MS: Range<u64> = 50..150;

const WORK_MS: Range<u64> = 5..60;
/// The time between a release and the next acquire.
const REST_MS: Range<u64> = 0..20;
/// How long an acquire waits: long enough for the locks of the three other clients to expire.
const MAX_WAIT: Duration = TTL.saturating_mul(3);
const NODE_TIMEOUT: Duration = Duration::from_millis(50);

/// Acquires the lock in a loop, until the time is over or the lock has two holders.
pub(crate) async fn compete(
    client: u8,
    redlatch: Redlatch,
    recorder: Arc<Recorder>,
    mut rng: Rng,
    stop_at: Instant,
) {
    let options = Options::new(TTL).wait(MAX_WAIT).node_timeout(NODE_TIMEOUT);
    let mut grants = 0;

    for number in 1.. {
        if Instant::now() > stop_at || recorder.has_two_holders() {
            return;
        }

        let call = AcquireCall { client, number };
        recorder.record_acquire(call);
        let Ok(guard) = redlatch.acquire(LOCK, options.clone()).await else {
            recorder.record_rejection(client);
            continue;
        };
        let lease = guard.view();
        let token_name = recorder.record_grant(call, &lease);
        grants += 1;

        let value = recorder.read(client, &lease);
        if is_pause_due(client, grants) {
            // The client is suspended, as in a long GC pause, and does not notice that its lock
            // expires.
            let pause = recorder.begin_fault(Target::Client(client), FaultKind::Pause);
            sleep(TTL + Duration::from_millis(rng.u64(OVERRUN_MS))).await;
            recorder.end_fault(pause);
        } else {
            sleep(Duration::from_millis(rng.u64(WORK_MS))).await;
        }
        // The client deliberately does not check its lock. Only its fence can stop a late write.
        if let Some(value) = value {
            recorder.write(client, &lease, value);
        }

        let end = if guard.is_valid() { What::Release } else { What::Lost { token: token_name } };
        recorder.record_end_of_hold(client, end);
        // Ignore a failed release: the lock then simply expires.
        drop(guard.release().await);
        sleep(Duration::from_millis(rng.u64(REST_MS))).await;
    }
}

/// Returns whether `client` should pause during its current hold. `grants` counts its grants so
/// far, including the current one.
fn is_pause_due(client: u8, grants: u32) -> bool {
    let first_pause = FIRST_PAUSE + PAUSE_STAGGER * u32::from(client);
    grants % PAUSE_EVERY == first_pause
}
