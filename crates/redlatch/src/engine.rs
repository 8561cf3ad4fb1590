//! Drives all locks of a client.
//!
//! The way of one lock:
//!
//! 1. `Redlatch::acquire` [adds](Engine::add) a [`ManagedLock`], and awaits its [`Caller`]. The
//!    call waits in the [`Backlog`] while the nodes have too much [`Load`], or behind a line of
//!    waiters.
//! 2. A [turn](State::turn) hands the call to the lock's session, which decides everything.
//!    [`ManagedLock::drain`] takes its commands, [`LockContext::encode`] makes bytes of them, and
//!    [`unlock_and_flush`] writes those, once for each node.
//! 3. The task of each [`Socket`] passes the answers to the [loop](run), as [`Message`]s.
//! 4. [`LockContext::decode`] makes replies of them for the session. In the next turn, `drain`
//!    finds the grant, and sends it to the caller.
//!
//! A caller takes the turn itself if the loop sleeps and little is going on. Otherwise the loop
//! does, which sends larger batches:
//!
//! ```text
//!            a caller needs it              the runtime ends
//!   Asleep ────────────────────▶ Awake ─────────────────────▶ Closed
//!     ▲      a message, a timer    │
//!     └────────────────────────────┘ after its turn
//! ```

mod backlog;
mod context;
mod lock;
mod packed;
mod renewal;
mod request;

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redlatch_core::{Instant, Lease};
use redlatch_types::{Error, Resources};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};

use self::backlog::{Backlog, Load};
pub(crate) use self::context::{ClientDialect, LockContext, command, unexpected};
pub(crate) use self::lock::{Acquire, Caller, LockSession, ManagedLock, Status};
use self::packed::Packed;
use self::request::Outbox;
use crate::clock;
use crate::node::Socket;
use crate::node::inbox::{Inbox, LockId, Message};
use crate::recorder::End;
use crate::sync;

/// How many locks without an owner may wait for late replies and ask silent nodes again. Beyond
/// that, the keys on silent nodes expire.
const MAX_LINGERING: usize = 4_096;
/// After a turn with more locks, their callers come back together, and should share one write.
const SMALL_BATCH: usize = 4;
/// How long the thread continues after the client was dropped, to release its locks.
const MAX_DRAIN: Duration = Duration::from_secs(10);
/// How often to compare the clock while there are locks. Timers stop while the machine is
/// suspended, so this is how late a loss can be reported after that. (`is_valid` is right at once.)
const CLOCK_CHECK: Duration = Duration::from_millis(250);

/// The engine runs on its own thread, or on a runtime of the application. On its own thread, it
/// releases and renews locks even if the application's runtime is busy or gone.
pub(crate) struct Engine {
    shared: Arc<Shared>,
    /// Dropping this ends the thread, after all locks are released.
    _alive: Option<oneshot::Sender<()>>,
}

pub(crate) struct Shared {
    handle: Handle,
    /// The process that has the thread of the runtime.
    process: u32,
    state: Mutex<State>,
    /// Wakes the loop.
    wake: Notify,
    /// Signals that no lock is active any more.
    idle: Notify,
    has_owner: AtomicBool,
}

struct State {
    /// Boxed, because a growing map moves its values, and keeps room for many more.
    locks: FxHashMap<LockId, Box<ManagedLock>>,
    last_id: LockId,
    /// Locks that have changed since the last turn.
    changed: Vec<LockId>,
    timers: BTreeSet<(Instant, LockId)>,
    outbox: Outbox,
    /// Locks that are not lingering.
    active: usize,
    lingering: usize,
    backlog: Backlog,
    /// How many locks the latest turn has settled, unless it had none.
    last_batch: usize,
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

pub(crate) fn inbox() -> (Inbox, mpsc::UnboundedReceiver<Message>) {
    mpsc::unbounded_channel()
}

impl Engine {
    /// Starts the engine on its own thread.
    pub(crate) fn start(
        inbox: Inbox,
        messages: mpsc::UnboundedReceiver<Message>,
    ) -> Result<Arc<Self>, Error> {
        let error = |error: std::io::Error| {
            Error::System(format!("cannot start the thread of the client: {error}"))
        };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(error)?;
        let (alive, dropped) = oneshot::channel();
        let engine = Self::new(runtime.handle().clone(), inbox, messages, Some(alive));
        let shared = engine.shared.clone();
        std::thread::Builder::new()
            .name("redlatch".to_owned())
            .spawn(move || {
                runtime.block_on(async {
                    // Nothing is ever sent. This ends when the engine is dropped.
                    drop(dropped.await);
                    shared.drain(MAX_DRAIN).await;
                });
                // Does not wait for connections and lookups that hang.
                runtime.shutdown_background();
            })
            .map_err(error)?;
        Ok(Arc::new(engine))
    }

    /// Starts the engine on a runtime of the application.
    pub(crate) fn start_on(
        handle: Handle,
        inbox: Inbox,
        messages: mpsc::UnboundedReceiver<Message>,
    ) -> Arc<Self> {
        Arc::new(Self::new(handle, inbox, messages, None))
    }

    fn new(
        handle: Handle,
        inbox: Inbox,
        messages: mpsc::UnboundedReceiver<Message>,
        alive: Option<oneshot::Sender<()>>,
    ) -> Self {
        let state = State {
            locks: FxHashMap::default(),
            last_id: 0,
            changed: Vec::new(),
            timers: BTreeSet::new(),
            outbox: Outbox {
                handle: handle.clone(),
                inbox,
                unsent: Vec::new(),
                packed: Packed::default(),
            },
            active: 0,
            lingering: 0,
            backlog: Backlog::default(),
            last_batch: 0,
            activity: Activity::Asleep { until: None },
        };
        let shared = Arc::new(Shared {
            handle,
            process: std::process::id(),
            state: Mutex::new(state),
            wake: Notify::new(),
            idle: Notify::new(),
            has_owner: AtomicBool::new(true),
        });
        shared.handle.spawn(run(CloseOnDrop(shared.clone()), messages));
        Self { shared, _alive: alive }
    }

    /// Fails in a child process of the one that has made the client.
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        if !self.shared.is_forked() {
            return Ok(());
        }
        Err(Error::System(
            "the client was created before this process was forked, and its thread is not here: create it after \
             the fork"
                .to_owned(),
        ))
    }

    pub(crate) fn runtime(&self) -> Handle {
        self.shared.handle.clone()
    }

    pub(crate) fn is_idle(&self) -> bool {
        sync::lock(&self.shared.state).active == 0
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Adds a lock. Returns `None` if the runtime has ended.
    pub(crate) fn add(&self, create: impl FnOnce(LockId) -> ManagedLock) -> Option<LockId> {
        self.shared.change(|state| {
            state.last_id += 1;
            state.active += 1;
            let id = state.last_id;
            let lock = Box::new(create(id));
            state.backlog.join(lock.line, id);
            state.locks.insert(id, lock);
            state.changed.push(id);
            id
        })
    }

    /// Extends the lock. The channel closes if the lock is gone.
    pub(crate) fn extend(&self, id: LockId) -> oneshot::Receiver<Result<(), Error>> {
        let (caller, result) = oneshot::channel();
        self.shared.change_lock(id, |lock| lock.extend(caller));
        result
    }

    /// Releases the lock. The channel closes if the lock is gone.
    pub(crate) fn release(&self, id: LockId) -> oneshot::Receiver<Result<(), Error>> {
        let (caller, result) = oneshot::channel();
        self.shared.change_lock(id, |lock| lock.release(Some(caller)));
        result
    }

    /// Releases the lock in the background.
    pub(crate) fn abandon(&self, id: LockId) {
        self.shared.change_lock(id, |lock| lock.release(None));
    }

    /// Releases all locks in the background. Returns the resources of those that were held or
    /// being acquired.
    pub(crate) fn abandon_all(&self) -> Vec<Resources> {
        let abandoned = self.shared.change(|state| {
            let mut abandoned = Vec::new();
            for (id, lock) in &mut state.locks {
                if lock.release(None) {
                    state.backlog.push(*id);
                    abandoned.push(lock.resources().clone());
                }
                state.changed.push(*id);
            }
            abandoned
        });
        abandoned.unwrap_or_default()
    }

    /// Returns the resources of the locks whose release no majority has confirmed.
    pub(crate) fn unreleased(&self) -> Vec<Resources> {
        let unreleased = self.shared.change(|state| {
            let locks = state.locks.values().filter(|lock| lock.is_unreleased());
            locks.map(|lock| lock.resources().clone()).collect()
        });
        unreleased.unwrap_or_default()
    }

    /// Whether one of up to `max_locks` locks of this client is held on one of these resources.
    pub(crate) fn holds(&self, resources: &Resources, max_locks: usize) -> bool {
        let holds = self.shared.change(|state| {
            let mut locks = state.locks.values().take(max_locks);
            locks.any(|lock| resources.names().any(|name| lock.holds(name)))
        });
        holds.unwrap_or_default()
    }

    /// Takes the lease out of the engine. Returns `None` if the lock is not held any more.
    pub(crate) fn hand_over(&self, id: LockId, end: End) -> Option<Lease> {
        self.shared.change_lock(id, |lock| lock.hand_over(clock::now(), end))?
    }

    /// Runs `task` on the runtime of the engine, also if the result is dropped. Returns `None` if
    /// the runtime has ended.
    pub(crate) fn spawn<T, F>(&self, task: F) -> impl Future<Output = Option<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let task = (!self.shared.is_forked()).then(|| self.shared.handle.spawn(task));
        async { task?.await.ok() }
    }

    /// Waits until all locks are released and all nodes have answered or missed their deadlines,
    /// but not longer than `within`.
    pub(crate) async fn drain(&self, within: Duration) {
        let shared = self.shared.clone();
        self.spawn(async move { shared.drain(within).await }).await;
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.shared.has_owner.store(false, Ordering::SeqCst);
        self.shared.wake.notify_one();
    }
}

impl Shared {
    /// Changes one lock. Returns `None` if it is gone.
    fn change_lock<T>(&self, id: LockId, change: impl FnOnce(&mut ManagedLock) -> T) -> Option<T> {
        self.change(|state| {
            let result = state.locks.get_mut(&id).map(|lock| change(lock))?;
            state.backlog.push(id);
            state.changed.push(id);
            Some(result)
        })?
    }

    /// Whether this is the child of the process that has made the client. No thread works here, and
    /// the locks and connections are those of the parent.
    fn is_forked(&self) -> bool {
        self.process != std::process::id()
    }

    /// Changes the state, and takes the next turn or leaves it to the loop. Returns `None` if the
    /// runtime has ended.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        if self.is_forked() {
            return None;
        }
        let mut state = sync::lock(&self.state);
        let until = match state.activity {
            Activity::Closed => return None,
            Activity::Awake => return Some(change(&mut state)),
            Activity::Asleep { until } => until.unwrap_or(Instant::MAX),
        };
        let result = change(&mut state);
        let needs_loop = if state.backlog.is_busy() || state.last_batch > SMALL_BATCH {
            true
        } else {
            let _context = self.handle.enter();
            state.turn(self);
            state.timers.first().is_some_and(|(at, _)| *at < until)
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
    async fn drain(&self, within: Duration) {
        let until_idle = async {
            loop {
                let mut idle = std::pin::pin!(self.idle.notified());
                // Registers before the check, so that no signal is missed in between.
                idle.as_mut().enable();
                if sync::lock(&self.state).active == 0 {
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
    pub(crate) fn lose(&self, resource: &[u8], mut prepare: impl FnMut(&Resources)) -> usize {
        let lost = self.change(|state| {
            let _context = self.handle.enter();
            let mut lost = 0;
            for (id, lock) in &mut state.locks {
                if lock.holds(resource) {
                    prepare(lock.resources());
                    lock.wake_late();
                    state.changed.push(*id);
                    lost += 1;
                }
            }
            state.turn(self);
            lost
        });
        lost.unwrap_or_default()
    }
}

impl State {
    fn handle(&mut self, message: Message) {
        let id = match message {
            Message::Request(lock, id, progress) => {
                let Some(managed) = self.locks.get_mut(&lock) else { return };
                managed.handle_progress(&id, progress, &mut self.outbox);
                lock
            }
            Message::Notified { lock, node } => {
                let Some(managed) = self.locks.get_mut(&lock) else { return };
                managed.handle_notified(node);
                lock
            }
            Message::Subscribed => {
                self.locks.values_mut().for_each(|lock| lock.handle_subscribed());
                return self.changed.extend(self.locks.keys());
            }
        };
        self.changed.push(id);
    }

    fn handle_timers(&mut self, now: Instant) {
        let due = self.timers.iter().take_while(|(at, _)| *at <= now);
        let due: Vec<_> = due.map(|(_, id)| *id).collect();
        for id in due {
            if let Some(lock) = self.locks.get_mut(&id) {
                lock.handle_timeout(now);
            }
            self.changed.push(id);
        }
    }

    /// Starts the calls for which there is room, settles all locks that have changed, and queues
    /// their commands for [`unlock_and_flush`].
    fn turn(&mut self, shared: &Shared) {
        self.start_calls();
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        if !changed.is_empty() {
            self.last_batch = changed.len();
        }
        changed.drain(..).for_each(|id| self.settle(id));
        // Keeps the allocation.
        self.changed = changed;
        // Answers have made room.
        self.start_calls();
        if self.active == 0 {
            shared.idle.notify_waiters();
        }
    }

    fn start_calls(&mut self) {
        while let Some(id) = self.backlog.pop() {
            if let Some(lock) = self.locks.get_mut(&id) {
                // A session keeps one event, which the call would replace.
                lock.drain(self.active, &mut self.outbox);
                lock.start(clock::now());
                self.settle(id);
            }
        }
    }

    /// Carries out what the session of a lock asks for, and removes the lock if it is over.
    fn settle(&mut self, id: LockId) {
        let Some(lock) = self.locks.get_mut(&id) else { return };
        lock.drain(self.active, &mut self.outbox);
        if !lock.is_acquiring()
            && let Some(line) = lock.line.take()
        {
            self.backlog.leave(line, id);
        }
        let is_quiet = lock.is_quiet();
        let mut is_over = is_quiet && lock.session.is_over();
        if is_quiet && !lock.is_lingering {
            lock.is_lingering = true;
            is_over |= self.lingering >= MAX_LINGERING && !lock.is_unreleased();
            self.lingering += 1;
            self.active -= 1;
        }
        let (timer, load) =
            if is_over { (None, Load::None) } else { (lock.timeout(), lock.load()) };
        if timer != lock.timer {
            if let Some(old) = std::mem::replace(&mut lock.timer, timer) {
                self.timers.remove(&(old, id));
            }
            self.timers.extend(timer.map(|at| (at, id)));
        }
        self.backlog.change_load(std::mem::replace(&mut lock.counted, load), load);
        if is_over {
            self.lingering -= 1;
            self.locks.remove(&id);
        }
    }

    /// When the loop has to wake up. It goes on for a while if it `was_used`, because that is
    /// cheaper than waking it for the next lock.
    fn next_wake(&self, was_used: bool) -> Option<Instant> {
        let check = clock::now().saturating_add(CLOCK_CHECK);
        let next = self.timers.first().map_or(check, |(at, _)| check.min(*at));
        (was_used || !self.locks.is_empty()).then_some(next)
    }
}

/// The loop. It ends when the engine is dropped and its last lock is released, or with the runtime.
async fn run(owner: CloseOnDrop, mut messages: mpsc::UnboundedReceiver<Message>) {
    let shared = &owner.0;
    let mut alarm = clock::Alarm::default();
    let mut until = None;
    loop {
        let message = tokio::select! {
            biased;
            message = messages.recv() => message,
            () = shared.wake.notified() => None,
            () = alarm.ring(until) => None,
        };
        let was_used = message.is_some();
        {
            let mut state = sync::lock(&shared.state);
            state.activity = Activity::Awake;
            message.into_iter().for_each(|message| state.handle(message));
            while let Ok(message) = messages.try_recv() {
                state.handle(message);
            }
            state.handle_timers(clock::now());
            state.turn(shared);
            unlock_and_flush(state);
        }
        // Tasks that this woke may have commands for the same write.
        tokio::task::yield_now().await;
        let mut state = sync::lock(&shared.state);
        state.turn(shared);
        until = state.next_wake(was_used);
        state.activity = Activity::Asleep { until };
        let is_over = state.locks.is_empty() && !shared.has_owner.load(Ordering::SeqCst);
        unlock_and_flush(state);
        if is_over {
            return;
        }
    }
}

/// Writes the commands of a turn. That takes longer than the turn, so others need not wait for it.
fn unlock_and_flush(mut state: MutexGuard<'_, State>) {
    let sockets = std::mem::take(&mut state.outbox.unsent);
    drop(state);
    sockets.iter().for_each(Socket::flush);
}

/// Closes the engine when the loop ends for any reason, or never begins, so that no caller waits
/// for ever.
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let mut state = sync::lock(&self.0.state);
        state.activity = Activity::Closed;
        state.active = 0;
        state.locks.clear();
        self.0.idle.notify_waiters();
    }
}
