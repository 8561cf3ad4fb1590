//! The client for Rust in the simulator.
//!
//! [`Native`] is the crate `redlatch` as a [`System`]: its engine, tasks, sockets and parsers run
//! unchanged, on a simulated machine. So plans, faults, invariants, shrinking and timelines are
//! those of the simulator.
//!
//! ```
//! use redlatch_simulator::client::Native;
//! use redlatch_simulator::plan::{Plan, Profile};
//! use redlatch_simulator::sim::check;
//!
//! let plan = Plan::draw(7, Profile::Synchronous);
//! let outcome = check(&plan, &Native::default())?;
//! println!("{} locks granted", outcome.grants);
//! # Ok::<(), redlatch_simulator::sim::Failure>(())
//! ```

mod application;
mod connection;
mod encoding;
mod machine;
mod process;
mod tokens;
mod variation;

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use redlatch::Options;
use redlatch::environment::Environment as _;
use redlatch_core::{Config, Instant, Lease, Op, Reply, Standing, Token};
use redlatch_node::{Cell, Notify, Readers, WallMillis, correct_proposal};

use self::application::release_bystanders;
use self::connection::Connections;
use self::machine::Machine;
use self::process::Process;
use crate::clock::MICROSECOND;
use crate::history::Asked;
use crate::plan::Plan;
use crate::system::{Client, Environment, Input, Node, Outbox, Request, System, asked, is_poll};

/// A planted bug in the Rust client, which the harness must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A lock is not released if its caller drops the future that would return it.
    ForgottenRelease,
    /// A renewed lease counts from when the nodes answered, not from when they were asked.
    LateRenewal,
    /// A command gets the answer to the one before it.
    SwappedAnswers,
}

impl Bug {
    /// Every bug.
    #[cfg_attr(not(all_promised), doc(hidden))]
    pub const ALL: [Self; 3] = [Self::ForgottenRelease, Self::LateRenewal, Self::SwappedAnswers];
}

/// The client for Rust, and the model of its nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Native {
    /// The planted bug, if any.
    pub bug: Option<Bug>,
}

impl System for Native {
    type Request = Command;
    type Client = NativeClient;
    type Node = NativeNode;

    fn client(&self, config: &Config) -> NativeClient {
        NativeClient::new(config, self.bug)
    }

    fn node(&self) -> NativeNode {
        NativeNode::default()
    }

    fn environment(&self) -> Environment {
        Environment { has_connections: true, ..Environment::CORRECT }
    }

    /// The client always waits in the queues of the nodes. Only `Duplicate` faults repeat commands,
    /// as a proxy could.
    fn adapt<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        let mut plan = plan.clone();
        plan.shape.queues = true;
        plan.shape.network.duplicate_permille = 0;
        Cow::Owned(plan)
    }
}

/// A Redis command of the client, as it travels to a simulated node and back with the reply.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(all_promised), doc(hidden))]
pub struct Command {
    connection: u32,
    /// The command's sequence number on its connection.
    number: u32,
    kind: Kind,
    /// The node's wall clock when it ran this lock command; `None` until then.
    time: Option<WallMillis>,
    /// Whether the node replaced the client's timestamp with its own time.
    is_corrected: bool,
    /// The client's standing in the node's queue; `None` unless the client polls.
    standing: Option<Standing>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// A script that acts on the lock.
    Lock(Op),
    /// A command that changes no lock, such as a login or a subscription. The token only identifies
    /// the client's latest acquire.
    Connect(Token),
}

impl Request for Command {
    fn asked(&self) -> Asked {
        match self.kind {
            Kind::Lock(op) => asked(&op),
            Kind::Connect(_) => Asked::Connect,
        }
    }

    fn token(&self) -> Token {
        match self.kind {
            Kind::Lock(op) => op.token(),
            Kind::Connect(token) => token,
        }
    }

    fn connection(&self) -> u32 {
        self.connection
    }

    fn with_correct_proposal(self, now: WallMillis) -> Self {
        match self.kind {
            Kind::Lock(op) => {
                let corrected = correct_proposal(now, op);
                let is_corrected = corrected != op;
                Self { kind: Kind::Lock(corrected), time: Some(now), is_corrected, ..self }
            }
            Kind::Connect(_) => self,
        }
    }

    fn is_poll(&self) -> bool {
        matches!(&self.kind, Kind::Lock(op) if is_poll(op))
    }
}

/// One node's data for one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[cfg_attr(not(all_promised), doc(hidden))]
pub struct NativeNode(Cell);

impl Node for NativeNode {
    type Request = Command;

    fn apply(&mut self, now: WallMillis, request: &Command, notify: Notify<'_>) -> Reply {
        match request.kind {
            Kind::Lock(op) => self.0.apply(now, &op, notify),
            Kind::Connect(_) => Reply::Accepted { fence: None },
        }
    }

    fn add_hints(&self, now: WallMillis, request: &mut Command) {
        if let Kind::Lock(op) = &request.kind {
            request.standing = Readers::<0>::default().standing(&self.0, now, op);
        }
    }

    fn expire_fence(&mut self, now: WallMillis) {
        Node::expire_fence(&mut self.0, now);
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.0.owner(now)
    }

    fn fence(&self) -> u64 {
        self.0.fence
    }

    fn has_waiters(&self) -> bool {
        Node::has_waiters(&self.0)
    }

    fn drop_key(&mut self) {
        self.0.drop_key();
    }

    fn drop_all(&mut self) {
        self.0.drop_all();
    }
}

/// A process with a client and an application that uses it.
#[cfg_attr(not(all_promised), doc(hidden))]
pub struct NativeClient {
    machine: Machine,
    /// The latest time that its clock has shown. The client reads a clock that never goes back.
    now: Instant,
    /// How far the wall clock is ahead of the monotonic clock, in microseconds.
    wall_ahead_us: u64,
    /// `None` when the process has ended.
    process: Option<Process>,
    connections: Connections,
    lease: Option<Lease>,
    options: Options,
}

impl NativeClient {
    fn new(config: &Config, bug: Option<Bug>) -> Self {
        let machine = Machine::default();
        let process = machine.enter(|| Process::start(config, bug));

        Self {
            machine,
            now: Instant::ZERO,
            wall_ahead_us: 0,
            process: Some(process),
            connections: Connections::new(config.quorum().majority(), bug),
            lease: None,
            options: options_of(config),
        }
    }

    /// Sets the wall clock from an acquire. The simulator does not pass that clock itself, but the
    /// proposed fence and the queue position are both timestamps of it.
    fn adjust_wall_clock(&mut self, input: &Input<Command>) {
        let Input::Acquire { proposal, position, .. } = input else { return };
        let wall_us = match (proposal, position) {
            (Some(proposal), _) => proposal.fence().get(),
            (None, Some(position)) => position.as_millis() * 1_000,
            (None, None) => return,
        };
        self.wall_ahead_us = wall_us.saturating_sub(self.now.as_nanos() / MICROSECOND);
    }

    /// Whether the commands for `input` should be sent in a batch with other commands.
    fn is_batched(&self, input: &Input<Command>) -> bool {
        match input {
            Input::Acquire { nonce, .. } => variation::batches_acquire(nonce),
            Input::Extend | Input::Release => {
                let latest = self.connections.tokens.latest();
                latest.is_some_and(|nonce| variation::batches_extend_and_release(&nonce))
            }
            Input::Reply { .. } | Input::Notification { .. } | Input::Timeout => false,
        }
    }

    /// Runs the process and forwards its commands, until no full socket holds it up.
    fn run_until_idle(&mut self, now: Instant, process: &mut Process, out: &mut Outbox<Command>) {
        loop {
            process.run(now, &self.machine, &self.connections, out);
            let can_send_more = self.connections.receive(now, &self.machine, out);
            if !can_send_more {
                return;
            }
        }
    }

    /// Turns `input` into a call of the application, or into bytes on a connection.
    fn deliver_input(
        &mut self,
        now: Instant,
        input: Input<Command>,
        process: &mut Process,
        out: &mut Outbox<Command>,
    ) {
        if self.is_batched(&input) {
            release_bystanders(&process.redlatch, self.machine.wall(), &self.options);
        }

        match input {
            Input::Acquire { nonce, proposal, .. } => {
                let random = self.connections.tokens.add(nonce);
                self.machine.set_random(random);

                let options = match proposal {
                    Some(_) => self.options.clone(),
                    None => self.options.clone().without_fence(),
                };
                process.application.acquire(process.redlatch.clone(), options);
            }
            Input::Extend => process.application.extend(),
            Input::Release => {
                let nonce = self.connections.tokens.latest().unwrap_or_default();
                process.application.release(now, variation::release_style(&nonce), out);
            }
            Input::Reply { request, reply, .. } => self.connections.answer(&request, &reply),
            Input::Notification { node, nonce } => self.connections.notify(node, &nonce),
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
        let now = self.now;
        self.adjust_wall_clock(&input);

        let Some(mut process) = self.process.take() else { return };
        let machine = self.machine.clone();
        machine.enter(|| {
            let since_origin = now.saturating_duration_since(Instant::ZERO);
            machine.set_time(now, since_origin + Duration::from_micros(self.wall_ahead_us));
            self.connections.close_idle(now);

            self.deliver_input(now, input, &mut process, out);
            self.run_until_idle(now, &mut process, out);
            self.lease = process.application.lease(now);
        });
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
        self.connections.got_answer
    }

    fn is_quiet(&self) -> bool {
        let Some(process) = &self.process else { return true };
        process.application.is_idle() && process.redlatch.is_idle()
    }
}

impl Drop for NativeClient {
    fn drop(&mut self) {
        // Anything that the client still sends is discarded.
        self.machine.enter(|| drop(self.process.take()));
    }
}

impl fmt::Debug for NativeClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NativeClient").field("lease", &self.lease).finish_non_exhaustive()
    }
}

/// The client with a planted bug in its batches. Adding it to the public enum [`Bug`] would be a
/// breaking change.
#[cfg(test)]
pub(crate) struct ShiftedBatches;

#[cfg(test)]
impl System for ShiftedBatches {
    type Request = Command;
    type Client = NativeClient;
    type Node = NativeNode;

    fn client(&self, config: &Config) -> NativeClient {
        let mut client = Native::default().client(config);
        client.connections.shifts_batches = true;
        client
    }

    fn node(&self) -> NativeNode {
        NativeNode::default()
    }

    fn environment(&self) -> Environment {
        Native::default().environment()
    }

    fn adapt<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        Native::default().adapt(plan)
    }
}
