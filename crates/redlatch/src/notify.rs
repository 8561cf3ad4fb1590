//! Notifications: a node reserves the key of a lock for one of this client's waiters, and notifies
//! the client (R18).
//!
//! Notifications arrive on a second connection to each node. The client opens these connections
//! when one of its locks is first contended, and closes them when no lock has waited for a while. A
//! notification is a hint: without it, the waiter polls.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use redlatch_core::internal::names::NOTIFY_CHANNEL;
use redlatch_core::{Instant, NodeId, NodeList, NodeSet};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::clock;
use crate::node::{Inbox, LockId, Message, Node};
use crate::sync::lock;

/// How long the connections stay open when no lock waits.
const MAX_UNUSED: Duration = Duration::from_secs(30);
/// How often to check whether the connections are still used.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum and maximum backoff before resubscribing after a failure. The failure can be
/// permanent, because some Redis users are not allowed to subscribe.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(5));

/// The waiters of a client, and its subscriptions.
pub(crate) struct Notifications {
    nodes: Arc<[Arc<Node>]>,
    subscriptions: Box<[Subscription]>,
    /// The first half of every nonce of this client.
    client_id: OnceLock<u64>,
    /// The node list, whose digest is embedded in the client id.
    list: NodeList,
    nonces: AtomicU64,
    waiters: Mutex<Waiters>,
    inbox: Inbox,
}

struct Waiters {
    /// The waiting locks, by the second half of their nonce.
    locks: HashMap<u64, WaitingLock>,
    unused_since: Instant,
    is_closed: bool,
}

struct WaitingLock {
    id: LockId,
    /// The nodes that have sent a notification that the engine has not handled yet. Until it has,
    /// further notifications from these nodes are dropped as redundant.
    notified_by: NodeSet,
}

/// The subscription to one node.
#[derive(Default)]
struct Subscription {
    /// [`Subscription::CLOSED`] (0) if there is no subscription. For an open subscription, this is
    /// 1 plus the generation that the node's command connection had when the subscription began.
    generation: AtomicU64,
    /// Ends the current subscription. Each subscription has its own `Notify`, so that a late signal
    /// does not end the next subscription.
    end: Mutex<Arc<Notify>>,
    /// The task that keeps the subscription open while locks wait.
    task: Mutex<Option<AbortHandle>>,
}

impl Subscription {
    const CLOSED: u64 = 0;
    /// The value of `generation` for an in-memory node, whose subscription is always open.
    #[cfg(feature = "test-util")]
    const ALWAYS: u64 = u64::MAX;

    fn is_open(&self) -> bool {
        self.generation.load(Ordering::Relaxed) != Self::CLOSED
    }

    /// Returns `true` if the subscription is open and connected to the node's current server.
    ///
    /// Also ends the subscription if the node's command connection has been replaced. The
    /// subscription's own connection may then be broken too, or still go to a former primary.
    fn is_current(&self, node: &Node) -> bool {
        match self.generation.load(Ordering::Relaxed) {
            Self::CLOSED => false,
            #[cfg(feature = "test-util")]
            Self::ALWAYS => true,
            generation => {
                let is_current = node.generation().is_some_and(|now| generation == now + 1);
                if !is_current {
                    lock(&self.end).notify_one();
                }
                is_current
            }
        }
    }
}

impl Notifications {
    pub(crate) fn new(nodes: Arc<[Arc<Node>]>, list: &NodeList, inbox: Inbox) -> Arc<Self> {
        let locks = HashMap::new();
        let waiters = Waiters { locks, unused_since: Instant::ZERO, is_closed: false };
        Arc::new(Self {
            subscriptions: nodes.iter().map(|_| Subscription::default()).collect(),
            nodes,
            client_id: OnceLock::new(),
            list: *list,
            nonces: AtomicU64::new(0),
            waiters: Mutex::new(waiters),
            inbox,
        })
    }

    /// Marks all nodes as subscribed. This is for in-memory nodes, which call
    /// [`notify`](Self::notify) directly.
    #[cfg(feature = "test-util")]
    pub(crate) fn open_all(&self) {
        for subscription in &self.subscriptions {
            subscription.generation.store(Subscription::ALWAYS, Ordering::Relaxed);
        }
    }

    /// Returns 16 bytes that are never used again (R3).
    ///
    /// The first half identifies this client to the nodes. The second half has a counter and 40
    /// random bits. The counter makes consecutive nonces differ. The random bits matter if a
    /// running virtual machine is cloned: its copies have the same id and counter, but must not
    /// produce the same nonces.
    pub(crate) fn nonce(&self) -> std::io::Result<[u8; 16]> {
        const RANDOM_BITS: u32 = 40;
        let client = match self.client_id.get() {
            Some(client) => *client,
            None => {
                let mut id = random()?.to_be_bytes();
                self.list.mark(&mut id);
                *self.client_id.get_or_init(|| u64::from_be_bytes(id))
            }
        };
        let counter = self.nonces.fetch_add(1, Ordering::Relaxed) << RANDOM_BITS;
        let own = counter | random()? >> (u64::BITS - RANDOM_BITS);
        let nonce = u128::from(client) << 64 | u128::from(own);
        Ok(nonce.to_be_bytes())
    }

    /// Creates a waiter for the lock with this nonce.
    pub(crate) fn waiter(self: &Arc<Self>, nonce: [u8; 16]) -> Waiter {
        let (_, nonce) = halves(u128::from_be_bytes(nonce));
        Waiter { notifications: self.clone(), nonce, is_waiting: false }
    }

    /// Forwards a notification from `node` to the engine. Returns `false` if no lock waits for it.
    pub(crate) fn notify(&self, node: NodeId, message: &[u8]) -> bool {
        let Some((client, nonce)) = parse(message) else { return false };
        if self.client_id.get() != Some(&client) {
            return false;
        }
        let mut waiters = lock(&self.waiters);
        let Some(waiting) = waiters.locks.get_mut(&nonce) else { return false };
        if !waiting.notified_by.contains(node) {
            waiting.notified_by.insert(node);
            let _closed = self.inbox.send(Message::Notified { lock: waiting.id, node });
        }
        true
    }

    /// Ends all subscriptions permanently.
    pub(crate) fn close(&self) {
        lock(&self.waiters).is_closed = true;
        for subscription in &self.subscriptions {
            subscription.generation.store(Subscription::CLOSED, Ordering::Relaxed);
            if let Some(task) = lock(&subscription.task).take() {
                task.abort();
            }
        }
    }

    /// Returns the nodes that the client has subscribed to.
    fn subscribed(&self) -> NodeSet {
        let ids = (0..).map_while(NodeId::new).zip(&self.subscriptions);
        ids.filter(|(_, subscription)| subscription.is_open()).map(|(id, _)| id).collect()
    }

    /// Subscribes to each node that has no current subscription. Returns the nodes that already
    /// have one.
    fn subscribe(self: &Arc<Self>) -> NodeSet {
        let mut subscribed = NodeSet::EMPTY;
        let ids = (0..).map_while(NodeId::new);
        for (id, (subscription, node)) in ids.zip(self.subscriptions.iter().zip(&*self.nodes)) {
            if subscription.is_current(node) {
                subscribed.insert(id);
            } else if node.can_notify() {
                let mut task = lock(&subscription.task);
                // Check that the task is still running. Its handle stays stored even if the task
                // has died with its runtime.
                let is_running = task.as_ref().is_some_and(|task| !task.is_finished());
                if !is_running && !lock(&self.waiters).is_closed {
                    let keep = keep_subscribed(Arc::downgrade(self), id, node.clone());
                    *task = Some(tokio::spawn(keep).abort_handle());
                }
            }
        }
        subscribed
    }

    fn channel(&self) -> Option<String> {
        self.client_id.get().map(|client| format!("{NOTIFY_CHANNEL}{client:016x}"))
    }

    fn is_unused(&self) -> bool {
        let waiters = lock(&self.waiters);
        let unused = clock::now().saturating_duration_since(waiters.unused_since);
        waiters.locks.is_empty() && unused >= MAX_UNUSED
    }

    /// Returns `true` if the node's `keep_subscribed` task should end, because no lock has waited
    /// for `MAX_UNUSED`. In that case, this also clears the task's handle, so that the next waiter
    /// starts a new task.
    fn end_task(&self, id: NodeId) -> bool {
        let Some(subscription) = self.subscriptions.get(id.index()) else { return true };
        // Lock `task` before checking for waiters. Otherwise, a waiter that arrives after the check
        // could see the task as still running, and start no new one, just before the task ends.
        let mut task = lock(&subscription.task);
        let is_unused = self.is_unused();
        if is_unused {
            *task = None;
        }
        is_unused
    }
}

impl Drop for Notifications {
    fn drop(&mut self) {
        self.close();
    }
}

/// A lock's registration for notifications. The lock receives them from the first call to
/// [`wait`](Self::wait) until the `Waiter` is dropped.
pub(crate) struct Waiter {
    notifications: Arc<Notifications>,
    nonce: u64,
    is_waiting: bool,
}

impl Waiter {
    /// Starts receiving notifications. Returns the nodes that already have a subscription. For each
    /// other node, the engine gets [`Message::Subscribed`] once its subscription is open.
    pub(crate) fn wait(&mut self, id: LockId) -> NodeSet {
        if !self.is_waiting {
            self.is_waiting = true;
            let waiting = WaitingLock { id, notified_by: NodeSet::EMPTY };
            lock(&self.notifications.waiters).locks.insert(self.nonce, waiting);
        }
        self.notifications.subscribe()
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Returns the nodes that the client has subscribed to.
    pub(crate) fn subscribed(&self) -> NodeSet {
        self.notifications.subscribed()
    }

    /// Records that the notification from `node` was handled, so that its next notification is
    /// forwarded.
    pub(crate) fn handled(&self, node: NodeId) {
        if let Some(waiting) = lock(&self.notifications.waiters).locks.get_mut(&self.nonce) {
            waiting.notified_by.remove(node);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if self.is_waiting {
            let mut waiters = lock(&self.notifications.waiters);
            waiters.locks.remove(&self.nonce);
            waiters.unused_since = clock::now();
        }
    }
}

/// Keeps the subscription to a node open while locks wait.
async fn keep_subscribed(notifications: Weak<Notifications>, id: NodeId, node: Arc<Node>) {
    let (min, max) = RETRY_DELAY;
    let mut delay = min;
    loop {
        let channel = notifications.upgrade().and_then(|notifications| notifications.channel());
        let Some(channel) = channel else { return };
        let receiver = notifications.clone();
        let on_message = move |message: &[u8]| {
            receiver.upgrade().inspect(|notifications| _ = notifications.notify(id, message));
        };
        // Open the command connection first, so that the subscription goes to the same server.
        if let Ok(connection) = node.connection().await
            && let Ok(listening) = node.subscribe(&connection, &channel, on_message).await
        {
            let end = Arc::new(Notify::new());
            let _open = OpenSubscription::new(&notifications, id, connection.generation, &end);
            // Drop our clone of the connection, which would otherwise keep it open after it is
            // replaced.
            drop(connection);
            delay = min;
            tokio::select! {
                biased;
                () = listening => {}
                () = until_useless(&notifications, &end) => {}
            }
        }
        if !node.can_notify()
            || notifications.upgrade().is_none_or(|notifications| notifications.end_task(id))
        {
            return;
        }
        clock::sleep(delay).await;
        delay = delay.saturating_mul(2).min(max);
    }
}

/// Returns when `end` signals that the subscription is stale, or when no lock has waited for
/// `MAX_UNUSED`.
async fn until_useless(notifications: &Weak<Notifications>, end: &Notify) {
    while clock::timeout(CHECK_INTERVAL, end.notified()).await.is_err() {
        if notifications.upgrade().is_none_or(|notifications| notifications.is_unused()) {
            return;
        }
    }
}

/// Marks a subscription as open until this is dropped, even if its task is aborted.
struct OpenSubscription<'a> {
    notifications: &'a Weak<Notifications>,
    id: NodeId,
}

impl<'a> OpenSubscription<'a> {
    fn new(
        notifications: &'a Weak<Notifications>,
        id: NodeId,
        generation: u64,
        end: &Arc<Notify>,
    ) -> Self {
        if let Some(notifications) = notifications.upgrade()
            && let Some(subscription) = notifications.subscriptions.get(id.index())
        {
            *lock(&subscription.end) = end.clone();
            subscription.generation.store(generation + 1, Ordering::Relaxed);
            let _closed = notifications.inbox.send(Message::Subscribed);
        }
        Self { notifications, id }
    }
}

impl Drop for OpenSubscription<'_> {
    fn drop(&mut self) {
        if let Some(notifications) = self.notifications.upgrade()
            && let Some(subscription) = notifications.subscriptions.get(self.id.index())
        {
            subscription.generation.store(Subscription::CLOSED, Ordering::Relaxed);
        }
    }
}

fn random() -> std::io::Result<u64> {
    crate::environment::with(|it| it.random())
}

/// Parses a notification, which is a nonce in hex. Returns the nonce's halves: the client id, and
/// the part that identifies the lock.
pub(crate) fn parse(message: &[u8]) -> Option<(u64, u64)> {
    let is_nonce = message.len() == 32 && message.iter().all(u8::is_ascii_hexdigit);
    let digits = std::str::from_utf8(message).ok().filter(|_| is_nonce)?;
    u128::from_str_radix(digits, 16).ok().map(halves)
}

/// Returns the id of the client that made this nonce.
pub(crate) fn client_of(nonce: [u8; 16]) -> u64 {
    halves(u128::from_be_bytes(nonce)).0
}

#[expect(clippy::cast_possible_truncation, reason = "it splits the number")]
const fn halves(whole: u128) -> (u64, u64) {
    ((whole >> 64) as u64, whole as u64)
}
