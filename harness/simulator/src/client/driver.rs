//! Makes the real Rust client, which is async, look like a state machine to the simulator.
//!
//! For each input, [`NativeClient`] sets the clocks of the simulated machine, and turns the input
//! into a call of the application or into bytes on a socket. Then it runs the client's tasks until
//! they all wait, and passes the commands that they have written to the simulator.
//!
//! Simulated time stands still meanwhile. Tokio *parks* its thread when all tasks are waiting, and
//! `IdleDetector` watches for that.

use std::fmt;
use std::future::poll_fn;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use redlatch::environment::Environment as _;
use redlatch::{Options, Redlatch};
use redlatch_core::{Config, Instant, Lease};
use tokio::runtime::Runtime;

use super::application::Application;
use super::machine::Machine;
use super::servers::Servers;
use super::variation::force_batch;
use super::{Bug, Command, variation};
use crate::clock::MICROSECOND;
use crate::system::{Client, Input, Outbox};

/// A process with a client and an application that uses it.
pub struct NativeClient {
    machine: Machine,
    /// The latest time that the simulator has passed in. It never decreases, so the client reads a
    /// monotonic clock.
    now: Instant,
    /// How far the wall clock is ahead of the monotonic clock, in microseconds.
    wall_ahead_us: u64,
    /// `None` only while `input` or `drop` has taken the process out, to use it on the machine.
    process: Option<Process>,
    servers: Servers,
    /// The application's lease after the latest input.
    lease: Option<Lease>,
    /// Whether the simulator's latest reply reached the client.
    got_reply: bool,
    options: Options,
}

impl NativeClient {
    pub(super) fn new(config: &Config, bug: Option<Bug>) -> Self {
        let machine = Machine::default();
        let process = machine.enter(|| Process::start(config, bug));

        Self {
            machine,
            now: Instant::ZERO,
            wall_ahead_us: 0,
            process: Some(process),
            servers: Servers::new(config.quorum().majority(), bug),
            lease: None,
            got_reply: false,
            options: options_of(config),
        }
    }

    /// Handles `input`, and all that follows from it at the same instant.
    fn step(&mut self, input: Input<Command>, process: &mut Process, out: &mut Outbox<Command>) {
        let since_origin = self.now.saturating_duration_since(Instant::ZERO);
        let wall = since_origin + Duration::from_micros(self.wall_ahead_us);
        self.machine.set_time(self.now, wall);
        self.servers.close_idle(self.now);

        self.deliver_input(input, process, out);
        self.run_until_idle(process, out);
        self.lease = process.application.lease(self.now);
    }

    /// Derives the wall clock from an `Input::Acquire`. The simulator does not pass the wall clock
    /// itself, but the proposed fence and the queue position are both wall-clock timestamps.
    fn adjust_wall_clock(&mut self, input: &Input<Command>) {
        let Input::Acquire { proposal, position, .. } = input else { return };
        let wall_us = match (proposal, position) {
            (Some(proposal), _) => proposal.fence().get(),
            (None, Some(position)) => position.as_millis() * 1_000,
            (None, None) => return,
        };
        self.wall_ahead_us = wall_us.saturating_sub(self.now.as_nanos() / MICROSECOND);
    }

    /// Returns `true` if the commands for `input` should be sent in a batch: one script call with
    /// several commands. The random nonce of the acquire decides.
    fn is_batched(&self, input: &Input<Command>) -> bool {
        match input {
            Input::Acquire { nonce, .. } => variation::batches_acquire(nonce),
            Input::Extend | Input::Release => {
                let latest = self.servers.tokens.latest();
                latest.is_some_and(|nonce| variation::batches_extend_and_release(&nonce))
            }
            Input::Reply { .. } | Input::Notification { .. } | Input::Timeout => false,
        }
    }

    /// Runs the process and forwards its commands. Repeats as long as a full socket may have
    /// blocked the client from sending more.
    fn run_until_idle(&mut self, process: &mut Process, out: &mut Outbox<Command>) {
        loop {
            process.run(self.now, &self.machine, &self.servers, out);
            let can_send_more = self.servers.receive(self.now, &self.machine, out);
            if !can_send_more {
                return;
            }
        }
    }

    /// Turns `input` into a call of the application, or into bytes on a connection.
    fn deliver_input(
        &mut self,
        input: Input<Command>,
        process: &mut Process,
        out: &mut Outbox<Command>,
    ) {
        if self.is_batched(&input) {
            let bystanders =
                variation::bystanders(&self.servers.tokens.latest().unwrap_or_default());
            let (runtime, wall) = (process.runtime.handle(), self.machine.wall());
            force_batch(&process.redlatch, runtime, bystanders, wall, &self.options);
        }

        match input {
            Input::Acquire { nonce, proposal, .. } => {
                // The client derives its own nonce from a random number. `Tokens::add` chooses that
                // number, so that the client's tokens can later be mapped back to the simulator's
                // `nonce`.
                let random = self.servers.tokens.add(nonce);
                self.machine.set_random(random);

                // The simulator proposes a fence only if it wants one.
                let options = match proposal {
                    Some(_) => self.options.clone(),
                    None => self.options.clone().without_fence(),
                };
                process.application.acquire(process.redlatch.clone(), options);
            }
            Input::Extend => process.application.extend(),
            Input::Release => {
                let nonce = self.servers.tokens.latest().unwrap_or_default();
                process.application.release(self.now, variation::release_style(&nonce), out);
            }
            Input::Reply { request, reply, .. } => {
                self.got_reply = self.servers.answer(&request, &reply);
            }
            Input::Notification { node, nonce } => self.servers.notify(node, &nonce),
            // Setting the machine's time has already woken the timers that are due.
            Input::Timeout => {}
        }
    }
}

/// Returns the client's options that correspond to `config`.
fn options_of(config: &Config) -> Options {
    let retry = config.retry();
    let (min_delay, max_delay) = retry.delays();
    let options = Options::new(config.ttl().as_duration())
        .drift(config.drift())
        .node_timeout(config.node_timeout())
        .min_validity(config.min_validity())
        .wait(retry.wait())
        .max_attempts(NonZeroU32::new(retry.max_attempts()).unwrap_or(NonZeroU32::MIN))
        .retry_delay(min_delay, max_delay);

    match config.renewal() {
        Some(renewal) => options.renew_up_to(renewal.max_hold()),
        None => options,
    }
}

impl Client for NativeClient {
    type Request = Command;

    fn input(&mut self, now: Instant, input: Input<Command>, out: &mut Outbox<Command>) {
        self.now = self.now.max(now);
        self.adjust_wall_clock(&input);

        // Inside `enter`, the client uses the machine's clocks and sockets. Take the process out
        // and clone the machine's handle first, because the closure borrows all of `self`.
        let Some(mut process) = self.process.take() else { return };
        let machine = self.machine.clone();
        machine.enter(|| self.step(input, &mut process, out));
        self.process = Some(process);
    }

    fn wake_at(&self) -> Option<Instant> {
        self.machine.next_timer()
    }

    fn lease(&self) -> Option<Lease> {
        self.lease
    }

    fn is_idle(&self) -> bool {
        self.process.as_ref().is_none_or(|process| process.application.is_idle())
    }

    fn got_reply(&self) -> bool {
        self.got_reply
    }

    fn is_quiet(&self) -> bool {
        let Some(process) = &self.process else { return true };
        process.application.is_idle() && process.redlatch.is_idle()
    }
}

impl Drop for NativeClient {
    fn drop(&mut self) {
        // Drop the process inside `enter`, because a dropped guard releases its lock, and that must
        // use the simulated sockets. No server reads those sockets any more, as after a crash.
        self.machine.enter(|| drop(self.process.take()));
    }
}

impl fmt::Debug for NativeClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NativeClient").field("lease", &self.lease).finish_non_exhaustive()
    }
}

/// The process of a simulated client: a tokio runtime, the real client, and an application.
///
/// A crash destroys all of this. The order of the fields matters: `runtime` must be dropped after
/// `application` and `redlatch`, which have tasks on it.
struct Process {
    application: Application,
    redlatch: Redlatch,
    runtime: Runtime,
    idle_detector: Arc<IdleDetector>,
}

impl Process {
    fn start(config: &Config, bug: Option<Bug>) -> Self {
        let idle_detector = Arc::new(IdleDetector::default());
        let park_hook = idle_detector.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .on_thread_park(move || park_hook.on_park())
            .build()
            .expect("a runtime without a driver needs nothing of the system");

        let mut builder = Redlatch::builder();
        for node in 0..config.quorum().nodes().len() {
            builder = builder.node(format!("redis://n{node}"));
        }
        let redlatch = builder
            // Disable the comparison of node lists, which simulated nodes do not store.
            .accept_other_nodes()
            .runtime(runtime.handle().clone())
            .build()
            .expect("the settings are valid");

        Self {
            application: Application::new(bug, config.validity()),
            redlatch,
            runtime,
            idle_detector,
        }
    }

    /// Runs all tasks until each waits for something.
    fn run(
        &mut self,
        now: Instant,
        machine: &Machine,
        servers: &Servers,
        out: &mut Outbox<Command>,
    ) {
        let Self { application, runtime, idle_detector, .. } = self;
        // The client's tasks run while this future is pending. When all tasks are waiting, the
        // runtime parks, and `idle_detector` wakes this future.
        runtime.block_on(poll_fn(|cx| {
            let mut has_finished_call = false;
            while application.poll(cx, now, machine, servers, out) {
                has_finished_call = true;
            }

            // Keep running if a call has just finished: it may have given the client's tasks new
            // work.
            let was_idle = idle_detector.take_has_parked();
            if was_idle && !has_finished_call {
                return Poll::Ready(());
            }

            idle_detector.wake_on_park(cx.waker());
            Poll::Pending
        }));
    }
}

/// Detects when a runtime becomes idle.
#[derive(Default)]
struct IdleDetector {
    has_parked: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl IdleDetector {
    /// Returns whether the runtime has parked since the last call.
    fn take_has_parked(&self) -> bool {
        self.has_parked.swap(false, Ordering::Relaxed)
    }

    fn wake_on_park(&self, waker: &Waker) {
        *self.waker.lock().unwrap_or_else(PoisonError::into_inner) = Some(waker.clone());
    }

    /// Wakes `Process::run` when the runtime is about to park, so that the thread never sleeps.
    fn on_park(&self) {
        self.has_parked.store(true, Ordering::Relaxed);
        let waker = self.waker.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
