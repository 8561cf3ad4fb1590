//! A busy client recovers when its nodes do. The load is open-loop: calls arrive on schedule,
//! however earlier calls fare.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use redlatch_wasm::{Options, Runtime as _};

use crate::SECOND;
use crate::world::{Fault, World};

/// No key expires within a test.
const TTL: Duration = Duration::from_secs(600);
const CALLS: u32 = 1_500;
const STEADY: Duration = Duration::from_millis(4);

#[derive(Clone, Copy, Debug)]
enum Outage {
    /// The nodes run the pending commands after the outage.
    Hang,
    /// The commands are dropped.
    Partition,
    Restart,
}

#[test]
fn no_call_fails_and_no_lock_is_lost_or_stays_if_the_wait_and_the_ttl_cover_the_fault() {
    for (nodes, is_http) in [(1, false), (3, false), (1, true)] {
        for outage in [Outage::Hang, Outage::Partition, Outage::Restart] {
            assert_recovery(nodes, is_http, outage, STEADY, 3 * SECOND);
            assert_recovery(nodes, is_http, outage, Duration::ZERO, SECOND * 8 / 10);
        }
    }
}

/// Asserts that the client recovers. `gap` is the time between two calls, and `length` is the
/// duration of the outage.
fn assert_recovery(nodes: usize, is_http: bool, outage: Outage, gap: Duration, length: Duration) {
    let row = format!("{nodes} nodes, HTTP {is_http}, {outage:?} for {length:?}, gap {gap:?}");
    let world = World::of(nodes);
    let client = if is_http { world.http_client() } else { world.client() };
    let set = |fault| (0..nodes).for_each(|node| world.fault(node, fault));
    // All congested nodes share one bottleneck, so divide its interval by their number. Each node
    // then handles 2,000 commands a second.
    let narrow = Fault::Congested(Duration::from_micros(500) / nodes as u32);
    set(narrow);

    let held = world.run(client.acquire("leader", Options::new(10 * SECOND).renew_up_to(TTL)));
    let call = async |number| {
        world.sleep(gap * number).await;
        client.using(format!("order:{number}"), TTL, async |_| ()).await
    };
    let calls = (0..CALLS).map(call).collect::<FuturesUnordered<_>>().collect::<Vec<_>>();
    let fault = async {
        world.sleep(SECOND / 5).await;
        match outage {
            Outage::Hang => world.pause(length),
            Outage::Partition => set(Fault::Silent),
            Outage::Restart => set(Fault::Down),
        }
        world.sleep(length).await;
        set(narrow);
    };
    let (results, ()) = world.run(join(calls, fault));

    let failed: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    println!("{row}: {:?}", world.now());
    assert!(failed.is_empty(), "{row}: {} failed, such as {:?}", failed.len(), failed[0]);
    assert!(world.now() < 8 * SECOND, "{row}: the backlog was gone after {:?}", world.now());

    world.pass(10 * SECOND);
    assert!(held.expect("a free lock").is_valid(), "{row}");
    let stayed = (0..CALLS).filter(|it| 2 * world.tokens(&format!("order:{it}")).len() > nodes);
    assert_eq!(stayed.count(), 0, "{row}");
}
