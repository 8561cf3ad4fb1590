//! The worker: the simulated application on each client, which uses the lock under test.
//!
//! A worker rests, acquires, holds the lock, releases it, and starts over. It acts in *steps*, each
//! triggered by its timer. In a step under the lock it checks its lease, and may then extend it or
//! access the resource. It cancels acquires and lets locks expire only in `Stage::Chaos`, the
//! period with faults. `driver` passes the worker's calls to the lock.
//!
//! Calls such as `checker.acquire` only inform the checker of invariants, and `note_client` adds an
//! event to the run's history. Neither affects the lock.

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
/// In one of this many steps, a worker checks its old deadline before it learns of an extension.
const STALE_DEADLINE_ONE_IN: u64 = 4;
/// A cancellation comes within this many round trips plus a fraction of the ttl, so that it can
/// interrupt both the first attempt and an early retry.
const CANCEL_ROUND_TRIPS: u64 = 4;
const CANCEL_TTL_DIVISOR: u64 = 10;
/// After the faults, at least this many holds fit into a ttl, so that each client soon has a turn.
const BRIEF_HOLDS_PER_TTL: u64 = 20;

/// The state of a worker.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Worker {
    activity: Activity,
    /// When the worker takes its next step; `NEVER` if no step is scheduled.
    pub(super) next_step_at: TrueTime,
    /// Whether an access of the resource is under way.
    pub(super) is_accessing: bool,
}

impl Worker {
    pub(super) fn awaits_idle_lock(&self) -> bool {
        self.activity == Activity::AwaitingIdleLock
    }

    /// Returns the time between two steps, if the worker holds the lock.
    pub(super) const fn step_interval(&self) -> Option<u64> {
        if let Activity::Holding(hold) = &self.activity { Some(hold.step_interval) } else { None }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Activity {
    #[default]
    Resting,
    /// The worker waits for its lock to become idle, and then acquires.
    AwaitingIdleLock,
    Acquiring,
    Holding(Hold),
}

/// The work that a worker does under one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hold {
    token: Token,
    fence: u64,
    steps: u8,
    steps_done: u8,
    /// The time between two steps, in nanoseconds.
    step_interval: u64,
    /// Whether the worker lets the lock expire, instead of releasing it.
    lets_lock_expire: bool,
    /// The end of the lease on the client's clock, as the worker knew it at its last step. It is
    /// `NEVER` before the first step.
    known_until: u64,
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

    /// Returns the random bits for the worker's choices about its latest acquire. They are the same
    /// on each call, so each choice uses a different part of them.
    fn bits_of_latest_acquire(&self, client: usize) -> RandomBits {
        let acquire = self.clients[client].acquires;
        RandomBits::new(self.settings.seed, topic::WORK | client as u64, acquire.into())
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

    /// Whether the worker waits for its next acquire.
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
            // With no work left, the next step is the release.
            hold.steps_done = hold.steps;
            hold.lets_lock_expire = false;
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
            // A step that is due during an acquire cancels it.
            Activity::Acquiring => self.release(client),
            Activity::Holding(hold) if hold.steps_done < hold.steps => self.use_lock(client, hold),
            // The worker does nothing more until the lock reports its loss.
            Activity::Holding(hold) if hold.lets_lock_expire => {}
            Activity::Holding(_) => self.release(client),
        }
    }

    /// Checks the lease, and then may extend it or access the resource.
    fn use_lock(&mut self, client: usize, hold: Hold) {
        let now = self.now();
        let process = &mut self.clients[client];
        let step_id = u64::from(process.acquires) << 8 | u64::from(hold.steps_done);
        let random = RandomBits::new(self.settings.seed, topic::ACCESS | client as u64, step_id);
        let [for_extend, for_access, for_stale_deadline, _] = random.split();

        // If the lock has no lease, there is no deadline to check.
        let until = process.lock.lease().map_or(NEVER, |lease| lease.valid_until.as_nanos());
        let steps_done = hold.steps_done + 1;
        process.worker.activity =
            Activity::Holding(Hold { steps_done, known_until: until, ..hold });
        process.worker.next_step_at = now + hold.step_interval;

        // An application may miss an extension, and give up a lease that the lock still holds.
        let uses_stale_deadline = for_stale_deadline.one_in(STALE_DEADLINE_ONE_IN);
        let deadline = if uses_stale_deadline { hold.known_until } else { until };
        if process.clock.read(now) >= deadline {
            self.report_lease_end(client);
            return;
        }

        if for_extend.chance(self.settings.work.extend_permille) {
            self.note_client(client, What::Extend);
            self.pass_to_lock(client, Input::Extend);
        } else if for_access.chance(self.settings.work.access_permille) {
            self.begin_access(client, hold.token, hold.fence, random);
        }
    }

    /// Begins an acquire, or postpones it if the lock is still busy with the previous one.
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

    /// For some acquires, schedules a step that cancels them unless they have ended by then.
    fn maybe_schedule_cancellation(&mut self, client: usize) {
        let settings = &self.settings;
        let [.., for_cancel, for_delay] = self.bits_of_latest_acquire(client).split();
        if self.stage != Stage::Chaos || !for_cancel.chance(settings.work.cancel_permille) {
            return;
        }

        let max_delay =
            CANCEL_ROUND_TRIPS * settings.round_trip() + settings.ttl / CANCEL_TTL_DIVISOR;
        self.clients[client].worker.next_step_at = self.now() + for_delay.below(max_delay);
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

    /// Returns the position of a new waiter. Real clients also take it from the nodes' clocks.
    fn queue_position(&self) -> Option<QueuePosition> {
        if !self.settings.queues {
            return None;
        }
        Some(QueuePosition::since_millis(self.cluster.median_wall(self.now())))
    }

    /// Gives the lock up, or cancels the acquire.
    fn release(&mut self, client: usize) {
        self.note_client(client, What::Release);
        let reading = self.clients[client].read_clock(self.schedule.now());
        self.checker.release(client, reading);

        // Rest first, because `pass_to_lock` sets the timer for the worker's next step.
        self.begin_rest(client);
        self.pass_to_lock(client, Input::Release);
    }

    /// Tells the lock that its lease has ended by the worker's clock.
    fn report_lease_end(&mut self, client: usize) {
        self.drive(client, |lock, now, out| {
            // Some locks then end the lease for good. For the others, this is an ordinary timeout.
            let has_ended_lease = lock.lose(now, out);
            if has_ended_lease { Handled::LeaseExpired } else { Handled::Input }
        });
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
            // `driver` records extensions, because a lease can also change without this event.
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
        let now = self.now();
        let settings = &self.settings;

        let (steps, step_interval, lets_lock_expire) = if self.stage == Stage::Chaos {
            let random = self.bits_of_latest_acquire(client).remix();
            let [for_steps, for_hold_time, for_expiry, _] = random.split();
            let steps = for_steps.below(MAX_STEPS);
            // One more interval passes between the last step and the release.
            let interval = for_hold_time.below(settings.max_hold_time) / (steps + 1);
            (steps as u8, interval, for_expiry.chance(settings.work.lapse_permille))
        } else {
            // Once the faults are over, a worker does no work, and releases after a brief interval.
            (0, settings.latency.min(settings.ttl / BRIEF_HOLDS_PER_TTL), false)
        };
        let hold = Hold {
            token,
            fence,
            steps,
            steps_done: 0,
            step_interval,
            lets_lock_expire,
            known_until: NEVER,
        };

        let process = &mut self.clients[client];
        process.worker.activity = Activity::Holding(hold);
        process.worker.next_step_at = now + hold.step_interval;
    }
}
