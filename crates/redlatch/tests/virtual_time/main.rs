//! The client in simulated time: a paused runtime, in-memory nodes, and a network with latency.

mod load;
#[path = "../../../../tests/simulation/load_map/mod.rs"]
mod load_map;
mod network;
mod recovery;
#[path = "../../../../tests/simulation/seed.rs"]
#[expect(dead_code, reason = "the load map takes only one seed")]
mod seed;

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use redlatch::{Loss, Options, Redlatch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::network::{Fault, Network};

const HOUR: Duration = Duration::from_secs(3_600);
const TTL: Duration = Duration::from_secs(30);

#[tokio::test(start_paused = true)]
async fn a_lock_is_renewed_for_hours_and_lost_in_time() {
    let (redlatch, network) = Network::start(3, Duration::ZERO);
    let options = Options::new(TTL).renew_up_to(24 * HOUR);
    let guard = redlatch.acquire("job", options).await.expect("a free lock");
    sleep(5 * HOUR).await;
    assert!(guard.is_valid() && !guard.is_at_risk());
    // One renewal per third of the ttl, and no more.
    let renewals = network.commands() / 3;
    assert!((1_700..2_000).contains(&renewals), "{renewals}");

    network.apply_fault(Fault::Hang, HOUR);
    let cut_off = Instant::now();
    assert_eq!(guard.lost().await, Loss::Expired);
    let held_for = cut_off.elapsed();
    assert!(TTL / 2 < held_for && held_for <= TTL, "{held_for:?}");
}

#[tokio::test(start_paused = true)]
async fn the_number_of_permits_is_stored_again_for_as_long_as_a_semaphore_is_in_use() {
    for (holds, length) in [(1, HOUR / 4), (1_000, Duration::from_millis(900))] {
        let (redlatch, network) = Network::start(1, Duration::ZERO);
        let semaphore = redlatch.semaphore("exports", 2).expect("permits");
        for _ in 0..holds {
            semaphore.using(HOUR, async |_| sleep(length).await).await.expect("a free permit");
        }
        sleep(HOUR).await;

        let minutes: Vec<_> = network.comparisons().iter().map(|it| it.as_secs() / 60).collect();
        assert_eq!(minutes, [0, 4, 8, 12], "{holds} holds");
    }
}

async fn use_lock(redlatch: Redlatch, name: String) {
    let guard = redlatch.acquire(name, TTL).await.expect("a free lock");
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
}

/// The first of several concurrent callers writes for all. Here it stops after each of its polls.
#[tokio::test(start_paused = true)]
async fn a_caller_that_stops_delays_its_neighbours_by_a_millisecond() {
    let (redlatch, _network) = Network::start(3, Duration::ZERO);
    let renewed = Options::new(Duration::from_millis(100)).renew_up_to(HOUR);
    let held = redlatch.acquire("held", renewed).await.expect("a free lock");

    let mut times = Vec::new();
    for (polls, is_dropped) in (1..=16).flat_map(|polls| [(polls, true), (polls, false)]) {
        let twice = |caller: usize| {
            let redlatch = redlatch.clone();
            let name = format!("{polls}:{is_dropped}:{caller}");
            async move {
                use_lock(redlatch.clone(), name.clone()).await;
                use_lock(redlatch, name).await;
            }
        };

        let (mut call, mut left) = (Box::pin(twice(0)), polls);
        let culprit = tokio::spawn(async move {
            let stops = |context: &mut Context<'_>| {
                left -= 1;
                let is_due = call.as_mut().poll(context).is_ready() || left == 0;
                if is_due { Poll::Ready(()) } else { Poll::Pending }
            };
            poll_fn(stops).await;
            (!is_dropped).then_some(call)
        });

        let began = Instant::now();
        (1..8).map(twice).collect::<JoinSet<_>>().join_all().await;
        times.push(began.elapsed().as_millis());
        assert!(held.is_valid() && !held.is_at_risk());
        drop(culprit.await);
        sleep(Duration::from_millis(10)).await;
    }

    // Six round trips take 6 ms. A longer time shows that the culprit was the writer.
    assert_eq!((times.iter().min(), times.iter().max()), (Some(&6), Some(&7)), "{times:?}");
}
