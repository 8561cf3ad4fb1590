//! Rules of admission control that the load map reaches only by chance.

use std::time::Duration;

use redlatch_core::Instant;
use redlatch_core::internal::load::{Link, Policy, Sample};

fn at(ms: u64) -> Instant {
    Instant::ZERO.saturating_add(Duration::from_millis(ms))
}

fn sent(ms: u64, in_flight: u32) -> Sample {
    Sample { sent_at: at(ms), in_flight, node_timeout: Duration::from_millis(500) }
}

/// Returns the limit on a distant link after a stall, which has delayed a reply to 800 ms.
fn limit_after_stall(has_cancelled: bool) -> u32 {
    let mut policy = Policy::new(Link::Sockets);
    policy.on_reply(at(300), sent(0, 100), false);
    policy.on_reply(at(1100), sent(300, 100), false);
    if has_cancelled {
        policy.on_abandoned();
    }

    policy.on_failure(at(1100), sent(600, 100));
    policy.on_reply(at(1200), sent(900, 100), false);
    policy.limit()
}

#[test]
fn a_stall_shrinks_the_window_only_while_callers_run_out_of_time() {
    assert!(limit_after_stall(false) > 100);
    assert!(limit_after_stall(true) < 100);
}
