//! Connections to servers.
//!
//! A server gets a [`Socket`], which sends the commands of all locks in one write, from any thread
//! and without waiting. redis-rs has no equivalent, but it still authenticates and parses the
//! replies. Clusters, and servers whose TLS certificates are configured in redis-rs, use redis-rs
//! connections instead. The application can also supply its own connection.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{RedisConnectionInfo, RedisResult, Value};
use redlatch_core::{CommandId, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;

use super::batch::{Batcher, Parts};
use super::error::NodeError;
use super::resp::{self, Rest, frame_len, unexpected};
use super::{Inbox, LockId, Message, Progress};
use crate::clock;
use crate::stream::Stream;
use crate::sync::lock;
use crate::transport::Messages;

/// The maximum number of in-flight commands per node, which bounds their memory.
pub(crate) const MAX_IN_FLIGHT: usize = 16_384;
/// Bytes per read.
const READ_SIZE: usize = 16 * 1024;
/// The maximum size of one reply, so that a server cannot exhaust the memory. The longest reply
/// that we expect is a section of `INFO`, with some kilobytes.
const MAX_REPLY: usize = 256 * 1024;

const TOO_LONG: &str = "an answer of more than 256 KiB";

/// Sends commands to a server.
pub(crate) trait Channel: Send + Sync {
    fn send(&self, command: Arc<redis::Cmd>) -> BoxFuture<'static, RedisResult<Value>>;

    /// Sends a command to each primary that the channel is connected to.
    fn send_to_each(&self, command: redis::Cmd) -> BoxFuture<'static, RedisResult<Vec<Value>>> {
        let reply = self.send(Arc::new(command));
        Box::pin(async { Ok(vec![reply.await?]) })
    }

    /// Returns the addresses of a cluster's primaries that the channel is not connected to.
    fn unreachable_primaries(&self) -> BoxFuture<'static, RedisResult<Vec<String>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns the socket, if this channel is one.
    fn socket(&self) -> Option<&Socket> {
        None
    }

    /// Returns a `Subscriber` if this channel is an application's `Transport` that may be able to
    /// subscribe.
    fn subscriber(&self) -> Option<&dyn Subscriber> {
        None
    }
}

pub(crate) trait Subscriber: Sync {
    fn subscribe<'a>(&'a self, channel: &'a str) -> BoxFuture<'a, Result<Messages, NodeError>>;
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> Channel for C {
    fn send(&self, command: Arc<redis::Cmd>) -> BoxFuture<'static, RedisResult<Value>> {
        let mut connection = self.clone();
        Box::pin(async move { connection.req_packed_command(&command).await })
    }
}

/// Wraps a redis-rs connection, to bypass its `ConnectionLike` implementation.
///
/// That implementation boxes each future (`aio/multiplexed_connection.rs` of redis-rs 1.8.5), so
/// the blanket `Channel` would allocate twice for each command.
pub(crate) struct Multiplexed(pub(crate) MultiplexedConnection);

impl Channel for Multiplexed {
    fn send(&self, command: Arc<redis::Cmd>) -> BoxFuture<'static, RedisResult<Value>> {
        let mut connection = self.0.clone();
        Box::pin(async move { connection.send_packed_command(&command).await })
    }
}

/// An authenticated connection. It closes when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Socket(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    task: AbortHandle,
}

struct Shared {
    stream: Arc<dyn Stream>,
    queue: Mutex<Queue>,
    /// Wakes the task when a write would block.
    is_full: Notify,
    /// When a reply last arrived, in nanoseconds of our clock, or 0 if none has.
    replied_at: AtomicU64,
    inbox: Inbox,
}

#[derive(Default)]
struct Queue {
    unsent: Vec<u8>,
    /// The recipients of the next replies, in the order of the commands.
    waiting: VecDeque<Recipient>,
    /// The number of in-flight commands, including batched commands.
    in_flight: usize,
    batcher: Batcher,
    is_broken: bool,
}

impl Queue {
    fn close_batch(&mut self) {
        self.batcher.close(&mut self.unsent, &mut self.waiting, Recipient::Batch);
    }

    /// Returns the recipient of the next reply.
    fn pop(&mut self) -> Option<Recipient> {
        // Close the open batch if the next recipient is still in it. That recipient's command has
        // not been written yet, so this happens only if a server sends an unsolicited reply.
        if self.waiting.len() <= self.batcher.len() {
            self.close_batch();
        }

        let recipient = self.waiting.pop_front()?;
        self.in_flight -=
            if let Recipient::Batch(members) = &recipient { members.len() } else { 1 };
        Some(recipient)
    }
}

/// Received bytes that do not form a complete reply yet.
#[derive(Default)]
struct Input {
    bytes: Vec<u8>,
    len: usize,
    parser: redis::Parser,
    /// The rest of an oversized reply, which is discarded.
    unwanted: Rest,
}

/// The destination of a reply.
pub(crate) enum Recipient {
    Lock(LockId, CommandId),
    Query(oneshot::Sender<RedisResult<Value>>),
    Batch(Vec<Self>),
}

impl Socket {
    /// Authenticates on `stream`, and starts a task on the current runtime that reads the replies.
    pub(crate) async fn open(
        stream: Arc<dyn Stream>,
        settings: &RedisConnectionInfo,
        inbox: Inbox,
    ) -> RedisResult<Self> {
        // Authenticate through a temporary redis-rs connection. redis-rs 1.8.5 authenticates only
        // as a part of a new connection: `setup_connection` in `aio/mod.rs` is private. By the time
        // `new` returns, the connection has read all its replies, so it can be dropped.
        drop(MultiplexedConnection::new(settings, Limited::new(stream.clone())).await?);

        let (queue, replied_at) = Default::default();
        let shared = Shared { stream, queue, is_full: Notify::new(), replied_at, inbox };
        let shared = Arc::new(shared);
        let task = tokio::spawn(shared.clone().serve()).abort_handle();
        Ok(Self(Arc::new(Handle { shared, task })))
    }

    /// Queues a command for the next write. `recipient` gets the reply, or an error. If `parts` is
    /// given, the command may become part of a batch.
    ///
    /// Returns `true` if nothing was queued before. The caller must then call
    /// [`flush`](Self::flush).
    pub(crate) fn queue(
        &self,
        command: &[u8],
        parts: Option<&Parts>,
        recipient: Recipient,
    ) -> bool {
        let shared = &self.0.shared;
        let mut queue = lock(&shared.queue);
        let is_first = queue.unsent.is_empty();

        if queue.is_broken {
            shared.deliver(recipient, Err(broken()));
        } else if queue.in_flight >= MAX_IN_FLIGHT {
            shared.deliver(recipient, Err(full()));
        } else {
            // If this command cannot join the open batch, close the batch first. That keeps the
            // commands in the order in which they were queued.
            if parts.is_none() || queue.batcher.is_full() {
                queue.close_batch();
            }

            let start = queue.unsent.len();
            queue.unsent.extend_from_slice(command);
            if let Some(parts) = parts {
                queue.batcher.add(start, command, parts);
            }

            queue.in_flight += 1;
            queue.waiting.push_back(recipient);
        }
        is_first
    }

    /// Returns a channel that receives one key from the next burst of commands that is large enough
    /// for a batch. The channel closes with the socket.
    pub(crate) fn next_burst(&self) -> oneshot::Receiver<Vec<u8>> {
        let (sender, key) = oneshot::channel();
        lock(&self.0.shared.queue).batcher.on_burst = Some(sender);
        key
    }

    /// Enables batches. Call this only after checking that the server is not a sharding proxy.
    pub(crate) fn allow_batches(&self) {
        lock(&self.0.shared.queue).batcher.is_allowed = true;
    }

    pub(super) fn replied_at(&self) -> Instant {
        Instant::from_nanos(self.0.shared.replied_at.load(Ordering::Relaxed))
    }

    pub(crate) fn is_broken(&self) -> bool {
        lock(&self.0.shared.queue).is_broken
    }

    /// Sends the queued commands. If the write would block, the socket's task sends the rest later.
    pub(crate) fn flush(&self) {
        if self.0.shared.flush().is_err() {
            // Wake the socket's task. If the write would block, the task waits until the socket is
            // writable. After any other error, the task runs into that error too.
            self.0.shared.is_full.notify_one();
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    fn flush(&self) -> io::Result<()> {
        let mut queue = lock(&self.queue);
        queue.close_batch();
        while !queue.unsent.is_empty() || self.stream.has_unsent() {
            let sent = self.stream.try_write(&queue.unsent)?;
            queue.unsent.drain(..sent);
        }
        Ok(())
    }

    async fn serve(self: Arc<Self>) {
        let mut input = Input::default();
        let error = loop {
            // `biased` prefers reading, but cannot starve writing: replies arrive only for commands
            // that were written, so the input runs dry.
            let result = tokio::select! {
                biased;
                read = self.read(&mut input) => read,
                written = self.write_rest() => written.map_err(Into::into),
            };
            if let Err(error) = result {
                break error;
            }
        };

        // Set `is_broken` and empty the queue under one lock of the mutex. Otherwise a command
        // could join the emptied queue, and never get a reply.
        let waiting = {
            let mut queue = lock(&self.queue);
            queue.is_broken = true;
            queue.close_batch();
            std::mem::take(&mut queue.waiting)
        };
        for recipient in waiting {
            self.deliver(recipient, Err(error.clone()));
        }
        let _closed = self.inbox.send(Message::Disconnected);
    }

    /// Waits until the socket is writable, and sends the unsent bytes.
    async fn write_rest(&self) -> io::Result<()> {
        if lock(&self.queue).unsent.is_empty() && !self.stream.has_unsent() {
            self.is_full.notified().await;
        }

        poll_fn(|cx| self.stream.poll_write_ready(cx)).await?;
        match self.flush() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            result => result,
        }
    }

    /// Reads once, and delivers all complete replies.
    async fn read(&self, input: &mut Input) -> RedisResult<()> {
        poll_fn(|cx| self.stream.poll_read_ready(cx)).await?;

        if input.len + READ_SIZE > input.bytes.len() {
            input.bytes.resize(input.len + READ_SIZE, 0);
        }
        match self.stream.try_read(&mut input.bytes[input.len..]) {
            Ok(0) => return Err(broken()),
            Ok(read) => input.len += read,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error.into()),
        }

        let now = clock::now();
        let mut rest = &input.bytes[..input.len];
        loop {
            rest = &rest[input.unwanted.skip(rest)?..];
            if !input.unwanted.is_empty() {
                break;
            }

            let reply = match resp::next(&mut rest, &mut input.parser)? {
                Some(Value::Push { .. }) => continue,
                Some(value) => Ok(value),
                // Skip this reply and keep the connection: the lock's key may simply hold a large
                // application value.
                None if rest.len() > MAX_REPLY => {
                    input.unwanted = Rest::ONE_VALUE;
                    Err((redis::ErrorKind::Client, TOO_LONG).into())
                }
                None => break,
            };
            let Some(recipient) = lock(&self.queue).pop() else {
                return Err(unexpected("an answer without a command"));
            };
            self.replied_at.store(now.as_nanos(), Ordering::Relaxed);
            self.deliver(recipient, reply);
        }

        let at = input.len - rest.len();
        input.bytes.copy_within(at..input.len, 0);
        input.len -= at;
        if input.len > MAX_REPLY {
            return Err(unexpected(TOO_LONG));
        }
        Ok(())
    }

    fn deliver(&self, recipient: Recipient, result: RedisResult<Value>) {
        match (recipient, result) {
            (Recipient::Lock(lock, id), result) => self.report(lock, id, Progress::Replied(result)),
            (Recipient::Query(sender), result) => drop(sender.send(result)),
            (Recipient::Batch(members), Ok(reply)) => {
                let progress = lock(&self.queue).batcher.handle_reply(reply, members.len());
                for (member, progress) in members.into_iter().zip(progress) {
                    if let Recipient::Lock(lock, id) = member {
                        self.report(lock, id, progress);
                    }
                }
            }
            (Recipient::Batch(members), Err(error)) => {
                for member in members {
                    self.deliver(member, Err(error.clone()));
                }
            }
        }
    }

    fn report(&self, lock: LockId, id: CommandId, progress: Progress) {
        let _gone = self.inbox.send(Message::Request(lock, id, progress));
    }
}

fn broken() -> redis::RedisError {
    io::Error::from(io::ErrorKind::BrokenPipe).into()
}

/// Returns the error for a node with too many pending requests. The connection stays open.
pub(super) fn full() -> redis::RedisError {
    (redis::ErrorKind::Client, "too many commands wait for an answer of this node").into()
}

impl Channel for Socket {
    fn send(&self, command: Arc<redis::Cmd>) -> BoxFuture<'static, RedisResult<Value>> {
        let (sender, reply) = oneshot::channel();
        self.queue(&command.get_packed_command(), None, Recipient::Query(sender));
        self.flush();

        // Keeps the connection open until the reply arrives.
        let this = self.clone();
        Box::pin(async move {
            let reply = reply.await.ok();
            drop(this);
            reply.unwrap_or_else(|| Err(broken()))
        })
    }

    fn socket(&self) -> Option<&Socket> {
        Some(self)
    }
}

/// Wraps a stream that redis-rs uses, to work around two problems of version 1.8.5:
///
/// - Its parser sets no limit on the size of a reply (`parser.rs`), so a server could fill the
///   memory.
/// - It drops the replies to the authentication commands if the server closes the connection before
///   the last one. The user would see a broken pipe instead of the server's reason. See
///   `execute_connection_pipeline` in `aio/mod.rs`.
pub(crate) struct Limited {
    stream: Arc<dyn Stream>,
    /// The bytes of an incomplete reply.
    incomplete: Vec<u8>,
    /// The first error reply since the last write. A server at its connection limit sends an error,
    /// and closes the connection.
    refusal: Option<String>,
}

impl Limited {
    pub(crate) const fn new(stream: Arc<dyn Stream>) -> Self {
        Self { stream, incomplete: Vec::new(), refusal: None }
    }

    /// Replaces `error` with the server's reason for closing the connection, if the server gave
    /// one.
    fn ended(&mut self, error: io::Error) -> io::Error {
        self.refusal.take().map_or(error, |it| io::Error::new(io::ErrorKind::ConnectionAborted, it))
    }

    fn check(&mut self, read: &[u8]) -> io::Result<()> {
        self.incomplete.extend_from_slice(read);

        let mut at = 0;
        while let Some(len) = frame_len(&self.incomplete[at..]).map_err(io::Error::other)? {
            if let [b'-', text @ ..] = &self.incomplete[at..at + len] {
                self.refusal.get_or_insert_with(|| String::from_utf8_lossy(text).into());
            }
            at += len;
        }

        self.incomplete.drain(..at);
        if self.incomplete.len() > MAX_REPLY { Err(io::Error::other(TOO_LONG)) } else { Ok(()) }
    }
}

impl AsyncRead for Limited {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.stream.poll_read_ready(cx))?;
            match self.stream.try_read(buffer.initialize_unfilled()) {
                Ok(0) => return Poll::Ready(Err(self.ended(io::ErrorKind::BrokenPipe.into()))),
                Ok(read) => {
                    buffer.advance(read);
                    let end = buffer.filled().len();
                    return Poll::Ready(self.check(&buffer.filled()[end - read..]));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(self.ended(error))),
            }
        }
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

impl AsyncWrite for Limited {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.refusal = None;
        loop {
            ready!(self.stream.poll_write_ready(cx))?;
            match self.stream.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // A server at its connection limit sends its error and closes the connection
                // without reading (`acceptCommonHandler` in `networking.c` of Redis 7.0.15).
                // redis-rs would stop at the failed write, so hide the failure: the next read gets
                // the server's reason.
                Err(error) if !bytes.is_empty() && is_closed(&error) => {
                    return Poll::Ready(Ok(bytes.len()));
                }
                result => return Poll::Ready(result),
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.stream.has_unsent() {
            ready!(self.as_mut().poll_write(cx, &[]))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
