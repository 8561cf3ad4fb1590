//! A busy client recovers when its nodes do. The load is open-loop: calls arrive on schedule,
//! whatever happens to earlier calls.

use std::num::NonZeroU32;
use std::time::Duration;

use redlatch::{Error, Options, Redlatch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::network::{DEAD_SHARD, Fault, MOVING_SLOT, Network};

/// A ttl so long that no key expires within a test.
const TTL: Duration = Duration::from_secs(600);
const NODE_TIMEOUT: Duration = ms(500);
/// The service time of a command on a narrow link: about 2 MB of commands a second.
const NARROW: Duration = Duration::from_micros(150);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A stream of calls for free locks.
#[derive(Clone, Copy, Debug)]
struct Load {
    prefix: &'static str,
    calls: u32,
    /// The time between two calls.
    gap: Duration,
    wait: Duration,
}

const STEADY: Load = Load { prefix: "order:", calls: 6_000, gap: ms(1), wait: ms(10_000) };
const BURST: Load = Load { calls: 8_000, gap: Duration::ZERO, ..STEADY };

struct Call {
    began: Instant,
    took: Duration,
    result: Result<(), Error>,
}

impl Load {
    fn start(self, redlatch: &Redlatch) -> JoinSet<Call> {
        let call = |number| {
            let redlatch = redlatch.clone();
            async move {
                sleep(self.gap * number).await;
                let began = Instant::now();
                let options = Options::new(TTL).wait(self.wait);
                let result = redlatch.using(self.name(number), options, async |_| ()).await;
                Call { began, took: began.elapsed(), result }
            }
        };
        (0..self.calls).map(call).collect()
    }

    fn name(self, number: u32) -> String {
        format!("{}{number}", self.prefix)
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_fails_and_no_lock_is_lost_or_stays_if_the_wait_and_the_ttl_cover_the_fault() {
    // Each fault begins 200 ms after the previous fault's end, or after the first call.
    let rows: [(u64, Load, Fault, &[Duration]); 9] = [
        (1, STEADY, Fault::Hang, &[ms(3_000)]),
        (3, STEADY, Fault::Hang, &[ms(3_000)]),
        (1, STEADY, Fault::Restart, &[ms(3_000)]),
        (3, STEADY, Fault::Restart, &[Duration::ZERO; 10]),
        (1, BURST, Fault::Hang, &[ms(800)]),
        (3, BURST, Fault::Hang, &[ms(800), ms(800)]),
        (3, STEADY, Fault::HangAndLoseOne, &[ms(3_000)]),
        (3, BURST, Fault::HangAndLoseOne, &[ms(800)]),
        (1, BURST, Fault::Restart, &[ms(800)]),
    ];
    for (nodes, load, fault, lengths) in rows {
        let row = format!("{nodes} nodes, {load:?}, {fault:?} for {lengths:?}");
        let (redlatch, network) = Network::start(nodes, NARROW);
        let renewed = Options::new(ms(6_000)).renew_up_to(TTL);
        let held = redlatch.acquire("leader", renewed).await.expect("a free lock");

        let calls = load.start(&redlatch);
        for length in lengths {
            sleep(ms(200)).await;
            network.apply_fault(fault, *length);
            sleep(*length).await;
        }
        let back_at = Instant::now();
        let calls = calls.join_all().await;

        assert_eq!(calls.iter().filter(|call| call.result.is_err()).count(), 0, "{row}");
        assert!(held.is_valid(), "{row}");

        // The backlog is gone within twice the time that the nodes need for all calls.
        let slow = calls.iter().filter(|call| call.took > NODE_TIMEOUT);
        let caught_up = slow.map(|call| call.began + call.took - back_at).max();
        println!("{row}: caught up after {caught_up:?}, {} commands", network.commands());
        assert!(caught_up < Some(2 * (2 * NARROW * load.calls)), "{row}: {caught_up:?}");

        sleep(ms(2_000)).await;
        assert!(!(0..load.calls).any(|number| network.is_locked(&load.name(number))), "{row}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_call_hears_of_an_outage_when_its_wait_ends_and_sends_nothing() {
    for (wait, limit) in [(Duration::ZERO, 2 * NODE_TIMEOUT), (ms(2_000), ms(2_000))] {
        let (redlatch, network) = Network::start(3, NARROW);
        redlatch.using("first", TTL, async |_| ()).await.expect("a free lock");
        network.apply_fault(Fault::Hang, ms(4_000));

        // These calls start arriving before the outage is noticed, and continue long after.
        let (ahead, load) = (Load { prefix: "ahead:", ..BURST }, Load { calls: 1_500, ..STEADY });
        let (ahead, calls) = (ahead.start(&redlatch), Load { wait, ..load }.start(&redlatch));

        let calls = calls.join_all().await;
        for Call { took, result, .. } in &calls {
            assert!(wait <= *took && *took <= limit + ms(5), "a wait of {wait:?} took {took:?}");
            let error = result.as_ref().expect_err("the nodes hang");
            assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
            assert!(error.to_string().contains("node 2: no answer in time"), "{error}");
        }
        assert!(ahead.join_all().await.iter().all(|call| call.result.is_ok()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_call_with_few_attempts_hears_of_an_outage_when_these_would_have_ended() {
    let (redlatch, network) = Network::start(1, NARROW);
    redlatch.using("first", TTL, async |_| ()).await.expect("a free lock");
    network.apply_fault(Fault::Hang, ms(12_000));
    let _ahead = BURST.start(&redlatch);
    sleep(ms(2_000)).await;

    let began = Instant::now();
    let options = Options::new(TTL).max_attempts(NonZeroU32::new(3).expect("not zero"));
    redlatch.acquire("job", options).await.expect_err("the node hangs");
    assert!((3 * NODE_TIMEOUT..ms(3_000)).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_client_comes_back_if_its_callers_give_up_after_a_second() {
    let (redlatch, network) = Network::start(1, NARROW);
    redlatch.using("first", TTL, async |_| ()).await.expect("a free lock");
    network.apply_fault(Fault::Hang, ms(7_000));

    let call = |number| {
        let redlatch = redlatch.clone();
        async move {
            sleep(ms(1) * number / 2).await;
            let call = redlatch.using(STEADY.name(number), TTL, async |_| ());
            (number, timeout(ms(1_000), call).await.is_ok_and(|result| result.is_ok()))
        }
    };
    let results = (0..24_000).map(call).collect::<JoinSet<_>>().join_all().await;

    // The calls from 16,000 on begin a second after the hang.
    let last_failed = results.iter().filter(|(_, is_ok)| !is_ok).map(|(number, _)| *number).max();
    assert!(last_failed < Some(16_000), "{last_failed:?}, after {} commands", network.commands());
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_less_than_two_node_timeouts_fails_no_queued_call() {
    let (redlatch, network) = Network::start(1, NARROW);
    let calls = Load { wait: Duration::ZERO, ..BURST }.start(&redlatch);
    sleep(ms(200)).await;
    network.apply_fault(Fault::Hang, ms(800));

    // Two windows of attempts are in flight during the pause, and get no second attempt.
    let failed = calls.join_all().await.iter().filter(|call| call.result.is_err()).count();
    assert!(failed <= 2 * 512, "{failed}");
}

#[tokio::test(start_paused = true)]
async fn steady_calls_for_a_hung_shard_behind_a_proxy_hold_up_no_other() {
    let (redlatch, _network) = Network::start(1, Duration::ZERO);
    let _stalled = Load { prefix: DEAD_SHARD, calls: 3_000, gap: ms(5), ..STEADY }.start(&redlatch);
    use_healthy_shard(&redlatch).await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_for_a_hung_shard_of_a_cluster_holds_up_no_other() {
    for nodes in [1, 3] {
        let (redlatch, network) = Network::start(nodes, Duration::ZERO);
        network.reveal_shards();
        let _stalled = Load { prefix: DEAD_SHARD, ..BURST }.start(&redlatch);
        use_healthy_shard(&redlatch).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_follows_a_resharding_but_stays_silent_while_it_is_idle() {
    let (redlatch, network) = Network::start(1, Duration::ZERO);
    network.reveal_one_shard();
    use_healthy_shard(&redlatch).await;

    network.reveal_shards();
    use_healthy_shard(&redlatch).await;
    let stalled = Load { prefix: DEAD_SHARD, ..BURST }.start(&redlatch);
    use_healthy_shard(&redlatch).await;
    stalled.join_all().await;

    // Count from when the releases of the failed attempts have ended.
    sleep(2 * TTL).await;
    let before = network.commands();
    sleep(ms(60_000)).await;
    assert_eq!(network.commands(), before);
}

#[tokio::test(start_paused = true)]
async fn calls_for_a_moving_slot_are_no_outage_for_other_slots() {
    let (redlatch, _network) = Network::start(1, Duration::ZERO);
    let _moving = Load { prefix: MOVING_SLOT, calls: 200, ..BURST }.start(&redlatch);
    use_healthy_shard(&redlatch).await;
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_client_sheds_calls_and_blames_no_node() {
    let (redlatch, _network) = Network::start(1, ms(2));
    let calls = Load { gap: ms(2), wait: ms(1_000), ..STEADY }.start(&redlatch).join_all().await;

    let errors: Vec<_> = calls.into_iter().filter_map(|call| call.result.err()).collect();
    let shed = errors.iter().filter(|error| matches!(error, Error::Overloaded { .. })).count();
    // The link carries half of the calls. The others that fail were in flight at their deadline.
    assert!(errors.len() < 3_600 && shed > errors.len() * 9 / 10, "{shed} of {}", errors.len());
    assert!(!errors.iter().any(|error| matches!(error, Error::NoQuorum { .. })));
}

#[tokio::test(start_paused = true)]
async fn calls_that_run_out_of_time_leave_a_patient_batch_the_time_that_it_needs() {
    let (redlatch, _network) = Network::start(1, ms(2));
    let _requests = Load { gap: ms(5), wait: ms(1_000), ..STEADY }.start(&redlatch);
    sleep(ms(2_000)).await;

    // The link needs 6 s of the batch's wait.
    let batch = Load { prefix: "batch:", calls: 1_500, ..BURST }.start(&redlatch).join_all().await;
    assert_eq!(batch.iter().filter(|call| call.result.is_err()).count(), 0);
}

async fn use_healthy_shard(redlatch: &Redlatch) {
    let began = Instant::now();
    while began.elapsed() < ms(15_000) {
        sleep(ms(70)).await;
        let asked = Instant::now();
        let guard = redlatch.try_acquire("{b}healthy", TTL).await.expect("a free lock");
        guard.extend().await.expect("an extension");
        guard.release().await.expect("a release");
        assert!(asked.elapsed() < ms(20), "{:?} after {:?}", asked.elapsed(), began.elapsed());
    }
}
