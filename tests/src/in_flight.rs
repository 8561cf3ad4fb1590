//! The commands that the clients of this process have in flight.
//!
//! A call returns when a majority has replied. The other nodes may still be connecting, or may not
//! have run the command yet. So a fixture waits for their replies before it reads
//! or breaks a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use redlatch::environment::COMMAND_WATCHER;
use redlatch_harness::live::process::Process;
use tokio::runtime::{Handle, Id};

/// After this time, the fixture assumes that the test has blocked the server on purpose, such as
/// with `CLIENT PAUSE`, and stops waiting for these commands.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// A command's node, and its number.
type Key = (Option<SocketAddr>, u64);

/// The runtime of each command's client.
static COMMANDS: Mutex<BTreeMap<Key, Id>> = Mutex::new(BTreeMap::new());
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
static HAS_COMPLETED: Condvar = Condvar::new();

/// The addresses at which commands reach one server unharmed.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    server: Weak<Mutex<Process>>,
    addresses: Arc<Mutex<Vec<SocketAddr>>>,
}

impl Routes {
    pub(crate) fn new(server: &Arc<Mutex<Process>>) -> Self {
        watch();
        Self { server: Arc::downgrade(server), addresses: Arc::default() }
    }

    pub(crate) fn add(&self, address: SocketAddr) {
        lock(&self.addresses).push(address);
    }

    /// Stops waiting for the commands to `address`, because a fault may hold them back.
    pub(crate) fn remove(&self, address: SocketAddr) {
        lock(&self.addresses).retain(|it| *it != address);
    }

    /// Blocks until the commands that are now in flight have completed, if the server responds.
    ///
    /// It cannot wait for a client on the caller's runtime, which may need the blocked thread.
    pub(crate) fn wait_for_replies(&self) {
        if self.server.upgrade().is_some_and(|server| is_responsive(&server)) {
            let addresses = lock(&self.addresses).clone();
            addresses.into_iter().for_each(wait_for_replies);
        }
    }
}

struct InFlight(Key);

impl Drop for InFlight {
    fn drop(&mut self) {
        lock(&COMMANDS).remove(&self.0);
        HAS_COMPLETED.notify_all();
    }
}

/// Records the commands of all clients from now on.
fn watch() {
    COMMAND_WATCHER.get_or_init(|| {
        |address, runtime| {
            let (server, _database) = address.split_once('/').unwrap_or((&address, ""));
            let key = (server.parse().ok(), NEXT_NUMBER.fetch_add(1, Ordering::Relaxed));
            lock(&COMMANDS).insert(key, runtime.id());
            Box::new(InFlight(key))
        }
    });
}

fn wait_for_replies(address: SocketAddr) {
    let own = Handle::try_current().ok().map(|runtime| runtime.id());
    let earlier = (Some(address), 0)..(Some(address), NEXT_NUMBER.load(Ordering::Relaxed));
    let is_pending = |commands: &mut BTreeMap<Key, Id>| {
        commands.range(earlier.clone()).any(|(_, runtime)| Some(*runtime) != own)
    };

    let waited = HAS_COMPLETED.wait_timeout_while(lock(&COMMANDS), MAX_WAIT, is_pending);
    let (mut commands, wait) = waited.unwrap_or_else(PoisonError::into_inner);
    if wait.timed_out() {
        commands.retain(|key, _| !earlier.contains(key));
    }
}

pub(crate) fn is_responsive(server: &Mutex<Process>) -> bool {
    server.lock().is_ok_and(|mut process| process.is_running() && !process.is_paused())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
