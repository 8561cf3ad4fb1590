//! Decides when an acquire may ask the nodes.
//!
//! ```text
//!             ┌──────────────────────────▶ window of first attempts ──▶ attempt ──▶ outcome
//!   acquire ──┤                                                          ▲   │
//!             └──▶ behind other waiters ──▶ window of retries ───────────┘   │ a timer
//!                  for its key                      ▲────────────────────────┘
//! ```
//!
//! A call that counts its attempts skips the line and the window of retries, because it may have
//! no wait that would end its time there. Its retries have a third window, which only protects a
//! slow transport, and so holds nothing back in an outage.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Endpoint, Entry, note_cold};
use crate::embed::error::{Error, Failure, SILENT};
use crate::embed::ids::LockId;
use crate::embed::lines::Lines;
use crate::embed::window::{Outages, Window};
use crate::{Cause, Config, Event, Instant, Proposal, Response, Session, Tally, load};

pub(super) struct Admission {
    lines: Lines,
    first_attempts: Window,
    retries: Window,
    counted_retries: Window,
    outages: Outages,
    /// The first waiters for keys that this endpoint has just released.
    woken: VecDeque<LockId>,
}

/// An acquire that has not asked the nodes yet.
#[derive(Clone, Copy)]
pub(super) struct Call {
    random: [u8; 16],
    arrived_at: Instant,
    place: Place,
}

#[derive(Clone, Copy)]
enum Place {
    /// Behind another waiter for its key.
    InLine,
    /// Here only an outage uses up its wait, so that a burst gets slower and does not fail. It
    /// fails at `until`: as overloaded, or because it has to end in time.
    BeforeWindow { wait: Duration, outages_before: Duration, until: Instant },
}

impl Call {
    /// Returns what is left of its wait if all time since its arrival counts.
    fn rest_of_wait(&self, now: Instant, config: &Config) -> Duration {
        config.retry().give_up_at(self.arrived_at).saturating_duration_since(now)
    }

    /// Whether it has to end in time, and that time has come.
    fn is_overdue(&self, now: Instant, config: &Config) -> bool {
        config.retry().ends_in_time() && self.rest_of_wait(now, config).is_zero()
    }
}

impl Admission {
    pub(super) fn new() -> Self {
        Self {
            lines: Lines::default(),
            first_attempts: Window::new(),
            retries: Window::new(),
            counted_retries: Window::new(),
            outages: Outages::default(),
            woken: VecDeque::new(),
        }
    }

    /// Returns when a lock needs its timer, if that is not up to its session.
    pub(super) fn timeout_of(&mut self, lock: LockId, entry: &Entry) -> Option<Instant> {
        match entry.call {
            Some(Call { place: Place::InLine, arrived_at, .. }) => {
                Some(entry.session.config().retry().give_up_at(arrived_at))
            }
            Some(Call { place: Place::BeforeWindow { until, .. }, .. }) => Some(until),
            None if entry.session.is_waiting() => self
                .retries_of(entry.session.config())
                .is_queued(lock)
                .then(|| entry.session.give_up_at()),
            None => {
                // It was woken for a reservation, which is too short to wait for a slot.
                self.retries_of(entry.session.config()).dequeue(lock);
                None
            }
        }
    }

    /// Notes an answer to a waiter between two attempts, such as that to a peek.
    pub(super) fn note_answer(&mut self, now: Instant, lock: LockId, session: &Session<Failure>) {
        if session.is_waiting() {
            self.note_speed(now, lock, session.config());
        }
    }

    /// Frees the slot of an attempt whose majority has answered, but does not agree. It may wait
    /// for a node that hangs, and a few such attempts would hold up all other calls.
    pub(super) fn note_split(&mut self, now: Instant, lock: LockId, session: &Session<Failure>) {
        if !session.is_waiting() && is_split(session) {
            self.note_speed(now, lock, session.config());
            self.free_slot(lock);
        }
    }

    pub(super) fn free_slot(&mut self, lock: LockId) {
        for window in self.windows() {
            window.free_slot(lock);
        }
    }

    /// Lets the first waiter for a key try at once, instead of at its next peek.
    pub(super) fn wake_first(&mut self, key: &str) {
        if let Some(first) = self.lines.first(key) {
            self.woken.push_back(first);
        }
    }

    const fn windows(&mut self) -> [&mut Window; 3] {
        [&mut self.first_attempts, &mut self.retries, &mut self.counted_retries]
    }

    const fn retries_of(&mut self, config: &Config) -> &mut Window {
        if config.retry().is_counted() { &mut self.counted_retries } else { &mut self.retries }
    }

    /// Tells the window in which a lock has its slot that the nodes have answered.
    fn note_speed(&mut self, now: Instant, lock: LockId, config: &Config) {
        for window in self.windows() {
            window.note_answer(now, lock, config.node_timeout());
        }
    }

    /// Returns a lock that has got a slot.
    fn next(&mut self, now: Instant, is_swamped: impl Fn() -> bool) -> Option<LockId> {
        if self.outages.is_suspected()
            && !is_swamped()
            && let Some(lock) = self.counted_retries.admit_beyond_size(now)
        {
            return Some(lock);
        }
        self.windows().into_iter().find_map(|window| window.admit(now, &is_swamped))
    }

    fn place_before_window(&self, now: Instant, config: &Config, wait: Duration) -> Place {
        let patience = wait.min(time_of_attempts(config)).max(load::MAX_ADMISSION);
        let patience = if config.retry().ends_in_time() { patience.min(wait) } else { patience };
        let until = now.saturating_add(patience);
        Place::BeforeWindow { wait, outages_before: self.outages.total(now), until }
    }

    /// Returns what outages have left of the wait of a call before a window.
    fn wait_left(&self, now: Instant, call: &Call, limit: Duration) -> Duration {
        let Place::BeforeWindow { wait, outages_before, .. } = call.place else { return limit };
        wait.min(limit).saturating_sub(self.outages.total(now).saturating_sub(outages_before))
    }
}

impl Endpoint {
    /// Puts a new acquire into its line, or before the window.
    pub(super) fn enter(&mut self, lock: LockId, random: [u8; 16]) {
        let Some(entry) = self.locks.get_mut(&lock) else { return };
        let admission = &mut self.admission;
        // Without attempts, the endpoint has not seen whether an outage has ended.
        if admission.windows().iter().all(|window| window.is_idle()) {
            admission.outages.end(self.now);
        }

        let config = entry.session.config();
        let place = if skips_line(config) || admission.lines.enter(&entry.key, lock) {
            admission.first_attempts.enqueue(lock);
            admission.place_before_window(self.now, config, config.retry().wait())
        } else {
            Place::InLine
        };

        entry.call = Some(Call { random, arrived_at: self.now, place });
        self.advance(lock);
    }

    /// Takes an acquire that is decided or cancelled out of the windows and its line.
    pub(super) fn withdraw(&mut self, lock: LockId, key: &str) {
        for window in self.admission.windows() {
            window.dequeue(lock);
        }
        self.admission.free_slot(lock);

        if let Some(next) = self.admission.lines.leave(key, lock) {
            self.move_before_window(next);
        }
    }

    /// Handles the timer of a lock. To a session that has to wait for a slot, it is merely late.
    pub(super) fn handle_timer(&mut self, lock: LockId) {
        let Some(entry) = self.locks.get(&lock) else { return };

        let config = entry.session.config();
        let is_retry = entry.session.is_waiting() && self.now < entry.session.give_up_at();

        if let Some(call) = entry.call {
            match call.place {
                Place::InLine => self.end_wait_in_line(lock),
                Place::BeforeWindow { .. } if call.is_overdue(self.now, config) => {
                    self.refuse(lock, self.error_of(entry, entry, Cause::DeadlineExceeded));
                }
                Place::BeforeWindow { .. } => {
                    self.refuse(lock, Error::overloaded(entry.resource(&self.key_prefix)));
                }
            }
        } else if is_retry {
            self.admission.retries_of(config).enqueue(lock);
        } else {
            self.input(self.now, lock, Session::handle_timeout);
        }
        self.advance(lock);
    }

    /// Lets all locks go on that were woken, or for which there is a slot.
    pub(super) fn admit(&mut self) {
        loop {
            let is_swamped = || self.requests.is_swamped(self.now);
            if let Some(lock) = self.admission.woken.pop_front() {
                self.notify(lock);
            } else if let Some(lock) = self.admission.next(self.now, is_swamped) {
                self.use_slot(lock);
            } else {
                return;
            }
        }
    }

    /// Ends an attempt, which has failed for this `cause` or was granted.
    pub(super) fn note_verdict(&mut self, lock: LockId, entry: &Entry, cause: Option<Cause>) {
        let admission = &mut self.admission;
        let timeout = entry.session.config().node_timeout();

        match cause {
            // The attempt was cut short, so it says nothing about the nodes.
            Some(Cause::Cancelled | Cause::DeadlineExceeded) => {}
            Some(Cause::NoQuorum) if has_met_outage(&entry.session) => {
                admission.lines.set_held(&entry.key, false);
                let asked_at =
                    admission.windows().into_iter().find_map(|it| it.note_outage(lock, timeout));

                // Nodes that answer late may only be working off this endpoint's own backlog.
                let timeouts = if self.requests.is_swamped(self.now) { 10 } else { 1 };
                let min_length = timeout.saturating_mul(timeouts);
                if let Some(asked_at) = asked_at
                    && admission.outages.note(self.now, asked_at, min_length)
                {
                    self.refuse_for_outage(entry);
                }
            }
            None | Some(_) => {
                let is_held = matches!(cause, None | Some(Cause::Contended { .. }));
                admission.lines.set_held(&entry.key, is_held);
                admission.note_speed(self.now, lock, entry.session.config());
                admission.outages.end(self.now);
            }
        }
        self.admission.free_slot(lock);
    }

    /// Moves a call from its line to the window of retries, with the rest of its wait.
    fn move_before_window(&mut self, lock: LockId) {
        let Some(entry) = self.locks.get_mut(&lock) else { return };
        let Some(call) = &mut entry.call else { return };

        let config = entry.session.config();
        call.place = self.admission.place_before_window(
            self.now,
            config,
            call.rest_of_wait(self.now, config),
        );
        self.admission.retries.enqueue(lock);
        // This replaces the timer that it had in the line.
        self.drain(lock);
    }

    fn end_wait_in_line(&mut self, lock: LockId) {
        let Some(Entry { key, .. }) = self.locks.get(&lock).map(AsRef::as_ref) else { return };
        let lines = &mut self.admission.lines;
        let first = lines.first(key).and_then(|first| self.locks.get(&first));

        if let Some(first) = first
            && lines.is_held(key)
        {
            let error = self.error_of(first, first, Cause::Contended { retry_after: None });
            self.refuse(lock, error);
        } else {
            // Nothing shows that the lock is taken, so the call makes one attempt of its own.
            lines.leave(key, lock);
            self.move_before_window(lock);
        }
    }

    /// Fails the calls before the windows whose wait the outage has used up. Otherwise their
    /// timeouts would add up.
    fn refuse_for_outage(&mut self, witness: &Entry) {
        let Admission { first_attempts, retries, .. } = &self.admission;
        let error_if_over = |lock| {
            let entry = self.locks.get(&lock)?;
            // The nodes may be fast enough for a call that gives them more time.
            if entry.session.config().node_timeout() > witness.session.config().node_timeout() {
                return None;
            }

            let limit = time_of_attempts(entry.session.config());
            let is_over = self.admission.wait_left(self.now, &entry.call?, limit).is_zero();
            is_over.then(|| (lock, self.error_of(entry, witness, Cause::NoQuorum)))
        };

        let queued = first_attempts.queued().chain(retries.queued());
        for (lock, error) in queued.filter_map(error_if_over).collect::<Vec<_>>() {
            self.refuse(lock, error);
        }
    }

    /// Fails a call that has not asked the nodes.
    fn refuse(&mut self, lock: LockId, error: Error) {
        let Some(entry) = self.locks.get_mut(&lock) else { return };
        let cause = error.cause().unwrap_or(Cause::Cancelled);
        entry.outcome = Some(Err(error));

        self.cancel_call(lock);
        self.push_event(lock, 0, Event::Failed { cause, tally: Tally::default() });
        self.drain(lock);
    }

    /// Ends an acquire if it has not asked the nodes yet.
    pub(super) fn cancel_call(&mut self, lock: LockId) {
        if let Some(entry) = self.locks.get_mut(&lock)
            && entry.call.take().is_some()
        {
            let key = entry.key.clone();
            self.withdraw(lock, &key);
        }
    }

    fn notify(&mut self, lock: LockId) {
        for node in self.quorum.nodes() {
            let Some(entry) = self.locks.get_mut(&lock) else { return };
            let was_waiting = entry.session.is_waiting();
            entry.session.handle_notification(self.now, node);
            // Further notifications would count for the attempt after this one.
            let has_begun = was_waiting && !entry.session.is_waiting();

            self.drain(lock);
            if has_begun {
                return;
            }
        }
    }

    /// Begins the acquire, or gives the session the timer that it has been waiting for.
    fn use_slot(&mut self, lock: LockId) {
        let proposal = self.proposal();
        let cold = self.cold_nodes(self.now);
        let Some(entry) = self.locks.get_mut(&lock) else { return self.admission.free_slot(lock) };

        if let Some(call) = entry.call.take() {
            let config = *entry.session.config();
            let wait = match config.retry().ends_in_time() {
                true => call.rest_of_wait(self.now, &config),
                false => self.admission.wait_left(self.now, &call, Duration::MAX),
            };
            entry.session = Session::new(config.with_retry(config.retry().with_wait(wait)));
            entry.session.retry_only_on_timeout();
            let _is_new = entry.session.acquire_on(self.now, &self.list, call.random, proposal);
            entry.session.set_waited(self.now.saturating_duration_since(call.arrived_at));
            note_cold(&mut entry.session, cold);
        } else {
            entry.session.handle_timeout(self.now);
        }

        // A peek keeps its slot too, because thousands of them would swamp a slow transport.
        let last_id = self.last_id;
        self.drain(lock);
        let has_asked = self.last_id != last_id;
        if !has_asked {
            self.admission.free_slot(lock);
        }
    }

    fn proposal(&self) -> Option<Proposal> {
        let micros = self.clock.correct(self.unix_micros(self.now));
        // If the clock is out of range, any proposal will do: the nodes correct it.
        Proposal::from_unix_micros(micros).or(Proposal::from_unix_micros(1_000_000)).ok()
    }
}

/// Readers can hold the lock together, and a call that counts its attempts has to make them.
const fn skips_line(config: &Config) -> bool {
    config.is_shared() || !config.retry().can_wait() || config.retry().is_counted()
}

/// Returns how long the retries of a call can take during an outage, whatever its wait.
fn time_of_attempts(config: &Config) -> Duration {
    let retry = config.retry();
    let (_, max_delay) = retry.delays();
    config.node_timeout().saturating_add(max_delay).saturating_mul(retry.max_attempts() - 1)
}

/// Whether a majority has voted, but no majority has accepted.
fn is_split(session: &Session<Failure>) -> bool {
    let accepted = session.responses().filter(|it| matches!(it, Response::Accepted)).count();
    let is_against =
        |it: &_| matches!(it, Response::Rejected { .. } | Response::Quarantined { .. });
    let against = session.responses().filter(is_against).count();

    let majority = session.config().quorum().majority();
    accepted < majority && accepted + against >= majority
}

fn has_met_outage(session: &Session<Failure>) -> bool {
    let errors = session.responses().map(|response| {
        if let Response::Failed(failure) = response {
            failure.text()
        } else if let Response::Overdue = response {
            SILENT
        } else {
            ""
        }
    });
    load::is_outage(&errors.collect::<Vec<_>>())
}
