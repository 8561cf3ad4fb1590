//! Which nodes have restarted lately, and may have forgotten a lock that is still held (R23).
//!
//! A driver reads `INFO` on each new connection, and [`Restarts`] keeps what it has shown. An
//! attempt then weighs its [`Doubt`] before it is granted, and a holder renews.

use core::time::Duration;

use crate::config::Config;
use crate::lists::{field, server_id};
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum, Tally};
use crate::time::{Instant, nanos};
use crate::wire::fingerprint;

/// How long a restarted node does not count, so that the holders of forgotten locks can stop. Each
/// restart delays calls by this long. With less, a holder could not even learn of its loss: by
/// default, ioredis 6 reconnects after up to 5.2 s.
pub const GRACE: Duration = Duration::from_secs(6);
/// If a client learns of a restart this soon after its connection has seen it, the grace begins
/// with the node's first vote. Otherwise a client for each request would wait a whole grace each.
const JUST_SEEN: Duration = Duration::from_millis(250);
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

/// Returns a lock's grace. It leaves half of the longest postponement for the client's queue, in
/// which all postponed attempts are due together.
pub(crate) fn grace_nanos(config: &Config) -> u64 {
    nanos(GRACE).min(config.max_postponement_nanos() / 2)
}

/// What a server's `INFO` tells about its latest start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServerStart {
    run: Run,
    /// A lower bound of the uptime.
    uptime_nanos: u64,
    snapshot: Snapshot,
    has_log: bool,
    has_sentinels: bool,
    /// See [`Self::restarted`].
    seen_nanos: Option<u64>,
}

/// Tells one run of a server from the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Run {
    Id(u64),
    /// The user may not read `INFO`. The number counts the failed attempts to connect.
    Denied(u64),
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
    ///
    /// A server that [is loading](Self::is_loading) hides its append-only file, so read `INFO`
    /// again afterwards.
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
        } else if number(persistence, b"rdb_last_load_keys_loaded:") != Some(0)
            || is_set(b"rdb_last_load_keys_expired:")
        {
            // Redis 6.2 lacks these fields, so it may always have loaded a snapshot.
            Snapshot::Loaded
        } else {
            Snapshot::None
        };

        Some(Self {
            run: Run::Id(fingerprint(server_id(server)?)),
            uptime_nanos: micros.saturating_mul(1_000),
            snapshot,
            // A server that keeps its data on disk, such as Kvrocks, does not have this field.
            has_log: number(persistence, b"aof_enabled:") != Some(0),
            has_sentinels: false,
            seen_nanos: None,
        })
    }

    /// Stands for a server that has rejected `INFO` with `NOPERM`. `failures` counts the attempts
    /// to connect to the node that have failed so far.
    ///
    /// Each new failure counts as a restart. A connection that has merely closed is no such sign,
    /// or each idle timeout would cost a grace. It only makes the holders renew.
    #[must_use]
    pub const fn denied(failures: u64) -> Self {
        Self {
            run: Run::Denied(failures),
            uptime_nanos: 0,
            snapshot: Snapshot::None,
            has_log: false,
            has_sentinels: false,
            seen_nanos: None,
        }
    }

    /// Returns `true` if the server is still loading its data.
    #[must_use]
    pub const fn is_loading(&self) -> bool {
        matches!(self.snapshot, Snapshot::Loading)
    }

    /// Records that the server has restarted, and was first seen to be back this long `ago`. A
    /// client needs this if only an earlier client of the same program has seen the restart.
    #[doc(hidden)]
    #[must_use]
    pub const fn restarted(self, ago: Duration) -> Self {
        Self { seen_nanos: Some(nanos(ago)), ..self }
    }

    /// Returns `true` if this start shows a restart since `earlier`, or the end of its loading.
    #[doc(hidden)]
    #[must_use]
    pub fn is_back_after(&self, earlier: Option<&Self>) -> bool {
        self.run.replaces(earlier.map(|it| it.run)) || earlier.is_some_and(Self::is_loading)
    }

    pub(crate) const fn is_denied(&self) -> bool {
        matches!(self.run, Run::Denied(_))
    }

    /// Returns `true` if the server may have brought released keys back.
    const fn is_stale(&self) -> bool {
        self.is_denied() || !(self.has_log || matches!(self.snapshot, Snapshot::None))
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

impl Run {
    fn replaces(self, earlier: Option<Self>) -> bool {
        match (self, earlier) {
            (Self::Id(id), Some(Self::Id(other))) => id != other,
            (Self::Id(_), Some(Self::Denied(_)) | None) => false,
            (Self::Denied(failures), _) => failures > 0 && Some(self) != earlier,
        }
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
    /// The subset of `nodes` that cannot veto, because they may have restored released keys.
    stale: NodeSet,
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
        stale: NodeSet::EMPTY,
        grace_ends: Instant::ZERO,
        ends: Instant::ZERO,
    };

    /// R23: judges the majority in `tally`. `pending` are the responsive nodes that may yet reply.
    pub(crate) fn judge(&self, quorum: Quorum, tally: &Tally, pending: NodeSet) -> Ruling {
        let needs = |nodes: NodeSet| tally.accepted.minus(nodes).len() < quorum.majority();
        let awaited = if needs(self.in_grace) { pending } else { pending.minus(self.stale) };

        if !needs(self.nodes) {
            Ruling::Counts
        } else if !awaited.is_empty() {
            Ruling::Pending
        } else if !tally.rejected.minus(self.stale).is_empty() {
            Ruling::Vetoed
        } else if needs(self.in_grace) {
            Ruling::Postponed
        } else {
            Ruling::Counts
        }
    }

    /// Returns the veto that explains why an attempt with this `tally` has failed, if there is one.
    ///
    /// The `earlier` veto of the same call stands if only its restarted nodes complete a majority
    /// of rejections. They lack the scripts, so a release can arrive after the next attempt.
    pub(crate) fn veto(
        &self,
        now: Instant,
        quorum: Quorum,
        tally: &Tally,
        earlier: Option<Veto>,
    ) -> Option<Veto> {
        let remaining = self.ends.saturating_duration_since(now);
        if let Some(Veto { restarted, .. }) = earlier {
            let others = tally.rejected.minus(restarted.intersection(self.nodes));
            if (others.len() + 1..=tally.rejected.len()).contains(&quorum.majority()) {
                return Some(Veto { restarted, remaining });
            }
        }

        let has_majority = tally.accepted.len() >= quorum.majority();
        let is_vetoed = has_majority && self.judge(quorum, tally, NodeSet::EMPTY) == Ruling::Vetoed;
        is_vetoed.then_some(Veto { restarted: self.nodes.intersection(tally.accepted), remaining })
    }
}

/// What a client knows about the starts of its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Restarts {
    /// Valid only for the nodes in `known`.
    servers: [Server; MAX_NODES],
    pub(crate) known: NodeSet,
    /// The nodes that are known to have run before their latest start.
    restarted: NodeSet,
    /// When the latest grace began to postpone the client's attempts, and when it ends.
    postponed: (Instant, Instant),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Server {
    run: Run,
    /// The uptime at `read_at`. The start itself may lie before this client's clock began.
    uptime_nanos: u64,
    read_at: Instant,
    /// The end of a whole [`GRACE`], or `Instant::MAX` if that begins with the server's next vote.
    grace_ends: Instant,
    is_promoted: bool,
    is_stale: bool,
}

impl Server {
    const fn uptime_nanos(&self, now: Instant) -> u64 {
        self.uptime_nanos.saturating_add(now.nanos_since(self.read_at))
    }
}

impl Restarts {
    pub(crate) const NONE: Self = {
        let server = Server {
            run: Run::Id(0),
            uptime_nanos: 0,
            read_at: Instant::ZERO,
            grace_ends: Instant::ZERO,
            is_promoted: false,
            is_stale: false,
        };
        Self {
            servers: [server; MAX_NODES],
            known: NodeSet::EMPTY,
            restarted: NodeSet::EMPTY,
            postponed: (Instant::ZERO, Instant::ZERO),
        }
    };

    /// Records the server behind a new connection. Returns `true` if it may have replaced another.
    pub(crate) fn note(&mut self, now: Instant, node: NodeId, start: ServerStart) -> bool {
        let server = &mut self.servers[node.index()];
        let earlier = self.known.contains(node).then_some(server.run);
        if earlier == Some(start.run) {
            server.is_stale = server.is_promoted || start.is_stale();
            return start.is_denied();
        }

        let has_restarted = start.run.replaces(earlier) || start.seen_nanos.is_some();
        let seen_nanos = start.seen_nanos.unwrap_or(0);
        let is_promoted = has_restarted && start.has_sentinels;
        let uptime_nanos =
            if is_promoted || start.is_denied() { seen_nanos } else { start.uptime_nanos };
        // A client that has seen the restart or the loading counts the grace from the first vote.
        // Until then, the server may have been out of reach for the holders too.
        let grace_ends = if start.is_loading() || has_restarted && seen_nanos < nanos(JUST_SEEN) {
            Instant::MAX
        } else {
            now.saturating_add(GRACE).minus_nanos(start.seen_nanos.unwrap_or(uptime_nanos))
        };
        let is_stale = is_promoted || start.is_stale();
        *server = Server {
            run: start.run,
            uptime_nanos,
            read_at: now,
            grace_ends,
            is_promoted,
            is_stale,
        };
        self.known.insert(node);

        self.restarted.remove(node);
        if has_restarted || start.snapshot != Snapshot::None {
            self.restarted.insert(node);
        }
        self.note_latecomers(now);
        earlier.is_some()
    }

    /// Takes a server that has started long after another for one that has restarted.
    fn note_latecomers(&mut self, now: Instant) {
        let server = |node: NodeId| &self.servers[node.index()];
        let with_uptime = self.known.iter().filter(|node| matches!(server(*node).run, Run::Id(_)));
        let with_uptime: NodeSet = with_uptime.collect();

        let oldest = with_uptime.iter().map(|it| server(it).uptime_nanos(now)).max().unwrap_or(0);
        for node in with_uptime {
            if oldest - server(node).uptime_nanos(now) > nanos(MAX_SETUP) {
                self.restarted.insert(node);
            }
        }
    }

    /// Returns the doubt about an attempt with this `config`, on which `voter` has voted just
    /// `now`.
    ///
    /// It goes by the time at which the attempt was `sent`, because the vote may be that old.
    pub(crate) fn doubt(
        &mut self,
        now: Instant,
        voter: NodeId,
        sent: Instant,
        config: &Config,
    ) -> Doubt {
        let span_nanos = nanos(config.ttl().as_duration().max(MIN_DOUBT));
        let mut doubt = Doubt::NONE;
        for node in self.restarted {
            let server = &mut self.servers[node.index()];
            let ends = server.read_at.plus_nanos(span_nanos.saturating_sub(server.uptime_nanos));
            if server.uptime_nanos(sent) >= span_nanos {
                continue;
            }
            doubt.nodes.insert(node);
            doubt.ends = doubt.ends.max(ends);
            if server.is_stale {
                doubt.stale.insert(node);
            }

            if node == voter && server.grace_ends == Instant::MAX {
                server.grace_ends = now.saturating_add(GRACE);
            }
            let grace_ends = server.grace_ends.minus_nanos(nanos(GRACE) - grace_nanos(config));
            if sent < grace_ends && server.grace_ends < Instant::MAX {
                doubt.in_grace.insert(node);
                doubt.grace_ends = doubt.grace_ends.max(grace_ends);
            }
        }
        doubt
    }

    /// Returns the nodes that rivals may have in doubt, and then do not allow a veto.
    pub(crate) fn without_veto(&self, now: Instant) -> NodeSet {
        let lacks_veto = |it: &Server| it.is_stale && it.uptime_nanos(now) < nanos(MIN_DOUBT);
        self.restarted.iter().filter(|node| lacks_veto(&self.servers[node.index()])).collect()
    }

    /// Records that an attempt is postponed `until` then.
    pub(crate) fn note_postponed(&mut self, now: Instant, until: Instant) {
        let (from, earlier_end) = self.postponed;
        self.postponed = (if now <= earlier_end { from } else { now }, until.max(earlier_end));
    }

    /// Returns for how long the latest grace postpones the client's attempts after `since`.
    pub(crate) fn postponed_since(&self, since: Instant) -> Duration {
        let (from, until) = self.postponed;
        until.saturating_duration_since(from.max(since))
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
