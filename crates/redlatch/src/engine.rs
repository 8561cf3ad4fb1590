//! Drives all locks of a client.
//!
//! The way of one lock:
//!
//! 1. `Redlatch::acquire` [adds](Engine::add) a [`ManagedLock`], and awaits its [`Caller`]. The
//!    call waits in the [`backlog`] while the nodes have too much load, or behind a line of
//!    waiters.
//! 2. A turn of the [`locks`] hands the call to the lock's session, which decides everything.
//!    [`ManagedLock::drain`] takes its commands, [`LockContext::encode`] makes bytes of them, and
//!    the [`runner`] writes those, once for each node.
//! 3. The task of each socket passes the answers to the runner's loop, as messages.
//! 4. [`LockContext::decode`] makes replies of them for the session. In the next turn, `drain`
//!    finds the grant, which the caller gets with the other [`results`] of that turn.

mod backlog;
mod context;
mod lock;
mod locks;
mod packed;
mod renewal;
mod request;
mod results;
mod runner;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use redlatch_core::{Lease, Ttl};
use redlatch_types::{Error, Resources};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

pub(crate) use self::context::{ClientDialect, LockContext, command, unexpected};
pub(crate) use self::lock::{Acquire, LockSession, ManagedLock, Status};
pub(crate) use self::results::Caller;
pub(crate) use self::runner::Runner;
use crate::clock;
use crate::node::inbox::{Inbox, LockId, Messages};
use crate::recorder::End;

/// How long the thread continues after the client was dropped, to release its locks.
const MAX_DRAIN: Duration = Duration::from_secs(10);

/// The engine runs on its own thread, or on a runtime of the application. On its own thread, it
/// releases and renews locks even if the application's runtime is busy or gone.
pub(crate) struct Engine {
    runner: Arc<Runner>,
    /// Dropping this ends the thread, after all locks are released.
    _alive: Option<oneshot::Sender<()>>,
}

impl Engine {
    /// Starts the engine on its own thread.
    pub(crate) fn start(inbox: Inbox, messages: Messages) -> Result<Arc<Self>, Error> {
        let error = |error: std::io::Error| {
            Error::System(format!("cannot start the thread of the client: {error}"))
        };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(error)?;
        let (alive, dropped) = oneshot::channel();
        let runner = Runner::start(runtime.handle().clone(), inbox, messages);
        let engine = Self { runner: runner.clone(), _alive: Some(alive) };
        std::thread::Builder::new()
            .name("redlatch".to_owned())
            .spawn(move || {
                runtime.block_on(async {
                    // Nothing is ever sent. This ends when the engine is dropped.
                    drop(dropped.await);
                    runner.drain(MAX_DRAIN).await;
                });
                // Does not wait for connections and lookups that hang.
                runtime.shutdown_background();
            })
            .map_err(error)?;
        Ok(Arc::new(engine))
    }

    /// Starts the engine on a runtime of the application.
    pub(crate) fn start_on(handle: Handle, inbox: Inbox, messages: Messages) -> Arc<Self> {
        Arc::new(Self { runner: Runner::start(handle, inbox, messages), _alive: None })
    }

    /// Fails in a child process of the one that has made the client.
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        if !self.runner.is_forked() {
            return Ok(());
        }
        Err(Error::System(
            "the client was created before this process was forked, and its thread is not here: create it after \
             the fork"
                .to_owned(),
        ))
    }

    pub(crate) fn runtime(&self) -> Handle {
        self.runner.handle.clone()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.runner.is_idle()
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn runner(&self) -> &Arc<Runner> {
        &self.runner
    }

    /// Adds a lock. Returns `None` if the runtime has ended.
    pub(crate) fn add(&self, create: impl FnOnce(LockId) -> ManagedLock) -> Option<LockId> {
        self.runner.change(|locks| locks.add(create))
    }

    /// Extends the lock by `ttl`, or by its own. The channel closes if the lock is gone.
    pub(crate) fn extend(
        &self,
        id: LockId,
        ttl: Option<Ttl>,
    ) -> oneshot::Receiver<Result<(), Error>> {
        let (caller, result) = oneshot::channel();
        self.change_lock(id, |lock| lock.extend(caller, ttl));
        result
    }

    /// Releases the lock. The channel closes if the lock is gone.
    pub(crate) fn release(&self, id: LockId) -> oneshot::Receiver<Result<(), Error>> {
        let (caller, result) = oneshot::channel();
        self.change_lock(id, |lock| lock.release(Some(caller)));
        result
    }

    /// Releases the lock in the background.
    pub(crate) fn abandon(&self, id: LockId) {
        self.change_lock(id, |lock| lock.release(None));
    }

    /// Releases all locks in the background. Returns the resources of those that were held or
    /// being acquired.
    pub(crate) fn abandon_all(&self) -> Vec<Resources> {
        let mut abandoned = Vec::new();
        self.runner.change(|locks| {
            locks.change_all(|lock| {
                let is_abandoned = lock.release(None);
                abandoned.extend(is_abandoned.then(|| lock.resources().clone()));
                is_abandoned
            });
        });
        abandoned
    }

    /// Returns the resources of the locks whose release no majority has confirmed.
    pub(crate) fn unreleased(&self) -> Vec<Resources> {
        let unreleased = self.runner.change(|locks| {
            let locks = locks.iter().filter(|lock| lock.is_unreleased());
            locks.map(|lock| lock.resources().clone()).collect()
        });
        unreleased.unwrap_or_default()
    }

    /// Whether one of up to `max_locks` locks of this client is held on one of these resources.
    pub(crate) fn holds(&self, resources: &Resources, max_locks: usize) -> bool {
        let holds = self.runner.change(|locks| {
            let mut locks = locks.iter().take(max_locks);
            locks.any(|lock| resources.names().any(|name| lock.holds(name)))
        });
        holds.unwrap_or_default()
    }

    /// Takes the lease out of the engine. Returns `None` if the lock is not held any more.
    pub(crate) fn hand_over(&self, id: LockId, end: End) -> Option<Lease> {
        self.change_lock(id, |lock| lock.hand_over(clock::now(), end))?
    }

    /// Runs `task` on the runtime of the engine, also if the result is dropped. Returns `None` if
    /// the runtime has ended.
    pub(crate) fn spawn<T, F>(&self, task: F) -> impl Future<Output = Option<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let task = (!self.runner.is_forked()).then(|| self.runner.handle.spawn(task));
        async { task?.await.ok() }
    }

    /// Waits until all locks are released and all nodes have answered or missed their deadlines,
    /// but not longer than `within`.
    pub(crate) async fn drain(&self, within: Duration) {
        let runner = self.runner.clone();
        self.spawn(async move { runner.drain(within).await }).await;
    }

    /// Changes one lock. Returns `None` if it is gone.
    fn change_lock<T>(&self, id: LockId, change: impl FnOnce(&mut ManagedLock) -> T) -> Option<T> {
        self.runner.change(|locks| locks.change(id, change))?
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.runner.disown();
    }
}
