//! Work under a lock.

use std::time::Duration;

use redlatch::LeaseView;
use redlatch_tests::in_virtual_time;

use crate::support::{FOREVER, contended, holder, ms, options, start};

#[tokio::test]
async fn the_work_is_done_under_the_lock_and_its_output_returned() {
    let (cluster, redlatch) = start(3);
    let output = redlatch
        .using("job", options(), async |lease| {
            assert!(lease.is_valid());
            assert!(lease.fence().is_some());
            assert!(holder(&cluster, "job").is_some());
            contended(redlatch.try_acquire("job", options()).await);
            "done".to_owned()
        })
        .await;
    assert_eq!(output, Ok("done".to_owned()));
    // A majority has released the lock before `using` returns.
    assert_eq!(holder(&cluster, "job"), None);
    cluster.freed("job").await;
}

#[tokio::test]
async fn work_whose_lock_is_taken_is_not_begun() {
    let (_cluster, redlatch) = start(3);
    let _guard = redlatch.acquire("job", options()).await.expect("a free lock");
    let impatient = options().wait(Duration::ZERO);
    let output: Result<(), _> =
        redlatch.using("job", impatient, async |_| panic!("not begun")).await;
    let error = contended(output);
    assert!(error.to_string().starts_with("lock job is held by this client"), "{error}");
    assert!(std::error::Error::source(&error).is_none(), "it would be printed twice");
}

/// R14.
#[test]
fn work_that_takes_longer_than_the_ttl_keeps_its_lock() {
    in_virtual_time(async {
        let (cluster, redlatch) = start(3);
        let renewed = options().ttl(Duration::from_millis(300));
        let held_on = redlatch.using("job", &renewed, async |_| {
            let token = holder(&cluster, "job").expect("a majority");
            tokio::time::sleep(Duration::from_secs(1)).await;
            holder(&cluster, "job") == Some(token)
        });
        assert_eq!(held_on.await, Ok(true));

        // A guard with `renew_up_to` is renewed in the same way.
        let guard = redlatch.acquire("other", renewed.renew_up_to(FOREVER)).await.expect("free");
        let token = holder(&cluster, "other").expect("a majority");
        tokio::time::sleep(ms(900)).await;
        assert!(guard.is_valid());
        assert_eq!(holder(&cluster, "other"), Some(token));
    });
}

/// This compiles only if the future is `Send`.
#[tokio::test]
async fn the_future_of_work_moves_between_threads() {
    let (_cluster, redlatch) = start(3);
    let sum = tokio::spawn(async move {
        let mut sum = 40;
        let output = redlatch.using(["{a}1", "{a}2"], options(), async |lease: LeaseView| {
            tokio::task::yield_now().await;
            sum += 1;
            lease.is_valid()
        });
        assert_eq!(output.await, Ok(true));
        sum + 1
    });
    assert_eq!(sum.await.expect("no panic"), 42);
}
