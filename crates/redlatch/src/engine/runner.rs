//! Decides who takes the turns of the locks: a caller, or the loop.
//!
//! A caller takes the turn itself if the loop sleeps and little is going on, which saves it a
//! change of thread. Otherwise the loop does, which sends larger batches:
//!
//! ```text
//!            a caller needs it              the runtime ends
//!   Asleep ────────────────────▶ Awake ─────────────────────▶ Closed
//!     ▲      a message, a timer    │
//!     └────────────────────────────┘ after its turn
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redlatch_core::Instant;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::locks::Locks;
use super::request::Outbox;
use crate::node::Socket;
use crate::node::inbox::{Inbox, Messages};
use crate::{clock, sync};

/// How often to compare the clock while there are locks. Timers stop while the machine is
/// suspended, so this is how late a loss can be reported after that. (`is_valid` is right at once.)
const CLOCK_CHECK: Duration = Duration::from_millis(250);

pub(crate) struct Runner {
    pub(super) handle: Handle,
    /// The process that has the thread of the runtime.
    process: u32,
    state: Mutex<State>,
    /// Wakes the loop.
    wake: Notify,
    /// Signals that no lock is active any more.
    idle: Notify,
    has_owner: AtomicBool,
}

/// Under one mutex, so that the loop cannot fall asleep between a caller's look at its activity and
/// the caller's change, which then would have no turn.
struct State {
    locks: Locks,
    activity: Activity,
}

/// The state of the loop.
#[derive(Clone, Copy)]
enum Activity {
    Asleep {
        until: Option<Instant>,
    },
    /// It is about to take a turn.
    Awake,
    Closed,
}

impl Runner {
    /// Starts the loop on this runtime.
    pub(super) fn start(handle: Handle, inbox: Inbox, messages: Messages) -> Arc<Self> {
        let outbox = Outbox::new(handle.clone(), inbox);
        let state = State { locks: Locks::new(outbox), activity: Activity::Asleep { until: None } };
        let runner = Arc::new(Self {
            handle,
            process: std::process::id(),
            state: Mutex::new(state),
            wake: Notify::new(),
            idle: Notify::new(),
            has_owner: AtomicBool::new(true),
        });
        runner.handle.spawn(run(CloseOnDrop(runner.clone()), messages));
        runner
    }

    /// Lets the loop end when its last lock is over.
    pub(super) fn disown(&self) {
        self.has_owner.store(false, Ordering::SeqCst);
        self.wake.notify_one();
    }

    /// Whether this is the child of the process that has made the client. No thread works here, and
    /// the locks and connections are those of the parent.
    pub(super) fn is_forked(&self) -> bool {
        self.process != std::process::id()
    }

    pub(super) fn is_idle(&self) -> bool {
        sync::lock(&self.state).locks.is_idle()
    }

    /// Changes the locks, and takes the next turn or leaves it to the loop. Returns `None` if the
    /// runtime has ended.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Locks) -> T) -> Option<T> {
        // Before the mutex: a thread that the child lacks may have held it during the fork.
        if self.is_forked() {
            return None;
        }
        let mut state = sync::lock(&self.state);
        let until = match state.activity {
            Activity::Closed => return None,
            Activity::Awake => return Some(change(&mut state.locks)),
            Activity::Asleep { until } => until.unwrap_or(Instant::MAX),
        };
        let result = change(&mut state.locks);
        let needs_loop = state.locks.is_busy() || {
            let _context = self.handle.enter();
            self.turn(&mut state.locks);
            // The loop would sleep through a timer that this turn has set.
            state.locks.next_timer().is_some_and(|at| at < until)
        };
        if needs_loop {
            state.activity = Activity::Awake;
        }
        unlock_and_flush(state);
        if needs_loop {
            self.wake.notify_one();
        }
        Some(result)
    }

    /// Waits until no lock is active, but not longer than `within`.
    pub(super) async fn drain(&self, within: Duration) {
        let until_idle = async {
            loop {
                let mut idle = std::pin::pin!(self.idle.notified());
                // Registers before the check, so that no signal is missed in between.
                idle.as_mut().enable();
                if self.is_idle() {
                    return;
                }
                idle.await;
            }
        };
        // Either way there is nothing more to wait for.
        drop(clock::timeout(within, until_idle).await);
    }

    /// Lets the holders of `resource` lose their locks, as if the machine had been suspended. Calls
    /// `prepare` with the resources of each lock before. Returns the number of locks.
    #[cfg(feature = "test-util")]
    pub(crate) fn lose(
        &self,
        resource: &[u8],
        mut prepare: impl FnMut(&redlatch_types::Resources),
    ) -> usize {
        let mut lost = 0;
        self.change(|locks| {
            let _context = self.handle.enter();
            locks.change_all(|lock| {
                if lock.holds(resource) {
                    prepare(lock.resources());
                    lock.wake_late();
                    lost += 1;
                }
                false
            });
            // Not left to the loop: the caller expects the guards to show the loss at once.
            self.turn(locks);
        });
        lost
    }

    fn turn(&self, locks: &mut Locks) {
        locks.turn();
        if locks.is_idle() {
            self.idle.notify_waiters();
        }
    }
}

/// The loop. It ends when the engine is dropped and its last lock is released, or with the runtime.
async fn run(owner: CloseOnDrop, mut messages: Messages) {
    let runner = &owner.0;
    let mut alarm = clock::Alarm::default();
    let mut until = None;
    loop {
        let message = tokio::select! {
            biased;
            message = messages.recv() => message,
            () = runner.wake.notified() => None,
            () = alarm.ring(until) => None,
        };
        let was_used = message.is_some();
        {
            let mut state = sync::lock(&runner.state);
            state.activity = Activity::Awake;
            message.into_iter().for_each(|message| state.locks.handle(message));
            while let Ok(message) = messages.try_recv() {
                state.locks.handle(message);
            }
            // After the messages, so that an answer which is already here does not count as late.
            state.locks.handle_timers(clock::now());
            runner.turn(&mut state.locks);
            unlock_and_flush(state);
        }
        // Tasks that this woke may have commands for the same write.
        tokio::task::yield_now().await;
        let mut state = sync::lock(&runner.state);
        runner.turn(&mut state.locks);
        until = next_wake(&state.locks, was_used);
        state.activity = Activity::Asleep { until };
        let is_over = state.locks.is_empty() && !runner.has_owner.load(Ordering::SeqCst);
        unlock_and_flush(state);
        if is_over {
            return;
        }
    }
}

/// When the loop has to wake up. It goes on for a while if it `was_used`, because that is cheaper
/// than waking it for the next lock.
fn next_wake(locks: &Locks, was_used: bool) -> Option<Instant> {
    let check = clock::now().saturating_add(CLOCK_CHECK);
    let next = locks.next_timer().map_or(check, |at| check.min(at));
    (was_used || !locks.is_empty()).then_some(next)
}

/// Wakes the callers of a turn, and writes its commands. That takes longer than the turn, so others
/// need not wait for it.
fn unlock_and_flush(mut state: MutexGuard<'_, State>) {
    let (results, sockets) = state.locks.take_output();
    drop(state);
    drop(results);
    sockets.iter().for_each(Socket::flush);
}

/// Closes the engine when the loop ends for any reason, or never begins, so that no caller waits
/// for ever.
struct CloseOnDrop(Arc<Runner>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let mut state = sync::lock(&self.0.state);
        state.activity = Activity::Closed;
        state.locks.clear();
        self.0.idle.notify_waiters();
    }
}
