//! Replaces a connection that has been dropped without notice.
//!
//! Load balancers and NAT drop a connection that is idle for some minutes, and tell neither end. To
//! the client, that looks like a hung server. So after a timeout it opens a second connection,
//! called a probe: if the probe gets a reply, the server is alive.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redlatch_core::Instant;
use redlatch_types::Vote;

use super::{Connection, Node, NodeError, NodeErrorKind, Opened, State};
use crate::sync::lock;
use crate::{clock, trace};

/// A connection counts as idle after this long. Load balancers and NAT do not drop a connection any
/// sooner.
const MIN_IDLE: Duration = Duration::from_secs(1);
/// The time allowed for the first reply on a new connection. It equals the largest value that the
/// default node timeout can have.
const FIRST_REPLY: Duration = Duration::from_millis(500);
/// The minimum time between two probes that `note_failed_redirection` starts. While a primary of a
/// cluster is down, every redirection to it fails, and a new connection cannot help.
const REDIRECTION_BACKOFF: Duration = Duration::from_secs(1);
/// The delay before `catch_up` resends its `PTTL` after a timeout of redis-rs. The application may
/// have made that timeout very short, and the loop must not spin.
const CATCH_UP_DELAY: Duration = Duration::from_millis(100);

/// A running attempt to open a second connection, which may replace the current one.
pub(super) struct Probe {
    /// `true` if the probe was started by the first timeout since the connection last worked.
    /// `false` for other probes, such as one on a connection that was already unresponsive.
    is_first: bool,
    done: Shared<BoxFuture<'static, ()>>,
}

impl Node {
    /// Returns `true` if the node is unresponsive: it has not replied since it last missed a
    /// deadline.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.timed_out_at.load(Ordering::Relaxed) > self.replied_at.load(Ordering::Relaxed)
    }

    /// Returns `true` if the node has had no reply, timeout or failed connection attempt for
    /// `MIN_IDLE`, so that it is unknown whether the connection still works.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        let is_old = |at: &AtomicU64| elapsed(at, now) >= MIN_IDLE;
        is_old(&self.replied_at) && is_old(&self.timed_out_at) && is_old(&self.failed_at)
    }

    /// Returns `true` if the client is making its first attempt to replace a closed connection.
    /// Also returns `true` if the connection is younger than `FIRST_REPLY` and has no reply yet.
    pub(crate) fn has_new_connection(&self, now: Instant) -> bool {
        let age = elapsed(&self.replaced_at, now);
        let is_unused = age < FIRST_REPLY && age < elapsed(&self.replied_at, now);
        is_unused || matches!(*self.state(), State::Connecting { failures: 0, .. })
    }

    /// Returns `true` if calls should allow time for a reconnect. Returns `false` until the node
    /// has connected once, because the client's first acquire waits for the first connections
    /// separately, in `Redlatch::connect_within`.
    pub(crate) fn is_reconnect_awaited(&self) -> bool {
        self.can_reconnect() && self.replaced_at.load(Ordering::Relaxed) > 0
    }

    /// Returns how long it can take to get a reply on a new connection.
    pub(crate) fn max_reconnect_time(&self) -> Duration {
        self.client.connect_timeout.saturating_add(FIRST_REPLY)
    }

    /// Tries to replace the unresponsive connection with this `generation`. Returns the new
    /// connection, or the old one if it receives a reply meanwhile. Fails if neither happens.
    pub(crate) async fn replacement(
        self: &Arc<Self>,
        generation: u64,
    ) -> Result<Connection, NodeError> {
        if self.generation() == Some(generation)
            && let Some(done) = self.start_probe(false)
        {
            done.await;
        }

        let connection = self.connection().await?;
        if connection.generation == generation && self.is_unresponsive() {
            return Err(NodeError::new(Vote::TIMED_OUT));
        }
        Ok(connection)
    }

    /// Records that the node did not reply in time.
    ///
    /// A hung server replies when it resumes, but a broken network may go unnoticed for minutes. So
    /// this opens a second connection, which replaces the first if the first stays unresponsive.
    pub(crate) fn note_timeout(self: &Arc<Self>) {
        let was_unresponsive = self.is_unresponsive();
        if !was_unresponsive {
            trace::unresponsive(&self.name);
        }
        let is_first = !was_unresponsive
            || self.replaced_at.load(Ordering::Relaxed) > self.timed_out_at.load(Ordering::Relaxed);
        self.metrics.timed_out();
        self.timed_out_at.store(clock::now().as_nanos(), Ordering::Relaxed);
        if self.can_reconnect() {
            self.start_probe(is_first);
        }
    }

    /// Waits until the server has run the commands for `key` that were sent on `connection`, or
    /// until the connection breaks.
    ///
    /// After its response timeout, redis-rs 1.8.5 drops the reply, although the command may still
    /// run (`send_recv` in `aio/multiplexed_connection.rs`). If an acquire runs after its release,
    /// its key stays for the whole ttl unless the client releases again. With the acquire's reply
    /// dropped, only the reply to a later command shows that the acquire has run.
    pub(crate) async fn catch_up(self: &Arc<Self>, connection: &Connection, key: &[u8]) {
        // Use `PTTL` rather than `PING`: in a cluster it goes to the key's server, and the ACL
        // permissions for locks include it.
        let command = redis::cmd("PTTL").arg(key).clone();
        loop {
            // Take the mutex, so that a connection that stays dead gets one `PTTL` at a time,
            // however many locks wait.
            let _guard = connection.catch_up_lock.lock().await;
            match self.send_unnoted(connection, command.clone()).1.await {
                Err(error) if error.is_timeout() => clock::sleep(CATCH_UP_DELAY).await,
                reply => return drop(self.note_reply(connection, reply)),
            }
        }
    }

    /// Runs `attempt`. If it times out on an idle connection, and that connection is then replaced,
    /// runs it once more on the new connection.
    pub(crate) async fn retry_after_timeout<T, F: Future<Output = Result<T, NodeError>>>(
        self: &Arc<Self>,
        attempt: impl Fn() -> F,
    ) -> Result<T, NodeError> {
        let begun = clock::now();
        let error = match attempt().await {
            Err(error) if error.kind == NodeErrorKind::TimedOut => error,
            result => return result,
        };

        self.note_timeout();
        if self.is_replaced_since(begun).await { attempt().await } else { Err(error) }
    }

    /// Opens a second connection if `error` says that redis-rs cannot reach a server of a cluster.
    ///
    /// The error is then `MOVED` or `ASK`: see `explain_redirection` in `connect/cluster.rs`. If
    /// the password has been rotated, redis-rs 1.8.5 keeps trying the old one (`reconnect_loop` in
    /// `cluster_handling/async_connection/mod.rs`). Without a new cluster client, the locks on that
    /// server would keep failing.
    pub(crate) fn note_failed_redirection(self: &Arc<Self>, error: &NodeError) {
        let is_redirection = matches!(error.text.split(' ').next(), Some("MOVED" | "ASK"));
        if !(self.endpoint.is_cluster() && is_redirection) {
            return;
        }

        let now = clock::now();
        if now.as_nanos() >= self.may_probe_at.load(Ordering::Relaxed) {
            let next = now.saturating_add(REDIRECTION_BACKOFF);
            self.may_probe_at.store(next.as_nanos(), Ordering::Relaxed);
            self.start_probe(false);
        }
    }

    /// Starts a probe, unless one is running. Returns a future that completes when the probe ends,
    /// or `None` if the node has no connection to replace.
    fn start_probe(self: &Arc<Self>, is_first: bool) -> Option<Shared<BoxFuture<'static, ()>>> {
        let State::Up { probe, .. } = &mut *self.state() else { return None };
        let probe = probe.get_or_insert_with(|| {
            let done = tokio::spawn(self.clone().probe()).map(drop).boxed().shared();
            Probe { is_first, done }
        });
        Some(probe.done.clone())
    }

    async fn probe(self: Arc<Self>) {
        let since = clock::now().as_nanos();
        let Ok(new) = self.open().await else { return self.end_probe(None) };

        // Switch to the new connection if the old one has received no reply during the probe.
        //
        // That test does not work for a cluster, whose healthy servers keep replying. For a
        // cluster, switch only if the new connection reaches all primaries. While a primary is
        // still unresponsive, a new connection does not help, and would stall all commands.
        let is_better = match self.endpoint.is_cluster() {
            true => self.reaches_all_primaries(&new.connection).await,
            false => self.replied_at.load(Ordering::Relaxed) < since,
        };
        self.end_probe(is_better.then_some(new));
    }

    async fn reaches_all_primaries(&self, connection: &Connection) -> bool {
        let result = self.within_connect_timeout(connection.check_primaries()).await;
        let missing = result.as_ref().err().map(|error| (clock::now(), error.to_string()));
        *lock(&self.missing_primaries) = missing;
        result.is_ok()
    }

    /// Returns an error text that names the unresponsive servers of a cluster, if a recent probe
    /// has found them.
    pub(crate) fn timeout_cause(&self) -> Option<String> {
        let (found_at, error) = lock(&self.missing_primaries).clone()?;
        // Ignore a result that is older than two connect timeouts, the longest that a probe takes.
        // If the server were still unresponsive, another probe would have refreshed it.
        let max_age = self.client.connect_timeout.saturating_mul(2);
        (clock::now().saturating_duration_since(found_at) <= max_age).then_some(error)
    }

    fn end_probe(self: &Arc<Self>, replacement: Option<Opened>) {
        let mut state = self.state();
        let State::Up { probe, .. } = &mut *state else { return };
        *probe = None;

        if let Some(new) = replacement {
            self.install(&mut state, new);
            self.metrics.connected();
        }
    }

    /// Returns `true` if an idle connection was replaced during a call that started at `begun`.
    /// Always returns `false` if the node has replied during the call, or within `MIN_IDLE` before
    /// it.
    ///
    /// If the connection was idle before the call and this is its first fault, waits for the
    /// running probe or reconnect, within the connect timeout. Later faults get no such wait, so
    /// that a hung server does not delay every call.
    pub(crate) async fn is_replaced_since(&self, begun: Instant) -> bool {
        if !self.can_reconnect() || elapsed(&self.replied_at, begun) < MIN_IDLE {
            return false;
        }

        let handshake = match &*self.state() {
            State::Up { probe: Some(probe), .. } if probe.is_first => {
                Some(probe.done.clone().left_future())
            }
            // Also wait for a first reconnect: the server may simply have closed the idle
            // connection.
            State::Connecting { result, failures: 0 } => {
                Some(result.clone().map(drop).right_future())
            }
            State::Up { .. } | State::Down { .. } | State::Connecting { .. } => None,
        };
        if let Some(handshake) = handshake {
            handshake.await;
        }
        self.replaced_at.load(Ordering::Relaxed) >= begun.as_nanos()
    }
}

fn elapsed(since: &AtomicU64, now: Instant) -> Duration {
    now.saturating_duration_since(Instant::from_nanos(since.load(Ordering::Relaxed)))
}

/// Decides whether to retry a call that started at `begun` and failed to reach a majority.
///
/// Returns `true` if at least one idle connection has been replaced since `begun`, and a majority
/// of the nodes have either replied or got a new connection.
pub(crate) async fn is_worth_retrying(nodes: &[Arc<Node>], begun: Instant) -> bool {
    let check = |node: &Arc<Node>| {
        let node = node.clone();
        async move {
            let has_replied = node.replied_at.load(Ordering::Relaxed) >= begun.as_nanos();
            (has_replied, node.is_replaced_since(begun).await)
        }
    };
    let mut checks: FuturesUnordered<_> = nodes.iter().map(check).collect();
    let (mut usable, mut is_any_new) = (0, false);
    while let Some((has_replied, is_new)) = checks.next().await {
        usable += usize::from(has_replied || is_new);
        is_any_new |= is_new;
        if is_any_new && 2 * usable > nodes.len() {
            return true;
        }
    }
    false
}
