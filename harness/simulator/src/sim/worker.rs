//! The worker: the simulated application on each client, which uses the lock under test.
//!
//! A worker rests, acquires, holds the lock, releases it, and starts over. It acts in *steps*, each
//! triggered by its timer. In a step under the lock it checks its lease, and may then extend it or
//! access the resource. It cancels acquires and lets locks expire only in `Stage::Chaos`, the
//! period with faults. `driver` passes the worker's calls to the lock.

use redlatch_core::{Event, Fence, Lease, Proposal, QueuePosition, Released, Token};

use crate::check::{Handled, Situation};
use crate::clock::{MICROSECOND, NEVER, TrueTime};
use crate::dice::RandomBits;
use crate::history::{TokenName, What};
use crate::sim::stage::Stage;
use crate::sim::world::{EPOCH, World, topic};
use crate::system::{Client, Input, System};

/// A worker takes fewer steps than this while it holds a lock.
const MAX_STEPS: u64 = 4;
/// In one of this many steps, a worker checks a stale deadline, as if it had not learnt of the
/// latest extension yet.
const STALE_DEADLINE_ONE_IN: u64 = 4;
/// A worker cancels an acquire within this many round trips plus a fraction of the ttl. That range
/// lets a cancellation interrupt either the first attempt or an early retry.
const CANCEL_ROUND_TRIPS: u64 = 4;
const CANCEL_TTL_DIVISOR: u64 = 10;
/// After the faults, a worker holds the lock for at most the ttl divided by this, so that each
/// client soon has a turn.
const BRIEF_HOLDS_PER_TTL: u64 = 20;

/// The state of a worker.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Worker {
    activity: Activity,
    /// When the worker takes its next step; `NEVER` if no step is scheduled.
    pub(super) next_step_at: TrueTime,
    /// Whether an access to the resource is in flight.
    pub(super) is_accessing: bool,
}

impl Worker {
    pub(super) fn awaits_idle_lock(&self) -> bool {
        self.activity == Activity::AwaitingIdleLock
    }

    /// Returns the time between two steps, if the worker holds the lock.
    pub(super) const fn step_interval(&self) -> Option<u64> {
        if let Activity::Holding(hold) = &self.activity {
            Some(hold.job.step_interval)
        } else {
            None
        }
    }

    /// Holds the lock for one more step interval.
    const fn keep_holding(&mut self, hold: Hold, now: TrueTime) {
        self.activity = Activity::Holding(hold);
        self.next_step_at = now + hold.job.step_interval;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Activity {
    #[default]
    Resting,
    /// The worker waits for its lock to become idle, and then acquires.
    AwaitingIdleLock,
    /// The worker waits for a grant. It has a step scheduled only if it intends to cancel.
    Acquiring,
    Holding(Hold),
}

/// A held lock, and how far the worker has got with its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hold {
    token: Token,
    fence: u64,
    job: Job,
    steps_done: u8,
    /// The end of the lease on the client's clock, if the worker had a lease at its previous step.
    previous_deadline: Option<u64>,
}

/// The work that a worker plans to do while it holds one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Job {
    steps: u8,
    /// The time in nanoseconds before each step, and between the last step and the `ending`.
    step_interval: u64,
    ending: Ending,
}

impl Job {
    const fn only_release(step_interval: u64) -> Self {
        Self { steps: 0, step_interval, ending: Ending::Release }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Release,
    /// The worker does nothing more until the lock reports its loss.
    LetExpire,
}

impl<S: System> World<'_, S> {
    /// Makes `client` rest until its next acquire. In a stage without a `max_pause`, it rests until
    /// `acquire_now` is called.
    pub(super) fn begin_rest(&mut self, client: usize) {
        let next = match self.stage.max_pause(&self.settings) {
            Some(max_pause) => {
                let [for_pause, for_jitter, ..] = self.bits_of_latest_acquire(client).split();
                let pause = for_pause.below(max_pause) + for_jitter.below(MICROSECOND);
                // `align` changes the time only in the stage where all clients acquire together.
                self.stage.align(self.now() + pause, &self.settings)
            }
            None => NEVER,
        };

        let worker = &mut self.clients[client].worker;
        worker.activity = Activity::Resting;
        worker.next_step_at = next;
    }

    /// Returns the random bits for the worker's choices about its latest acquire. Every call for
    /// that acquire returns the same bits, so each choice must use a different part of them.
    fn bits_of_latest_acquire(&self, client: usize) -> RandomBits {
        let acquire = self.clients[client].acquires;
        RandomBits::new(self.settings.seed, topic::WORK | client as u64, acquire.into())
    }

    /// Returns the random bits for one step under the worker's current lock.
    fn bits_of_step(&self, client: usize, step: u8) -> RandomBits {
        let index = u64::from(self.clients[client].acquires) << u8::BITS | u64::from(step);
        RandomBits::new(self.settings.seed, topic::ACCESS | client as u64, index)
    }

    /// Makes a resting worker acquire now.
    pub(super) fn acquire_now(&mut self, client: usize) {
        let now = self.now();
        if self.is_resting(client) {
            let worker = &mut self.clients[client].worker;
            worker.activity = Activity::Resting;
            worker.next_step_at = now;
        }
        self.set_timer(client);
    }

    /// Returns `true` if the worker waits for its next acquire.
    pub(super) fn is_resting(&self, client: usize) -> bool {
        matches!(
            self.clients[client].worker.activity,
            Activity::Resting | Activity::AwaitingIdleLock
        )
    }

    /// Makes a holder release now.
    pub(super) fn release_now(&mut self, client: usize) {
        let now = self.now();
        let worker = &mut self.clients[client].worker;
        if let Activity::Holding(hold) = &mut worker.activity {
            hold.job = Job::only_release(hold.job.step_interval);
            worker.next_step_at = now;
        }
        self.set_timer(client);
    }

    /// Does the worker's next step.
    pub(super) fn step_worker(&mut self, client: usize) {
        let worker = &mut self.clients[client].worker;
        worker.next_step_at = NEVER;

        match worker.activity {
            Activity::Resting | Activity::AwaitingIdleLock => self.acquire(client),
            Activity::Acquiring => self.release_or_cancel(client),
            Activity::Holding(hold) if hold.steps_done < hold.job.steps => {
                self.use_lock(client, hold);
            }
            Activity::Holding(hold) => match hold.job.ending {
                Ending::Release => self.release_or_cancel(client),
                Ending::LetExpire => {}
            },
        }
    }

    /// Checks the lease, and then may extend it or access the resource.
    fn use_lock(&mut self, client: usize, mut hold: Hold) {
        let now = self.now();
        let random = self.bits_of_step(client, hold.steps_done);
        let [for_extend, for_access, for_stale_deadline, _] = random.split();

        let process = &mut self.clients[client];
        let current_deadline = process.lock.lease().map(|lease| lease.valid_until.as_nanos());
        // Sometimes use the previous deadline: an application may miss an extension, and abandon a
        // lease that the lock still holds.
        let is_stale = for_stale_deadline.one_in(STALE_DEADLINE_ONE_IN);
        let deadline = if is_stale { hold.previous_deadline } else { current_deadline };
        let has_lease_ended = process.clock.read(now) >= deadline.unwrap_or(NEVER);

        // Schedule the next step before the calls below. If they end the lease, the worker begins
        // to rest, and a later `keep_holding` would overwrite that.
        hold.steps_done += 1;
        hold.previous_deadline = current_deadline;
        process.worker.keep_holding(hold, now);

        if has_lease_ended {
            self.report_lease_end(client);
        } else if for_extend.chance(self.settings.work.extend_permille) {
            self.note_client(client, What::Extend);
            self.pass_to_lock(client, Input::Extend);
        } else if for_access.chance(self.settings.work.access_permille) {
            self.begin_access(client, hold.token, hold.fence, random);
        }
    }

    /// Begins an acquire, or postpones it if the lock is still busy with the previous acquire. Does
    /// nothing if the stage does not let this client acquire.
    fn acquire(&mut self, client: usize) {
        if !self.may_acquire(client) {
            return;
        }

        let now = self.now();
        let process = &mut self.clients[client];
        if !process.lock.is_idle() {
            process.worker.activity = Activity::AwaitingIdleLock;
            return;
        }

        process.worker.activity = Activity::Acquiring;
        process.acquires += 1;
        // The network numbers the requests of each acquire from 0.
        process.request_counts = Default::default();
        let acquire = process.acquires;
        let reading = process.read_clock(now);
        self.maybe_schedule_cancellation(client);

        self.checker.acquire(&self.cluster, client, acquire, now, reading);
        let resource = self.checker.resource_of(client) as u8;
        self.note_client(client, What::Acquire { resource, acquire });

        let nonce = TokenName::nonce(self.settings.seed, client as u8, acquire);
        let proposal = self.fence_proposal(client);
        let position = self.queue_position();
        self.pass_to_lock(client, Input::Acquire { nonce, proposal, position });
    }

    /// For some acquires, schedules a step that cancels the acquire if it is still running by then.
    fn maybe_schedule_cancellation(&mut self, client: usize) {
        let settings = &self.settings;
        let [.., for_cancel, for_delay] = self.bits_of_latest_acquire(client).split();
        if self.stage == Stage::Chaos && for_cancel.chance(settings.work.cancel_permille) {
            let max_delay =
                CANCEL_ROUND_TRIPS * settings.round_trip() + settings.ttl / CANCEL_TTL_DIVISOR;
            self.clients[client].worker.next_step_at = self.now() + for_delay.below(max_delay);
        }
    }

    /// Returns the fence that the client proposes, which is the time on its wall clock.
    fn fence_proposal(&self, client: usize) -> Option<Proposal> {
        if !self.settings.fenced {
            return None;
        }

        let unix_us = (EPOCH + self.now()) / MICROSECOND;
        let wall_us = unix_us.saturating_add_signed(self.clients[client].wall_skew_us);
        Proposal::from_unix_micros(wall_us).ok()
    }

    /// Returns the queue position of a new waiter: the median of the nodes' clocks. Real clients
    /// also derive their position from the nodes' clocks.
    fn queue_position(&self) -> Option<QueuePosition> {
        if !self.settings.queues {
            return None;
        }
        Some(QueuePosition::since_millis(self.cluster.median_wall(self.now())))
    }

    /// Releases the lock, or cancels the acquire. Both are the same input to the lock.
    fn release_or_cancel(&mut self, client: usize) {
        self.note_client(client, What::Release);
        let reading = self.clients[client].read_clock(self.schedule.now());
        self.checker.release(client, reading);

        // Call `begin_rest` first: it chooses the time of the worker's next step, and
        // `pass_to_lock` then sets the timer for that time.
        self.begin_rest(client);
        self.pass_to_lock(client, Input::Release);
    }

    /// Tells the lock that its lease has ended by the worker's clock.
    fn report_lease_end(&mut self, client: usize) {
        // `lose` returns `true` if the lock ends the lease permanently, even if it has just been
        // extended. Other locks treat the call as an ordinary timeout.
        let has_ended_lease = self.call_lock(client, |lock, now, out| lock.lose(now, out));
        let handled = if has_ended_lease { Handled::LeaseExpired } else { Handled::Input };
        self.handle_lock_output(client, &handled);
    }

    /// Lets the worker react to an event of its lock.
    pub(super) fn handle_event(&mut self, client: usize, event: &Event) {
        match event {
            Event::Granted(lease) => self.handle_grant(client, lease),
            Event::Retrying { .. } => {
                self.note_client(client, What::Retrying);
                self.record_failed_attempt();
            }
            Event::Failed { .. } => {
                self.note_client(client, What::Failed);
                self.record_failed_attempt();
                self.begin_rest(client);
            }
            // Nothing to do here: `driver` records extensions itself, because a lease can also
            // change without this event.
            Event::Extended(_) => {}
            Event::AtRisk { .. } => self.note_client(client, What::AtRisk),
            Event::Lost { lease, .. } => {
                self.note_client(client, What::Lost { token: TokenName::of(&lease.token) });
                self.begin_rest(client);
            }
            Event::Released(released) => {
                let confirmed = matches!(released, Released::Confirmed);
                self.note_client(client, What::Released { confirmed });
            }
        }
    }

    /// Records a grant, and lets the worker begin its work under the lock.
    fn handle_grant(&mut self, client: usize, lease: &Lease) {
        let process = &self.clients[client];
        let until = process.clock.when(lease.valid_until.as_nanos());
        if process.notified_attempt == Some(lease.token) {
            self.checker.cover(Situation::NotifiedAndGranted);
        }

        let fence = lease.fence.map_or(0, Fence::get);
        let token = TokenName::of(&lease.token);
        self.note_client(client, What::Granted { token, fence, until });
        self.grants += 1;

        self.begin_hold(client, lease.token, fence);
        self.record_progress(client);
    }

    /// Decides what the worker does under its new lock, and schedules the first step.
    fn begin_hold(&mut self, client: usize, token: Token, fence: u64) {
        let job = if self.stage == Stage::Chaos {
            self.draw_job(client)
        } else {
            Job::only_release(self.settings.latency.min(self.settings.ttl / BRIEF_HOLDS_PER_TTL))
        };

        let now = self.now();
        let hold = Hold { token, fence, job, steps_done: 0, previous_deadline: None };
        self.clients[client].worker.keep_holding(hold, now);
    }

    fn draw_job(&self, client: usize) -> Job {
        let random = self.bits_of_latest_acquire(client).remix();
        let [for_steps, for_hold_time, for_expiry, _] = random.split();
        let steps = for_steps.below(MAX_STEPS);
        let hold_time = for_hold_time.below(self.settings.max_hold_time);
        let lapses = for_expiry.chance(self.settings.work.lapse_permille);

        Job {
            steps: steps as u8,
            // Divide by `steps + 1`, because one more interval passes between the last step and the
            // ending.
            step_interval: hold_time / (steps + 1),
            ending: if lapses { Ending::LetExpire } else { Ending::Release },
        }
    }
}
