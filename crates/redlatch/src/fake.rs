//! A client with nodes in memory, for the unit tests of applications.
//!
//! [`Redlatch::fake`] returns a normal client, and a [`Fake`] that controls its nodes. Everything
//! but the nodes is real: votes, fences, renewal, losses, and dropped futures. Tests need no
//! server, do not affect each other, and never wait without need. Enable the feature `test-util` in
//! your `dev-dependencies`. For a client with your own settings, use [`Builder::build_fake`].
//! With tokio's paused clock, use [`Builder::build_fake_on_tokio`]. Without async, convert the
//! client with `blocking::Redlatch::from`. The nodes do not store the names of holders.
//!
//! ```
//! use redlatch::fake::Cause;
//! use redlatch::{Error, Redlatch};
//! use std::time::Duration;
//!
//! /// The code to test.
//! async fn migrate(redlatch: &Redlatch, mut step: impl AsyncFnMut(u32)) -> Result<(), Error> {
//!     redlatch
//!         .using("migration", Duration::from_secs(30), async |_| {
//!             for number in 1..=3 {
//!                 step(number).await;
//!             }
//!         })
//!         .await
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (redlatch, fake) = Redlatch::fake()?;
//!
//! // The lock is free.
//! let mut steps = Vec::new();
//! migrate(&redlatch, async |step| steps.push(step)).await?;
//! assert_eq!(steps, [1, 2, 3]);
//!
//! // Another client holds it. This returns immediately instead of waiting for 10 s.
//! fake.contend("migration");
//! let result = migrate(&redlatch, async |_| panic!("without the lock")).await;
//! assert!(matches!(result, Err(Error::Contended { .. })));
//! fake.free("migration");
//!
//! // The lock is lost in the middle. The work stops at its next await.
//! let mut steps = Vec::new();
//! let result = migrate(&redlatch, async |step| {
//!     steps.push(step);
//!     if step == 2 {
//!         fake.lose("migration");
//!     }
//!     tokio::task::yield_now().await; // stands for the real work
//! });
//! assert!(matches!(result.await, Err(Error::Lost { .. })));
//! assert_eq!(steps, [1, 2]);
//!
//! // The nodes are down.
//! fake.fail(Cause::NoQuorum);
//! let result = migrate(&redlatch, async |_| panic!("without the lock")).await;
//! assert!(matches!(result, Err(Error::NoQuorum { .. })));
//! # Ok(())
//! # }
//! ```

mod node;

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use redlatch_core::{NodeId, Token};
#[doc(inline)]
pub use redlatch_node::internal::fake::Cause;
use redlatch_node::internal::fake::{Behavior, CRASHED, Mode, NODES, Nodes, STRANGER};
use redlatch_types::{Error, Resources};

use self::node::FakeNode;
use crate::builder::Builder;
use crate::client::{Inner, Redlatch};
use crate::engine;
use crate::environment::virtual_time;
use crate::node::Endpoint;
use crate::notify::Notifications;
use crate::sync::lock;

impl Redlatch {
    /// Creates a client with nodes in memory, for unit tests: see the module
    /// [`fake`](mod@crate::fake).
    ///
    /// # Errors
    /// [`Error::System`] if no thread can be started.
    pub fn fake() -> Result<(Self, Fake), Error> {
        Self::builder().build_fake()
    }
}

impl Builder {
    /// Creates a client like [`build_fake`](Self::build_fake) that runs on the current runtime and
    /// uses its clock. If the clock is paused, locks are granted, renewed and lost in virtual time.
    ///
    /// Use no other kind of client on this runtime. A client from `Redlatch::fake` or `build_fake`
    /// replies from its own thread, and a paused clock jumps ahead without waiting for the reply.
    ///
    /// For the blocking API, use `build_fake` instead of this method: a paused clock does not
    /// advance while `spawn_blocking` runs, so a wait there would never end.
    ///
    /// ```
    /// use redlatch::Redlatch;
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), redlatch::Error> {
    /// // In a `#[tokio::test(start_paused = true)]`:
    /// let (redlatch, _fake) = Redlatch::builder().build_fake_on_tokio()?;
    ///
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// tokio::time::sleep(Duration::from_secs(31)).await; // returns at once
    /// assert!(!guard.is_valid());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] outside of a runtime, or if options contradict each other.
    pub fn build_fake_on_tokio(self) -> Result<(Redlatch, Fake), Error> {
        let runtime = tokio::runtime::Handle::try_current().map_err(|_| {
            Error::refused("`build_fake_on_tokio` needs a runtime; without one, use `build_fake`")
        })?;

        virtual_time::follow(&runtime);
        self.runtime(runtime).build_fake()
    }

    /// Creates a client like [`Redlatch::fake`], with the settings of this builder. Its nodes are
    /// replaced by nodes in memory. Pass resource names to the [`Fake`] without the key prefix.
    ///
    /// # Errors
    /// [`Error::Invalid`] if options contradict each other, [`Error::System`] if no thread can be
    /// started.
    pub fn build_fake(self) -> Result<(Redlatch, Fake), Error> {
        let cluster = Arc::new(Cluster {
            nodes: Mutex::default(),
            key_prefix: self.key_prefix.clone(),
            client: OnceLock::new(),
        });
        let mut builder = self.without_nodes();
        for index in 0..NODES {
            let node = FakeNode { cluster: cluster.clone(), index };
            let name = format!("fake node {}", index + 1);
            builder = builder.add(name.into(), Endpoint::Connection(Arc::new(node)));
        }
        let inner = builder.build_inner()?;
        inner.notifications.open_all();
        let engine = Arc::downgrade(inner.engine.runner());
        let _first = cluster.client.set((inner.notifications.clone(), engine));
        let adjusting = cluster.clone();
        let adjust_options = Box::new(move |resources: &Resources, options: crate::Options| {
            let resources = resources.prefixed(&adjusting.key_prefix);
            // Make only one attempt if the test has told the nodes to reject this lock. It stays
            // rejected, so waiting is pointless.
            let is_rejected = resources.names().any(|name| lock(&adjusting.nodes).withholds(name));
            if is_rejected { options.once() } else { options }
        });
        let inner = Inner { adjust_options: Some(adjust_options), ..inner };
        Ok((Redlatch { inner: Arc::new(inner) }, Fake { cluster }))
    }
}

/// Controls the nodes of a client that [`Redlatch::fake`] created. Cheap to clone.
///
/// Use it to test how your code handles a busy lock, a lost lock or an outage.
///
/// Each call changes what happens from then on. To make a client really wait for a lock, hold that
/// lock in the test with the same client, and release it.
#[derive(Clone)]
pub struct Fake {
    cluster: Arc<Cluster>,
}

impl Fake {
    /// Makes the nodes reject acquires of `resource`, as if another client held its lock. A current
    /// holder can still extend and release the lock.
    pub fn contend(&self, resource: impl AsRef<[u8]>) {
        lock(&self.cluster.nodes).behavior.taken.insert(self.cluster.key(resource.as_ref()));
    }

    /// Undoes [`contend`](Self::contend).
    pub fn free(&self, resource: impl AsRef<[u8]>) {
        lock(&self.cluster.nodes).behavior.taken.remove(&self.cluster.key(resource.as_ref()));
    }

    /// Makes it look as if another client were running `job` for this `run`.
    pub fn start_job(&self, job: &str, run: impl fmt::Display) {
        self.cluster.set_keys(&self.cluster.run(job, run), Some(STRANGER));
    }

    /// Makes it look as if another client had finished `job` for this `run`.
    pub fn finish_job(&self, job: &str, run: impl fmt::Display) {
        self.cluster.set_keys(&self.cluster.run(job, run), Some(STRANGER.done()));
    }

    /// Makes it look as if the client that was running `job` for this `run` had crashed. `once`
    /// then waits 15 s for a sign of life, and fails as `Blocked`. After ten minutes, the job can
    /// run again.
    ///
    /// With [`Builder::build_fake_on_tokio`] and a paused clock, that takes no real time.
    pub fn crash_job(&self, job: &str, run: impl fmt::Display) {
        self.cluster.set_keys(&self.cluster.run(job, run), Some(CRASHED));
    }

    /// Makes the nodes forget this `run` of `job`, so that it can run again.
    pub fn forget_job(&self, job: &str, run: impl fmt::Display) {
        self.cluster.set_keys(&self.cluster.run(job, run), None);
    }

    /// Makes the holder of the lock on `resource` lose it, as if its machine had been suspended for
    /// too long. The holder has seen the loss by the time this returns. Returns `false` if there
    /// was no holder.
    pub fn lose(&self, resource: impl AsRef<[u8]>) -> bool {
        self.cluster.lose(&self.cluster.key(resource.as_ref()))
    }

    /// Makes every acquire fail with `cause`.
    pub fn fail(&self, cause: Cause) {
        lock(&self.cluster.nodes).behavior.mode = Mode::Fail(cause);
    }

    /// Undoes [`fail`](Self::fail). The nodes still have their keys.
    pub fn recover(&self) {
        lock(&self.cluster.nodes).behavior.mode = Mode::Redis;
    }

    /// Grants, extends and releases every lock, even if another client holds it: for tests that are
    /// not about locks.
    pub fn bypass(&self) {
        lock(&self.cluster.nodes).behavior.mode = Mode::Bypass;
    }

    /// Makes the nodes behave like Redis again. Locks that are held stay held.
    pub fn reset(&self) {
        lock(&self.cluster.nodes).behavior = Behavior::default();
    }
}

impl fmt::Debug for Fake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fake")
            .field("behavior", &lock(&self.cluster.nodes).behavior)
            .finish_non_exhaustive()
    }
}

struct Cluster {
    nodes: Mutex<Nodes>,
    key_prefix: Vec<u8>,
    /// The client's notifications and its engine. `build_fake` sets them once it has built the
    /// client.
    client: OnceLock<(Arc<Notifications>, Weak<engine::Runner>)>,
}

impl Cluster {
    fn key(&self, resource: &[u8]) -> Box<[u8]> {
        [&self.key_prefix, resource].concat().into()
    }

    fn run(&self, job: &str, run: impl fmt::Display) -> Resources {
        Resources::of_run(job, run).prefixed(&self.key_prefix)
    }

    fn lose(&self, key: &[u8]) -> bool {
        let engine = self.client.get().and_then(|(_, engine)| engine.upgrade());
        let delete_keys = |resources: &Resources| self.set_keys(resources, None);
        engine.is_some_and(|engine| engine.lose(key, delete_keys) > 0)
    }

    fn set_keys(&self, resources: &Resources, token: Option<Token>) {
        lock(&self.nodes).set_keys(node::now(), resources.names(), token);
    }

    /// Notifies a waiter of the client. Returns `false` if no such waiter exists.
    fn notify(&self, node: NodeId, message: &[u8]) -> bool {
        self.client.get().is_some_and(|(notifications, _)| notifications.notify(node, message))
    }
}
