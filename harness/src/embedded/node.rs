//! One node and its faults.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use redlatch_core::Token;
use redlatch_node::{Command, Notified, Notify, Value, WallMillis};

use super::server::{Outbox, Server};
use crate::plan::Keep;
use crate::port::Port;
use crate::sim::clock::Clock;

/// A node's way of treating commands.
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
    /// It runs them and replies.
    Serving,
    /// It does nothing, like a stopped process. Commands wait, and run on [`Node::resume`], however
    /// late.
    Hung,
    /// It drops them, as if the network lost every request.
    Deaf,
    /// It runs them and does not reply, as if the network lost every reply.
    Mute,
    /// There is no process. Connections are refused.
    Down,
}

/// Runs one command on a node. The normal one is [`redlatch_node::Node::run`].
pub type Behaviour = fn(&mut redlatch_node::Node, WallMillis, &Command<'_>, Notify<'_>) -> Value;

/// One embedded node.
///
/// All calls take `&self`, take effect before they return, and block for less than a millisecond on
/// an idle machine.
pub struct Node {
    port: Port,
    shared: Arc<Shared>,
    /// `None` while the node is down.
    server: Mutex<Option<Server>>,
}

/// State that the node's thread and its owner share.
pub(super) struct Shared {
    world: Mutex<World>,
    /// Wakes the connections of a node that hung.
    pub(super) resumed: tokio::sync::Notify,
}

/// The data of a node and its clock.
pub(super) struct World {
    data: redlatch_node::Node,
    behaviour: Behaviour,
    state: State,
    delay: Duration,
    /// How many commands it has run.
    commands: u64,
    started: Instant,
    /// This machine's wall clock at `started`, in nanoseconds.
    origin: u64,
    /// The node's clock, as a function of the time since `started`.
    clock: Clock,
    /// The data on disk, written at the end of each second, and the second in which `data` is.
    synced: redlatch_node::Node,
    second: u64,
    /// Channels and the connections that are subscribed to them.
    subscriptions: Vec<(Vec<u8>, Outbox)>,
}

/// A node at one instant.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot<'a> {
    /// The node's data. If the node is down, this is the data that it last had.
    pub data: &'a redlatch_node::Node,
    /// The time on its wall clock.
    pub now: WallMillis,
    /// Its way of treating commands.
    pub state: State,
}

impl World {
    fn new(behaviour: Behaviour) -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let origin = nanos(since_epoch);
        let data = redlatch_node::Node::new(run_id());
        Self {
            synced: data.clone(),
            data,
            behaviour,
            state: State::Serving,
            delay: Duration::ZERO,
            commands: 0,
            started: Instant::now(),
            origin,
            clock: Clock::new(origin, 0),
            second: 0,
            subscriptions: Vec::new(),
        }
    }

    fn elapsed(&self) -> u64 {
        nanos(self.started.elapsed())
    }

    fn now(&self) -> WallMillis {
        self.clock.read(self.elapsed()) / 1_000_000
    }

    pub(super) fn glimpse(&self) -> Snapshot<'_> {
        Snapshot { data: &self.data, now: self.now(), state: self.state }
    }

    /// Writes to disk what the node had at the end of the last second. Comes before each change.
    fn sync(&mut self) {
        let second = self.started.elapsed().as_secs();
        if second != self.second {
            self.second = second;
            self.synced = self.data.clone();
        }
    }

    /// Runs a command. Returns the reply, if the client is to get one.
    fn run(&mut self, args: &[&[u8]], outbox: &Outbox) -> Option<Vec<u8>> {
        self.sync();
        self.commands += 1;
        if let [command, channel] = args
            && command.eq_ignore_ascii_case(b"SUBSCRIBE")
        {
            self.subscriptions.push((channel.to_vec(), outbox.clone()));
            return Some(Value::encode_push("subscribe", channel, &Value::Int(1)));
        }
        let report = self.report(args);
        let now = self.now();
        let is_mute = self.state == State::Mute;
        let subscriptions = &mut self.subscriptions;
        let notify: Notify<'_> = &mut |nonce| {
            let hex = redlatch_node::reservation(nonce).to_hex();
            let channel = [b"redlatch:notify:", &hex[..16]].concat();
            let message =
                Value::encode_push("message", &channel, &Value::Bytes(hex[..32].to_vec()));
            subscriptions.retain(|(_, outbox)| outbox.upgrade().is_some());
            let mut notified = Notified::NoListener;
            for (_, outbox) in subscriptions.iter().filter(|(of, _)| *of == channel) {
                notified = Notified::Delivered;
                if let Some(outbox) = outbox.upgrade().filter(|_| !is_mute) {
                    // The client may have just gone.
                    drop(outbox.send(message.clone()));
                }
            }
            notified
        };
        let reply = match (report, Command::parse(args)) {
            (Some(report), _) => report,
            (None, Ok(command)) => (self.behaviour)(&mut self.data, now, &command, notify),
            (None, Err(text)) => Value::Error(text.to_owned()),
        };
        (!is_mute).then(|| reply.encode())
    }

    /// Answers the commands that only `redlatch doctor` sends.
    fn report(&self, args: &[&[u8]]) -> Option<Value> {
        match args {
            [command] if command.eq_ignore_ascii_case(b"TIME") => {
                let micros = self.clock.read(self.elapsed()) / 1_000;
                let parts = [micros / 1_000_000, micros % 1_000_000];
                Some(Value::Array(parts.map(|part| Value::Bytes(part.to_string().into())).into()))
            }
            [command, section]
                if command.eq_ignore_ascii_case(b"INFO") && *section == b"persistence" =>
            {
                Some(Value::Bytes(b"aof_enabled:0\r\n".to_vec()))
            }
            _ => None,
        }
    }
}

impl Shared {
    fn world(&self) -> MutexGuard<'_, World> {
        // No panic can leave it half-changed.
        self.world.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long each command waits before it runs.
    pub(super) fn delay(&self) -> Duration {
        self.world().delay
    }

    /// Runs a command and returns the reply, if there is one; `Err` if the node hangs and the
    /// command has to wait.
    pub(super) fn execute(
        &self,
        args: &[&[u8]],
        outbox: &Outbox,
    ) -> Result<Option<Vec<u8>>, Hangs> {
        let mut world = self.world();
        match world.state {
            State::Serving | State::Mute => Ok(world.run(args, outbox)),
            State::Deaf => Ok(None),
            State::Hung | State::Down => Err(Hangs),
        }
    }
}

/// The node runs no commands now.
pub(super) struct Hangs;

impl Node {
    pub(super) fn start(port: u16, behaviour: Behaviour) -> io::Result<Self> {
        let port = Port::take(port)?;
        let world = Mutex::new(World::new(behaviour));
        let shared = Arc::new(Shared { world, resumed: tokio::sync::Notify::new() });
        let server = Mutex::new(Some(Server::start(port.addr(), shared.clone())?));
        Ok(Self { port, shared, server })
    }

    /// The `redis://` URL for Redlatch's clients.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}", self.address())
    }

    /// The TCP address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Returns the node's way of treating commands.
    #[must_use]
    pub fn state(&self) -> State {
        self.world().state
    }

    /// Stops the node as SIGSTOP does: see [`State::Hung`]. Does nothing if it is down.
    pub fn hang(&self) {
        self.change(State::Hung);
    }

    /// Loses every request: see [`State::Deaf`]. Does nothing if the node is down.
    pub fn deafen(&self) {
        self.change(State::Deaf);
    }

    /// Loses every reply: see [`State::Mute`]. Does nothing if the node is down.
    pub fn mute(&self) {
        self.change(State::Mute);
    }

    /// Ends [`hang`](Self::hang), [`deafen`](Self::deafen) and [`mute`](Self::mute). Does nothing
    /// if the node is down.
    pub fn resume(&self) {
        self.change(State::Serving);
    }

    fn change(&self, state: State) {
        let mut world = self.world();
        if world.state != State::Down {
            world.state = state;
            self.shared.resumed.notify_waiters();
        }
    }

    /// Kills the node: every connection breaks, and new ones are refused.
    pub fn kill(&self) {
        self.world().state = State::Down;
        *self.server() = None;
    }

    /// Starts the node again, on the same port, with another `run_id` and with the data that it
    /// kept. Kills it first if it runs.
    ///
    /// # Errors
    /// If the port was taken, which can happen on other systems than Linux.
    pub fn restart(&self, keep: Keep) -> io::Result<()> {
        self.kill();
        let mut server = self.server();
        {
            let mut world = self.world();
            world.sync();
            match keep {
                Keep::All => {}
                Keep::Synced => world.data = world.synced.clone(),
                Keep::Nothing => world.data.flush(),
            }
            world.data.restart(run_id());
            world.subscriptions.clear();
            world.state = State::Serving;
        }
        *server = Some(Server::start(self.address(), self.shared.clone())?);
        Ok(())
    }

    /// Makes the node's wall clock run `rate_ppm` parts per million faster than true time from now
    /// on.
    pub fn drift(&self, rate_ppm: i32) {
        let mut world = self.world();
        let elapsed = world.elapsed();
        world.clock.set_rate(elapsed, rate_ppm.into());
    }

    /// Steps the node's wall clock by `millis`, forward or back.
    pub fn jump(&self, millis: i64) {
        let mut world = self.world();
        let elapsed = world.elapsed();
        world.clock.jump(elapsed, millis.saturating_mul(1_000_000));
    }

    /// How far the node's wall clock is ahead, in milliseconds.
    #[must_use]
    pub fn clock_offset_ms(&self) -> i64 {
        let world = self.world();
        let elapsed = world.elapsed();
        let (shown, right) = (world.clock.read(elapsed), world.origin + elapsed);
        (i128::from(shown) - i128::from(right)).clamp(i64::MIN.into(), i64::MAX.into()) as i64
            / 1_000_000
    }

    /// Delays every command by this much before it runs.
    pub fn slow(&self, delay: Duration) {
        self.world().delay = delay;
    }

    /// Deletes all data, as `FLUSHALL` does.
    pub fn flush(&self) {
        let mut world = self.world();
        world.sync();
        world.data.flush();
    }

    /// Deletes the lock key of a resource, as a server that is short of memory does. Returns
    /// whether it was there.
    pub fn evict(&self, resource: impl AsRef<[u8]>) -> bool {
        let mut world = self.world();
        world.sync();
        let was_there = world.data.key(world.now(), resource.as_ref()).is_some();
        world.data.set_key(resource.as_ref(), None);
        was_there
    }

    /// The token in the lock key of a resource. A node that is down has what it had.
    #[must_use]
    pub fn owner(&self, resource: impl AsRef<[u8]>) -> Option<Token> {
        let world = self.world();
        world.data.key(world.now(), resource.as_ref()).map(|key| key.token)
    }

    /// How many commands the node has run.
    #[must_use]
    pub fn commands(&self) -> u64 {
        self.world().commands
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.shared.world()
    }

    fn server(&self) -> MutexGuard<'_, Option<Server>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("url", &self.url())
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}

/// The id of a new process.
fn run_id() -> u64 {
    fastrand::u64(1..)
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
