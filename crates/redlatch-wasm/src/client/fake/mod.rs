//! A client with nodes in memory and virtual time, for `cargo test` on the host.
//!
//! [`Redlatch::fake`] returns a normal client, and a [`Fake`] that controls its nodes and runs the
//! test. Votes, fences, renewal and losses are real. Tests need no server, no JavaScript and no
//! async runtime. Enable the feature `test-util` in your `dev-dependencies`. For a client with your
//! own settings, use [`Builder::build_fake`]. The nodes do not store the names of holders.
//!
//! `Env`, `Request` and `Response` of the crate `worker` need JavaScript, so move the logic of a
//! handler into a function that takes a `&Redlatch`. Await the client only inside
//! [`Fake::block_on`]. Whenever the test waits, the clock jumps to the next timer, so replace real
//! timers by [`Fake::sleep`], and real I/O by stubs.
//!
//! ```
//! use std::time::Duration;
//!
//! use redlatch_wasm::fake::Cause;
//! use redlatch_wasm::{Error, Redlatch};
//!
//! async fn report(redlatch: &Redlatch, write: impl AsyncFnOnce()) -> u16 {
//!     match redlatch.using("report", Duration::from_secs(30), async |_| write().await).await {
//!         Ok(()) => 200,
//!         Err(Error::Contended { .. }) => 409,
//!         Err(Error::Lost { .. }) => 500,
//!         Err(_) => 503,
//!     }
//! }
//!
//! let (redlatch, fake) = Redlatch::fake().unwrap();
//! fake.block_on(async {
//!     fake.contend("report"); // another client has it
//!     assert_eq!(report(&redlatch, async || {}).await, 409);
//!     fake.free("report");
//!
//!     let slow = async || fake.sleep(Duration::from_mins(10)).await; // returns at once
//!     assert_eq!(report(&redlatch, slow).await, 200);
//!     assert_eq!(report(&redlatch, async || assert!(fake.lose("report"))).await, 500);
//!
//!     fake.fail(Cause::NoQuorum); // an outage
//!     assert_eq!(report(&redlatch, async || {}).await, 503);
//! });
//! ```

mod executor;
mod node;

use std::cell::RefCell;
use std::fmt;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use redlatch_core::{Loss, Token};
#[doc(inline)]
pub use redlatch_node::internal::fake::Cause;
use redlatch_node::internal::fake::{Behavior, CRASHED, Mode, NODES, Nodes, STRANGER};
use redlatch_types::{Error, Resources};

use self::executor::Executor;
use self::node::FakeNode;
use super::{Builder, Inner, Redlatch};

impl Redlatch {
    /// Creates a client with nodes in memory, for unit tests: see the module
    /// [`fake`](mod@crate::fake).
    ///
    /// # Errors
    /// As [`Builder::build_fake`].
    pub fn fake() -> Result<(Self, Fake), Error> {
        Self::builder().build_fake()
    }
}

impl Builder {
    /// Creates a client like [`Redlatch::fake`], with the settings of this builder. Its nodes and
    /// its runtime are replaced. The [`Fake`] names resources without the key prefix.
    ///
    /// # Errors
    /// [`Error::Invalid`] if options contradict each other.
    pub fn build_fake(self) -> Result<(Redlatch, Fake), Error> {
        let executor = Rc::<Executor>::default();
        let nodes = Rc::<RefCell<Nodes>>::default();
        let node = |index| FakeNode { nodes: nodes.clone(), index, runtime: executor.runtime() };

        let builder = self.without_nodes().nodes((0..NODES).map(node));
        let redlatch = builder.runtime(executor.runtime()).build()?;
        let client = redlatch.inner.clone();
        Ok((redlatch, Fake { client, nodes, executor }))
    }
}

/// Controls the nodes and the time of a client that [`Redlatch::fake`] created. Cheap to clone.
///
/// Use it to test how your code handles a busy lock, a lost lock or an outage. Each call changes
/// what happens from then on.
#[derive(Clone)]
pub struct Fake {
    client: Rc<Inner>,
    nodes: Rc<RefCell<Nodes>>,
    executor: Rc<Executor>,
}

impl Fake {
    /// Runs `test` and the client's background work. Whenever both wait, the clock jumps to the
    /// next timer, so a wait for a busy lock takes no real time. Await the client only in here.
    ///
    /// # Panics
    /// If `test` waits although no timer is left, as it would for real I/O.
    pub fn block_on<T>(&self, test: impl Future<Output = T>) -> T {
        self.executor.block_on(pin!(test))
    }

    /// Completes after `duration` of virtual time, but at least 1 ms. Meanwhile, locks are renewed
    /// or expire.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + use<> {
        self.client.runtime.sleep(duration)
    }

    /// Returns the virtual time that has passed since the client was created.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.client.runtime.steady()
    }

    /// Makes the nodes reject acquires of `resource`, as if another client held its lock. A current
    /// holder can still extend and release the lock.
    pub fn contend(&self, resource: impl AsRef<[u8]>) {
        self.nodes.borrow_mut().behavior.taken.insert(self.key(resource.as_ref()));
    }

    /// Undoes [`contend`](Self::contend).
    pub fn free(&self, resource: impl AsRef<[u8]>) {
        self.nodes.borrow_mut().behavior.taken.remove(&self.key(resource.as_ref()));
    }

    /// Makes it look as if another client were running `job` for this `run`.
    pub fn start_job(&self, job: &str, run: impl fmt::Display) {
        self.set_keys(&Resources::of_run(job, run), Some(STRANGER));
    }

    /// Makes it look as if another client had finished `job` for this `run`.
    pub fn finish_job(&self, job: &str, run: impl fmt::Display) {
        self.set_keys(&Resources::of_run(job, run), Some(STRANGER.done()));
    }

    /// Makes it look as if the client that was running `job` for this `run` had crashed. `once`
    /// then waits 15 s for a sign of life, and fails as `Blocked`. After ten minutes, the job can
    /// run again.
    pub fn crash_job(&self, job: &str, run: impl fmt::Display) {
        self.set_keys(&Resources::of_run(job, run), Some(CRASHED));
    }

    /// Makes the nodes forget this `run` of `job`, so that it can run again.
    pub fn forget_job(&self, job: &str, run: impl fmt::Display) {
        self.set_keys(&Resources::of_run(job, run), None);
    }

    /// Makes the holder of the lock on `resource` lose it, as if its machine had been suspended for
    /// too long. The holder sees the loss before this returns. Returns `false` if there was no
    /// holder.
    pub fn lose(&self, resource: impl AsRef<[u8]>) -> bool {
        let mut holders: Vec<_> =
            self.client.granted.borrow().iter().filter_map(Weak::upgrade).collect();
        holders.retain(|driver| {
            let has_resource = driver.host.resources().names().any(|it| it == resource.as_ref());
            has_resource && driver.held_until().is_some()
        });

        for driver in &holders {
            self.set_keys(driver.host.resources(), None);
            driver.session().lose(self.client.now(), Loss::Expired);
            driver.run();
        }
        !holders.is_empty()
    }

    /// Makes every acquire fail with `cause`.
    pub fn fail(&self, cause: Cause) {
        self.nodes.borrow_mut().behavior.mode = Mode::Fail(cause);
    }

    /// Undoes [`fail`](Self::fail). The nodes still have their keys.
    pub fn recover(&self) {
        self.nodes.borrow_mut().behavior.mode = Mode::Redis;
    }

    /// Grants, extends and releases every lock, even if another client holds it: for tests that are
    /// not about locks.
    pub fn bypass(&self) {
        self.nodes.borrow_mut().behavior.mode = Mode::Bypass;
    }

    /// Makes the nodes behave like Redis again. Locks that are held stay held.
    pub fn reset(&self) {
        self.nodes.borrow_mut().behavior = Behavior::default();
    }

    fn key(&self, resource: &[u8]) -> Box<[u8]> {
        [&self.client.key_prefix, resource].concat().into()
    }

    fn set_keys(&self, resources: &Resources, token: Option<Token>) {
        let now = self.executor.runtime().wall_millis();
        let keys = resources.prefixed(&self.client.key_prefix);
        self.nodes.borrow_mut().set_keys(now, keys.names(), token);
    }
}

impl fmt::Debug for Fake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fake")
            .field("behavior", &self.nodes.borrow().behavior)
            .field("elapsed", &self.elapsed())
            .finish_non_exhaustive()
    }
}
