//! Measures throughput and fairness when many workers contend for one lock.
//!
//! Nothing fails here, except that some nodes may hang. Each worker acquires, holds, releases, and
//! acquires again as soon as a majority has confirmed the release. As in the drivers, each acquire
//! uses a new `Lock`, while the previous `Lock` finishes its cleanup.
//!
//! This is a small simulation in virtual time, separate from `World`. A *section* is one critical
//! section, and a worker's *turns* are the sections that it has completed.

use redlatch_core::{
    Command, CommandId, Config, ConfigError, Event, Instant, Lock, NodeClock, NodeId, Op,
    QueuePosition, Quorum, Reply, Retry, Ttl,
};
use redlatch_node::{Cell, Nonce, Notified, correct_proposal};

use crate::clock::{MICROSECOND, MILLISECOND, NEVER, SECOND};
use crate::dice::RandomBits;
use crate::sim::Schedule;

/// The maximum number of workers.
pub const MAX_WORKERS: usize = 64;
const NODES: usize = 5;
const TTL_MS: u64 = 10_000;
/// How long an acquire may wait. This is long enough that no acquire times out.
const MAX_WAIT: std::time::Duration = std::time::Duration::from_secs(60);

/// The capacity of a node's queue: two entries for each worker.
const QUEUE_CAPACITY: usize = 2 * MAX_WORKERS;
/// The number of hosts. Even-numbered workers run on one, and odd-numbered workers on the other.
const HOSTS: usize = 2;
/// The time at the start that is not measured, because the queue is still forming.
const WARM_UP: u64 = SECOND;
/// Unix time at the beginning, in milliseconds.
const EPOCH_MS: u64 = 1_790_000_000_000;

// Salts for the seed, which keep random draws for different purposes independent.
const START_SALT: u64 = 1;
const LATENCY_SALT: u64 = 2;
const NONCE_SALT: u64 = 3;

/// An index in `Simulation::acquisitions`.
type AcquisitionId = usize;

/// The parameters of one simulated run, in which workers compete for one lock.
#[derive(Clone, Copy, Debug)]
pub struct Workers {
    /// The number of workers, 1 to [`MAX_WORKERS`].
    pub workers: usize,
    /// Nanoseconds of work in each critical section.
    pub hold: u64,
    /// The one-way latency of a message in nanoseconds, ±10%.
    pub one_way: u64,
    /// The maximum extra delay of a message in nanoseconds, as on a busy machine.
    pub delay: u64,
    /// Whether workers queue on the nodes.
    pub queues: bool,
    /// How many of five nodes receive requests and never reply.
    pub hung: usize,
    /// Workers run on two hosts. This is how far the second host's clock is behind, in
    /// milliseconds.
    pub behind: u64,
    /// Whether hosts correct their clocks with the times that nodes report.
    pub corrects_clocks: bool,
    /// The duration of the measurement in seconds, after one second of warm-up.
    pub seconds: u64,
}

impl Workers {
    /// Creates parameters for `workers` workers, with 1 ms of work and a round trip of 0.2 ms.
    #[must_use]
    pub const fn of(workers: usize) -> Self {
        Self {
            workers,
            hold: MILLISECOND,
            one_way: 100 * MICROSECOND,
            delay: 0,
            queues: true,
            hung: 0,
            behind: 0,
            corrects_clocks: true,
            seconds: 4,
        }
    }

    /// Returns the duration of an uncontended section in nanoseconds: the work, and two round
    /// trips.
    #[must_use]
    pub const fn section(&self) -> u64 {
        self.hold + 4 * self.one_way
    }

    /// Runs the measurement.
    ///
    /// # Errors
    /// [`ConfigError`] if the core rejects the lock's configuration.
    pub fn run(&self) -> Result<Measured, ConfigError> {
        self.run_with_seed(0)
    }

    /// Runs the measurement with other delays and tokens, for this crate's tests.
    #[doc(hidden)]
    pub fn run_with_seed(&self, seed: u64) -> Result<Measured, ConfigError> {
        // Both constants are valid, so neither call fails.
        let Ok(quorum) = Quorum::of(NODES) else { return Ok(Measured::default()) };
        let Ok(ttl) = Ttl::from_millis(TTL_MS) else { return Ok(Measured::default()) };
        let config = Config::new(quorum, ttl)?.with_retry(Retry::within(MAX_WAIT));
        Ok(Simulation::new(*self, config, seed).run())
    }
}

/// The results of a measurement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Measured {
    /// Critical sections per second.
    pub sections: f64,
    /// The throughput as a fraction of one worker's throughput without contention.
    pub share: f64,
    /// The longest wait for the lock, divided by the time in which each worker has one turn.
    pub longest_wait: f64,
    /// Fairness: the lowest number of turns per worker, divided by the highest.
    pub evenness: f64,
    /// Commands sent for each section, by all workers.
    pub commands: f64,
}

/// A scheduled event.
#[derive(Debug)]
enum Due {
    /// A worker acquires for the first time.
    Begin { worker: usize },
    /// A command arrives at its node.
    Command { id: AcquisitionId, command: Command },
    /// A node's reply arrives, with the node's time if the reply includes it.
    Reply { id: AcquisitionId, command_id: CommandId, reply: Reply, node_time: Option<u64> },
    /// A node's notification arrives at a waiter.
    Notification { id: AcquisitionId, node: NodeId },
    /// A lock's timer fires.
    Timer { id: AcquisitionId },
    /// The holder has done its work.
    WorkDone { id: AcquisitionId },
}

#[derive(Clone, Debug, Default)]
struct Worker {
    latest_acquisition: AcquisitionId,
    /// When the worker began its latest acquire, in nanoseconds.
    waiting_since: u64,
    turns: u64,
    longest_wait: u64,
    acquires: u64,
}

/// The `Lock` of one acquire. After the release, the `Lock` keeps running until its cleanup is
/// done.
#[derive(Debug)]
struct Acquisition {
    worker: usize,
    nonce: Nonce,
    lock: Lock,
    /// When the lock's earliest timer fires, in nanoseconds; `NEVER` if none is set.
    timer: u64,
}

/// The event loop of one measurement.
///
/// Events refer to the `Lock` of an acquire by its `AcquisitionId`. Times are in nanoseconds by
/// default.
#[derive(Debug)]
struct Simulation {
    options: Workers,
    config: Config,
    seed: u64,
    nodes: [Cell<QUEUE_CAPACITY>; NODES],
    /// Each host's estimate of the nodes' clocks, with which it corrects its own clock. Queue
    /// positions are timestamps, so without this correction, a host whose clock is behind would
    /// jump the queue.
    node_clocks: [NodeClock; HOSTS],
    acquisitions: Vec<Acquisition>,
    workers: Vec<Worker>,
    schedule: Schedule<Due>,
    /// The number of messages so far, from which the next random latency is derived.
    messages: u64,
    commands: u64,
    sections: u64,
}

impl Simulation {
    fn new(options: Workers, config: Config, seed: u64) -> Self {
        Self {
            options,
            config,
            seed,
            nodes: [Cell::default(); NODES],
            node_clocks: [NodeClock::new(config.quorum()); HOSTS],
            acquisitions: Vec::new(),
            workers: vec![Worker::default(); options.workers.clamp(1, MAX_WORKERS)],
            schedule: Schedule::default(),
            messages: 0,
            commands: 0,
            sections: 0,
        }
    }

    fn run(mut self) -> Measured {
        for worker in 0..self.workers.len() {
            let random = RandomBits::new(self.seed ^ START_SALT, worker as u64, 0);
            self.schedule.add(random.below(MILLISECOND), Due::Begin { worker });
        }

        self.run_until(WARM_UP);
        self.commands = 0;
        self.sections = 0;
        for worker in &mut self.workers {
            worker.turns = 0;
            worker.longest_wait = 0;
        }

        self.run_until(WARM_UP + self.options.seconds * SECOND);
        self.measured()
    }

    fn run_until(&mut self, end: u64) {
        while self.schedule.next_at().is_some_and(|at| at < end)
            && let Some(due) = self.schedule.advance()
        {
            self.handle(due);
        }
    }

    fn measured(&self) -> Measured {
        let section_time = self.options.section() as f64;
        let turns = || self.workers.iter().map(|worker| worker.turns);
        let fewest_turns = turns().min().unwrap_or(0);
        let most_turns = turns().max().unwrap_or(1).max(1);

        let waits = self.workers.iter().map(|worker| self.longest_wait(worker));
        let longest_wait = waits.max().unwrap_or(0);
        let one_turn_each = section_time * self.workers.len() as f64;

        let sections = self.sections as f64 / self.options.seconds as f64;
        Measured {
            sections,
            share: sections * section_time / SECOND as f64,
            longest_wait: longest_wait as f64 / one_turn_each,
            evenness: fewest_turns as f64 / most_turns as f64,
            commands: self.commands as f64 / self.sections.max(1) as f64,
        }
    }

    /// Returns the worker's longest wait for the lock, including a wait that has not ended yet.
    fn longest_wait(&self, worker: &Worker) -> u64 {
        let is_waiting = self.acquisitions[worker.latest_acquisition].lock.lease().is_none();
        let current_wait = if is_waiting { self.schedule.now() - worker.waiting_since } else { 0 };
        worker.longest_wait.max(current_wait)
    }

    /// Sends a message with a random latency.
    fn send(&mut self, arrival: Due) {
        self.messages += 1;
        let random = RandomBits::new(self.seed ^ LATENCY_SALT, self.messages, 0);

        // From 90% to 110% of `one_way`, plus the extra delay.
        let Workers { one_way, delay, .. } = self.options;
        let min_latency = one_way * 9 / 10;
        let max_jitter = one_way / 5 + delay;
        let latency = min_latency + random.below(max_jitter);
        self.schedule.add(self.schedule.now() + latency, arrival);
    }

    /// Reads the clock of a worker's host at `now`, in microseconds.
    fn host_clock_us(&self, worker: usize, now: u64) -> u64 {
        let behind = if worker.is_multiple_of(HOSTS) { 0 } else { self.options.behind };
        (EPOCH_MS - behind) * 1_000 + now / MICROSECOND
    }

    /// Begins the worker's next acquire, with a new lock.
    fn acquire(&mut self, worker: usize) {
        let id = self.acquisitions.len();
        let entry = &mut self.workers[worker];
        entry.acquires += 1;
        entry.waiting_since = self.schedule.now();
        entry.latest_acquisition = id;

        let nonce = self.draw_nonce(worker);
        let mut lock = Lock::new(self.config);
        lock.set_queue_position(self.queue_position(worker));
        self.acquisitions.push(Acquisition { worker, nonce, lock, timer: NEVER });

        // `acquire` cannot fail, because a new lock is idle.
        let fence_proposal = None;
        self.drive_lock(id, |lock, now| lock.acquire(now, nonce, fence_proposal).unwrap_or(()));
    }

    /// Returns the bytes that identify the worker's latest acquire on the nodes.
    fn draw_nonce(&self, worker: usize) -> Nonce {
        let acquires = self.workers[worker].acquires;
        let random = RandomBits::new(self.seed ^ NONCE_SALT, worker as u64, acquires);

        let mut nonce = Nonce::default();
        nonce[..8].copy_from_slice(&(worker as u64).to_be_bytes());
        nonce[8..].copy_from_slice(&random.as_u64().to_be_bytes());
        nonce
    }

    /// Returns the position of a new waiter, which is the nodes' time as its host estimates it.
    fn queue_position(&self, worker: usize) -> Option<QueuePosition> {
        if !self.options.queues {
            return None;
        }

        let host_time_us = self.host_clock_us(worker, self.schedule.now());
        let node_time_us = self.node_clocks[worker % HOSTS].correct(host_time_us);
        Some(QueuePosition::since_millis(node_time_us / 1_000))
    }

    fn handle(&mut self, due: Due) {
        match due {
            Due::Begin { worker } => self.acquire(worker),
            Due::Command { id, command } => self.command_arrives(id, &command),
            Due::Reply { id, command_id, reply, node_time } => {
                if self.options.corrects_clocks
                    && let Some(node_time) = node_time
                {
                    self.observe_node_time(self.acquisitions[id].worker, command_id, node_time);
                }
                self.drive_lock(id, |lock, now| lock.handle_reply(now, command_id, reply));
            }
            Due::Notification { id, node } => {
                self.drive_lock(id, |lock, now| lock.handle_notification(now, node));
            }
            Due::Timer { id } => {
                self.acquisitions[id].timer = NEVER;
                self.drive_lock(id, Lock::handle_timeout);
            }
            Due::WorkDone { id } => {
                // An error means that there is nothing left to release.
                self.drive_lock(id, |lock, now| lock.release(now).unwrap_or(()))
            }
        }
    }

    /// Updates a host's estimate of a node's clock, assuming that the node read its clock half-way
    /// through the round trip.
    fn observe_node_time(&mut self, worker: usize, command: CommandId, node_time: u64) {
        let half_way = self.schedule.now().midpoint(command.sent().as_nanos());
        let host_time = self.host_clock_us(worker, half_way);
        self.node_clocks[worker % HOSTS].observe(command.node(), host_time, node_time);
    }

    /// Runs a command unless its node hangs, and sends the reply and any notification.
    fn command_arrives(&mut self, id: AcquisitionId, command: &Command) {
        let node = command.id.node();
        if node.index() < self.options.hung {
            return;
        }

        let wall_ms = EPOCH_MS + self.schedule.now() / MILLISECOND;
        let acquisitions = &self.acquisitions;
        let mut notified = None;
        // Like the real script, the node replaces a timestamp that is far from its own time.
        let op = correct_proposal(wall_ms, command.op);
        // A node that reserves the key for a waiter calls the closure with that waiter's nonce.
        let reply = self.nodes[node.index()].apply(wall_ms, &op, &mut |nonce| {
            notified = acquisitions.iter().rposition(|acquisition| acquisition.nonce == *nonce);
            // Always report a delivery: all hosts are subscribed, and a host just drops
            // notifications for locks that are gone.
            Notified::Delivered
        });

        if let Some(waiter) = notified {
            self.send(Due::Notification { id: waiter, node });
        }

        // A rejection carries the node's time, which the host uses for later queue positions.
        let reports_time = matches!((op, reply), (Op::Acquire { .. }, Reply::Rejected { .. }));
        let node_time = if reports_time { Some(wall_ms) } else { None };
        self.send(Due::Reply { id, command_id: command.id, reply, node_time });
    }

    /// Calls `action` on a lock. Then sends its commands, sets its timer, and handles its event.
    fn drive_lock(&mut self, id: AcquisitionId, action: impl FnOnce(&mut Lock, Instant)) {
        let now = self.schedule.now();
        action(&mut self.acquisitions[id].lock, Instant::from_nanos(now));
        while let Some(command) = self.acquisitions[id].lock.poll_command() {
            self.commands += 1;
            self.send(Due::Command { id, command });
        }

        let Acquisition { lock, timer, .. } = &mut self.acquisitions[id];
        // Poll only once, because a lock stores at most one event.
        let event = lock.poll_event();
        // Add a timer only if it is earlier than the current one. Timers cannot be cancelled, so a
        // stale timer still fires, which a lock tolerates.
        if let Some(at) = lock.poll_timeout().map(Instant::as_nanos)
            && at < *timer
        {
            *timer = at;
            self.schedule.add(at, Due::Timer { id });
        }

        if let Some(event) = event {
            self.handle_event(id, &event);
        }
    }

    /// Lets a worker react to its lock: it works after a grant, and acquires again after a release.
    fn handle_event(&mut self, id: AcquisitionId, event: &Event) {
        let now = self.schedule.now();
        let worker = self.acquisitions[id].worker;

        match event {
            Event::Granted(_) => {
                let entry = &mut self.workers[worker];
                entry.longest_wait = entry.longest_wait.max(now - entry.waiting_since);
                self.schedule.add(now + self.options.hold, Due::WorkDone { id });
            }
            Event::Released(_) => {
                self.sections += 1;
                self.workers[worker].turns += 1;
                self.acquire(worker);
            }
            // Not expected, because workers wait for up to a minute.
            Event::Failed { .. } | Event::Lost { .. } => self.acquire(worker),
            Event::Retrying { .. } | Event::Extended(_) | Event::AtRisk { .. } => {}
        }
    }
}
