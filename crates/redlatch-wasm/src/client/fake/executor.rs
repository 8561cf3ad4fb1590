//! Runs a test and the client's tasks on one thread. Virtual time advances when all are idle.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::client::{Runtime, Task};

/// The wall clock begins in 2027.
const START: Duration = Duration::from_hours(500000);
/// The minimum duration of a sleep. The nodes reply instantly, so retries without a delay would
/// keep the clock from advancing.
const MIN_SLEEP: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Executor {
    time: Rc<Time>,
    tasks: RefCell<FuturesUnordered<Task>>,
    /// Newly spawned tasks. A running task cannot add to `tasks` directly, because `tasks` is
    /// borrowed while it is being polled.
    spawned: RefCell<Vec<Task>>,
    is_running: Cell<bool>,
    woken: Arc<Flag>,
}

impl Executor {
    pub(super) fn runtime(self: &Rc<Self>) -> VirtualRuntime {
        VirtualRuntime { time: self.time.clone(), executor: Rc::downgrade(self) }
    }

    pub(super) fn block_on<T>(&self, mut test: Pin<&mut dyn Future<Output = T>>) -> T {
        let waker = Waker::from(self.woken.clone());
        let context = &mut Context::from_waker(&waker);
        let was_running = self.is_running.replace(true);

        loop {
            let progress = test.as_mut().poll(context);
            // Run the background tasks even if the test has just finished: it may have dropped a
            // guard, whose release still has to run.
            self.run_tasks(context);
            if let Poll::Ready(output) = progress {
                self.is_running.set(was_running);
                return output;
            }

            if !self.woken.0.swap(false, Ordering::Relaxed) {
                self.time.advance();
            }
        }
    }

    fn run_tasks(&self, context: &mut Context<'_>) {
        let mut tasks = self.tasks.borrow_mut();
        loop {
            tasks.extend(self.spawned.take());
            let has_finished_one = tasks.poll_next_unpin(context) == Poll::Ready(Some(()));
            if !has_finished_one && self.spawned.borrow().is_empty() {
                return;
            }
        }
    }
}

#[derive(Clone)]
pub(super) struct VirtualRuntime {
    time: Rc<Time>,
    /// Weak, because the executor's tasks own the client, which owns this runtime.
    executor: Weak<Executor>,
}

impl VirtualRuntime {
    pub(super) fn wall_millis(&self) -> u64 {
        self.wall().as_millis() as u64
    }
}

impl Runtime for VirtualRuntime {
    fn wall(&self) -> Duration {
        START.saturating_add(self.steady())
    }

    fn steady(&self) -> Duration {
        self.time.now.get()
    }

    fn sleep(&self, duration: Duration) -> Task {
        let end = self.steady().saturating_add(duration.max(MIN_SLEEP));
        Box::pin(Sleep { time: self.time.clone(), end, id: self.time.next_id() })
    }

    fn spawn(&self, task: Task) {
        if let Some(executor) = self.executor.upgrade() {
            executor.spawned.borrow_mut().push(task);
        }
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        // Fail outside `block_on`, where no task runs and an acquire would hang. The check is here
        // because every acquire calls `random` first.
        if !self.executor.upgrade().is_some_and(|it| it.is_running.get()) {
            return Err("a fake client locks only inside `block_on` of its `Fake`".into());
        }

        for byte in bytes {
            let mut hasher = DefaultHasher::new();
            self.time.next_id().hash(&mut hasher);
            *byte = hasher.finish() as u8;
        }
        Ok(())
    }
}

#[derive(Default)]
struct Time {
    now: Cell<Duration>,
    /// Keyed by deadline and id.
    timers: RefCell<BTreeMap<(Duration, u64), Waker>>,
    ids: Cell<u64>,
}

impl Time {
    fn next_id(&self) -> u64 {
        self.ids.replace(self.ids.get() + 1)
    }

    /// Moves the clock to the next timer.
    fn advance(&self) {
        let Some(((end, _), waker)) = self.timers.borrow_mut().pop_first() else {
            panic!(
                "the test waits, but the fake has no timer left; inside `Fake::block_on`, \
                 replace real timers by `Fake::sleep`, and real I/O by a stub"
            );
        };
        self.now.set(end);
        waker.wake();
    }
}

struct Sleep {
    time: Rc<Time>,
    end: Duration,
    id: u64,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.time.now.get() >= self.end {
            return Poll::Ready(());
        }
        self.time.timers.borrow_mut().insert((self.end, self.id), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.time.timers.borrow_mut().remove(&(self.end, self.id));
    }
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
