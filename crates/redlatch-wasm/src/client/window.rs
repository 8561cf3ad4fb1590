//! Admission control: lets futures wait for a slot of a [`load::Window`]. All times use the steady
//! clock.

use std::cell::{Cell, RefCell};
use std::mem;
use std::rc::Rc;
use std::time::Duration;

use futures_channel::oneshot;
use redlatch_core::Instant;
use redlatch_core::internal::load::{self, Lane, Policy, SWEEP_INTERVAL, Ticket, Wanted};
use redlatch_types::{Resources, Votes};

use super::runtime::Runtime;

pub(super) struct Window {
    runtime: Rc<dyn Runtime>,
    slots: RefCell<load::Window<Waiter>>,
    /// Gets the policy when the window is dropped, which happens as soon as no call uses it.
    saved_policy: Rc<Cell<Policy>>,
    /// The slots that were offered to queued calls since the last sweep. `sweep` takes back any
    /// that a call has not picked up.
    offers: RefCell<Vec<Offer>>,
    is_sweeping: Cell<bool>,
    /// The nodes' votes on the latest attempt that failed in an outage. Queued calls report them if
    /// they time out during the outage.
    outage_votes: RefCell<Option<Votes>>,
}

/// A permit for one attempt. Dropping it admits the next call.
pub(super) struct Slot {
    window: Rc<Window>,
    slot: Option<load::Slot>,
    /// How much of the wait for this slot fell within an outage.
    pub(super) outage: Duration,
}

/// The result of waiting for a slot. If the wait failed during an outage, the error has the nodes'
/// votes on the latest failed attempt. Otherwise the error is `None`.
pub(super) type Admission = Result<Slot, Option<Votes>>;

/// A slot that has been offered to a queued call. It stays here until the call's future is polled
/// and takes it.
type Offer = Rc<Cell<Option<load::Slot>>>;

struct Waiter {
    /// During an outage, the call fails once the window's total outage time reaches this value.
    max_outage_time: Duration,
    deadline: Duration,
    offer: Offer,
    caller: oneshot::Sender<Result<(), Option<Votes>>>,
}

/// Removes a call from the queue if its future is dropped.
struct Queued<'a> {
    window: &'a Window,
    ticket: Ticket,
    lane: Lane,
    offer: Offer,
}

pub(super) fn wanted(resources: &Resources, is_shared: bool) -> Wanted {
    Wanted { lock: load::hash(resources.names()), is_shared }
}

impl Window {
    pub(super) fn new(runtime: Rc<dyn Runtime>, saved_policy: Rc<Cell<Policy>>) -> Self {
        Self {
            runtime,
            slots: RefCell::new(load::Window::with_policy(saved_policy.get())),
            saved_policy,
            offers: RefCell::default(),
            is_sweeping: Cell::new(false),
            outage_votes: RefCell::default(),
        }
    }

    /// Takes a slot, waiting for one if necessary. Fails at `deadline`, or once the call has been
    /// queued for `wait` during an outage.
    pub(super) async fn enter(
        self: Rc<Self>,
        lane: Lane,
        wanted: Wanted,
        wait: Duration,
        deadline: Duration,
    ) -> Admission {
        let now = self.now();
        let slot = self.slots.borrow_mut().try_take(now, lane);
        if slot.is_some() {
            return Ok(Slot { window: self, slot, outage: Duration::ZERO });
        }

        let (caller, admission) = oneshot::channel();
        let offer = Offer::default();
        let outage_before = self.outage_time();
        let max_outage_time = outage_before.saturating_add(wait);
        let waiter = Waiter { max_outage_time, deadline, offer: offer.clone(), caller };
        let ticket = self.slots.borrow_mut().push(now, lane, wanted, wait, waiter);
        let queued = Queued { window: &self, ticket, lane, offer };

        self.admit();
        if !self.is_sweeping.replace(true) {
            self.runtime.spawn(Box::pin(self.clone().sweep()));
        }
        admission.await.unwrap_or(Err(None))?;

        // Take the offered slot. If `sweep` has withdrawn the offer, take a new slot anyway, so
        // that the window temporarily exceeds its limit by one.
        let now = self.now();
        let mut slot =
            queued.offer.take().unwrap_or_else(|| self.slots.borrow_mut().take(now, lane));
        slot.restart(now);

        let outage = self.outage_time().saturating_sub(outage_before);
        Ok(Slot { window: self.clone(), slot: Some(slot), outage })
    }

    /// See [`load::Window::on_abandoned`].
    pub(super) fn on_abandoned(&self) {
        self.slots.borrow_mut().on_abandoned();
    }

    /// Records a reply that has missed its node timeout. That can lift the throttle of a stall.
    pub(super) fn on_late_reply(&self, node_timeout: Duration) {
        self.slots.borrow_mut().on_late_reply(self.now(), node_timeout);
        self.admit();
    }

    /// Offers the free slots to queued calls.
    fn admit(&self) {
        let now = self.now();
        loop {
            let Some((waiter, slot)) = self.slots.borrow_mut().pop(now) else { return };
            waiter.offer.set(Some(slot));
            self.offers.borrow_mut().push(waiter.offer);
            let _gone = waiter.caller.send(Ok(()));
        }
    }

    /// Fails queued calls that have timed out. One timer serves all calls, which may number
    /// 100,000.
    async fn sweep(self: Rc<Self>) {
        while self.is_sweeping.get() {
            self.runtime.sleep(SWEEP_INTERVAL).await;

            // Take back the slots that were offered but not picked up. A queued future may not be
            // polled for a long time, and must not hold a slot meanwhile. For example, it may be in
            // a buffered stream whose consumer is waiting for another lock.
            for offer in mem::take(&mut *self.offers.borrow_mut()) {
                self.withdraw(&offer);
            }
            self.fail_overdue();
            self.admit();

            self.is_sweeping.set(self.slots.borrow().has_queue());
        }
    }

    fn withdraw(&self, offer: &Offer) {
        if let Some(slot) = offer.take() {
            self.slots.borrow_mut().free(slot);
        }
    }

    fn fail_overdue(&self) {
        let (now, outage_time) = (self.runtime.steady(), self.outage_time());
        let mut slots = self.slots.borrow_mut();
        let is_outage = slots.policy().is_outage(self.now());
        let votes = self.outage_votes.borrow().clone().filter(|_| is_outage);

        let is_overdue = |waiter: &Waiter| {
            now >= waiter.deadline || (is_outage && outage_time >= waiter.max_outage_time)
        };
        for ticket in slots.tickets_where(is_overdue) {
            if let Some(waiter) = slots.remove(self.now(), ticket) {
                let _gone = waiter.caller.send(Err(votes.clone()));
            }
        }
    }

    fn outage_time(&self) -> Duration {
        self.slots.borrow().policy().outage_time(self.now())
    }

    fn now(&self) -> Instant {
        Instant::from_duration(self.runtime.steady())
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.saved_policy.set(*self.slots.get_mut().policy());
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let now = self.window.now();
        let was_queued = self.window.slots.borrow_mut().remove(now, self.ticket).is_some();
        // Report the call as cancelled only if this is its first attempt. A retry can leave the
        // queue without being cancelled: it is also dropped when its lock's timer is replaced.
        if was_queued && self.lane == Lane::First {
            self.window.on_abandoned();
        }

        self.window.withdraw(&self.offer);
        self.window.admit();
    }
}

impl Slot {
    /// Ends the attempt. `outage_votes` is set if too few nodes replied.
    pub(super) fn end(mut self, node_timeout: Duration, outage_votes: Option<Votes>) {
        let Some(slot) = self.slot.take() else { return };
        let (now, mut slots) = (self.window.now(), self.window.slots.borrow_mut());

        if outage_votes.is_some() {
            slots.on_failure(now, slot, node_timeout);
            self.window.outage_votes.replace(outage_votes);
        } else {
            slots.on_reply(now, slot, node_timeout);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            self.window.slots.borrow_mut().free(slot);
        }
        self.window.admit();
    }
}
