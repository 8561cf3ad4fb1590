//! The methods with which JavaScript drives a lock.

use alloc::rc::Rc;

use redlatch_core::internal::silence::{self, MAX_PROLONGED};
use redlatch_core::wire::{self, Value};
use redlatch_core::{Execution, Instant, Lease, Loss, NodeId, Proposal, Session, Token, Ttl};
use wasm_bindgen::prelude::*;

use super::host::{Client, Core};
use super::imports::Loop;
use super::names::{Answer, Input};
use super::problem::{Invalid, Problem};
use super::settings::Settings;
use super::values::{MAX_ITEMS, bits, duration, instant, millis, texts, value, write};
use crate::driver::Target;

#[wasm_bindgen]
impl Core {
    /// Checks the arguments of [`open`](Self::open). Returns the node timeout that the lock would
    /// have, or a negated [`Problem`].
    pub fn validate(&self, this: Loop, names: &[u8], settings: &[f64]) -> f64 {
        let number = self.open(this, names, settings);
        let Some(driver) = self.0.lock(number as usize) else { return number.into() };
        self.0.close(number as usize);
        millis(driver.session().config().node_timeout())
    }

    /// Creates a lock. Returns its number, or a negated [`Problem`].
    pub fn open(&self, this: Loop, names: &[u8], settings: &[f64]) -> i32 {
        match open(&self.0, this, names, &Settings(settings)) {
            Ok(number) => number as i32,
            Err(Invalid(problem)) => -(problem as i32),
        }
    }

    /// Starts to acquire the lock. `nonce` must be 16 random bytes that are never reused. Returns a
    /// [`Problem`].
    pub fn acquire(&self, lock: usize, nonce: &[u8], has_fence: bool) -> u32 {
        Invalid::number(acquire(&self.0, lock, nonce, has_fence))
    }

    /// Records how long the call has already waited before its acquire. Returns `true` if this lock
    /// can use the queue on the nodes.
    pub fn queue(&self, lock: usize, waited: f64) -> bool {
        let Some(driver) = self.0.lock(lock) else { return false };
        driver.session().set_waited(duration(waited));
        driver.target.wire().is_ok_and(|wire| wire.can_queue())
    }

    /// Hands an [`Input`] to a lock, with the `number` that some inputs carry.
    pub fn input(&self, lock: usize, input: u32, number: u32) {
        let Some(driver) = self.0.lock(lock) else { return };
        // `input` is a plain number, because an enum-typed argument would add validation code and
        // an error message to the module.
        let is = |kind: Input| input == kind as u32;
        if is(Input::Wake) {
            return driver.wake();
        } else if is(Input::Hasten) {
            return driver.hasten();
        } else if is(Input::Forget) {
            return self.0.close(lock);
        }

        let now = driver.begin_input();
        let mut session = driver.session();
        // Ignore errors about the wrong phase, such as a release of a lock that is not held:
        // JavaScript tracks the phase itself.
        match NodeId::new(number as usize) {
            Some(node) if is(Input::Notify) => session.handle_notification(now, node),
            Some(node) if is(Input::Disconnect) => {
                if session.watched(now, &self.0.list.borrow()).contains(node) {
                    session.handle_restart(now, node);
                }
            }
            _ if is(Input::Listen) => session.handle_listening(now, self.0.nodes(number)),
            _ if is(Input::Budget) => session.set_max_commands(number),
            _ if is(Input::Release) => _ = session.release(now),
            _ if is(Input::StopMarking) => session.stop_marking(),
            _ if is(Input::Lose) => session.lose(now, Loss::Rejected),
            _ if is(Input::Detach) => _ = session.hand_over(now),
            _ => {}
        }

        drop(session);
        driver.run();
    }

    /// As [`Session::extend_for`]. Returns a [`Problem`].
    pub fn extend(&self, lock: usize, ttl: f64) -> u32 {
        let Ok(ttl) = Ttl::new(duration(ttl)) else { return Problem::Ttl as u32 };
        if let Some(driver) = self.0.lock(lock) {
            let now = driver.begin_input();
            // Ignore the error if the lock is not held: JavaScript learns of the loss from an
            // event.
            let _not_held = driver.session().extend_for(now, ttl);
            driver.run();
        }
        Problem::None as u32
    }

    /// Takes over the lease of a token, which is valid for `remaining`. Returns a [`Problem`].
    pub fn adopt(&self, lock: usize, token: &[u8], remaining: f64, probation: u32) -> u32 {
        let Ok(token) = Token::from_hex(token) else { return Problem::Token as u32 };
        if let Some(driver) = self.0.lock(lock) {
            let now = self.0.now();
            let valid_until = now.saturating_add(duration(remaining));
            let lease = Lease { token, fence: None, valid_until };

            let mut session = driver.session();
            let list = *self.0.list.borrow();
            *session = Session::adopt_on(*session.config(), now, &list, &lease, probation).into();
            drop(session);
            driver.run();
        }
        Problem::None as u32
    }

    /// Returns the lock's remaining validity, in whole ms. Once it has been 0, it stays 0.
    pub fn remaining(&self, lock: usize) -> f64 {
        let Some(driver) = self.0.lock(lock) else { return 0.0 };
        let Some((until, now)) = driver.held_until() else { return 0.0 };

        let remaining = millis(until.saturating_duration_since(now)) as u64;
        if remaining == 0 {
            // R11: end the lease now. Less than a millisecond is left, which JavaScript sees as 0,
            // and an ended lease must never become valid again.
            driver.session().lose(now, Loss::Expired);
            driver.run();
        }
        remaining as f64
    }

    /// Handles the reply to a command, and returns the decoded response as an [`Answer`].
    pub fn reply(&self, lock: usize, id: u32, answer: &[f64]) -> u32 {
        let Some((driver, command)) = self.0.take(lock, id) else { return Answer::Pending as u32 };

        let mut unresponsive = self.0.unresponsive.get();
        unresponsive.remove(command.id.node());
        self.0.unresponsive.set(unresponsive);
        driver.session().set_silent(unresponsive);

        let mut items = [Value::Nil; MAX_ITEMS];
        let response =
            driver.handle_reply(&command, &value(answer, &mut items), || JsValue::UNDEFINED);

        let node_timeout = driver.session().config().node_timeout();
        if self.0.clock.latest() >= command.id.sent().saturating_add(node_timeout) {
            driver.host.this.late_reply(millis(node_timeout));
        }
        Answer::of(&response) as u32
    }

    /// As [`Session::on_probation`], as a bit mask.
    pub fn on_probation(&self, lock: usize) -> u32 {
        self.0.lock(lock).map_or(0, |driver| bits(driver.session().on_probation()))
    }

    /// As [`Session::probation`].
    pub fn probation(&self, lock: usize) -> u32 {
        self.0.lock(lock).map_or(0, |driver| driver.session().probation(&self.0.list.borrow()))
    }

    /// As [`Session::non_voting`], as a bit mask.
    pub fn non_voting(&self, lock: usize) -> u32 {
        self.0.lock(lock).map_or(0, |driver| bits(driver.session().non_voting()))
    }

    /// As [`Session::has_spent_budget`].
    pub fn has_spent_budget(&self, lock: usize) -> bool {
        self.0.lock(lock).is_some_and(|driver| driver.session().has_spent_budget())
    }

    /// As [`Session::was_cut_short`].
    pub fn was_cut_short(&self, lock: usize) -> bool {
        self.0.lock(lock).is_some_and(|driver| driver.session().was_cut_short())
    }

    /// Returns for how many more ms one of the `nodes` in this bit mask counts as busy, and not as
    /// silent: see [`Session::responsive_until`].
    pub fn busy_for(&self, lock: usize, nodes: u32) -> f64 {
        let Some(driver) = self.0.lock(lock) else { return 0.0 };
        let now = driver.begin_input();
        let until = self.0.nodes(nodes).iter().find_map(|it| driver.session().responsive_until(it));
        millis(until.unwrap_or(now).saturating_duration_since(now))
    }

    /// As [`silence::overdue_at`], for a read or a mark.
    pub fn overdue_at(&self, now: f64, due: f64, sent: f64, replied_at: f64, timeout: f64) -> f64 {
        let [now, due, sent, replied_at] = [now, due, sent, replied_at].map(instant);
        let at = silence::overdue_at(now, due, sent, replied_at, duration(timeout), MAX_PROLONGED);
        millis(at.saturating_duration_since(Instant::ZERO))
    }

    /// As [`Session::note_cold`].
    pub fn note_cold(&self, lock: usize, node: usize, overtime: f64) {
        if let Some(driver) = self.0.lock(lock)
            && let Some(node) = NodeId::new(node)
        {
            driver.session().note_cold(node, duration(overtime));
        }
    }

    /// Returns `true` if a node's error is transient: see [`wire::is_passing`].
    pub fn is_passing(&self, error: &[u8]) -> bool {
        wire::is_passing(error)
    }

    /// Records that a command failed because its node is unavailable: see
    /// [`Session::handle_absence`].
    pub fn handle_absence(&self, lock: usize, id: u32, failure: JsValue, may_have_run: bool) {
        if let Some((driver, command)) = self.0.take(lock, id) {
            let now = driver.begin_input();
            let execution = if may_have_run { Execution::MayHaveRun } else { Execution::NotRun };
            driver.session().handle_absence(now, command.id, failure, execution);
            driver.run();
        }
    }

    /// Records that a command will get no reply.
    pub fn fail(&self, lock: usize, id: u32, failure: JsValue, is_denied: bool) {
        if let Some((driver, command)) = self.0.take(lock, id) {
            driver.fail(&command, failure, is_denied);
        }
    }
}

fn open(
    client: &Rc<Client>,
    this: Loop,
    names: &[u8],
    settings: &Settings<'_>,
) -> Result<usize, Invalid> {
    let (config, max_commands) = settings.config(client.quorum)?;
    let dialect = settings.dialect(config.ttl()).map_err(|reason| {
        write(&this, &[reason.as_bytes()]);
        Problem::Refused
    })?;

    let target = Target { names: texts(names), key_prefix: settings.key_prefix(), dialect };
    let wire = target.wire()?;
    if config.is_shared() {
        wire.check_shared()?;
    }

    let mut session = Session::new(config);
    session.set_max_commands(max_commands);
    let number = client.add(this, target, session);

    if let (Some((waited, terms)), Some(driver)) = (settings.job(), client.lock(number)) {
        driver.session().compete(client.now().saturating_sub(waited), terms);
    }
    Ok(number)
}

fn acquire(client: &Client, lock: usize, nonce: &[u8], has_fence: bool) -> Result<(), Invalid> {
    let Some(driver) = client.lock(lock) else { return Ok(()) };
    let nonce = nonce.try_into().map_err(|_| Problem::Nonce)?;
    let proposal = if has_fence {
        driver.target.check_fence()?;
        Some(Proposal::from_unix_micros(client.clock.correct(client.wall()))?)
    } else {
        None
    };

    let now = client.now();
    driver.session().acquire_on(now, &client.list.borrow(), nonce, proposal)?;
    driver.run();
    Ok(())
}
