//! Runs the scheduler's passes, on a caller's thread or in the engine's event loop.
//!
//! The *event loop* is the task [`run`], which runs a pass after replies from the nodes and after
//! timers. A *caller* is a thread or task of the application that changes a lock: it acquires,
//! extends or releases. Its commands are sent by the next pass. An immediate pass is fastest for
//! that caller, but under load a later pass lets many callers share one write, and one batch.
//!
//! So after each change, [`State::next_pass`] decides who runs the pass. The first rule that
//! matches applies:
//!
//! 1. If enough changes are pending, the caller runs the pass now. The nodes can then work on these
//!    commands while the client prepares more.
//! 2. If the event loop is awake, the caller leaves the pass to the loop, which is about to run one
//!    anyway.
//! 3. If no further calls are likely to follow immediately, the caller runs the pass now. That
//!    avoids waking another thread.
//! 4. If the caller awaits its result and the event loop will wake soon, the pass is *deferred*, so
//!    that other callers can add their changes to it. The first such caller runs it later.
//! 5. In any other case, the caller wakes the event loop, which runs the pass. Other callers can
//!    add their changes in the meantime.
//!
//! For a deferred pass, the caller, or a task in its place, yields once, and then applies these
//! rules again. No lock depends on that caller: if the caller is cancelled or blocked, the event
//! loop runs the pass within [`BUSY_CHECK`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redlatch_core::Instant;
use redlatch_core::internal::wire::batch;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::callers::{ResultQueue, Results, flush_lifo_slot, multi_thread_runtime};
use super::request::Outbox;
use super::scheduler::Scheduler;
use crate::node::{Inbox, Messages, Socket};
use crate::{clock, sync};

/// How often the event loop reads the clock while there are locks.
///
/// tokio's timers (1.54) use `std::time::Instant`, which on Linux stops while the machine is
/// suspended (rust-lang/rust#87906). After a suspension, the timer for the end of a lease would be
/// late by that whole time. With this check, a loss is reported at most this long after the machine
/// resumes. (`is_valid` is correct immediately.)
const CLOCK_CHECK: Duration = Duration::from_millis(250);
/// Under load, the event loop sleeps for at most this long after a scheduler pass. Callers can then
/// leave their changes to the loop without having to wake it.
const BUSY_CHECK: Duration = Duration::from_millis(1);

/// Whether a caller waits for a result after its change. Only a caller that waits can run a
/// deferred pass.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallerKind {
    /// The caller awaits no result, as when a guard is dropped.
    Returning,
    /// The caller waits for its result next, in `Engine::wait_for`, where it can run a deferred
    /// pass.
    ///
    /// One exception: a caller that adopts a lease is `Awaiting` too, but returns without waiting.
    /// If it has deferred a scheduler pass, the next caller or the event loop runs that pass.
    Awaiting,
    /// The caller has resumed after the yield of a deferred pass, and changes nothing.
    Yielded,
}

impl CallerKind {
    /// Returns the number of pending changes at which this caller runs the scheduler pass
    /// immediately.
    const fn write_threshold(self) -> usize {
        match self {
            // Write as soon as half a batch is pending, so that the nodes work on one half while
            // the client prepares the other. A threshold of a quarter batch would be 10% faster
            // with a node 1 ms away, but 10% slower on loopback.
            Self::Returning | Self::Awaiting => batch::MAX_LEN / 2,
            // During the yield, all tasks that were ready have added their changes. Write now if
            // there are enough changes for a batch. If there are fewer, as when each caller has its
            // own thread, leave them to the event loop, which collects more.
            Self::Yielded => batch::MIN_LEN,
        }
    }
}

/// Who runs the next scheduler pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// This caller, before it unlocks the mutex.
    Now,
    /// A caller, in [`Runner::run_deferred_pass`].
    AfterYield,
    /// The event loop, which this caller has to wake.
    WakeLoop,
    /// This caller does nothing: a scheduler pass is already scheduled, or has already handled all
    /// changes.
    Scheduled,
}

/// The state that the callers share with the event loop.
pub(crate) struct Runner {
    pub(super) handle: Handle,
    /// The id of the process that owns the runtime's thread.
    process: u32,
    state: Mutex<State>,
    /// Wakes the event loop.
    wake: Notify,
    /// Wakes `drain` when no lock is active any more.
    idle: Notify,
    /// Whether the `Engine` still exists.
    has_owner: AtomicBool,
    /// Tells the next waiting caller to yield, and then run a scheduler pass.
    is_pass_deferred: AtomicBool,
    pub(super) results: ResultQueue,
}

/// The scheduler and the event loop's state, behind one mutex.
///
/// A caller that sees the loop awake leaves its change to the loop. With separate mutexes, the loop
/// could fall asleep at that moment, and the change would stay unprocessed.
struct State {
    scheduler: Scheduler,
    loop_state: LoopState,
}

impl State {
    /// Decides who runs the next scheduler pass, by the rules at the top of this file.
    fn next_pass(&self, caller: CallerKind) -> Pass {
        let changes = self.scheduler.changes();
        match self.loop_state {
            // Nothing is left to do: another thread has run the scheduler pass during the yield.
            _ if changes == 0 && caller == CallerKind::Yielded => Pass::Scheduled,
            _ if changes >= caller.write_threshold() => Pass::Now,
            LoopState::Awake | LoopState::Closed => Pass::Scheduled,
            LoopState::Asleep { .. } if !self.scheduler.is_busy() => Pass::Now,
            LoopState::Asleep { wakes_soon: true, .. } if caller == CallerKind::Awaiting => {
                let is_first_caller = changes == 1;
                if is_first_caller { Pass::AfterYield } else { Pass::Scheduled }
            }
            LoopState::Asleep { .. } => Pass::WakeLoop,
        }
    }

    /// Returns `true` if the event loop is asleep, and would wake up too late for the next timer.
    /// This happens when a caller runs a scheduler pass that sets an earlier timer.
    fn would_oversleep(&self) -> bool {
        let LoopState::Asleep { until, .. } = self.loop_state else { return false };
        self.scheduler.next_timer().is_some_and(|at| at < until.unwrap_or(Instant::MAX))
    }
}

/// The state of the event loop.
#[derive(Clone, Copy)]
enum LoopState {
    Asleep {
        /// When the loop's timer fires. With `None`, only a message or a caller wakes the loop.
        until: Option<Instant>,
        /// Whether the timer fires within [`BUSY_CHECK`].
        wakes_soon: bool,
    },
    /// The loop is about to run a scheduler pass.
    Awake,
    /// The runtime has ended.
    Closed,
}

impl Runner {
    /// Starts the event loop on this runtime.
    pub(super) fn start(handle: Handle, inbox: Inbox, messages: Messages) -> Arc<Self> {
        let outbox = Outbox::new(handle.clone(), inbox);
        let loop_state = LoopState::Asleep { until: None, wakes_soon: false };
        let state = State { scheduler: Scheduler::new(outbox), loop_state };
        let runner = Arc::new(Self {
            handle,
            process: std::process::id(),
            state: Mutex::new(state),
            wake: Notify::new(),
            idle: Notify::new(),
            has_owner: AtomicBool::new(true),
            is_pass_deferred: AtomicBool::new(false),
            results: ResultQueue::default(),
        });

        runner.handle.spawn(run(CloseOnDrop(runner.clone()), messages));
        runner
    }

    /// Lets the event loop exit when its last lock has finished.
    pub(super) fn stop_when_empty(&self) {
        self.has_owner.store(false, Ordering::SeqCst);
        self.wake.notify_one();
    }

    /// Returns `true` if the process was forked after the client was created. The child has no
    /// engine thread, and the locks and connections belong to the parent.
    pub(super) fn is_forked(&self) -> bool {
        self.process != std::process::id()
    }

    pub(super) fn is_idle(&self) -> bool {
        sync::lock(&self.state).scheduler.is_idle()
    }

    /// As [`change_as`](Self::change_as), for a caller that awaits no result.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Scheduler) -> T) -> Option<T> {
        self.change_as(CallerKind::Returning, change)
    }

    /// Applies `change` to the scheduler, and then runs the next pass or schedules it. Returns
    /// `None` if the runtime has ended, or the process was forked.
    pub(super) fn change_as<T>(
        &self,
        caller: CallerKind,
        change: impl FnOnce(&mut Scheduler) -> T,
    ) -> Option<T> {
        // Check for a fork before locking. If another thread held the mutex during the fork, it
        // stays locked forever in the child.
        if self.is_forked() {
            return None;
        }

        let mut state = sync::lock(&self.state);
        if matches!(state.loop_state, LoopState::Closed) {
            return None;
        }

        let result = change(&mut state.scheduler);
        let mut pass = state.next_pass(caller);
        if pass == Pass::Now && is_thread_ending() {
            // Leave the scheduler pass to the event loop, whatever `next_pass` says: an exiting
            // thread cannot enter the runtime.
            pass = Pass::WakeLoop;
        }

        // If this pass covers other callers' changes too, it may wake those callers from this
        // thread. `flush_lifo_slot` below then keeps them from stalling behind this caller.
        let serves_others = pass == Pass::Now && state.scheduler.changes() > 1;
        let needs_loop = match pass {
            Pass::Now => {
                // Enter the engine's runtime, so that the scheduler pass spawns its tasks there,
                // and not on the caller's runtime.
                let _context = self.handle.enter();
                self.run_pass(&mut state.scheduler);
                state.would_oversleep()
            }
            Pass::AfterYield => {
                self.is_pass_deferred.store(true, Ordering::Relaxed);
                false
            }
            Pass::WakeLoop => true,
            Pass::Scheduled => false,
        };
        if needs_loop {
            state.loop_state = LoopState::Awake;
        }

        // Dropping the results sends them, which wakes their callers from this thread.
        drop(unlock_and_flush(state));
        if needs_loop {
            self.wake.notify_one();
        }
        if serves_others {
            flush_lifo_slot();
        }
        Some(result)
    }

    /// Carries out [`Pass::AfterYield`], if a pass was deferred and no other caller has claimed it.
    pub(super) async fn run_deferred_pass(self: &Arc<Self>) {
        if !self.is_pass_deferred.swap(false, Ordering::Relaxed) {
            return;
        }

        let runner = self.clone();
        let pass = async move {
            // Yield, so that the other tasks that are ready can add their commands first.
            tokio::task::yield_now().await;
            runner.change_as(CallerKind::Yielded, |_| ());
        };

        // On a multi-thread runtime, spawn the scheduler pass, so that the caller's own task does
        // not yield. After a `yield_now`, the tokio worker wakes the task itself, which puts the
        // task into the worker's LIFO slot (`Context::defer` and `schedule_local` in
        // `multi_thread/worker.rs`, 1.54). No other worker can steal a task from that slot. So if
        // the worker first ran another task that blocks, the caller would stall although its result
        // is ready. `flush_lifo_slot` says when this workaround can be removed.
        match multi_thread_runtime() {
            Some(runtime) => drop(runtime.spawn(pass)),
            None => pass.await,
        }
    }

    /// Waits until no lock is active, but not longer than `within`.
    pub(super) async fn drain(&self, within: Duration) {
        let until_idle = async {
            loop {
                let mut idle = std::pin::pin!(self.idle.notified());
                // Register for the signal before the check, so that a signal in between is not
                // missed.
                idle.as_mut().enable();
                if self.is_idle() {
                    return;
                }
                idle.await;
            }
        };
        drop(clock::timeout(within, until_idle).await);
    }

    /// Lets the holders of `resource` lose their locks, as if the machine had been suspended. First
    /// calls `prepare` with the resources of each lock. Returns the number of locks.
    #[cfg(feature = "test-util")]
    pub(crate) fn lose(
        &self,
        resource: &[u8],
        mut prepare: impl FnMut(&redlatch_types::Resources),
    ) -> usize {
        let mut lost = 0;
        self.change(|scheduler| {
            let _context = self.handle.enter();
            scheduler.change_all(|lock| {
                if lock.holds(resource) {
                    prepare(lock.resources());
                    lock.wake_late();
                    lost += 1;
                }
                false
            });

            // Run the scheduler pass here, so that the guards show the loss when this returns.
            self.run_pass(scheduler);
        });
        lost
    }

    /// Runs a scheduler pass, and wakes [`drain`](Self::drain) if no lock is active afterwards.
    fn run_pass(&self, scheduler: &mut Scheduler) {
        scheduler.run_pass();
        if scheduler.is_idle() {
            self.idle.notify_waiters();
        }
    }
}

/// The event loop. It exits when the engine is dropped and its last lock is released, or with the
/// runtime.
async fn run(owner: CloseOnDrop, mut messages: Messages) {
    let runner = &owner.0;
    let mut alarm = clock::Alarm::default();
    let mut until = None;
    let mut busy_until = Instant::ZERO;

    loop {
        // Yield before handling more messages, so that the sockets' tasks get to run. Without the
        // yield, replies can stay unread for seconds:
        //
        // A full socket refuses each command by sending a message to this loop. Calls then retry,
        // so the loop always has another message. Only the socket's task can drain the socket, and
        // it needs an I/O event. But tokio 1.54 polls for I/O events only when no task is ready, or
        // after 61 polls. See `event_interval` in `tokio::runtime::Builder`.
        if !messages.is_empty() {
            tokio::task::yield_now().await;
        }

        let message = tokio::select! {
            biased;
            message = messages.recv() => message,
            () = runner.wake.notified() => None,
            () = alarm.ring(until) => None,
        };
        let has_message = message.is_some();

        // Keep the mutex locked until `loop_state` is set to `Asleep`, so that the loop cannot miss
        // a caller's change.
        let mut state = sync::lock(&runner.state);
        if let Some(message) = message {
            state.scheduler.handle(message);
        }
        // Take only the messages that have already arrived. Handling them can cause more, such as
        // the refusals of a full socket, and those must wait for the next iteration, after the
        // yield.
        let arrived = messages.len();
        for message in std::iter::from_fn(|| messages.try_recv().ok()).take(arrived) {
            state.scheduler.handle(message);
        }

        // Handle timers last, so that a reply that has arrived does not count as late.
        state.scheduler.handle_timers(clock::now());
        runner.run_pass(&mut state.scheduler);

        let has_owner = runner.has_owner.load(Ordering::SeqCst);
        // A finished lock lingers in case of a late reply from a node that is down. Once the client
        // is dropped, end such locks. Otherwise, a program that creates a client for each request
        // would keep the sockets of each dropped client for a ttl.
        if !has_owner {
            state.scheduler.stop_lingering();
            runner.run_pass(&mut state.scheduler);
        }

        // Set the alarm for the next timer, or for the next periodic check if that comes first.
        let now = clock::now();
        if has_message && state.scheduler.is_busy() {
            busy_until = now.saturating_add(BUSY_CHECK);
        }
        let wakes_soon = now < busy_until;
        let check = if wakes_soon { busy_until } else { now.saturating_add(CLOCK_CHECK) };
        let next = state.scheduler.next_timer().map_or(check, |at| check.min(at));
        // Set an alarm even without locks, if the client was just in use. Another lock is likely to
        // follow, and a needless alarm is cheaper than waking the loop to set that lock's timer.
        until = (has_message || wakes_soon || !state.scheduler.is_empty()).then_some(next);
        state.loop_state = LoopState::Asleep { until, wakes_soon };

        let is_over = state.scheduler.is_empty() && !has_owner;
        runner.results.send(unlock_and_flush(state));
        if is_over {
            return;
        }
    }
}

/// Returns `true` if tokio's thread-local context has been destroyed. That can happen when a guard
/// is stored in another thread-local, and dropped as its thread exits.
///
/// `Handle::enter` then panics (tokio 1.54, `runtime/handle.rs`), and a panic in the destructor of
/// a thread-local aborts the process.
fn is_thread_ending() -> bool {
    Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

/// Unlocks the mutex, writes the commands of the last pass, and returns the results of that pass,
/// which are sent on drop.
///
/// Writing and waking callers take longer than the scheduler pass itself, so they happen outside
/// the mutex, where they block no other thread.
fn unlock_and_flush(mut state: MutexGuard<'_, State>) -> Results {
    let (results, sockets) = state.scheduler.take_output();
    drop(state);

    sockets.iter().for_each(Socket::flush);
    results
}

/// Closes the engine when the event loop exits for any reason, or never starts, so that no caller
/// waits forever.
///
/// It drops all locks, which aborts their tasks, and tells their callers and guards that the client
/// is closed. It also sends the results of the last scheduler pass. Unlike a pass, it does so with
/// the mutex locked.
struct CloseOnDrop(Arc<Runner>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let mut state = sync::lock(&self.0.state);
        state.loop_state = LoopState::Closed;
        state.scheduler.clear();
        self.0.idle.notify_waiters();
    }
}
