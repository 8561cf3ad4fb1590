//! The state of an in-memory node, and how commands change it.
//!
//! `redlatch_node::Node` models the keys and the lock commands. `Machine` adds what a real server
//! has around them: a wall clock, a disk, subscriptions and faults. The server thread, which runs
//! commands, shares the machine with the test's handle, which injects faults.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use redlatch_node::internal::Command;
use redlatch_node::{Notified, Notify, Value, WallMillis};
use redlatch_simulator::internal::Clock;
use tokio::sync::mpsc;

use crate::plan::Keep;

pub(super) const NANOS_PER_MILLI: u64 = 1_000_000;
const NANOS_PER_MICRO: u64 = 1_000;
const MICROS_PER_SECOND: u64 = 1_000_000;

/// How many leading hex digits of a nonce identify the client. These digits are also part of the
/// name of the client's notification channel.
const CHANNEL_DIGITS: usize = 16;
/// The length of a nonce in hex.
const NONCE_DIGITS: usize = 32;

/// How a node handles commands.
///
/// ```text
///            runs them     replies
/// Serving    yes           yes
/// Hung       on resume     on resume
/// Deaf       never         never
/// Mute       yes           never
/// Down       no connection
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// The node runs commands and replies.
    Serving,
    /// The node does nothing, like a stopped process. Commands wait, and run on
    /// [`Node::resume`](super::Node::resume), however late.
    Hung,
    /// The node drops commands, as if the network lost every request.
    Deaf,
    /// The node runs commands but does not reply, as if the network lost every reply. Only
    /// `SUBSCRIBE` is still confirmed.
    Mute,
    /// There is no process. Connections are refused.
    Down,
}

/// Runs one command on a node. The default is [`redlatch_node::Node::run`].
pub type Behaviour = fn(&mut redlatch_node::Node, WallMillis, &Command<'_>, Notify<'_>) -> Value;

/// A weak sender for the bytes that go to one client. It cannot be upgraded once the client has
/// disconnected.
pub(super) type Outbox = mpsc::WeakUnboundedSender<Vec<u8>>;

/// State that the node's thread and the test's handle share.
pub(super) struct Shared {
    pub(super) machine: Mutex<Machine>,
    /// Wakes the connections of a hung node when it resumes.
    pub(super) resumed: tokio::sync::Notify,
}

/// The data of a node and its clock.
pub(super) struct Machine {
    pub(super) data: redlatch_node::Node,
    behaviour: Behaviour,
    pub(super) state: State,
    /// How long each command waits before it runs.
    pub(super) delay: Duration,
    /// How many commands the node has run.
    pub(super) commands: u64,
    started: Instant,
    /// The true Unix time at `started`, in nanoseconds.
    pub(super) start_unix_nanos: u64,
    /// The node's clock, as a function of the time since `started`.
    pub(super) clock: Clock,
    /// The simulated disk: a copy of `data` that is updated once a second, as by Redis's
    /// `appendfsync everysec`.
    disk: redlatch_node::Node,
    /// When `disk` was last updated, in whole seconds since `started`.
    last_sync_second: u64,
    subscriptions: Vec<Subscription>,
}

/// A connection that has sent `SUBSCRIBE`.
struct Subscription {
    channel: Vec<u8>,
    outbox: Outbox,
}

/// The result of passing a command to a node.
pub(super) enum Execution {
    /// The node is done with the command. There is no reply if the node is deaf or mute.
    Finished { reply: Option<Vec<u8>> },
    /// The node is hung or down. The caller must try again when it resumes.
    Blocked,
}

/// A node at one instant.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot<'a> {
    /// The node's data. If the node is down, this is the data that it last had.
    pub data: &'a redlatch_node::Node,
    /// The time on the node's wall clock, in milliseconds since the Unix epoch.
    pub now: WallMillis,
    /// Whether the node is serving, or which fault it has.
    pub state: State,
}

impl Machine {
    pub(super) fn new(behaviour: Behaviour) -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let start_unix_nanos = nanos(since_epoch);
        let data = redlatch_node::Node::new(random_run_id());
        let drift_ppm = 0;

        Self {
            disk: data.clone(),
            data,
            behaviour,
            state: State::Serving,
            delay: Duration::ZERO,
            commands: 0,
            started: Instant::now(),
            start_unix_nanos,
            clock: Clock::new(start_unix_nanos, drift_ppm),
            last_sync_second: 0,
            subscriptions: Vec::new(),
        }
    }

    /// Returns the true time since `started`, in nanoseconds.
    pub(super) fn elapsed_nanos(&self) -> u64 {
        nanos(self.started.elapsed())
    }

    /// Reads the node's wall clock, which a fault may have made wrong.
    pub(super) fn now(&self) -> WallMillis {
        self.clock.read(self.elapsed_nanos()) / NANOS_PER_MILLI
    }

    pub(super) fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { data: &self.data, now: self.now(), state: self.state }
    }

    /// Copies `data` to `disk` if a new second has begun. Must be called before each change.
    ///
    /// This has the same effect as a timer that syncs every second. Just before the first change in
    /// a given second, `data` still holds what the timer would have saved at the start of that
    /// second.
    pub(super) fn sync_disk(&mut self) {
        let second = self.started.elapsed().as_secs();
        if second != self.last_sync_second {
            self.last_sync_second = second;
            self.disk = self.data.clone();
        }
    }

    /// Simulates a restart, with a new `run_id` and the data that `keep` selects.
    pub(super) fn restart(&mut self, keep: Keep) {
        self.sync_disk();
        match keep {
            Keep::All => {}
            Keep::Synced => self.data = self.disk.clone(),
            Keep::Nothing => self.data.flush(),
        }

        self.data.restart_at(self.now(), random_run_id(), Duration::ZERO);
        self.subscriptions.clear();
        self.state = State::Serving;
    }

    /// Runs a command. Returns the reply, or `None` if a mute node withholds it.
    fn run(&mut self, args: &[&[u8]], outbox: &Outbox) -> Option<Vec<u8>> {
        self.sync_disk();
        self.commands += 1;

        // Even a mute node confirms a subscription.
        if let [command, channel] = args
            && command.eq_ignore_ascii_case(b"SUBSCRIBE")
        {
            self.subscriptions
                .push(Subscription { channel: channel.to_vec(), outbox: outbox.clone() });
            let channel_count = Value::Int(1);
            return Some(Value::encode_push("subscribe", channel, &channel_count));
        }

        let reply = self.handle_doctor_command(args).unwrap_or_else(|| self.run_on_data(args));
        if self.state == State::Mute { None } else { Some(reply.encode()) }
    }

    /// Runs a command on the model of the keys, which may notify a waiting client.
    fn run_on_data(&mut self, args: &[&[u8]]) -> Value {
        let now = self.now();
        let is_mute = self.state == State::Mute;
        let subscriptions = &mut self.subscriptions;
        let notify: Notify<'_> = &mut |nonce| notify_waiter(subscriptions, nonce, is_mute);

        match Command::parse(args) {
            Ok(command) => (self.behaviour)(&mut self.data, now, &command, notify),
            Err(text) => Value::Error(text.to_owned()),
        }
    }

    /// Handles the commands that only `redlatch doctor` sends. Returns `None` for any other
    /// command.
    fn handle_doctor_command(&self, args: &[&[u8]]) -> Option<Value> {
        match args {
            [command] if command.eq_ignore_ascii_case(b"TIME") => {
                let micros = self.clock.read(self.elapsed_nanos()) / NANOS_PER_MICRO;
                let parts = [micros / MICROS_PER_SECOND, micros % MICROS_PER_SECOND];
                Some(Value::Array(parts.map(|part| Value::Bytes(part.to_string().into())).into()))
            }
            _ => None,
        }
    }
}

impl Shared {
    pub(super) fn machine(&self) -> MutexGuard<'_, Machine> {
        // Ignore poisoning: no panic can leave the state half-changed.
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long each command waits before it runs.
    pub(super) fn delay(&self) -> Duration {
        self.machine().delay
    }

    /// Runs a command, unless the node's fault drops or blocks it.
    pub(super) fn execute(&self, args: &[&[u8]], outbox: &Outbox) -> Execution {
        let mut machine = self.machine();
        match machine.state {
            State::Serving | State::Mute => {
                Execution::Finished { reply: machine.run(args, outbox) }
            }
            State::Deaf => Execution::Finished { reply: None },
            State::Hung | State::Down => Execution::Blocked,
        }
    }
}

/// Notifies a waiter, which is a client in the queue for a lock, that it should try again.
///
/// A mute node sends nothing, but still reports a delivery, as if the network lost the message.
fn notify_waiter(
    subscriptions: &mut Vec<Subscription>,
    nonce: &[u8; 16],
    is_mute: bool,
) -> Notified {
    // Convert the nonce to hex by way of a token, whose hex form begins with the nonce.
    // `reservation` only builds that token; it does not reserve anything.
    let hex = redlatch_node::internal::reservation(nonce).to_hex();
    let channel = [b"redlatch:notify:", &hex[..CHANNEL_DIGITS]].concat();
    let payload = Value::Bytes(hex[..NONCE_DIGITS].to_vec());
    let message = Value::encode_push("message", &channel, &payload);

    // Forget the clients that have disconnected.
    subscriptions.retain(|subscription| subscription.outbox.upgrade().is_some());

    let mut notified = Notified::NoListener;
    for subscription in subscriptions.iter().filter(|candidate| candidate.channel == channel) {
        notified = Notified::Delivered;
        if !is_mute && let Some(outbox) = subscription.outbox.upgrade() {
            // Ignore a send error: the client may have just disconnected.
            drop(outbox.send(message.clone()));
        }
    }
    notified
}

/// Generates the id of a new server process. As with Redis, a changed id reveals a restart.
fn random_run_id() -> u64 {
    fastrand::u64(1..)
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
