//! Under load, callers write commands and deliver results for each other. No caller may block
//! another.
//!
//! These tests show that the other callers make progress. The binary `virtual_time` shows how soon.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use redlatch::{Redlatch, blocking};
use redlatch_tests::{PATIENCE, RedisServer, client_builder, unique_resource};

use crate::support::{block_on, endless, ready};

const NEIGHBOURS: usize = 12;
/// Each of the three calls of `use_lock` may yield, and then waits for its result.
const AWAITS: usize = 6;
/// The number of repeats, because it is nondeterministic which caller writes or wakes up first.
const REPEATS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Dropped,
    Panics,
    Blocks,
    Forgotten,
}

/// Starts a task on an executor.
type Spawn<'a> = &'a dyn Fn(BoxFuture<'static, ()>);

async fn use_lock(redlatch: Redlatch) {
    let guard = redlatch.acquire(unique_resource("job"), endless()).await.expect("a free lock");
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
}

/// Callers that acquire locks in a tight loop, until this value is dropped.
struct Neighbours {
    locks: Arc<[AtomicUsize; NEIGHBOURS]>,
    is_over: Arc<AtomicBool>,
}

impl Neighbours {
    fn start(
        spawn: Spawn<'_>,
        lock: impl Fn() -> BoxFuture<'static, ()> + Send + Clone + 'static,
    ) -> Self {
        let this = Self { locks: Arc::default(), is_over: Arc::default() };
        for index in 0..NEIGHBOURS {
            let (locks, is_over, lock) = (this.locks.clone(), this.is_over.clone(), lock.clone());
            spawn(Box::pin(async move {
                while !is_over.load(Ordering::SeqCst) {
                    lock().await;
                    locks[index].fetch_add(1, Ordering::SeqCst);
                }
            }));
        }
        this
    }

    /// Returns `true` if each caller completes another full lock cycle within `PATIENCE`.
    fn go_on(&self) -> bool {
        let before = self.locks.each_ref().map(|locks| locks.load(Ordering::SeqCst));
        let deadline = Instant::now() + PATIENCE;
        while self.locks.iter().zip(before).any(|(now, then)| now.load(Ordering::SeqCst) < then + 2)
        {
            if Instant::now() > deadline {
                return false;
            }
            thread::sleep(Duration::from_micros(200));
        }
        true
    }
}

impl Drop for Neighbours {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::SeqCst);
    }
}

/// Uses a lock, and triggers `mishap` after `polls` polls or when the call completes.
///
/// It first sends a sender through `report`, and blocks its thread or retains its call until that
/// sender is dropped.
async fn culprit(
    redlatch: Redlatch,
    mishap: Fault,
    mut polls: usize,
    report: mpsc::Sender<mpsc::Sender<()>>,
) {
    let mut call = Box::pin(use_lock(redlatch));
    poll_fn(|context| {
        polls -= 1;
        let is_due = call.poll_unpin(context).is_ready() || polls == 0;
        if is_due { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;

    let (sender, checked) = mpsc::channel();
    report.send(sender).expect("the test waits");
    match mishap {
        Fault::Dropped => drop(call),
        Fault::Panics => resume_unwind(Box::new("a bug of the application")),
        Fault::Blocks => drop(checked.recv()),
        Fault::Forgotten => drop(thread::spawn(move || (checked.recv(), call))),
    }
}

/// `can_block` says whether the executor has another thread for the culprit's neighbours.
fn assert_nobody_is_held_up(spawn: Spawn<'_>, can_block: bool) {
    let server = RedisServer::start();
    let redlatch = block_on(ready(client_builder().node(server.url())));
    let (client, outside) = (redlatch.clone(), blocking::Redlatch::from(redlatch.clone()));
    let neighbours = Neighbours::start(spawn, move || use_lock(client.clone()).boxed());

    for mishap in [Fault::Dropped, Fault::Panics, Fault::Blocks, Fault::Forgotten] {
        for polls in (1..=AWAITS + 1).flat_map(|polls| [polls; REPEATS]) {
            let (report, reported) = mpsc::channel();
            let culprit = AssertUnwindSafe(culprit(redlatch.clone(), mishap, polls, report));
            spawn(culprit.catch_unwind().map(drop).boxed());
            let _until_checked = reported.recv_timeout(PATIENCE).expect("the culprit runs");

            if can_block || !matches!(mishap, Fault::Blocks) {
                assert!(neighbours.go_on(), "{mishap:?} after {polls} polls");
            }
            let guard = outside.acquire(unique_resource("job"), endless()).expect("a free lock");
            guard.release().expect("a release");
        }
    }
}

#[test]
fn on_one_thread_of_tokio() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let handle = runtime.handle().clone();
    let (_alive, ended) = tokio::sync::oneshot::channel::<()>();
    thread::spawn(move || runtime.block_on(ended));
    assert_nobody_is_held_up(&|task| drop(handle.spawn(task)), false);
}

#[test]
fn on_several_threads_of_tokio() {
    // At this interval, a worker prefers a task that another thread has woken to its own tasks.
    for interval in [1, 2, 61] {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).global_queue_interval(interval).build();
        let runtime = runtime.expect("a runtime");
        assert_nobody_is_held_up(&|task| drop(runtime.spawn(task)), true);
    }
}

#[test]
fn on_smol() {
    let executor = Arc::new(smol::Executor::new());
    let (_alive, ended) = smol::channel::bounded::<()>(1);
    for (executor, ended) in std::iter::repeat_n((executor.clone(), ended), 2) {
        thread::spawn(move || smol::block_on(executor.run(ended.recv())));
    }
    assert_nobody_is_held_up(&|task| executor.spawn(task).detach(), true);
}

/// The blocking API runs each call in this way.
#[test]
fn on_a_thread_each() {
    assert_nobody_is_held_up(&|task| drop(thread::spawn(|| pollster::block_on(task))), true);
}
