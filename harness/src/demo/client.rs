//! A client: takes the lock, writes under it, and is sometimes too slow.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::history::What;
use crate::plan::{FaultKind, Target};
use fastrand::Rng;
use redlatch::{Options, Redlatch};
use tokio::time::sleep;

use super::world::World;
use super::{LOCK, TTL};

/// A client holds every 16th lock for too long.
const PAUSE_EVERY: u32 = 16;

/// Takes the lock again and again, until the time is over or the lock has two holders.
pub(crate) async fn compete(
    number: u8,
    redlatch: Redlatch,
    world: Arc<World>,
    mut rng: Rng,
    stop_at: Instant,
) {
    let options = Options::new(TTL).wait(3 * TTL).node_timeout(Duration::from_millis(50));
    let mut grants = 0;
    for acquire in 1.. {
        if Instant::now() > stop_at || world.has_two_holders() {
            return;
        }
        world.ask(number, acquire);
        let Ok(guard) = redlatch.acquire(LOCK, options.clone()).await else {
            world.reject(number);
            continue;
        };
        let lease = guard.view();
        let token = world.grant(number, acquire, &lease);
        let read = world.read(number, &lease);
        grants += 1;
        if grants % PAUSE_EVERY == 2 + 4 * u32::from(number) {
            // The process stands still, as in a long garbage collection, and does not notice that
            // its lock expires.
            let pause = world.begin_fault(Target::Client(number), FaultKind::Pause);
            sleep(TTL + Duration::from_millis(rng.u64(50..150))).await;
            world.end_fault(pause);
        } else {
            sleep(Duration::from_millis(rng.u64(5..60))).await;
        }
        if let Some(read) = read {
            world.write(number, &lease, read);
        }
        let end = if guard.is_valid() { What::Release } else { What::Lost { token } };
        world.give_up(number, end);
        // If no majority confirms it, the lock expires.
        drop(guard.release().await);
        sleep(Duration::from_millis(rng.u64(0..20))).await;
    }
}
