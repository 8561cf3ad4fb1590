//! The client works on any executor, and with many concurrent workers.

use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use futures_util::future::try_join_all;
use redlatch::{Error, Guard, LeaseParts, LeaseView, Redlatch, blocking};
use redlatch_tests::{PATIENCE, new_client};

use crate::support::{block_on, client, eager, new_runtime, options, start};

/// Calls each async operation once.
async fn round_trip(redlatch: &Redlatch, resource: &str) {
    let guard = redlatch.acquire(resource, options()).await.expect("a free lock");
    assert!(redlatch.try_acquire(resource, options()).await.is_err());
    guard.extend().await.expect("an extension");
    redlatch.inspect(resource).await.expect("a name");
    let parts = guard.into_parts().expect("a lease");
    redlatch.adopt(&parts, &options()).expect("a lease").release().await.expect("a release");
    let output = redlatch.using(resource, options(), async |lease| lease.is_valid()).await;
    assert_eq!(output, Ok(true));
    drop(redlatch.acquire(resource, options()).await.expect("a free lock"));
    let brief = options().renew_up_to(Duration::from_millis(300));
    let endless = async |_| std::future::pending::<()>().await;
    let lost = redlatch.using(format!("{resource}:brief"), brief, endless).await;
    assert_eq!(lost.expect_err("a loss").loss(), Some(redlatch::Loss::MaxHold));
}

#[test]
fn no_executor_is_needed() {
    let (cluster, redlatch) = start(3);
    pollster::block_on(async {
        round_trip(&redlatch, "job").await;
        redlatch.shutdown_within(PATIENCE).await;
    });
    assert!(cluster.is_already_free("job"));
}

#[test]
fn an_executor_that_is_not_tokio_will_do() {
    let (_cluster, redlatch) = start(3);
    smol::block_on(async {
        let tasks: Vec<_> = (0..4)
            .map(|i| {
                let redlatch = redlatch.clone();
                smol::spawn(async move { round_trip(&redlatch, &format!("job:{i}")).await })
            })
            .collect();
        for task in tasks {
            task.await;
        }
        redlatch.shutdown().await;
    });
}

#[test]
fn a_guard_outlives_the_runtime_that_it_was_acquired_on() {
    let (cluster, redlatch) = start(3);
    let first = new_runtime();
    let guard = first.block_on(redlatch.acquire("job", options())).expect("a free lock");
    drop(first);
    assert!(guard.is_valid());
    block_on(async {
        guard.extend().await.expect("an extension");
        assert!(redlatch.try_acquire("job", options()).await.is_err());
    });
    drop(guard);
    block_on(cluster.freed("job"));
}

/// A panic in the destructor of a thread-local aborts the process.
#[test]
fn a_guard_in_a_thread_local_works_until_its_thread_has_ended() {
    struct Kept(Option<blocking::Guard>, fn(blocking::Guard));
    impl Drop for Kept {
        fn drop(&mut self) {
            self.0.take().map(self.1);
        }
    }
    thread_local!(static KEPT: RefCell<Option<Kept>> = const { RefCell::new(None) });

    let (cluster, redlatch) = start(3);
    let endings: [fn(blocking::Guard); 3] = [
        drop,
        |guard| guard.release().expect("a release"),
        |guard| guard.extend().expect("an extension"),
    ];
    for ending in endings {
        let redlatch = blocking::Redlatch::from(redlatch.clone());
        let work = move || {
            // Thread-locals are dropped in reverse order, and the acquire creates tokio's.
            KEPT.set(None);
            let guard = redlatch.acquire("job", options()).expect("a free lock");
            // Let the event loop go idle, so that this thread would write the next command itself.
            thread::sleep(Duration::from_millis(50));
            KEPT.set(Some(Kept(Some(guard), ending)));
        };
        thread::spawn(work).join().expect("no panic");
        block_on(cluster.freed("job"));
    }
}

#[test]
fn a_caller_in_block_on_leaves_no_work_to_the_workers_of_tokio() {
    let (_cluster, redlatch) = start(1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build();
    let runtime = runtime.expect("a runtime");
    let (_until_over, over) = mpsc::channel::<()>();
    runtime.spawn(async move { over.recv() });

    for _ in 0..100 {
        let lock = |number| redlatch.using(format!("job:{number}"), options(), async |_| ());
        runtime.block_on(try_join_all((0..8).map(lock))).expect("free locks");
    }
    // The only worker is blocked, so any further task would still be waiting.
    assert_eq!(runtime.metrics().num_alive_tasks(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn sixty_four_workers_have_a_resource_each() {
    let (cluster, redlatch) = start(3);
    let workers = (0..64).map(|worker| {
        let redlatch = redlatch.clone();
        tokio::spawn(async move {
            let resource = format!("job:{worker}");
            for _ in 0..5 {
                // The lock is uncontended, so one attempt must succeed.
                let guard = redlatch.try_acquire(&resource, options()).await.expect("it");
                guard.extend().await.expect("an extension");
                guard.release().await.expect("a release");
            }
        })
    });
    try_join_all(workers).await.expect("no panic");
    redlatch.shutdown().await;
    for node in &cluster {
        let locks: Vec<String> = node.query(&["KEYS", "job:*"]);
        assert_eq!(locks, Vec::<String>::new());
        // All workers share one connection. The filter skips the fixture's connections.
        let ours: String = node.query(&["CLIENT", "LIST"]);
        let ours = ours.lines().filter(|line| line.contains("cmd=evalsha")).count();
        assert!(ours <= 1, "{ours} connections");
    }
}

/// R15.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn eight_workers_on_one_resource_never_meet_and_their_fences_rise() {
    let (cluster, shared) = start(3);
    let (inside, fences) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    // Half of the workers share a client, and the others have one client each.
    let workers = (0..8).map(|worker| {
        let redlatch = if worker < 4 { shared.clone() } else { client(&cluster) };
        let (inside, fences) = (inside.clone(), fences.clone());
        tokio::spawn(async move {
            for _ in 0..25 {
                let guard = redlatch.acquire("job", eager()).await.expect("a turn");
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "somebody is inside");
                fences.lock().expect("no panic").push(guard.fence().expect("a fence"));
                tokio::task::yield_now().await;
                assert!(guard.is_valid());
                assert_eq!(inside.fetch_sub(1, Ordering::SeqCst), 1);
                guard.release().await.expect("a release");
            }
        })
    });
    try_join_all(workers).await.expect("no panic");
    let fences = fences.lock().expect("no panic");
    assert!(fences.len() == 200 && fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

#[test]
fn clients_and_guards_are_shared_between_threads() {
    fn assert_send_sync<T: Send + Sync + 'static>() {}
    fn assert_send<T: Send>(_: T) {}
    assert_send_sync::<Redlatch>();
    assert_send_sync::<redlatch::blocking::Redlatch>();
    assert_send_sync::<redlatch::blocking::Guard>();
    assert_send_sync::<Guard>();
    assert_send_sync::<LeaseView>();
    assert_send_sync::<LeaseParts>();
    assert_send_sync::<Error>();

    let redlatch = new_client(["redis://nobody.invalid"]);
    assert_send(redlatch.acquire("job", options()));
    assert_send(redlatch.try_acquire("job", options()));
    assert_send(redlatch.inspect("job"));
    assert_send(redlatch.shutdown());
}
