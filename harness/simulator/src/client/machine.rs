//! Simulated machines for clients.
//!
//! A client on a simulated [`Machine`] is the normal client, with its real engine, tasks, sockets
//! and parsers. Only the operating system's services are simulated: clocks, timers, random numbers,
//! and connections.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redlatch::environment::{self, Environment, Sleep, Stream};
use redlatch_core::{Event, Instant};

/// A client that reads the clock this many times at one instant is considered to be in a busy loop.
const MAX_READS: u32 = 100_000;

/// The simulated machine of a client.
#[derive(Clone, Default)]
pub(super) struct Machine {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    now: Instant,
    /// How often clients have read the clock since it was last set.
    reads: u32,
    wall: Duration,
    random: u64,
    timers: BTreeMap<TimerId, Waker>,
    last_timer_serial: u64,
    /// New connections that the servers have not accepted yet.
    opened: Vec<ServerEnd>,
    /// Events of the client's locks that the application has not consumed yet.
    events: Vec<Event>,
}

/// Identifies a timer, and sorts timers in the order in which they fire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TimerId {
    deadline: Instant,
    serial: u64,
}

impl Machine {
    /// Calls `f`. Until it returns, clients on this thread run on this machine.
    pub(super) fn enter<T>(&self, f: impl FnOnce() -> T) -> T {
        environment::enter(Arc::new(self.clone()), f)
    }

    /// Sets the clock that measures validity, and the wall clock. Fires the timers that are due.
    pub(super) fn set_time(&self, now: Instant, wall: Duration) {
        let mut state = lock(&self.state);
        state.now = now;
        state.reads = 0;
        state.wall = wall;

        // Split at the largest serial, so that timers whose deadline is exactly `now` count as due.
        let later = state.timers.split_off(&TimerId { deadline: now, serial: u64::MAX });
        let due = std::mem::replace(&mut state.timers, later);
        drop(state);
        due.into_values().for_each(Waker::wake);
    }

    /// Returns the deadline of the next timer.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        lock(&self.state).timers.keys().next().map(|id| id.deadline)
    }

    /// Sets the value that the random number generator returns.
    pub(super) fn set_random(&self, random: u64) {
        lock(&self.state).random = random;
    }

    /// Returns the connections that clients have opened since the last call.
    pub(super) fn take_opened(&self) -> Vec<ServerEnd> {
        std::mem::take(&mut lock(&self.state).opened)
    }

    /// Returns the events that the locks' state machines have emitted since the last call.
    pub(super) fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut lock(&self.state).events)
    }
}

impl Environment for Machine {
    fn now(&self) -> Instant {
        let mut state = lock(&self.state);
        state.reads += 1;
        assert!(state.reads < MAX_READS, "the client waits in a busy loop");
        state.now
    }

    fn wall(&self) -> Duration {
        lock(&self.state).wall
    }

    fn sleep(&self, duration: Duration) -> Sleep {
        Box::pin(Timer { machine: self.clone(), at: self.now().saturating_add(duration), id: None })
    }

    fn connect(&self, address: &str) -> Option<Arc<dyn Stream>> {
        let pipe = Arc::new(Mutex::new(Pipe { room: usize::MAX, ..Pipe::default() }));
        lock(&self.state)
            .opened
            .push(ServerEnd { address: address.to_owned(), pipe: pipe.clone() });
        Some(Arc::new(ClientEnd { pipe }))
    }

    fn random(&self) -> io::Result<u64> {
        Ok(lock(&self.state).random)
    }

    fn observe(&self, event: &Event) {
        lock(&self.state).events.push(*event);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A future that finishes when the machine's clock reaches `at`.
struct Timer {
    machine: Machine,
    at: Instant,
    /// The timer's key in `State::timers`; `None` until the timer is first polled.
    id: Option<TimerId>,
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let machine = self.machine.clone();
        let mut state = lock(&machine.state);
        if state.now >= self.at {
            return Poll::Ready(());
        }

        let id = self.id.unwrap_or_else(|| {
            state.last_timer_serial += 1;
            TimerId { deadline: self.at, serial: state.last_timer_serial }
        });
        self.id = Some(id);
        state.timers.insert(id, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            lock(&self.machine.state).timers.remove(&id);
        }
    }
}

/// The server's end of a connection.
pub(super) struct ServerEnd {
    address: String,
    pipe: Arc<Mutex<Pipe>>,
}

/// The buffers that both ends of a connection share.
#[derive(Default)]
struct Pipe {
    to_server: Vec<u8>,
    /// The free space in the send buffer: how many more bytes the client can write until the server
    /// reads.
    room: usize,
    to_client: Vec<u8>,
    /// Whether the server has dropped its end.
    is_closed_by_server: bool,
    /// The client's task that waits to read.
    reader: Option<Waker>,
    /// The client's task that waits for space in the send buffer.
    writer: Option<Waker>,
}

impl ServerEnd {
    /// Returns the address that the client connected to, as `HOST:PORT`.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the bytes that the client has sent, and lets it send `room` more.
    pub(super) fn receive(&self, room: usize) -> Vec<u8> {
        let mut pipe = lock(&self.pipe);
        pipe.room = room;
        if let Some(writer) = pipe.writer.take() {
            writer.wake();
        }
        std::mem::take(&mut pipe.to_server)
    }

    /// Sends bytes to the client.
    pub(super) fn send(&self, bytes: &[u8]) {
        let mut pipe = lock(&self.pipe);
        pipe.to_client.extend_from_slice(bytes);
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
    }

    /// Returns whether the client has closed its end.
    pub(super) fn is_closed(&self) -> bool {
        // The client's end has the only other reference.
        Arc::strong_count(&self.pipe) == 1
    }
}

impl Drop for ServerEnd {
    fn drop(&mut self) {
        let mut pipe = lock(&self.pipe);
        pipe.is_closed_by_server = true;
        let wakers = [pipe.reader.take(), pipe.writer.take()];
        drop(pipe);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

/// The client's end of a connection.
struct ClientEnd {
    pipe: Arc<Mutex<Pipe>>,
}

impl Stream for ClientEnd {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut pipe = lock(&self.pipe);
        let len = buffer.len().min(pipe.to_client.len());
        if len == 0 && !pipe.is_closed_by_server {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        buffer[..len].copy_from_slice(&pipe.to_client[..len]);
        pipe.to_client.drain(..len);
        Ok(len)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut pipe = lock(&self.pipe);
        if pipe.is_closed_by_server {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if pipe.room == 0 && !bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        let len = bytes.len().min(pipe.room);
        pipe.room -= len;
        pipe.to_server.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = lock(&self.pipe);
        if pipe.is_closed_by_server || !pipe.to_client.is_empty() {
            return Poll::Ready(Ok(()));
        }
        pipe.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = lock(&self.pipe);
        if pipe.is_closed_by_server || pipe.room > 0 {
            return Poll::Ready(Ok(()));
        }
        pipe.writer = Some(cx.waker().clone());
        Poll::Pending
    }
}
