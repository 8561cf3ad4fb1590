//! Admission control: decides when an acquire may send its attempts. [`crate::load`] has the rules.
//!
//! An attempt needs a *slot* in the endpoint's *window*, which limits how many attempts are in
//! flight. Calls that wait for a slot queue in one of two *lanes*:
//!
//! ```text
//!             ┌──────────────────────────▶ lane of first attempts ──▶ attempt ──▶ outcome
//!   acquire ──┤                                                        ▲   │
//!             └──▶ behind other waiters ──▶ lane of retries ───────────┘   │ a retry is due
//!                  for its key                    ▲────────────────────────┘
//! ```
//!
//! Each key has a local queue of waiters. A call with an attempt limit may have no timeout, so
//! nothing would end its wait in that queue. Such a call therefore skips the local queue. For the
//! same reason, its retries do not wait for the end of an outage.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::{Endpoint, Entry, note_cold};
use crate::embed::error::{Error, Failure};
use crate::embed::ids::LockId;
use crate::embed::local_queues::LocalQueues;
use crate::load::{self, Lane, Link, SWEEP_INTERVAL, Slot, SlotUse, Ticket, Wanted, Window};
use crate::recipes::job::Job;
use crate::{Cause, Config, Event, Instant, NodeList, Proposal, Session, Tally};

pub(super) struct Admission {
    local_queues: LocalQueues,
    pub(super) window: Window<LockId>,
    /// The tickets of the locks that are queued for a slot. `slots` has the locks that hold a slot.
    tickets: BTreeMap<LockId, Ticket>,
    slots: BTreeMap<LockId, Slot>,
    /// When `sweep` may next run. During an outage, it fails the queued calls that have no waiting
    /// time left.
    sweep_at: Instant,
    /// Locks that have been admitted, but have not begun their attempt yet.
    admitted: VecDeque<LockId>,
    /// Locks to notify: each is the first local waiter for a key that this endpoint has just
    /// released.
    woken: VecDeque<LockId>,
}

/// An acquire that has not been sent to the nodes yet.
#[derive(Clone, Copy)]
pub(super) struct Call {
    random: [u8; 16],
    arrived_at: Instant,
    /// The time in the local queue that does not count against the wait (R23).
    postponed: Duration,
    place: Place,
}

#[derive(Clone, Copy)]
enum Place {
    /// Behind another waiter for its key.
    InLocalQueue,
    /// Queued for a slot. Time in this queue counts against the call's `wait` only during an
    /// outage, so that a burst slows calls down instead of failing them. `outages_before` is the
    /// total outage time when the call joined the queue.
    ///
    /// If the call is still queued at `until`, it fails, either because the client is overloaded or
    /// because the call has a hard deadline.
    BeforeWindow { wait: Duration, outages_before: Duration, until: Instant },
}

impl Call {
    const fn wait_deadline(&self, config: &Config) -> Instant {
        config.retry().wait_deadline(self.arrived_at).saturating_add(self.postponed)
    }

    /// Lengthens the wait by the grace that has postponed the calls ahead of this one.
    fn note_postponement(&mut self, now: Instant, config: &Config, list: &NodeList) {
        if matches!(self.place, Place::InLocalQueue) && !config.retry().ends_in_time() {
            let time = list.postponement(now, now.saturating_duration_since(self.arrived_at));
            self.postponed = self.postponed.max(time);
        }
    }

    /// Returns the call's remaining wait, counting all time since its arrival, even time spent
    /// queued for a slot.
    fn rest_of_wait(&self, now: Instant, config: &Config) -> Duration {
        self.wait_deadline(config).saturating_duration_since(now).min(config.retry().wait())
    }

    /// Returns `true` if the call has a hard deadline (`ends_in_time`), and that deadline has
    /// passed.
    fn is_overdue(&self, now: Instant, config: &Config) -> bool {
        config.retry().ends_in_time() && self.rest_of_wait(now, config).is_zero()
    }
}

impl Admission {
    pub(super) fn new() -> Self {
        Self {
            local_queues: LocalQueues::default(),
            window: Window::new(Link::Sockets),
            tickets: BTreeMap::new(),
            slots: BTreeMap::new(),
            sweep_at: Instant::ZERO,
            admitted: VecDeque::new(),
            woken: VecDeque::new(),
        }
    }

    /// Returns the timeout of a lock that is in a local queue or queued for a slot. For any other
    /// lock, returns `None`, and its session's timeout applies.
    pub(super) fn timeout_of(
        &mut self,
        now: Instant,
        lock: LockId,
        entry: &Entry,
    ) -> Option<Instant> {
        match entry.call {
            Some(call @ Call { place: Place::InLocalQueue, .. }) => {
                Some(call.wait_deadline(entry.session.config()))
            }
            Some(Call { place: Place::BeforeWindow { until, .. }, .. }) => Some(until),
            None if entry.session.is_waiting() => {
                self.tickets.contains_key(&lock).then(|| entry.session.wait_deadline())
            }
            None => {
                // Remove the lock from the slot queue, if it is still there. That happens when the
                // nodes have reserved the key for it: a reservation is brief, so the lock has
                // started its attempt without waiting for a slot.
                self.dequeue(now, lock);
                None
            }
        }
    }

    /// Frees the lock's slot if its attempt no longer needs it. Call this after each input to the
    /// lock's session. `entry` is `None` if the lock has been removed.
    pub(super) fn settle(&mut self, now: Instant, lock: LockId, entry: Option<&Entry>) {
        let Some(entry) = entry else { return self.free_slot(lock) };
        match entry.session.slot_use() {
            SlotUse::Replied => self.on_reply(now, lock, entry),
            SlotUse::Idle if !self.admitted.contains(&lock) => self.free_slot(lock),
            SlotUse::InFlight | SlotUse::Idle => {}
        }
    }

    /// Wakes the first local waiter for `key`, so that it tries immediately instead of when it next
    /// polls the nodes.
    pub(super) fn wake_first(&mut self, key: &str) {
        if let Some(first) = self.local_queues.first(key) {
            self.woken.push_back(first);
        }
    }

    fn enqueue(&mut self, now: Instant, lane: Lane, lock: LockId, entry: &Entry) {
        self.free_slot(lock);
        self.dequeue(now, lock);

        if let Some(slot) = self.window.try_take(now, lane) {
            self.slots.insert(lock, slot);
            return self.admitted.push_back(lock);
        }

        let config = entry.session.config();
        let wanted =
            Wanted { lock: load::hash([entry.key.as_bytes()]), is_shared: config.is_shared() };
        self.tickets.insert(lock, self.window.push(now, lane, wanted, config.retry().wait(), lock));
    }

    fn dequeue(&mut self, now: Instant, lock: LockId) {
        if let Some(ticket) = self.tickets.remove(&lock) {
            self.window.remove(now, ticket);
        }
    }

    /// Returns the next lock that may begin an attempt: one that is already admitted, or else a
    /// queued lock for which a slot is free.
    fn next(&mut self, now: Instant) -> Option<LockId> {
        self.admitted.pop_front().or_else(|| {
            let (lock, slot) = self.window.pop(now)?;
            self.tickets.remove(&lock);
            self.slots.insert(lock, slot);
            Some(lock)
        })
    }

    fn on_reply(&mut self, now: Instant, lock: LockId, entry: &Entry) {
        if let Some(slot) = self.slots.remove(&lock) {
            self.window.on_reply(now, slot, entry.session.config().node_timeout());
        }
    }

    fn free_slot(&mut self, lock: LockId) {
        if let Some(slot) = self.slots.remove(&lock) {
            self.window.free(slot);
        }
    }

    fn place_before_window(&self, now: Instant, config: &Config, wait: Duration) -> Place {
        let max_wait = wait.min(time_of_attempts(config)).max(load::MAX_ADMISSION);
        let max_wait = if config.retry().ends_in_time() { max_wait.min(wait) } else { max_wait };
        let until = now.saturating_add(max_wait);
        Place::BeforeWindow { wait, outages_before: self.window.policy().outage_time(now), until }
    }

    /// Returns the remaining wait of a call that is queued for a slot: its wait, capped at `limit`,
    /// minus the outage time since it was queued.
    fn wait_left(&self, now: Instant, call: &Call, limit: Duration) -> Duration {
        let Place::BeforeWindow { wait, outages_before, .. } = call.place else { return limit };
        wait.min(limit)
            .saturating_sub(self.window.policy().outage_time(now).saturating_sub(outages_before))
    }
}

impl Endpoint {
    /// Puts a new acquire into its local queue, or queues it for a slot.
    pub(super) fn enter(&mut self, lock: LockId, random: [u8; 16]) {
        let Some(entry) = self.locks.get_mut(&lock) else { return };
        let admission = &mut self.admission;
        let config = entry.session.config();
        let place = if skips_local_queue(config) || admission.local_queues.enter(&entry.key, lock) {
            admission.enqueue(self.now, Lane::First, lock, entry);
            let outages_before = admission.window.policy().outage_time(self.now);
            match entry.terms {
                Some(terms) => Place::BeforeWindow {
                    wait: terms.outage_wait(),
                    outages_before,
                    until: self.now.saturating_add(terms.begin_within().min(load::MAX_ADMISSION)),
                },
                None => admission.place_before_window(self.now, config, config.retry().wait()),
            }
        } else {
            Place::InLocalQueue
        };

        entry.call = Some(Call { random, arrived_at: self.now, postponed: Duration::ZERO, place });
        self.advance(lock);
    }

    /// Removes a decided or cancelled acquire from the slot queue and from its local queue. If it
    /// was the first local waiter, the next one queues for a slot.
    pub(super) fn withdraw(&mut self, lock: LockId, key: &str) {
        self.admission.dequeue(self.now, lock);

        if let Some(next) = self.admission.local_queues.leave(key, lock) {
            self.move_before_window(next);
        }
    }

    /// Handles the expired timer of a lock.
    ///
    /// If a retry is due, the lock first queues for a slot. Its session is told of the timeout only
    /// once the lock has a slot. That delay is safe, because the session tolerates late timers.
    pub(super) fn handle_timer(&mut self, lock: LockId) {
        let Some(entry) = self.locks.get(&lock) else { return };

        let config = entry.session.config();
        let is_retry = entry.session.is_waiting() && self.now < entry.session.wait_deadline();

        if let Some(call) = entry.call {
            match call.place {
                Place::InLocalQueue => self.end_local_wait(lock),
                Place::BeforeWindow { .. } if call.is_overdue(self.now, config) => {
                    self.refuse(lock, self.error_of(entry, entry, Cause::DeadlineExceeded));
                }
                Place::BeforeWindow { .. } => {
                    self.refuse(lock, Error::overloaded(entry.resource(&self.key_prefix)));
                }
            }
        } else if is_retry {
            self.admission.enqueue(self.now, Lane::Retry, lock, entry);
        } else {
            self.input(self.now, lock, Job::handle_timeout);
        }
        self.advance(lock);
    }

    /// Advances every lock that was woken or has been given a slot.
    pub(super) fn admit(&mut self) {
        loop {
            if let Some(lock) = self.admission.woken.pop_front() {
                self.notify(lock);
            } else if let Some(lock) = self.admission.next(self.now) {
                self.use_slot(lock);
            } else {
                return;
            }
        }
    }

    /// Records that an attempt has failed with `cause`, or was granted if `cause` is `None`.
    pub(super) fn note_verdict(&mut self, lock: LockId, entry: &Entry, cause: Option<Cause>) {
        let admission = &mut self.admission;
        match cause {
            // The attempt was cut short. It keeps its slot until `settle` sees the replies.
            Some(Cause::Cancelled) => {}
            Some(Cause::DeadlineExceeded) => admission.window.on_abandoned(),
            Some(Cause::NoQuorum) if load::has_met_outage(&entry.session, Failure::scope) => {
                admission.local_queues.set_held(&entry.key, false);
                if let Some(slot) = admission.slots.remove(&lock) {
                    admission.window.on_failure(
                        self.now,
                        slot,
                        entry.session.config().node_timeout(),
                    );
                }

                if admission.window.policy().is_outage(self.now) && self.now >= admission.sweep_at {
                    admission.sweep_at = self.now.saturating_add(SWEEP_INTERVAL);
                    self.sweep(entry);
                }
            }
            None | Some(_) => {
                let is_held = matches!(cause, None | Some(Cause::Contended { .. }));
                admission.local_queues.set_held(&entry.key, is_held);
                admission.on_reply(self.now, lock, entry);
            }
        }
    }

    /// Moves a call out of its local queue, to wait for a window slot in the retry lane. The call
    /// keeps its remaining wait time.
    fn move_before_window(&mut self, lock: LockId) {
        let Some(entry) = self.locks.get_mut(&lock) else { return };
        let Some(call) = &mut entry.call else { return };

        let config = entry.session.config();
        call.note_postponement(self.now, config, &self.list);
        call.place = self.admission.place_before_window(
            self.now,
            config,
            call.rest_of_wait(self.now, config),
        );
        self.admission.enqueue(self.now, Lane::Retry, lock, entry);
        // Drain the lock to replace its local-queue timer with the timer for its new place.
        self.drain(lock);
    }

    fn end_local_wait(&mut self, lock: LockId) {
        if let Some(Entry { call: Some(call), session, .. }) =
            self.locks.get_mut(&lock).map(AsMut::as_mut)
        {
            call.note_postponement(self.now, session.config(), &self.list);
            if self.now < call.wait_deadline(session.config()) {
                return;
            }
        }

        let Some(Entry { key, .. }) = self.locks.get(&lock).map(AsRef::as_ref) else { return };
        let local_queues = &mut self.admission.local_queues;
        let first = local_queues.first(key).and_then(|first| self.locks.get(&first));

        if let Some(first) = first
            && local_queues.is_held(key)
        {
            let error = self.error_of(first, first, Cause::Contended { retry_after: None });
            self.refuse(lock, error);
        } else {
            // The call's wait is over, but no earlier waiter's attempt shows that the lock is held.
            // So the call makes one attempt itself, instead of failing as contended.
            local_queues.leave(key, lock);
            self.move_before_window(lock);
        }
    }

    /// Fails the queued calls whose wait has been used up by the outage. Without this sweep, each
    /// of them would have to get a slot and time out there, so their timeouts would add up.
    ///
    /// `witness` is a lock whose attempt has just failed because of the outage. The swept calls
    /// have no replies of their own, so their errors quote the witness's.
    fn sweep(&mut self, witness: &Entry) {
        for lock in self.admission.tickets.keys().copied().collect::<Vec<_>>() {
            let Some(entry) = self.locks.get(&lock) else { continue };
            let config = entry.session.config();

            let Some(call) = &entry.call else {
                if config.retry().is_counted() {
                    self.admission.dequeue(self.now, lock);
                    self.admission.admitted.push_back(lock);
                }
                continue;
            };

            // Spare calls with a longer node timeout than the witness: the nodes may be fast enough
            // for them.
            let is_affected = config.node_timeout() <= witness.session.config().node_timeout();
            let limit = entry.terms.map_or(time_of_attempts(config), |terms| terms.outage_wait());
            let wait_left = self.admission.wait_left(self.now, call, limit);
            if is_affected && wait_left.is_zero() {
                self.refuse(lock, self.error_of(entry, witness, Cause::NoQuorum));
            }
        }
    }

    /// Fails a call that has not been sent to the nodes.
    fn refuse(&mut self, lock: LockId, error: Error) {
        let Some(entry) = self.locks.get_mut(&lock) else { return };
        let cause = error.cause().unwrap_or(Cause::Cancelled);
        entry.outcome = Some(Err(error));

        self.cancel_call(lock);
        self.push_event(lock, 0, Event::Failed { cause, tally: Tally::default() });
        self.drain(lock);
    }

    /// Cancels an acquire if it has not been sent to the nodes yet.
    pub(super) fn cancel_call(&mut self, lock: LockId) {
        if let Some(entry) = self.locks.get_mut(&lock)
            && entry.call.take().is_some()
        {
            let key = entry.key.clone();
            self.withdraw(lock, &key);
        }
    }

    fn notify(&mut self, lock: LockId) {
        self.note_progress(lock);
        for node in self.quorum.nodes() {
            let Some(entry) = self.locks.get_mut(&lock) else { return };
            let was_waiting = entry.session.is_waiting();
            entry.session.handle_notification(self.now, node);
            // Stop once the attempt has begun. The session would keep any further notifications,
            // and apply them to its next attempt.
            let has_begun = was_waiting && !entry.session.is_waiting();

            self.drain(lock);
            if has_begun {
                return;
            }
        }
    }

    /// Runs a lock that has been given a slot. A new call begins its acquire. For a retry, the
    /// session gets the timeout that `handle_timer` has deferred.
    fn use_slot(&mut self, lock: LockId) {
        let proposal = self.proposal();
        let cold = self.cold_nodes(self.now);
        self.note_progress(lock);
        let Some(entry) = self.locks.get_mut(&lock) else { return self.admission.free_slot(lock) };

        if let Some(call) = entry.call.take() {
            let config = *entry.session.config();
            let wait = match config.retry().ends_in_time() {
                true => call.rest_of_wait(self.now, &config),
                false => self.admission.wait_left(self.now, &call, Duration::MAX),
            };
            match entry.terms {
                Some(terms) => entry.session.compete(call.arrived_at, terms),
                None => {
                    *entry.session =
                        Session::new(config.with_retry(config.retry().with_wait(wait)));
                }
            }
            entry.session.retry_only_on_timeout();
            let _is_new = entry.session.acquire_on(self.now, &self.list, call.random, proposal);
            entry.session.set_waited(self.now.saturating_duration_since(call.arrived_at));
            note_cold(&mut entry.session, cold);
        } else {
            entry.session.handle_timeout(self.now);
        }

        // Keep the slot if any request was sent, even just a peek at the nodes' queues: without
        // slots to limit them, thousands of peeks would swamp a slow transport. Each request takes
        // an id, so `last_id` shows whether one was sent.
        let last_id = self.last_id;
        self.drain(lock);
        let has_sent = self.last_id != last_id;
        // An attempt also keeps its slot while its commands are withheld (R9).
        let is_attempt = |entry: &Entry| entry.session.slot_use() != SlotUse::Idle;
        if !has_sent && !self.locks.get(&lock).map(AsRef::as_ref).is_some_and(is_attempt) {
            self.admission.free_slot(lock);
        }
    }

    fn proposal(&self) -> Option<Proposal> {
        let micros = self.clock.correct(self.unix_micros(self.now));
        // If the wall clock is out of range for a fence, propose an arbitrary one: the nodes
        // correct it.
        Proposal::from_unix_micros(micros).or(Proposal::from_unix_micros(1_000_000)).ok()
    }
}

/// Returns `true` if a call queues for a slot directly, instead of waiting behind other local calls
/// for its key. Readers can hold the lock together, and a call with an attempt limit has to make
/// its own attempts.
const fn skips_local_queue(config: &Config) -> bool {
    config.is_shared() || !config.retry().can_wait() || config.retry().is_counted()
}

/// Returns how long a call's retries can take during an outage, ignoring its wait. Each retry takes
/// at most a node timeout plus the longest delay.
fn time_of_attempts(config: &Config) -> Duration {
    let retry = config.retry();
    let (_, max_delay) = retry.delays();
    config.node_timeout().saturating_add(max_delay).saturating_mul(retry.max_attempts() - 1)
}
