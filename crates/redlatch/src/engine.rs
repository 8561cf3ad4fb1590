//! Drives all locks of a client.
//!
//! A call changes the [`State`] and then takes a [turn](State::turn), in which each node gets all
//! commands in one write. Answers wake the [loop](run), which handles everything that has arrived
//! and takes a turn as well. While many requests are pending, callers leave the turn to the loop,
//! so that it sends larger batches.

mod lock;
mod renewal;
mod request;

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlatch_core::{Instant, Lease};
use redlatch_types::{Error, Resources};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};

use self::lock::Outbox;
pub(crate) use self::lock::{Caller, LockSession, ManagedLock, Status};
pub(crate) use self::request::{ClientDialect, LockContext, command, unexpected};
use crate::clock;
use crate::node::inbox::{Inbox, LockId, Message};
use crate::sync;

/// How many locks without an owner may wait for late replies and ask silent nodes again. Beyond
/// that, the keys on silent nodes expire.
const MAX_LINGERING: usize = 4_096;
/// How long the thread continues after the client was dropped, to release its locks.
const MAX_DRAIN: Duration = Duration::from_secs(10);
/// How often to compare the clock while there are locks. Timers stop while the machine is
/// suspended, so this is how late a loss can be reported after that. (`is_valid` is right at once.)
const CLOCK_CHECK: Duration = Duration::from_millis(250);
/// With fewer pending requests, callers send their own commands: waking the loop would take longer.
const FEW_REQUESTS: usize = 10;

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
    locks: HashMap<LockId, Box<ManagedLock>>,
    last_id: LockId,
    /// Locks that have changed since the last turn.
    changed: Vec<LockId>,
    timers: BTreeSet<(Instant, LockId)>,
    outbox: Outbox,
    /// Locks that are not lingering.
    active: usize,
    lingering: usize,
    pending: usize,
    /// The loop is about to take a turn.
    is_loop_running: bool,
    /// The loop was woken, and has not run yet.
    is_woken: bool,
    /// When the loop wakes up by itself.
    wakes_at: Option<Instant>,
    /// There was a lock since the loop last ran.
    is_used: bool,
    /// The runtime has ended.
    is_closed: bool,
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
            locks: HashMap::new(),
            last_id: 0,
            changed: Vec::new(),
            timers: BTreeSet::new(),
            outbox: Outbox { handle: handle.clone(), inbox, unsent: Vec::new() },
            active: 0,
            lingering: 0,
            pending: 0,
            is_loop_running: false,
            is_woken: false,
            wakes_at: None,
            is_used: false,
            is_closed: false,
        };
        let shared = Arc::new(Shared {
            handle,
            process: std::process::id(),
            state: Mutex::new(state),
            wake: Notify::new(),
            idle: Notify::new(),
            has_owner: AtomicBool::new(true),
        });
        shared.handle.spawn(run(shared.clone(), messages));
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

    #[cfg(feature = "clock-faults")]
    pub(crate) fn is_idle(&self) -> bool {
        sync::lock(&self.shared.state).active == 0
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Adds a lock. Returns `None` if the runtime has ended.
    pub(crate) fn add(&self, mut lock: ManagedLock) -> Option<LockId> {
        self.shared.change(|state| {
            state.last_id += 1;
            state.active += 1;
            state.is_used = true;
            let id = state.last_id;
            lock.id = id;
            state.locks.insert(id, Box::new(lock));
            state.changed.push(id);
            id
        })
    }

    /// Extends the lock. The channel closes if the lock is gone.
    pub(crate) fn extend(&self, id: LockId) -> oneshot::Receiver<Result<(), Error>> {
        let (caller, result) = oneshot::channel();
        self.shared.change_lock(id, |lock, now| lock.extend(now, caller));
        result
    }

    /// Releases the lock. The channel closes if the lock is gone.
    pub(crate) fn release(&self, id: LockId) -> oneshot::Receiver<Result<(), Error>> {
        let (caller, result) = oneshot::channel();
        self.shared.change_lock(id, |lock, now| lock.release(now, caller));
        result
    }

    /// Releases the lock in the background.
    pub(crate) fn abandon(&self, id: LockId) {
        self.shared.change_lock(id, ManagedLock::abandon);
    }

    /// Releases all locks in the background. Returns the resources of those that were held or
    /// being acquired.
    pub(crate) fn abandon_all(&self) -> Vec<Resources> {
        let abandoned = self.shared.change(|state| {
            let now = clock::now();
            let mut abandoned = Vec::new();
            for (id, lock) in &mut state.locks {
                if lock.abandon(now) {
                    abandoned.push(lock.resources().clone());
                }
                state.changed.push(*id);
            }
            abandoned
        });
        abandoned.unwrap_or_default()
    }

    /// Whether a lock of this client is held on one of these resources.
    pub(crate) fn holds(&self, resources: &Resources) -> bool {
        let holds = self.shared.change(|state| {
            state.locks.values().any(|lock| resources.names().any(|name| lock.holds(name)))
        });
        holds.unwrap_or_default()
    }

    /// Takes the lease out of the engine. Returns `None` if the lock is not held any more.
    pub(crate) fn hand_over(&self, id: LockId) -> Option<Lease> {
        self.shared.change_lock(id, ManagedLock::hand_over)?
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
    fn change_lock<T>(
        &self,
        id: LockId,
        change: impl FnOnce(&mut ManagedLock, Instant) -> T,
    ) -> Option<T> {
        self.change(|state| {
            let result = state.locks.get_mut(&id).map(|lock| change(lock, clock::now()));
            state.changed.extend(result.is_some().then_some(id));
            result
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
        if state.is_closed {
            return None;
        }
        let result = change(&mut state);
        if state.is_loop_running {
            return Some(result);
        }
        let mut needs_loop = state.pending > FEW_REQUESTS;
        if !needs_loop {
            let _context = self.handle.enter();
            state.turn(self);
            let next = state.timers.first().map(|(at, _)| *at);
            needs_loop = next.is_some_and(|at| state.wakes_at.is_none_or(|wakes_at| at < wakes_at));
        }
        let must_wake = needs_loop && !std::mem::replace(&mut state.is_woken, true);
        drop(state);
        if must_wake {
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
            Message::Answered { lock, id, result } => {
                let Some(managed) = self.locks.get_mut(&lock) else { return };
                managed.handle_answer(&id, result, &self.outbox);
                lock
            }
            Message::Delivered { lock, id, result } => {
                let Some(managed) = self.locks.get_mut(&lock) else { return };
                managed.handle_delivered(&id, result);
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

    /// Settles all locks that have changed, removes those that are over, and writes the commands to
    /// the sockets.
    fn turn(&mut self, shared: &Shared) {
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        for id in changed.drain(..) {
            let Some(lock) = self.locks.get_mut(&id) else { continue };
            lock.settle(self.active, &mut self.outbox);
            let is_quiet = lock.session.is_quiet();
            let mut is_over = is_quiet && lock.session.is_over();
            if is_quiet && !lock.is_lingering {
                lock.is_lingering = true;
                is_over |= self.lingering >= MAX_LINGERING;
                self.lingering += 1;
                self.active -= 1;
                if self.active == 0 {
                    shared.idle.notify_waiters();
                }
            }
            let timer = if is_over { None } else { lock.timeout() };
            if timer != lock.timer {
                if let Some(old) = std::mem::replace(&mut lock.timer, timer) {
                    self.timers.remove(&(old, id));
                }
                self.timers.extend(timer.map(|at| (at, id)));
            }
            let pending = if is_over { 0 } else { lock.pending() };
            self.pending = self.pending + pending - std::mem::replace(&mut lock.counted, pending);
            if is_over {
                self.lingering -= 1;
                self.locks.remove(&id);
            }
        }
        // Keeps the allocation.
        self.changed = changed;
        for connection in self.outbox.unsent.drain(..) {
            if let Some(socket) = connection.socket() {
                socket.flush();
            }
        }
    }

    /// When the loop has to wake up. It keeps running for a while after the last lock, because that
    /// is cheaper than waking it for the next one.
    fn next_wake(&mut self) -> Option<Instant> {
        let was_used = std::mem::replace(&mut self.is_used, !self.locks.is_empty());
        let check = clock::now().saturating_add(CLOCK_CHECK);
        let next = self.timers.first().map_or(check, |(at, _)| check.min(*at));
        self.wakes_at = (was_used || self.is_used).then_some(next);
        self.wakes_at
    }
}

/// The loop. It ends when the engine is dropped and its last lock is released, or with the runtime.
async fn run(shared: Arc<Shared>, mut messages: mpsc::UnboundedReceiver<Message>) {
    let _close = CloseOnDrop(shared.clone());
    let mut alarm = clock::Alarm::default();
    loop {
        let wakes_at = sync::lock(&shared.state).next_wake();
        let message = tokio::select! {
            biased;
            message = messages.recv() => message,
            () = shared.wake.notified() => None,
            () = alarm.ring(wakes_at) => None,
        };
        {
            let mut state = sync::lock(&shared.state);
            state.is_loop_running = true;
            state.is_woken = false;
            message.into_iter().for_each(|message| state.handle(message));
            while let Ok(message) = messages.try_recv() {
                state.handle(message);
            }
            state.handle_timers(clock::now());
            state.turn(&shared);
        }
        // Tasks that this woke may have commands for the same write.
        tokio::task::yield_now().await;
        let mut state = sync::lock(&shared.state);
        state.turn(&shared);
        state.is_loop_running = false;
        if state.locks.is_empty() && !shared.has_owner.load(Ordering::SeqCst) {
            return;
        }
    }
}

/// Closes the engine when the loop ends for any reason, so that no caller waits for ever.
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let mut state = sync::lock(&self.0.state);
        state.is_closed = true;
        state.active = 0;
        state.locks.clear();
        self.0.idle.notify_waiters();
    }
}
