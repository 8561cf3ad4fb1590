//! Decides which of an application's *replicas* (its instances, not Redis replicas) runs a job.
//!
//! Each *run* of the job has its own lock, and the replica that gets that lock is the *winner*. The
//! nodes remember a finished run for the duration `keep`. A replica skips a job only if a majority
//! of the nodes shows that another replica has won it.
//!
//! An attempt acquires the run's lock with a short ttl, as a [claim]. The winner extends the claim
//! to the [full ttl](lock_ttl) before it starts the job, and [marks](super::mark) the key when the
//! job is done. A failed attempt never gets the full ttl, so its keys expire soon, even if its
//! process is frozen before it can release them. A key shows a winner only if it has more time left
//! than a claim can have.
//!
//! A winner that has died leaves such a key too. So the winner sends [heartbeats](winner), and a
//! replica that would report success for a running job [watches](Terms::needs_life) for one.
//!
//! A claim that cannot be extended is released, and counts as a failed attempt. After such a
//! failure, a replica that uses HTTP continues only while it has spare requests in its budget.
//!
//! A claim lasts 5 s or half of `keep`, whichever is less. The full ttl is `recover_after`, by
//! default `keep` plus the claim. If too few nodes still have the winner's token when the job ends,
//! the lock was lost. If an outage delays the mark, the winner's call returns after 5 s, and the
//! client keeps trying to mark the job until the lock expires (25 s over HTTP).
//!
//! A replica that finds no winner retries for 5 s beyond its wait, or 10 s if it has seen a claim,
//! and at least as long as it would during an outage. Then the call fails. In a Cloudflare Worker,
//! a waiting replica polls the job every 0.25 s, and less often after 4 s (1.5 s with five nodes).

mod watch;

use core::mem;
use core::time::Duration;

use self::watch::{MAX_SILENCE, Pulse, Reading, Watch};
use super::{Failure, NOT_SHARED};
use crate::config::Config;
use crate::connecting::LAST_READ_TIMEOUT;
use crate::inspection::{Content, Sighting};
use crate::lease::{Token, Ttl};
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum};
use crate::renewal::Heartbeats;
use crate::retry::LAST_ATTEMPT_NANOS;
use crate::settings::{ASK_TIMEOUT, MAX_POLL_DELAY, MAX_REQUESTS, Refusal, WAIT};
use crate::time::{Instant, nanos};

/// The maximum ttl of a claim. It is long enough for an acquire and an extension, even if each
/// takes the longest default node timeout.
const MAX_CLAIM: Duration = Duration::from_secs(5);
/// The shortest `keep` for which a run has a claim.
///
/// A claim lasts at most half of `keep`, and less than 2 s would be too short for distant nodes.
/// Without claims, any token that is on a majority counts as a winner.
pub const MIN_KEEP: Duration = Duration::from_secs(4);
/// The time that a winner sets aside to release a claim that it cannot extend. It retries a failed
/// extension only while the claim has more than this time left.
pub const LAST_EXTENSION: Duration = Duration::from_secs(2);
/// The longest delay between a contest's attempts or reads, unless the request budget is running
/// low. A job also waits this long before it retries the extension of a claim, and for late
/// replies to a mark.
pub const PAUSE: Duration = Duration::from_millis(250);
/// The longest delay between requests while there is no winner yet. It is short, because deciding
/// the winner takes only a few round trips.
const MAX_UNDECIDED_DELAY: Duration = Duration::from_secs(1);
/// Once only this many requests are left in the budget, they are spread over the rest of the wait.
const SPREAD_REQUESTS: u32 = 4;
/// The rounds that a winner needs: acquire, extend and mark, plus one retry.
const WINNER_ROUNDS: u32 = 4;

/// The error message for a wait that is not shorter than `keep`. With so long a wait, the nodes
/// could forget the run while a replica is still waiting for it.
pub const WAIT_TOO_LONG: Refusal =
    "the wait must be shorter than the time for which the nodes remember the run";

pub fn check_settings(keep: Duration, wait: Duration, is_shared: bool) -> Result<(), Refusal> {
    match (is_shared, wait < keep) {
        (true, _) => Err(NOT_SHARED),
        (false, false) => Err(WAIT_TOO_LONG),
        (false, true) => Ok(()),
    }
}

/// Returns the ttl of the winner's lock, which is how long a crashed job cannot run again.
pub fn lock_ttl(
    keep: Duration,
    recover_after: Option<Duration>,
    restart_guard: Option<Duration>,
) -> Result<Duration, Refusal> {
    let ttl = recover_after.map_or(keep, |time| time.min(keep));
    let is_guarded = restart_guard.is_none_or(|guard| ttl <= guard);
    match recover_after {
        None if !is_guarded => Err(
            "`keep` (`--once`) is longer than the restart guard (`restartGuard`); shorten it, or \
             set `recoverAfter` (`recover_after`, `--recover-after`)",
        ),
        // Require a ttl of at least twice `MAX_CLAIM`. With a shorter ttl, the winner's key would
        // have so little time left just before its renewal that it would look like a claim.
        Some(time) if nanos(time) < 2 * nanos(MAX_CLAIM) || !is_guarded => Err(
            "`recoverAfter` (`recover_after`, `--recover-after`) must be at least 10 s, and at \
             most the restart guard",
        ),
        Some(_) if Ttl::new(keep).is_err() => Err("`keep` must be 1 ms to 100 years, in whole ms"),
        Some(_) | None => Ok(ttl),
    }
}

/// The options of one call for a run, and the limits of its transport.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// How long the nodes remember the run.
    pub keep: Duration,
    /// How long the replica waits until the winner is done or has failed.
    pub wait: Option<Duration>,
    /// Whether a running job is skipped only after a sign of life. Otherwise the call fails.
    ///
    /// The sign must come after the call has begun, and at most 15 s before its wait ends. The
    /// replica watches for it until the winner has been silent for 15 s, with at most 12 further
    /// commands. Set this for a call that cannot tell its caller that the job is still running. It
    /// has no effect with a wait of zero.
    pub needs_life: bool,
    /// Over HTTP, the contest stays within the request budget, plus `extra_requests`.
    pub is_http: bool,
    pub extra_requests: u32,
    /// Whether the platform limits the number of requests, as a Worker does.
    pub is_metered: bool,
}

impl Terms {
    /// Returns how long the replica outlasts an outage.
    ///
    /// Without a `wait`, it does not wait for a winner, but it does wait out an outage, so that a
    /// short stall does not make all replicas fail. It does so for at most half of `keep`. A
    /// replica that started late and waited longer could find that the nodes have forgotten a
    /// finished run, and run the job again.
    ///
    /// The first attempt stays queued in its client for that long, so that the reads of many jobs
    /// do not keep a link full beside admission control.
    #[must_use]
    pub fn outage_wait(&self) -> Duration {
        let keep = self.keep;
        let by_default = if keep < MIN_KEEP { 0 } else { nanos(WAIT).min(nanos(keep) / 2) };
        self.wait.unwrap_or(Duration::from_nanos(by_default))
    }

    /// Returns how long after its call the first attempt may still leave the client's queue.
    ///
    /// Another replica's mark expires after `keep`, so an attempt that began later would repeat the
    /// job. The limit lies halfway between `wait` and `keep`, because this replica may have started
    /// late, when a part of the mark's lifetime had already passed.
    #[must_use]
    pub fn begin_within(&self) -> Duration {
        Duration::from_nanos(nanos(self.keep) / 2 + self.wait.map_or(0, nanos) / 2)
    }
}

/// Why a call does not run its job, if that is not the failure of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Done,
    Running,
    Blocked(Obstacle),
    /// An attempt could not leave the client's queue in time.
    Overloaded,
}

/// Returns the winner's configuration, given a `config` with the [full ttl](lock_ttl).
///
/// The winner renews its lock every 5 s, as a heartbeat. If its requests are metered, as over REST
/// in a Worker, it does so every 10 s, and only until that has cost 12 requests.
///
/// If the ttl is `keep`, the keys get an extra lifetime of one claim. Without that, they would look
/// like a claim in their last seconds. Other replicas would wait for them to expire, and run the
/// job again.
///
/// A restart may postpone an attempt for only four fifths of `keep`, which also shortens its grace
/// (R23). A majority has accepted that attempt, so any other run begins after it, and the nodes
/// remember that run for at least `keep`. The last fifth is for the attempt itself.
#[must_use]
pub fn winner(config: Config, keep: Duration, is_metered: bool) -> Config {
    let surplus = if config.ttl().as_duration() == keep { claim_nanos(nanos(keep)) } else { 0 };
    let heartbeats = if is_metered { Heartbeats::Metered } else { Heartbeats::Steady };
    let config = config.with_max_postponement(Duration::from_nanos(nanos(keep) / 5 * 4));
    config.with_surplus((surplus / 1_000_000) as u32).with_heartbeats(heartbeats)
}

/// Derives the parameters of a claim from the parameters of the run's lock.
#[must_use]
pub fn claim(config: Config) -> Config {
    let claim = claim_nanos(nanos(config.ttl().as_duration()));
    Ttl::from_millis(claim / 1_000_000).map_or(config, |ttl| config.with_short_ttl(ttl))
}

/// Returns the ttl of a claim, or 0 if `keep` is too short for claims.
///
/// A claim lasts at most half of `keep`. A winner renews its lock after a third of the ttl, so its
/// key always has more time left than a claim. That is how replicas tell a winner from a claim.
fn claim_nanos(keep: u64) -> u64 {
    if keep < nanos(MIN_KEEP) { 0 } else { nanos(MAX_CLAIM).min(keep / 2) }
}

/// The reason why a job that runs once was neither run nor skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// Other attempts have keys on some nodes, but no attempt has a majority.
    NoWinner,
    /// Readers hold the lock of the run.
    Readers,
    /// The lock of the run was revoked, and has not expired yet.
    Revoked,
    /// The run's key holds a string with an expiry, such as the lock of another library.
    Foreign,
    /// The run's key holds a value that is not a lock, such as an application's record.
    Record,
    /// Another client has won the run, but has shown no sign of life for 15 s. It may have died, or
    /// it may still be working: for example, a blocked event loop sends no heartbeats.
    NoSignOfLife,
    /// Another client had won the run, but its lock is gone, and the job is not done.
    Unfinished,
}

/// The reason and the suggested fix for each [`Obstacle`].
pub const OBSTACLES: [&str; 7] = [
    "other attempts have keys on some nodes, but no majority shows a winner; check the nodes",
    "readers hold its lock; give the job another name",
    "its lock was revoked; try again when that has expired, or revoke it with `now`",
    "its key has a text that expires, such as another library's lock; give the job another name",
    "its key has a value that is no lock at all; give the job another name",
    "its winner shows no sign of life, but may still be working; use `revoke` (with `now`) only if \
     you know that the winner is dead",
    "its winner has failed or died, or has lost its lock and may still be working; the job is not \
     done, and may run again now",
];
/// The words between an obstacle's reason and the time of [`Contest::retry_after`].
pub const RUNS_AGAIN_IN: &str = "; otherwise the job may run again in ";

impl Obstacle {
    /// Returns the reason and the suggested fix, for a message that names the job.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        OBSTACLES[self as usize]
    }

    const fn of(content: Content) -> Self {
        match content {
            Content::Free | Content::Reserved | Content::Lock | Content::Done => Self::NoWinner,
            Content::Readers => Self::Readers,
            Content::Revoked => Self::Revoked,
            Content::Foreign => Self::Foreign,
            Content::Record => Self::Record,
        }
    }
}

/// The next action for the driver of a [`Contest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// After this delay, make one attempt to acquire the [claim], and extend it. If both succeed,
    /// the contest is over.
    Attempt { after: Duration },
    /// After this delay, read the key on these nodes, until they reply or time out, or
    /// [`Contest::handle_sighting`] needs no more replies.
    Look { after: Duration, nodes: NodeSet },
    /// Skip the job, because another client has finished it.
    Done,
    /// Skip the job, because another client is running it.
    Running,
    /// Fail, and report the obstacle.
    Blocked(Obstacle),
    /// Fail with the error of the last attempt.
    Fail,
}

/// One replica's state in the contest to run a job.
#[derive(Clone, Debug)]
pub struct Contest {
    quorum: Quorum,
    keep_nanos: u64,
    /// The end of the wait that the application requested.
    wait_deadline: Instant,
    /// When the contest fails if the nodes are still unavailable. `outage_at` is when they were
    /// last found unavailable, or `Instant::ZERO` if they never were.
    outage_until: Instant,
    outage_at: Instant,
    /// When the first attempt failed, or `Instant::MAX` if none has. `last_failure` is when the
    /// latest attempt failed.
    first_failure: Instant,
    last_failure: Instant,
    /// Why the latest attempt failed. `None` if no attempt has failed yet.
    failure: Option<Failure>,
    /// The [owner](Key::owner) of the latest attempt's claim, if the claim could not be extended.
    failed_claim: Option<u64>,
    /// The grace period: how long the contest continues after `wait_deadline` if there is still no
    /// winner.
    grace_nanos: u64,
    /// Set if a node's "done" mark has expired during the contest. The job may then have run
    /// already, so a free key no longer proves that it has not.
    is_forgotten: bool,
    /// The rest of the HTTP request budget, not counting the requests that are reserved for
    /// winning. On sockets there is no budget, so it starts at `u32::MAX`.
    spare_requests: u32,
    keys: [Key; MAX_NODES],
    /// The nodes whose keys are known.
    known: NodeSet,
    /// The nodes whose keys may have changed, and must be read again immediately.
    outdated: NodeSet,
    /// The nodes that have not replied to the latest read.
    unresponsive: NodeSet,
    /// The node that was polled last. Nodes are polled round-robin.
    watched: usize,
    /// When the latest read was sent.
    look_at: Instant,
    /// The signs of life of the token in each of `keys`. `None` for a key that is not a lock.
    pulses: [Option<Pulse>; MAX_NODES],
    /// Set if a running job is skipped only after a sign of life.
    needs_life: bool,
    /// Set once the wait is over, if the winner has yet to show a sign of life. From then on, the
    /// replica makes no attempt: the key may vanish because a node has lost it, while the job runs.
    watch: Option<Watch>,
}

/// The key of the run on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Key {
    content: Content,
    /// Whether the key belongs to a winner: it is marked as done, or has more time left than a
    /// claim can have.
    is_won: bool,
    /// Identifies the acquire that has set the key, by part of its token's nonce. 0 if the key has
    /// no token.
    owner: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    Done,
    /// These nodes have the key of the winner.
    Running(NodeSet),
    /// A majority has no key.
    Free,
    /// No attempt can get a majority, because too many nodes have something else in the key:
    /// readers, a revoked lock, or a foreign value.
    Blocked,
    /// These nodes have claims, which will soon be extended, released or expired.
    Claimed(NodeSet),
    Unclear,
}

impl Contest {
    /// Starts to compete for a run, in a call that began at `now`.
    #[must_use]
    pub fn new(now: Instant, quorum: Quorum, terms: &Terms) -> Self {
        let Terms { keep, wait, needs_life, is_http, extra_requests, .. } = *terms;
        let of_winner = WINNER_ROUNDS * quorum.nodes().len() as u32;
        let spare_requests = MAX_REQUESTS.saturating_sub(of_winner).saturating_add(extra_requests);
        Self {
            quorum,
            keep_nanos: nanos(keep),
            wait_deadline: now.plus_nanos(wait.map_or(0, nanos)),
            outage_until: now.saturating_add(terms.outage_wait()),
            outage_at: Instant::ZERO,
            first_failure: Instant::MAX,
            last_failure: Instant::ZERO,
            failure: None,
            failed_claim: None,
            grace_nanos: nanos(MAX_CLAIM),
            is_forgotten: false,
            spare_requests: if is_http { spare_requests } else { u32::MAX },
            keys: [Key { content: Content::Free, is_won: false, owner: 0 }; MAX_NODES],
            known: NodeSet::EMPTY,
            outdated: NodeSet::EMPTY,
            unresponsive: NodeSet::EMPTY,
            watched: 0,
            look_at: now,
            pulses: [None; MAX_NODES],
            needs_life: needs_life && wait != Some(Duration::ZERO),
            watch: None,
        }
    }

    /// Creates a contest that makes no attempt, and only finds out whether a run
    /// [is done](Self::is_done).
    #[must_use]
    pub fn observing(now: Instant, quorum: Quorum) -> Self {
        Self::new(now, quorum, &Terms { keep: Duration::MAX, ..Terms::default() })
    }

    /// Lengthens the wait, because a grace has postponed an attempt by this `time` (R23).
    pub const fn handle_postponement(&mut self, time: Duration) {
        self.wait_deadline = self.wait_deadline.saturating_add(time);
    }

    /// Records a failed try to extend the claim with this token.
    pub fn handle_failed_extension(&mut self, token: Token) {
        self.failed_claim = Some(owner_of(token));
        self.spend(self.quorum.nodes().len());
    }

    /// Records that an attempt has failed, or that its claim was abandoned.
    pub fn handle_failure(&mut self, now: Instant, failure: Failure) {
        self.first_failure = self.first_failure.min(now);
        self.last_failure = now;
        self.failure = Some(failure);
        self.known = NodeSet::EMPTY;
        self.outdated = self.quorum.nodes();
        self.spend(2 * self.quorum.nodes().len());
    }

    /// Handles a node's reply to a read. Returns `true` if the other nodes' replies are not needed.
    pub fn handle_sighting(&mut self, now: Instant, node: NodeId, sighting: &Sighting) -> bool {
        let content = sighting.content();
        let remaining = sighting.key.remaining.map_or(0, nanos);
        let outlasts_claim = content == Content::Lock && remaining > claim_nanos(self.keep_nanos);
        let owner = sighting.token.map_or(0, owner_of);
        // Do not mistake our own failed claim for a winner: the node may have extended it, and only
        // the reply was lost.
        let is_ours = self.failed_claim == Some(owner);
        let is_won = (outlasts_claim && !is_ours) || content == Content::Done;
        let key = Key { content, is_won, owner };

        let before = mem::replace(&mut self.keys[node.index()], key);
        self.is_forgotten |= before.content == Content::Done && content == Content::Free;
        if before != key && self.known.contains(node) {
            // Read the other nodes again: their keys have probably changed in the same way.
            self.outdated = self.quorum.nodes();
            self.outdated.remove(node);
        }

        let reading = Reading { sent: self.look_at, received: now, remaining_nanos: remaining };
        match &mut self.pulses[node.index()] {
            pulse if content != Content::Lock => *pulse = None,
            Some(pulse) if before.owner == owner => pulse.record(reading, self.keep_nanos),
            Some(pulse) => pulse.renew(reading),
            pulse => *pulse = Some(Pulse::new(reading)),
        }

        self.known.insert(node);
        self.unresponsive.remove(node);
        match (self.evidence(), self.watch) {
            (Evidence::Running(nodes), Some(_)) => self.is_alive(nodes),
            (evidence, _) => evidence != Evidence::Unclear,
        }
    }

    /// Returns `Some(true)` if the replies so far show that the job is done, and `Some(false)` if
    /// they show that it is running, free or blocked. Returns `None` if further replies could still
    /// show that it is done.
    #[must_use]
    pub fn is_done(&self) -> Option<bool> {
        match self.evidence() {
            Evidence::Done => Some(true),
            Evidence::Running(_) | Evidence::Free | Evidence::Blocked => Some(false),
            Evidence::Claimed(_) | Evidence::Unclear => {
                let unknown = self.quorum.nodes().minus(self.known).len();
                let won = self.known.iter().filter(|node| self.keys[node.index()].is_won).count();
                (unknown == 0 || won + unknown < self.quorum.majority()).then_some(false)
            }
        }
    }

    /// Returns the time until the job may run again, after [`Obstacle::NoSignOfLife`]. Returns
    /// `None` for any other obstacle.
    #[must_use]
    pub fn retry_after(&self, now: Instant, obstacle: Obstacle) -> Option<Duration> {
        let expires_at = self.pulses_of(self.quorum.nodes()).map(Pulse::expires_at).max();
        let left = expires_at.unwrap_or(now).saturating_duration_since(now);
        (obstacle == Obstacle::NoSignOfLife).then_some(left)
    }

    /// Returns the number of HTTP requests that the contest has spent or reserved.
    #[must_use]
    pub const fn spent_requests(&self) -> u32 {
        MAX_REQUESTS.saturating_sub(self.spare_requests)
    }

    /// Records that a [`Step::Look`] is sent `now`, and returns its timeout.
    pub fn begin_read(&mut self, now: Instant) -> Duration {
        self.look_at = now;

        let is_ending = self.outage_until.nanos_since(now) <= nanos(ASK_TIMEOUT);
        let is_outage = self.failure == Some(Failure::Outage);
        if is_ending && is_outage { LAST_READ_TIMEOUT } else { ASK_TIMEOUT }
    }

    /// Decides the next step. `random` adds jitter, so that replicas do not split the vote again.
    pub fn next(&mut self, now: Instant, random: u8) -> Step {
        let Some(failure) = self.failure else { return Step::Attempt { after: Duration::ZERO } };

        if let Some(watch) = self.watch {
            return self.keep_watching(now, watch);
        }

        let evidence = self.evidence();
        let mut until = self.wait_deadline;
        let mut max_delay = nanos(MAX_POLL_DELAY);
        match (evidence, failure) {
            (Evidence::Done, _) => return Step::Done,
            (_, Failure::Suspended | Failure::Denied | Failure::Invalid) => return Step::Fail,
            (Evidence::Running(_) | Evidence::Blocked, _) => {}
            // A claim could not be extended, and the request budget is spent. Make no further
            // attempt: if it won, a Cloudflare Worker might have no requests left to mark the job
            // as done.
            _ if self.failed_claim.is_some() && self.spare_requests == 0 => return Step::Fail,
            (Evidence::Free | Evidence::Unclear, Failure::Outage) => {
                if now >= self.outage_until {
                    return Step::Fail;
                }
                until = self.outage_until;
                self.outage_at = now;
            }
            (Evidence::Unclear, Failure::Contended) => until = self.decide_by(),
            (Evidence::Free | Evidence::Claimed(_), _) => {
                if evidence != Evidence::Free {
                    // Double the grace period, so that the current claims can expire, and then the
                    // claims of the next attempts too.
                    self.grace_nanos = 2 * nanos(MAX_CLAIM);
                }
                // Poll claims less often if no spare requests are left, because a claim may not be
                // decided soon: the key of a winner that has died looks like a claim for its last
                // 5 s.
                let is_costly = self.spare_requests == 0 && evidence != Evidence::Free;
                max_delay =
                    if is_costly { nanos(MAX_CLAIM) / 2 } else { nanos(MAX_UNDECIDED_DELAY) };
                until = self.decide_by();
            }
        }

        if !self.outdated.is_empty() {
            let nodes = mem::take(&mut self.outdated);
            self.known = self.known.minus(nodes);
            return self.look(0, nodes);
        }

        let left = until.nanos_since(now);
        // Use no jitter while polling a running winner. Jitter only serves to keep competing
        // attempts apart, and it shortens the delay, which would cost more requests.
        let random = if matches!(evidence, Evidence::Running(_)) { 0 } else { random };
        let delay = self.delay_nanos(left, max_delay, random);

        // With few requests left, reads are so far apart that they could miss the end of an outage.
        // So send a final read to all nodes shortly before the wait ends, while there is still time
        // for an attempt.
        let is_outage = (evidence, failure) == (Evidence::Unclear, Failure::Outage);
        if is_outage
            && self.spare_requests <= SPREAD_REQUESTS
            && let Some(until_last) = left.checked_sub(LAST_ATTEMPT_NANOS)
            && (1..=delay).contains(&until_last)
        {
            return self.look(until_last, self.quorum.nodes());
        }

        // If `keep` is too short for claims, any token on a majority looks like a winner. After an
        // outage, that token may be from our own attempt, whose replies were lost. In that case,
        // fail instead of reporting that the job is running.
        let may_be_ours = failure == Failure::Outage && self.keep_nanos < nanos(MIN_KEEP);
        match evidence {
            Evidence::Running(_) if left == 0 && may_be_ours => Step::Fail,
            Evidence::Running(nodes) if left == 0 && self.needs_life => {
                let silent_since = self.pulses_of(nodes).map(|pulse| pulse.silent_since).max();
                self.keep_watching(now, Watch::new(silent_since.unwrap_or(now)))
            }
            Evidence::Running(_) if left == 0 => Step::Running,
            Evidence::Free if self.is_forgotten => Step::Blocked(Obstacle::NoWinner),
            _ if left == 0 => Step::Blocked(self.obstacle()),
            Evidence::Free => {
                self.failed_claim = None;
                let after = self.last_failure.plus_nanos(delay).nanos_since(now);
                Step::Attempt { after: Duration::from_nanos(after) }
            }
            Evidence::Running(_)
            | Evidence::Claimed(_)
            | Evidence::Done
            | Evidence::Blocked
            | Evidence::Unclear => {
                let node = self.next_node(evidence);
                self.look(delay, node)
            }
        }
    }

    /// Decides the next step of a replica that waits only for a sign of life.
    fn keep_watching(&mut self, now: Instant, mut watch: Watch) -> Step {
        let evidence = self.evidence();
        let outdated = mem::take(&mut self.outdated);

        let (after_nanos, nodes) = match evidence {
            Evidence::Done => return Step::Done,
            Evidence::Running(nodes) if self.is_alive(nodes) => return Step::Running,
            _ if !outdated.is_empty() && watch.try_spend(outdated) => {
                self.known = self.known.minus(outdated);
                (0, outdated)
            }
            Evidence::Free => return Step::Blocked(Obstacle::Unfinished),
            Evidence::Blocked => return Step::Blocked(self.obstacle()),
            _ if watch.is_over() => return Step::Blocked(Obstacle::NoSignOfLife),
            Evidence::Running(winners) | Evidence::Claimed(winners) => {
                watch.next_read(now, self.keep_nanos, self.next_node(evidence), winners)
            }
            Evidence::Unclear => {
                watch.next_read(now, self.keep_nanos, self.next_node(evidence), self.quorum.nodes())
            }
        };

        self.watch = Some(watch);
        self.look(after_nanos, nodes)
    }

    /// Returns `true` if the winner has shown a recent sign of life on one of its `nodes`.
    fn is_alive(&self, nodes: NodeSet) -> bool {
        let since = self.wait_deadline.saturating_sub(MAX_SILENCE);
        self.pulses_of(nodes).any(|pulse| pulse.was_renewed_since(since))
    }

    fn pulses_of(&self, nodes: NodeSet) -> impl Iterator<Item = &Pulse> {
        nodes.iter().filter_map(|node| self.pulses[node.index()].as_ref())
    }

    /// Chooses the node to poll next, round-robin.
    fn next_node(&mut self, evidence: Evidence) -> NodeSet {
        let candidates = match evidence {
            // Skip unresponsive nodes, because a hung node would delay the result.
            Evidence::Running(nodes) | Evidence::Claimed(nodes)
                if !nodes.minus(self.unresponsive).is_empty() =>
            {
                nodes.minus(self.unresponsive)
            }
            Evidence::Running(_)
            | Evidence::Claimed(_)
            | Evidence::Done
            | Evidence::Free
            | Evidence::Blocked
            | Evidence::Unclear => self.quorum.nodes(),
        };

        let later = candidates.minus(NodeSet::first(self.watched + 1)).iter().next();
        let node = later.or(candidates.iter().next());
        self.watched = node.map_or(0, NodeId::index);
        node.into_iter().collect()
    }

    fn look(&mut self, after_nanos: u64, nodes: NodeSet) -> Step {
        self.spend(nodes.len());
        if self.failed_claim.is_some() {
            // Also charge one request per node to the budget. While we wait for this read, the
            // session of the failed claim retries its releases.
            self.spend(self.quorum.nodes().len());
        }

        self.unresponsive = self.unresponsive.union(nodes);
        Step::Look { after: Duration::from_nanos(after_nanos), nodes }
    }

    const fn spend(&mut self, requests: usize) {
        self.spare_requests = self.spare_requests.saturating_sub(requests as u32);
    }

    /// Returns when a contest without a winner ends.
    ///
    /// The contest gets a grace period after the wait and after any outage, so that the losers of a
    /// race do not fail. But it always ends before the nodes could have forgotten a winner.
    fn decide_by(&self) -> Instant {
        let from = self.wait_deadline.max(self.first_failure).max(self.outage_at);
        // Continue at least until `outage_until`, because `outage_at` can miss an outage.
        // `outage_at` is updated only if an attempt has failed because of the outage. If an outage
        // starts after a rejected attempt, only reads fail, and `outage_at` stays unchanged.
        let grace_ends_at = from.plus_nanos(self.grace_nanos).max(self.outage_until);
        grace_ends_at.min(self.first_failure.plus_nanos(self.keep_nanos))
    }

    /// Returns the delay before the next request. `left` is the contest's remaining time, in
    /// nanoseconds.
    fn delay_nanos(&self, left: u64, max_delay: u64, random: u8) -> u64 {
        let is_scarce = self.spare_requests <= SPREAD_REQUESTS;
        let even = if is_scarce { left / u64::from(self.spare_requests.max(1)) } else { 0 };

        // Apply the jitter to `max_delay` too, or replicas that are short of requests would stay in
        // lockstep.
        let jitter = u64::from(random) * (nanos(PAUSE) / 512);
        even.max(nanos(PAUSE) - jitter).min(max_delay - jitter).min(left)
    }

    fn evidence(&self) -> Evidence {
        let mut free = 0;
        let mut blocked = 0;
        let mut claims = NodeSet::EMPTY;
        let mut running = None;

        for node in self.known {
            let key = self.keys[node.index()];
            let is_same = |other: &NodeId| {
                let other = self.keys[other.index()];
                // Count any two "done" marks as agreeing, even with different owners. An earlier
                // winner may have died after marking only some nodes, and a later winner may have
                // marked the others.
                let are_done = other.content == Content::Done && key.content == Content::Done;
                let has_same_winner = other.is_won && other.owner == key.owner;
                has_same_winner || are_done
            };
            let same: NodeSet = self.known.iter().filter(is_same).collect();

            match key.content {
                Content::Free => free += 1,
                Content::Readers | Content::Revoked | Content::Foreign | Content::Record => {
                    blocked += 1;
                }
                Content::Reserved | Content::Lock if !key.is_won => claims.insert(node),
                _ if same.len() < self.quorum.majority() => {}
                // The job is done even if only this node has the mark, because the rest of the
                // majority still has the same winner's key.
                Content::Done => return Evidence::Done,
                Content::Reserved | Content::Lock => running = Some(same),
            }
        }

        let nodes = self.quorum.nodes().len();
        let majority = self.quorum.majority();
        match running {
            Some(nodes) => Evidence::Running(nodes),
            None if free >= majority => Evidence::Free,
            None if nodes - blocked < majority => Evidence::Blocked,
            None if self.known.len() >= majority && !claims.is_empty() => Evidence::Claimed(claims),
            None => Evidence::Unclear,
        }
    }

    fn obstacle(&self) -> Obstacle {
        let contents = self.known.iter().map(|node| self.keys[node.index()].content);
        Obstacle::of(contents.max().unwrap_or(Content::Free))
    }
}

fn owner_of(token: Token) -> u64 {
    u128::from_be_bytes(token.nonce()) as u64
}
