//! Which nodes have restarted lately, and may have forgotten a lock that is still held (R23).
//!
//! A driver reads `INFO` on each new connection, and [`Restarts`] keeps what it has shown. An
//! attempt then weighs its [`Doubt`] before it is granted, and a holder renews.

use core::time::Duration;

use crate::lease::Ttl;
use crate::lists::{field, server_id};
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum, Tally};
use crate::time::{Instant, nanos};
use crate::wire::fingerprint;

/// How long a restarted node does not count, so that the holders of forgotten locks can stop. Each
/// restart delays calls by this long. It leaves a holder three quarters of a second after its
/// slowest [retry](Reconnects).
pub const GRACE: Duration = Duration::from_secs(1);
/// A restarted node is in doubt for the contender's ttl, and at least for this long: the holder may
/// have a longer ttl than the contender.
pub const MIN_DOUBT: Duration = Duration::from_mins(1);
/// Servers that start within this time of each other may be a new set-up, which has no locks to
/// forget. It allows for a Compose file that starts its containers one by one.
const MAX_SETUP: Duration = Duration::from_secs(5);
/// The longest delay before a holder tries a restarting node again. It takes away from the grace.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The message of a [`Veto`]. It follows the restarted nodes, and precedes the remaining time.
pub const VETO_TEXT: &str = "may have lost the holder's key in a restart, and another node still \
    has a key; that blocks the lock for at most";
/// What an operator can do about a [`Veto`].
pub const VETO_ADVICE: &str = "if no client holds it, `redlatch revoke --now` frees it";

/// What a server's `INFO` tells about its latest start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServerStart {
    run_id: u64,
    /// A lower bound of the uptime.
    uptime_nanos: u64,
    snapshot: Snapshot,
    is_durable: bool,
    has_sentinels: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Snapshot {
    None,
    Loading,
    Loaded,
}

impl ServerStart {
    /// Parses the replies to `INFO server` and `INFO persistence`. Returns `None` unless they show
    /// the `run_id` and the uptime of a standalone server.
    #[must_use]
    pub fn of(server: &[u8], persistence: &[u8]) -> Option<Self> {
        // Valkey 8.0 has renamed the field (`INFO` in its `server.c`).
        let mode = field(server, b"redis_mode:").or_else(|| field(server, b"server_mode:"));
        if mode? != b"standalone" {
            return None;
        }

        // The uptime is the difference of two times that are rounded down to seconds. So the server
        // has started before the end of the second that the uptime points to.
        let fraction_micros = number(server, b"server_time_usec:").unwrap_or(0) % 1_000_000;
        let micros = number(server, b"uptime_in_seconds:")?.saturating_mul(1_000_000);
        let micros = micros.saturating_add(fraction_micros).saturating_sub(1_000_000);

        let is_set = |name| number(persistence, name).is_some_and(|it| it > 0);
        let snapshot = if is_set(b"loading:") {
            Snapshot::Loading
        } else if is_set(b"rdb_last_load_keys_loaded:") || is_set(b"rdb_last_load_keys_expired:") {
            Snapshot::Loaded
        } else {
            Snapshot::None
        };

        Some(Self {
            run_id: fingerprint(server_id(server)?),
            uptime_nanos: micros.saturating_mul(1_000),
            snapshot,
            // A server that keeps its data on disk, such as Kvrocks, does not have this field.
            is_durable: number(persistence, b"aof_enabled:") != Some(0),
            has_sentinels: false,
        })
    }

    /// Marks a primary that sentinels can replace. A new `run_id` then counts as a start just now,
    /// because a replica's uptime and append-only file say nothing about the locks that it missed.
    #[must_use]
    pub const fn behind_sentinels(self) -> Self {
        Self { has_sentinels: true, ..self }
    }

    /// Adds the time that has `elapsed` since `INFO` was read. A client needs this if it joins a
    /// connection that another client has opened.
    #[must_use]
    pub const fn aged(self, elapsed: Duration) -> Self {
        Self { uptime_nanos: self.uptime_nanos.saturating_add(nanos(elapsed)), ..self }
    }
}

/// Reads a field's digits by hand, because `str::parse` adds 1 kB to the npm package's module.
fn number(section: &[u8], name: &'static [u8]) -> Option<u64> {
    let digits = field(section, name).filter(|digits| !digits.is_empty())?;
    digits.iter().try_fold(0_u64, |number, digit| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    })
}

/// The reason why an attempt has failed although a majority has accepted it: that majority needs a
/// node that has restarted, and another node has a key for the lock (R23).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Veto {
    /// The nodes that are in doubt.
    pub restarted: NodeSet,
    /// The time until the doubt has ended or the other node's key has expired, whichever is first.
    pub remaining: Duration,
}

/// The nodes that were in doubt when an attempt was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Doubt {
    nodes: NodeSet,
    /// Those of `nodes` that do not count at all before `grace_ends`.
    in_grace: NodeSet,
    pub(crate) grace_ends: Instant,
    ends: Instant,
}

/// What a [`Doubt`] makes of a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ruling {
    Counts,
    /// A pending reply may still veto it, or make the node in its grace needless.
    Pending,
    Vetoed,
    Postponed,
}

impl Doubt {
    pub(crate) const NONE: Self = Self {
        nodes: NodeSet::EMPTY,
        in_grace: NodeSet::EMPTY,
        grace_ends: Instant::ZERO,
        ends: Instant::ZERO,
    };

    /// R23: judges the majority in `tally`. `pending` are the responsive nodes that may yet reply.
    pub(crate) fn judge(&self, quorum: Quorum, tally: &Tally, pending: NodeSet) -> Ruling {
        let needs = |nodes: NodeSet| tally.accepted.minus(nodes).len() < quorum.majority();
        let awaited = if needs(self.in_grace) { pending } else { pending.minus(self.nodes) };

        if !needs(self.nodes) {
            Ruling::Counts
        } else if !awaited.is_empty() {
            Ruling::Pending
        } else if !tally.rejected.minus(self.nodes).is_empty() {
            // A node in doubt cannot veto, because its snapshot brings released keys back.
            Ruling::Vetoed
        } else if needs(self.in_grace) {
            Ruling::Postponed
        } else {
            Ruling::Counts
        }
    }

    /// Returns the veto that explains why an attempt with this `tally` has failed, if there is one.
    pub(crate) fn veto(&self, now: Instant, quorum: Quorum, tally: &Tally) -> Option<Veto> {
        let has_majority = tally.accepted.len() >= quorum.majority();
        let is_vetoed = has_majority && self.judge(quorum, tally, NodeSet::EMPTY) == Ruling::Vetoed;
        let remaining = self.ends.saturating_duration_since(now);
        is_vetoed.then_some(Veto { restarted: self.nodes.intersection(tally.accepted), remaining })
    }
}

/// What a client knows about the starts of its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Restarts {
    /// Valid only for the nodes in `known`.
    servers: [Server; MAX_NODES],
    pub(crate) known: NodeSet,
    /// The nodes that are not durable, and are known to have run before their latest start.
    restarted: NodeSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Server {
    run_id: u64,
    /// The uptime at `read_at`. The start itself may lie before this client's clock began.
    uptime_nanos: u64,
    read_at: Instant,
    /// `Instant::MAX` if the grace begins with the server's next vote.
    grace_ends: Instant,
    is_durable: bool,
}

impl Server {
    const fn uptime_nanos(&self, now: Instant) -> u64 {
        self.uptime_nanos.saturating_add(now.nanos_since(self.read_at))
    }
}

impl Restarts {
    pub(crate) const NONE: Self = {
        let (read_at, grace_ends) = (Instant::ZERO, Instant::ZERO);
        let server = Server { run_id: 0, uptime_nanos: 0, read_at, grace_ends, is_durable: false };
        Self { servers: [server; MAX_NODES], known: NodeSet::EMPTY, restarted: NodeSet::EMPTY }
    };

    /// Records the server behind a new connection. Returns `true` if it has replaced another.
    pub(crate) fn note(&mut self, now: Instant, node: NodeId, start: ServerStart) -> bool {
        let server = &mut self.servers[node.index()];
        let was_known = self.known.contains(node);
        if was_known && server.run_id == start.run_id {
            return false;
        }

        let is_promoted = was_known && start.has_sentinels;
        let uptime_nanos = if is_promoted { 0 } else { start.uptime_nanos };
        // A client that has seen the restart or the loading counts the grace from the first vote.
        // Until then, the server may have been out of reach for the holders too.
        let grace_ends = if was_known || start.snapshot == Snapshot::Loading {
            Instant::MAX
        } else {
            now.saturating_add(GRACE).minus_nanos(uptime_nanos)
        };
        let is_durable = start.is_durable && !is_promoted;
        *server =
            Server { run_id: start.run_id, uptime_nanos, read_at: now, grace_ends, is_durable };
        self.known.insert(node);

        self.restarted.remove(node);
        if !is_durable && (was_known || start.snapshot != Snapshot::None) {
            self.restarted.insert(node);
        }
        self.note_latecomers(now);
        was_known
    }

    /// Takes a server that has started long after another for one that has restarted.
    fn note_latecomers(&mut self, now: Instant) {
        let uptime = |node: NodeId| self.servers[node.index()].uptime_nanos(now);
        let oldest = self.known.iter().map(uptime).max().unwrap_or(0);
        for node in self.known {
            if !self.servers[node.index()].is_durable && oldest - uptime(node) > nanos(MAX_SETUP) {
                self.restarted.insert(node);
            }
        }
    }

    /// Returns the doubt about an attempt with this `ttl`, on which `voter` has voted just `now`.
    ///
    /// It goes by the time at which the attempt was `sent`, because the vote may be that old.
    pub(crate) fn doubt(&mut self, now: Instant, voter: NodeId, sent: Instant, ttl: Ttl) -> Doubt {
        let span_nanos = nanos(ttl.as_duration().max(MIN_DOUBT));
        let mut doubt = Doubt::NONE;
        for node in self.restarted {
            let server = &mut self.servers[node.index()];
            let ends = server.read_at.plus_nanos(span_nanos.saturating_sub(server.uptime_nanos));
            if server.uptime_nanos(sent) >= span_nanos {
                continue;
            }
            doubt.nodes.insert(node);
            doubt.ends = doubt.ends.max(ends);

            if node == voter && server.grace_ends == Instant::MAX {
                server.grace_ends = now.saturating_add(GRACE);
            }
            if sent < server.grace_ends && server.grace_ends < Instant::MAX {
                doubt.in_grace.insert(node);
                doubt.grace_ends = doubt.grace_ends.max(server.grace_ends);
            }
        }
        doubt
    }
}

/// The backoff with which a client reconnects to a node that its holders rely on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reconnects {
    tries: u32,
    latest_nanos: u64,
}

impl Reconnects {
    /// Returns the delay before the next try. Call this when a connection has closed or failed.
    ///
    /// A connection that opens does not reset the backoff, because a proxy may close each one.
    pub fn next_delay(&mut self, now: Instant) -> Duration {
        let has_paused =
            now.as_nanos().saturating_sub(self.latest_nanos) > 4 * nanos(MAX_RETRY_DELAY);
        self.tries = if has_paused { 0 } else { self.tries.saturating_add(1) };
        self.latest_nanos = now.as_nanos();

        let limit = nanos(MAX_RETRY_DELAY) >> 3_u32.saturating_sub(self.tries);
        Duration::from_nanos(with_jitter(limit, &now.as_nanos().to_le_bytes()))
    }
}

/// Returns when a holder with this `nonce` renews again, if a restarted node has failed to reply.
pub(crate) fn renew_again_at(now: Instant, nonce: &[u8]) -> Instant {
    now.plus_nanos(with_jitter(nanos(MAX_RETRY_DELAY), nonce))
}

/// Returns half to all of `limit`, so that the holders of a restarting server do not act in step.
fn with_jitter(limit: u64, seed: &[u8]) -> u64 {
    limit - fingerprint(seed) % (limit / 2)
}
