//! The locks of an endpoint, from the application's call to the end of their cleanup.

mod admission;
mod jobs;
mod transport;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use self::admission::{Admission, Call};
use super::error::{Error, Failure};
use super::ids::{LockId, RequestId};
use super::node::Node;
use super::requests::Requests;
use super::streams::Streams;
use crate::clock::NodeClock;
use crate::lease_text::LeaseText;
use crate::recipes::job::{Job, QueryKind};
use crate::recipes::once::Terms;
use crate::wire::{Dialect, Keys, Wire, fingerprint};
use crate::{
    Cause, CommandId, Config, Event, Instant, Lease, Loss, NodeList, NodeSet, Quorum, Session, Ttl,
    WrongPhase, settings,
};

/// The minimum number of locks to remember in `found_gone`.
const MIN_FOUND_GONE: usize = 4_096;
/// The event queue's capacity per lock. The queue is bounded, because a driver may never take the
/// events.
const MAX_EVENTS: usize = 4;
/// The extra time allowed for a new connection and its first reply (R21).
const OVERTIME: Duration = Duration::from_secs(1);

/// Any number of locks with fencing tokens, on one connection for each node and with one timer.
/// See [the module](super).
///
/// # In a busy service
///
/// - Calls for the same lock queue locally, and only the first is sent to the nodes. Each call
///   keeps its own wait timeout, and its queue position relative to other clients' waiters. Readers
///   and calls with a limit on attempts skip the local queue.
/// - Bursts queue too. The endpoint runs 4 to 512 attempts at a time, as many as its link carries
///   without delay. The oldest call normally goes first. While callers are cancelling queued calls,
///   the newest goes first, because the oldest would probably be cancelled next. Renewals and
///   releases never queue.
/// - A queued call fails after five minutes, unless its [`Retry`](crate::Retry) allows longer. With
///   `ending_in_time`, time in the queue always counts towards the wait.
/// - Calls with a limit on attempts do not wait for the end of an outage.
///
/// # When connections fail
///
/// With byte streams, the endpoint replaces a dead or stalled connection during the call. An
/// acquire without retries fails if the other side resets the connection. After a failover, the
/// endpoint reconnects on `READONLY` or `MASTERDOWN`, at most once a second. A release waits for an
/// unavailable node, so it takes the node timeout if a majority is down.
///
/// Each new connection reads its server's `INFO`, to notice a restart (R23). That needs byte
/// streams.
///
/// A request transport must reconnect itself. With such a transport, a release waits for an
/// unavailable node only if that node replies with a transient error, such as `LOADING`. After a
/// transport error, the release fails and is retried in the background.
///
/// Suppose that a node's restart has lost the key, and broken the connection. The release can
/// report that loss only if the connection failed before the reply to `AUTH` or `SELECT`, because
/// the endpoint sends no lock commands until that reply. If the connection failed later, a missing
/// key proves nothing: an earlier try of the release may have deleted it.
pub struct Endpoint {
    nodes: Vec<Node>,
    quorum: Quorum,
    key_prefix: String,
    restart_guard: Option<Ttl>,
    fence_retention: Duration,
    list: NodeList,
    clock: NodeClock,
    /// The latest `now` that the driver has passed in.
    now: Instant,
    /// The monotonic time and the Unix time that the driver passed to the latest acquire.
    wall: (Instant, Duration),
    /// The last id that was handed out. Locks and requests share this counter. It is 0 before the
    /// first lock.
    last_id: u64,
    locks: BTreeMap<LockId, Box<Entry>>,
    admission: Admission,
    /// Locks that have ended, and are only cleaning up.
    ended: BTreeSet<LockId>,
    timers: BTreeSet<(Instant, LockId)>,
    /// The latest locks that turned out to be lost when they were released, newest first.
    found_gone: VecDeque<LockId>,
    events: VecDeque<Report>,
    max_events: usize,
    requests: Requests,
    streams: Streams,
}

/// An event that the driver has not taken yet.
struct Report {
    lock: LockId,
    /// How many extensions the application had requested when the event occurred.
    extensions: u32,
    event: Event,
}

struct Entry {
    session: Job<Failure>,
    /// Set if the lock is a job's.
    terms: Option<Terms>,
    /// The job's queries that have no result yet, and when each of them is due.
    queries: Vec<(CommandId, QueryKind, Instant)>,
    /// The acquire while it is queued in the endpoint. `None` once it has begun, or has left the
    /// queue without an attempt.
    call: Option<Call>,
    /// How many extensions the application has requested.
    extensions: u32,
    /// The lock's Redis key: the key prefix, followed by the resource.
    key: String,
    outcome: Option<Result<Lease, Error>>,
    /// Whether the application still owns the lock. `false` after a release or a handover.
    is_owned: bool,
    /// Whether `Session::is_quiet` has been `true` at any time since the acquire was decided. The
    /// flag stays set when the session later retries a release.
    was_quiet: bool,
    has_met_other_list: bool,
    timer: Option<Instant>,
    /// The id of the latest request to each node.
    latest_requests: Vec<Option<RequestId>>,
    /// Nodes that may have the lock's key, because the latest command sent to them was not a
    /// release. An adopted lock starts with all nodes.
    unreleased: NodeSet,
}

impl Endpoint {
    /// Creates an endpoint for these nodes.
    ///
    /// Each node is a URL such as `redis://user:password@host:6379/2` or
    /// `redis+unix:///run/redis.sock?db=2`, or a bare address. They must be different servers, and
    /// all clients should name them alike.
    ///
    /// A URL's query may have only `db`, `user` and `pass`. A URL that names two databases is
    /// invalid.
    ///
    /// # Errors
    /// If a node is invalid, or there are none or too many.
    pub fn new(nodes: &[impl AsRef<str>]) -> Result<Self, Error> {
        let quorum = Quorum::of(nodes.len()).map_err(Error::invalid)?;
        let nodes = Node::parse_all(nodes.iter().map(AsRef::as_ref)).map_err(Error::invalid)?;
        let names: Vec<_> = nodes.iter().map(Node::name).collect();
        Ok(Self {
            nodes,
            quorum,
            key_prefix: String::new(),
            restart_guard: None,
            fence_retention: Dialect::FENCE_RETENTION,
            list: NodeList::new(quorum, names.iter().map(String::as_bytes)),
            clock: NodeClock::new(quorum),
            now: Instant::ZERO,
            wall: (Instant::ZERO, Duration::ZERO),
            last_id: 0,
            locks: BTreeMap::new(),
            admission: Admission::new(),
            found_gone: VecDeque::new(),
            ended: BTreeSet::new(),
            timers: BTreeSet::new(),
            events: VecDeque::new(),
            max_events: 0,
            requests: Requests::new(quorum),
            streams: Streams::new(),
        })
    }

    /// Puts `prefix` before each resource, to keep locks apart from other keys. Clients with
    /// different prefixes do not exclude each other. Set it before the first lock.
    #[must_use]
    pub fn with_key_prefix(self, prefix: &str) -> Self {
        Self { key_prefix: prefix.into(), ..self }
    }

    /// Keeps a node that may have lost its keys from voting for `max_ttl`, which is the longest ttl
    /// of any client (R16).
    #[must_use]
    pub fn with_restart_guard(mut self, max_ttl: Ttl) -> Self {
        // A quarantine keeps the promises of a node that has lost its keys, so R23 is needless.
        self.streams.reads_info = false;
        Self { restart_guard: Some(max_ttl), ..self }
    }

    /// Sets how long nodes remember the last fence of a lock. Default: 5 min after the grant, by
    /// the clock of the node. Fences stay in order unless a node's clock is set back by more than
    /// the retention, or it fails over to a replica that is so far behind.
    ///
    /// # Errors
    /// If `retention` is shorter than a minute.
    pub fn with_fence_retention(self, retention: Duration) -> Result<Self, Error> {
        settings::check_fence_retention(retention).map_err(Error::invalid)?;
        Ok(Self { fence_retention: retention, ..self })
    }

    /// Keeps an idle connection open for this long, instead of a second. A service needs that if a
    /// new connection takes much of the node timeout, as with TLS. Stay below the idle timeout of
    /// any load balancer in between: if the load balancer drops a connection, the next call on it
    /// loses a node timeout.
    ///
    /// The endpoint [is over](Self::is_over) only once its idle connections have closed. To avoid
    /// that wait, exit when it [is quiet](Self::is_quiet).
    #[must_use]
    pub const fn with_max_idle(mut self, max_idle: Duration) -> Self {
        self.streams.max_idle = max_idle;
        self
    }

    /// Returns the quorum of its nodes, for [`Config::new`].
    #[must_use]
    pub const fn quorum(&self) -> Quorum {
        self.quorum
    }

    /// Begins to acquire a lock. Drive the endpoint until the lock has an
    /// [`outcome`](Self::outcome), and [`release`](Self::release) it whatever the outcome.
    ///
    /// In a burst, a call is queued until earlier calls get their replies. That time counts towards
    /// its wait only during an outage, or with `ending_in_time`. Calls that queue locally for one
    /// resource are served in order.
    ///
    /// `random` must be new each time. `unix_time` is used only to propose a fence, so a wrong time
    /// just costs a round trip.
    ///
    /// # Errors
    /// If the resource is invalid, `config` is for another number of nodes, or its ttl is longer
    /// than the restart guard.
    pub fn acquire(
        &mut self,
        now: Instant,
        resource: &str,
        config: Config,
        random: [u8; 16],
        unix_time: Duration,
    ) -> Result<LockId, Error> {
        self.start(now, resource, config, None, random, unix_time)
    }

    fn start(
        &mut self,
        now: Instant,
        resource: &str,
        config: Config,
        terms: Option<Terms>,
        random: [u8; 16],
        unix_time: Duration,
    ) -> Result<LockId, Error> {
        let lock = self.insert(resource, Session::new(config), terms, random)?;
        self.now = self.now.max(now);
        self.wall = (now, unix_time);
        self.enter(lock, random);
        Ok(lock)
    }

    /// Returns the result of the acquire, from its decision until the lock is released. The lease
    /// is a snapshot from the grant: call [`remaining`](Self::remaining) to check that it still
    /// holds.
    #[must_use]
    pub fn outcome(&self, lock: LockId) -> Option<Result<Lease, Error>> {
        self.owned(lock)?.outcome.clone()
    }

    /// Returns how long the lock is still held. Once a held lock has returned zero, it stays lost,
    /// even if the reply to an extension was in flight (R11).
    pub fn remaining(&mut self, now: Instant, lock: LockId) -> Duration {
        self.catch_up(now, lock);
        let until = self.lease(lock).map_or(Instant::ZERO, |it| it.valid_until);
        until.saturating_duration_since(self.now)
    }

    /// Returns why the lock was lost, if it was.
    #[must_use]
    pub fn loss(&self, lock: LockId) -> Option<Loss> {
        self.owned(lock)?.session.loss()
    }

    /// Begins to extend the lock by its ttl, if it is held. Its result is [`Event::Extended`],
    /// [`Event::Lost`] or [`Event::AtRisk`], so stop waiting at any of these. With a
    /// [`Renewal`](crate::Renewal), the endpoint does this automatically.
    pub fn extend(&mut self, now: Instant, lock: LockId) {
        if let Some(entry) = self.locks.get(&lock) {
            let _is_held = self.begin_extension(now, lock, entry.session.config().ttl());
        }
    }

    /// As [`extend`](Self::extend), but by `ttl` if that is longer than the lock's own.
    ///
    /// # Errors
    /// If the lock is not held, or `ttl` is longer than the restart guard.
    pub fn extend_for(&mut self, now: Instant, lock: LockId, ttl: Ttl) -> Result<(), Error> {
        self.check_ttl(ttl)?;
        self.begin_extension(now, lock, ttl).map_err(Error::invalid)
    }

    /// Releases the lock or cancels its acquire, and cleans up in the background. Call it also
    /// after a failure or a loss: the endpoint keeps a lock until then. A second call does nothing.
    ///
    /// Only this call deletes the keys of a lock that was granted, even of a lost one. So no thread
    /// of the driver can free a lock before the application has learned of its loss.
    pub fn release(&mut self, now: Instant, lock: LockId) {
        let Some(entry) = self.owned(lock) else { return };
        if entry.outcome.is_none() {
            self.admission.window.on_abandoned();
        }
        self.cancel_call(lock);
        let cold = self.cold_nodes(now);
        let begun = self.input(now, lock, |session, now| {
            session.release(now).inspect(|()| note_cold(session, cold))
        });
        let Some(begun) = begun else { return };

        // Mark the lock as ended now, unless it was still held. A held lock ends later, with
        // `Event::Released`.
        if begun.is_err() || !matches!(self.outcome(lock), Some(Ok(_))) {
            self.ended.insert(lock);
        }

        // Wake the next local waiter here if the lock was lost. `Event::Released` normally does
        // that, but a lost lock gets no such event.
        if let Some(entry) = self.locks.get(&lock)
            && entry.session.loss().is_some()
        {
            self.admission.wake_first(&entry.key);
        }
        self.disown(lock);
        self.admit();
    }

    /// Returns `true` if a release is still waiting for a majority to confirm it or to time out.
    #[must_use]
    pub fn is_releasing(&self, lock: LockId) -> bool {
        self.locks.get(&lock).is_some_and(|it| !it.is_owned) && !self.ended.contains(&lock)
    }

    /// Returns `true` if the release found that no majority had the lock any more, as
    /// [`Session::was_lost_before_release`]. Another client may have held it during the work.
    ///
    /// Call this once the lock has stopped [releasing](Self::is_releasing). The endpoint remembers
    /// at least the latest 4,096 such locks.
    #[must_use]
    pub fn was_lost_before_release(&self, lock: LockId) -> bool {
        self.found_gone.contains(&lock)
    }

    /// Exports the lock as a line of text, for [`adopt`](Self::adopt), `redlatch extend` or
    /// `redlatch release`.
    ///
    /// This endpoint stops renewing the lock, and does not release it. Keep the text secret: anyone
    /// who has it can release the lock.
    ///
    /// # Errors
    /// If the lock is not held. It still has to be released then.
    pub fn hand_over(
        &mut self,
        now: Instant,
        lock: LockId,
        unix_time: Duration,
    ) -> Result<String, Error> {
        let lease = self.input(now, lock, |session, now| session.hand_over(now)).flatten();
        let (Some(lease), Some(entry)) = (lease, self.locks.get(&lock)) else {
            return Err(Error::invalid(WrongPhase::NotHeld));
        };

        let resources = [entry.resource(&self.key_prefix).into()].into();
        let ttl = entry.session.config().ttl();
        let probation = entry.session.probation(&self.list);
        let text = LeaseText::of(resources, ttl, &lease, probation, self.now, unix_time);

        self.ended.insert(lock);
        self.disown(lock);
        Ok(text.to_string())
    }

    /// Takes over a lock from [`hand_over`](Self::hand_over), `redlatch acquire` or the npm
    /// package, as a line or as JSON. The nodes and the key prefix must match the previous owner's.
    /// This method contacts no node, so it cannot check that. The ttl comes from the text; the time
    /// allowed for renewals restarts.
    ///
    /// The lock has its [`outcome`](Self::outcome) immediately, without [`Event::Granted`]. A lease
    /// that was already released still looks held: confirm it with [`extend`](Self::extend).
    ///
    /// The wall clocks of both machines must agree to within the drift margin. To allow for their
    /// difference, this method subtracts that margin from the lease's validity a second time.
    /// `random` must be new each time.
    ///
    /// # Errors
    /// If the text is not the lease of one resource, or the lease has ended.
    pub fn adopt(
        &mut self,
        now: Instant,
        text: &str,
        config: Config,
        random: [u8; 16],
        unix_time: Duration,
    ) -> Result<LockId, Error> {
        let text = LeaseText::parse(text).map_err(Error::invalid)?;
        let (resource, config, lease) =
            text.adopt(config, now, unix_time).map_err(Error::invalid)?;
        let session = Session::adopt_on(config, now, &self.list, &lease, text.probation);
        let lock = self.insert(&resource, session, None, random)?;
        self.input(now, lock, Job::handle_timeout);
        Ok(lock)
    }

    /// Returns the next event of any lock. If the driver does not take them, the oldest are lost.
    ///
    /// After a call of [`extend`](Self::extend), it returns no event of an earlier extension or
    /// renewal of that lock.
    ///
    /// | event | meaning |
    /// | --- | --- |
    /// | `Granted`, `Failed` | The acquire has its [`outcome`](Self::outcome). An adopted lock gets no `Granted`. A call that you cancel before its first attempt gets no event. |
    /// | `Retrying` | An attempt has failed, and another one follows. |
    /// | `Extended` | An extension or a renewal has succeeded. |
    /// | `AtRisk` | An extension has failed. The endpoint retries. If the nodes keep accepting too late, the lock can stay held until you release it, and neither `Extended` nor `Lost` follows. |
    /// | `Lost` | You must stop working, and still release the lock. |
    /// | `Released` | A majority has confirmed the release, or has timed out. Failed and lost locks do not get this event. |
    pub fn poll_event(&mut self) -> Option<(LockId, Event)> {
        loop {
            let Report { lock, extensions, event } = self.events.pop_front()?;
            let is_outdated = self.locks.get(&lock).is_some_and(|it| it.extensions != extensions);
            if !(is_outdated && is_of_extension(&event)) {
                return Some((lock, event));
            }
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout).
    ///
    /// If your timers take whole milliseconds, round the delay up. A timer that fires early finds
    /// nothing due, and the loop spins: for ever, if only timers advance the clock, as in a
    /// Cloudflare Worker.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let locks = self.timers.first().map(|(at, _)| *at);
        let streams = self.streams.poll_timeout(self.now);
        let releases = self.requests.releases_awaited_until(self.now);
        [locks, streams, releases].into_iter().flatten().min()
    }

    /// Fires the timers that are due at `now`. Early, late and repeated calls are harmless, so call
    /// it on each iteration of your loop. The other `handle_` methods call it before they return.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.now = self.now.max(now);

        let due = self.timers.iter().take_while(|(at, _)| *at <= self.now);
        for timer @ (_, lock) in due.copied().collect::<Vec<_>>() {
            // An earlier timer may already have advanced this lock.
            if self.timers.contains(&timer) {
                self.time_out_queries(lock);
                self.handle_timer(lock);
            }
        }

        self.streams.handle_timeout();
        self.close_unused();
        self.reconnect();
    }

    /// Returns `true` if all locks have ended, and each node has replied to their releases or has
    /// been unresponsive for a node timeout. A program should wait for this before it exits.
    ///
    /// If the release of a lease needs a node that refuses connections or is temporarily unable to
    /// write, the endpoint also waits up to a node timeout for that node (R21).
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.requests.releases_awaited_until(self.now).is_none()
            && self.locks.values().all(|entry| entry.was_quiet)
    }

    /// Returns `true` if all locks are released, no late reply matters, and all connections are
    /// closed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.locks.is_empty() && self.streams.is_empty()
    }

    fn lease(&self, lock: LockId) -> Option<Lease> {
        self.locks.get(&lock)?.session.lease()
    }

    fn check(&self, key: &str, config: &Config) -> Result<(), Error> {
        if config.quorum() != self.quorum {
            return Err(Error::invalid("the quorum must be made for the number of nodes"));
        }

        let wire = self.wire(key)?;
        if config.is_shared() {
            wire.check_shared().map_err(Error::invalid)?;
        }
        self.check_ttl(config.ttl())
    }

    fn check_ttl(&self, ttl: Ttl) -> Result<(), Error> {
        settings::check_ttl(self.dialect(), ttl).map_err(Error::invalid)
    }

    const fn dialect(&self) -> Dialect {
        let Self { restart_guard, fence_retention, .. } = *self;
        Dialect::Scripts { restart_guard, fence_retention }
    }

    fn wire<'a>(&'a self, key: &'a str) -> Result<Wire<'a>, Error> {
        let keys = Keys::new(&[key.as_bytes()]).map_err(Error::invalid)?;
        keys.check_fence_keys().map_err(Error::invalid)?;
        let wire = Wire::new(keys, self.dialect()).map_err(Error::invalid)?;
        Ok(wire.of_application(self.key_prefix.as_bytes()).with_hints())
    }

    fn insert(
        &mut self,
        resource: &str,
        session: Session<Failure>,
        terms: Option<Terms>,
        random: [u8; 16],
    ) -> Result<LockId, Error> {
        // Leave the prefix off an empty name, so that the check below rejects it.
        let prefix = if resource.is_empty() { "" } else { &self.key_prefix };
        let key = [prefix, resource].concat();
        self.check(&key, session.config())?;

        if self.last_id == 0 {
            // Start counting at a random id, so that two endpoints do not use the same ids.
            // Otherwise a late reply that is meant for another endpoint could grant a lock here.
            self.last_id = fingerprint(&random) >> 2;
        }

        let lock = self.next_id().into();
        let outcome = session.lease().map(Ok);
        let unreleased = if outcome.is_some() { self.quorum.nodes() } else { NodeSet::EMPTY };
        let entry = Entry {
            session: session.into(),
            terms,
            queries: Vec::new(),
            call: None,
            extensions: 0,
            key,
            outcome,
            is_owned: true,
            was_quiet: false,
            has_met_other_list: false,
            timer: None,
            latest_requests: vec![None; self.nodes.len()],
            unreleased,
        };

        self.locks.insert(lock, Box::new(entry));
        self.max_events = self.max_events.max(MAX_EVENTS * self.locks.len());
        Ok(lock)
    }

    const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn owned(&self, lock: LockId) -> Option<&Entry> {
        self.locks.get(&lock).map(Box::as_ref).filter(|entry| entry.is_owned)
    }

    /// Converts `at` to Unix time in microseconds, using the driver's latest wall-clock reading.
    fn unix_micros(&self, at: Instant) -> u64 {
        let (read_at, time) = self.wall;
        let time = time.saturating_add(at.saturating_duration_since(read_at));
        let time = time.saturating_sub(read_at.saturating_duration_since(at));
        time.as_micros().try_into().unwrap_or(u64::MAX)
    }

    /// Feeds an input to a lock's session. Returns `None` if there is no such lock.
    fn input<T>(
        &mut self,
        now: Instant,
        lock: LockId,
        input: impl FnOnce(&mut Job<Failure>, Instant) -> T,
    ) -> Option<T> {
        self.now = self.now.max(now);
        self.note_progress(lock);
        let output = input(&mut self.locks.get_mut(&lock)?.session, self.now);
        self.advance(lock);
        Some(output)
    }

    /// Drains a lock's session, and frees the lock's slot if it is no longer needed. Then starts
    /// the queued acquires that can get a slot.
    fn advance(&mut self, lock: LockId) {
        self.drain(lock);
        self.admission.settle(self.now, lock, self.locks.get(&lock).map(Box::as_ref));
        self.admit();
    }

    /// Dispatches the commands of a lock's session, reports its events, and updates its timer.
    /// Removes the lock if it is over.
    fn drain(&mut self, lock: LockId) {
        let Some(mut entry) = self.locks.remove(&lock) else { return };
        loop {
            // R12: hold back the releases of a lost lock until the application calls `release`.
            // They would let another client in while the application is still working.
            if !entry.awaits_release()
                && let Some(command) = entry.session.poll_command()
            {
                self.dispatch(lock, &mut entry, command);
            } else if let Some(query) = entry.session.poll_query() {
                self.dispatch_query(lock, &mut entry, query);
            } else if let Some(event) = entry.session.poll_event() {
                self.report(lock, &mut entry, event);
            } else {
                break;
            }
        }

        let is_running = !entry.awaits_release();
        let is_quiet = is_running && entry.outcome.is_some() && entry.session.is_quiet();
        entry.was_quiet |= is_quiet;

        let timer =
            self.admission.timeout_of(self.now, lock, &entry).or(entry.session.poll_timeout());
        let timer = entry.queries.iter().map(|(.., due)| *due).chain(timer).min();
        self.set_timer(lock, &mut entry, timer.filter(|at| is_running && *at < Instant::MAX));

        if self.ended.contains(&lock) {
            entry.session.limit_lingering(self.ended.len() - 1);
        }

        let is_over = !entry.is_owned && entry.session.is_over();
        self.locks.insert(lock, entry);
        if is_over {
            self.remove(lock);
        }
    }

    fn report(&mut self, lock: LockId, entry: &mut Entry, event: Event) {
        self.push_event(lock, entry.extensions, event);

        match event {
            Event::Granted(lease) => {
                entry.outcome = Some(Ok(lease));
                self.note_verdict(lock, entry, None);
                self.withdraw(lock, &entry.key);
            }
            Event::Failed { cause, .. } => {
                entry.outcome = Some(Err(self.error_of(entry, entry, cause)));
                let is_cut_short = entry.session.was_cut_short();
                let cause = if is_cut_short { Cause::DeadlineExceeded } else { cause };
                self.note_verdict(lock, entry, Some(cause));
                self.withdraw(lock, &entry.key);
            }
            Event::Retrying { cause, .. } => self.note_verdict(lock, entry, Some(cause)),
            Event::Released(_) => {
                if entry.session.was_lost_before_release() {
                    self.found_gone.truncate(self.max_events.max(MIN_FOUND_GONE));
                    self.found_gone.push_front(lock);
                }
                self.admission.wake_first(&entry.key);
                self.ended.insert(lock);
            }
            Event::Extended(_) | Event::AtRisk { .. } | Event::Lost { .. } => {}
        }
    }

    fn push_event(&mut self, lock: LockId, extensions: u32, event: Event) {
        if self.events.len() == self.max_events {
            self.events.pop_front();
        }
        self.events.push_back(Report { lock, extensions, event });
    }

    /// Builds the error for the failed acquire of `entry`, from the nodes' replies to `witness`.
    /// The two locks differ if `entry` has failed in a queue, without any replies of its own.
    fn error_of(&self, entry: &Entry, witness: &Entry, cause: Cause) -> Error {
        let resource = entry.resource(&self.key_prefix);
        let Entry { session, has_met_other_list, .. } = witness;
        Error::not_acquired(resource, &self.nodes, session, cause, *has_met_other_list)
    }

    /// Fires the due timers of a held lock, so that an expired lease is reported as lost.
    fn catch_up(&mut self, now: Instant, lock: LockId) {
        // Skip a lost lock. `drain` does not send its release commands until the application calls
        // `release`. `handle_timeout` would start their timeouts now, so they could time out
        // unsent.
        if self.lease(lock).is_some() {
            self.input(now, lock, Job::handle_timeout);
        }
    }

    /// Begins an extension. From now on, `poll_event` skips the unread events of earlier
    /// extensions.
    fn begin_extension(&mut self, now: Instant, lock: LockId, ttl: Ttl) -> Result<(), WrongPhase> {
        self.catch_up(now, lock);
        let entry = self.locks.get_mut(&lock).ok_or(WrongPhase::NotHeld)?;
        entry.extensions = entry.extensions.wrapping_add(1);

        if self.lease(lock).is_none() {
            return Err(WrongPhase::NotHeld);
        }
        let begun = self.input(now, lock, |session, now| session.extend_for(now, ttl));
        begun.unwrap_or(Err(WrongPhase::NotHeld))
    }

    fn set_timer(&mut self, lock: LockId, entry: &mut Entry, timer: Option<Instant>) {
        if let Some(at) = entry.timer {
            self.timers.remove(&(at, lock));
        }
        if let Some(at) = timer {
            self.timers.insert((at, lock));
        }
        entry.timer = timer;
    }

    fn disown(&mut self, lock: LockId) {
        if let Some(entry) = self.locks.get_mut(&lock) {
            entry.is_owned = false;
        }
        self.drain(lock);
    }

    fn remove(&mut self, lock: LockId) {
        self.ended.remove(&lock);
        if let Some(mut entry) = self.locks.remove(&lock) {
            self.set_timer(lock, &mut entry, None);
        }
    }
}

impl Entry {
    fn resource(&self, key_prefix: &str) -> &str {
        self.key.trim_prefix(key_prefix)
    }

    /// Returns `true` if the lock was lost, and the application has not released it yet. The
    /// application may still be working as if it held the lock (R12).
    fn awaits_release(&self) -> bool {
        self.is_owned && matches!(self.outcome, Some(Ok(_))) && self.session.lease().is_none()
    }
}

fn note_cold(session: &mut Session<Failure>, nodes: NodeSet) {
    for node in nodes {
        session.note_cold(node, OVERTIME);
    }
}

const fn is_of_extension(event: &Event) -> bool {
    matches!(event, Event::Extended(_) | Event::AtRisk { .. })
}

/// Shows the numbers of locks and requests.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Endpoint");
        fields.field("locks", &self.locks.len()).field("requests", &self.requests.len());
        fields.finish_non_exhaustive()
    }
}
