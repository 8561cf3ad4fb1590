//! A client that runs on the application's runtime instead of its own thread.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use redlatch::{Error, Redlatch};
use redlatch_tests::{Cluster, PATIENCE, client_builder, connect, unique_resource};
use tokio::runtime::{Handle, Runtime};

use crate::support::{FOREVER, builder, endless};

/// Creates a runtime with one worker thread, separate from the test's thread.
fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().expect("a runtime")
}

fn client_on(handle: &Handle, cluster: &Cluster) -> Redlatch {
    builder(cluster).runtime(handle.clone()).build().expect("a client")
}

#[tokio::test]
async fn locks_are_carried_on_the_runtime_that_was_given() {
    let cluster = Cluster::start(3);
    let seen: Arc<Mutex<Vec<ThreadId>>> = Arc::default();
    let mut builder = client_builder().runtime(Handle::current());
    for (index, url) in cluster.urls().into_iter().enumerate() {
        let seen = seen.clone();
        builder = builder.connector(format!("n{index}"), move || {
            seen.lock().expect("no panic").push(thread::current().id());
            connect(url.clone())
        });
    }
    let redlatch = builder.build().expect("a client");
    let guard = redlatch.acquire("job", endless()).await.expect("a lock");
    assert!(guard.is_valid());
    guard.release().await.expect("a release");
    let seen = seen.lock().expect("no panic").clone();
    assert_eq!(seen, vec![thread::current().id(); 3], "connected on this thread");
}

#[tokio::test]
async fn a_guard_that_is_dropped_is_released_by_the_runtime() {
    let (cluster, runtime) = (Cluster::start(3), runtime());
    let redlatch = client_on(runtime.handle(), &cluster);
    let guard = redlatch.acquire("job", endless()).await.expect("a lock");
    assert!(!cluster.is_free("job"));
    drop(guard);
    cluster.freed("job").await;
    runtime.shutdown_background();
}

#[test]
fn shutdown_waits_for_what_the_runtime_has_to_release() {
    let (cluster, runtime) = (Cluster::start(3), runtime());
    let redlatch = client_on(runtime.handle(), &cluster);
    // The caller is on no runtime at all.
    drop(pollster::block_on(redlatch.acquire("job", endless())).expect("a lock"));
    pollster::block_on(redlatch.shutdown_within(PATIENCE));
    assert!(cluster.is_already_free("job"));
}

#[test]
fn no_lock_is_got_and_none_is_kept_after_the_runtime_has_ended() {
    let (cluster, runtime) = (Cluster::start(3), runtime());
    let redlatch = client_on(runtime.handle(), &cluster);
    let options = endless().renew_up_to(FOREVER);
    let guard = pollster::block_on(redlatch.acquire("job", options)).expect("a lock");
    drop(runtime);
    // Nothing can renew the lock now, so the guard reports it as lost.
    pollster::block_on(guard.lost());
    let other = unique_resource("after");
    let late = pollster::block_on(redlatch.acquire(&other, endless()));
    assert!(matches!(late, Err(Error::Closed)), "{late:?}");
    assert!(cluster.is_free(&other));
    pollster::block_on(redlatch.shutdown());
}
