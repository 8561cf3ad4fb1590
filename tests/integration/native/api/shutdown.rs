//! Tests of `shutdown` with work that blocks its thread, which is not possible in virtual time.

use std::future::pending;
use std::thread;
use std::time::Duration;

use redlatch::{Error, LeaseView, Resources, blocking};
use redlatch_tests::{Cluster, eventually_blocking};

use crate::support::{block_on, client, options};

type Work<'a> = &'a dyn Fn(LeaseView);
type Call = fn(&blocking::Redlatch, Work<'_>) -> Result<(), Error>;

#[test]
fn work_that_blocks_learns_of_the_loss_and_keeps_its_key_until_it_returns() {
    let job: Call = |it, work| {
        let job = it.once("job", 1, options(), |lease| {
            work(lease);
            Ok(())
        });
        job.map(drop)
    };
    let calls: [(&str, Call); 4] = [
        ("job", |it, work| it.using("job", options(), work)),
        ("job#1", |it, work| it.semaphore("job", 1)?.using(options(), work)),
        ("job@1", job),
        ("job", |it, work| it.lead("job", options(), work)),
    ];
    let cluster = Cluster::start(1);
    for (name, call) in calls {
        cluster.command(&["SCRIPT", "FLUSH"]);
        let redlatch = blocking::Redlatch::from(client(&cluster));

        let ended = call(&redlatch, &|lease| {
            let other = redlatch.clone();
            let shutdown = thread::spawn(move || other.shutdown_within(Duration::from_millis(50)));
            assert_eq!(shutdown.join().expect("no panic"), [Resources::from(name)]);
            assert!(!lease.is_valid() && !cluster.is_free(name), "{name}");
        });

        assert!(matches!(ended, Err(Error::Lost { .. } | Error::Closed)), "{name}: {ended:?}");
        assert!(cluster.is_free(name), "{name}");
    }
}

#[test]
fn the_lock_of_work_that_never_returns_is_not_renewed_any_more() {
    let cluster = Cluster::start(1);
    let redlatch = blocking::Redlatch::from(client(&cluster));
    let ended = redlatch.using("job", Duration::from_secs(5), |_| {
        redlatch.shutdown_within(Duration::ZERO);
        eventually_blocking("the key expires", || cluster.is_free("job"));
    });
    assert!(matches!(ended, Err(Error::Lost { .. })), "{ended:?}");
}

#[test]
fn work_may_shut_down_its_own_client() {
    let cluster = Cluster::start(1);
    let redlatch = client(&cluster);
    let ended = block_on(redlatch.using("job", options(), async |_| {
        redlatch.shutdown_within(Duration::ZERO).await;
        pending::<()>().await;
    }));
    assert!(matches!(ended, Err(Error::Lost { .. })), "{ended:?}");
    assert!(cluster.is_free("job"));
}

#[test]
fn a_guard_is_lost_for_each_of_its_calls() {
    let cluster = Cluster::start(1);
    let redlatch = blocking::Redlatch::from(client(&cluster));
    let [one, other] = ["a", "b"].map(|it| redlatch.acquire(it, options()).expect("a free lock"));
    assert_eq!(redlatch.shutdown_within(Duration::ZERO).len(), 2);

    assert_eq!(one.wait_until_lost(), redlatch::Loss::Shutdown);
    for result in [one.extend(), one.release(), other.into_parts().map(drop)] {
        assert_eq!(result.expect_err("it is lost").loss(), Some(redlatch::Loss::Shutdown));
    }
}
