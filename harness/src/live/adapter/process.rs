//! The harness's handle to the process of an adapter.
//!
//! Each request takes a timeout, called `patience`. An `AdapterError` means that the process gave
//! no usable reply. A lock that is not granted is a normal reply, with a `Failure` as its outcome.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::manifest::AdapterCommand;
use super::protocol::{
    Body, Failure, Fields, Flaw, Grant, Handle, Hello, Init, Line, Op, Request, VERSION, to_ms,
};
use super::redact::redact;
use crate::live::node::clock::forget_shared_memory;
use crate::live::process::Process;
use crate::live::quotes;
use crate::live::text::shorten;

/// How long to wait for stderr to close once a process has ended. The wait is limited because a
/// child of the process may keep the pipe open.
const STDERR_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval at which to check whether the process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long to wait for a process to exit after its stdout has closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// A lock client in a child process. Dropping it kills the process and its children.
///
/// It runs one operation at a time. After [`Hung`](AdapterError::Hung), the operation is still
/// pending, and other requests fail until [`overdue`](Self::overdue) has fetched its reply.
#[derive(Debug)]
pub struct Adapter {
    process: Process,
    pipes: Pipes,
    /// The number of requests so far, which is also the id of the latest.
    request_count: u64,
    outstanding: Option<Outstanding>,
}

/// A request that is in flight.
#[derive(Clone, Copy, Debug)]
struct Outstanding {
    id: u64,
    /// The name of the request in errors, such as "acquire".
    what: &'static str,
    sent: Instant,
}

/// A client's reply, and the interval in which the operation took place.
#[derive(Clone, Debug)]
pub struct Reply<T> {
    /// The time just before the request was written.
    pub sent: Instant,
    /// When the harness read the reply. The reply describes the client's state a moment before this
    /// time.
    pub read: Instant,
    /// The operation's result, or the error that the client reported.
    pub outcome: Result<T, Failure>,
}

/// A client's unsolicited report that a lock is lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The handle of the lost lock.
    pub handle: Handle,
    /// When the line was read.
    pub read: Instant,
}

/// The reason why a request to an adapter got no usable reply.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdapterError {
    /// The process could not be started.
    #[error("{program} does not start: {source}. {advice}")]
    NotStarted {
        /// The program that failed to start.
        program: String,
        /// The error from the operating system.
        source: io::Error,
        /// A hint on how to fix the problem.
        advice: String,
    },
    /// The process has rejected `init`, for example because it cannot use the nodes or the options.
    #[error("init is refused: {0}")]
    Refused(Failure),
    /// The request timed out. Its reply may still arrive.
    #[error("no reply to {what} within {} ms", after.as_millis())]
    Hung {
        /// The name of the request.
        what: &'static str,
        /// How long the harness waited for the reply.
        after: Duration,
    },
    /// The process has exited or closed its stdout.
    #[error("{}{}", describe_exit(*status), describe_stderr(errors))]
    Died {
        /// The exit status. `None` if the process is still running.
        status: Option<ExitStatus>,
        /// The end of its stderr, without secrets.
        errors: String,
    },
    /// The process wrote a line that violates the protocol.
    #[error("{flaw}; the line was {}", quotes::quote(line))]
    Nonsense {
        /// The line, without secrets.
        line: String,
        /// The reason why the line is invalid.
        flaw: String,
    },
    /// An earlier operation has timed out, and its reply is still pending.
    #[error("the operation before has no reply yet")]
    Busy,
}

fn describe_exit(status: Option<ExitStatus>) -> String {
    match status {
        Some(status) => format!("the process ended ({status})"),
        None => "the process closed its stdout".to_owned(),
    }
}

fn describe_stderr(errors: &str) -> String {
    match errors.trim() {
        "" => "; it wrote nothing to stderr".to_owned(),
        errors => format!("{}\n{errors}", quotes::STDERR_FOLLOWS),
    }
}

impl Adapter {
    /// Starts the process and sends it the nodes' URLs. The timeout `patience` covers both steps.
    pub async fn start(
        command: &AdapterCommand,
        init: &Init,
        patience: Duration,
    ) -> Result<(Self, Hello), AdapterError> {
        let mut adapter = Self::spawn(command)?;
        let hello = adapter.init(init, patience).await?;
        Ok((adapter, hello))
    }

    /// Starts the process without sending `init`.
    pub(super) fn spawn(command: &AdapterCommand) -> Result<Self, AdapterError> {
        let not_started = |source| AdapterError::NotStarted {
            program: command.program().to_owned(),
            source,
            advice: command.advice(),
        };

        let mut child_command = command.to_command().map_err(not_started)?;
        child_command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = Process::start(child_command).map_err(not_started)?;

        let pipes = Pipes::serve(process.child()).map_err(not_started)?;
        Ok(Self { process, pipes, request_count: 0, outstanding: None })
    }

    /// Returns the folders in `/proc` of the process and its children.
    pub(in crate::live) fn processes(&self) -> Vec<PathBuf> {
        self.process.group()
    }

    pub(in crate::live) fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    pub(super) async fn init(
        &mut self,
        init: &Init,
        patience: Duration,
    ) -> Result<Hello, AdapterError> {
        let op = Op::Init {
            v: VERSION,
            nodes: &init.nodes,
            client: &init.client,
            options: (&init.options).into(),
        };
        let reply = self.request("init", op, Fields::hello, patience).await?;
        reply.outcome.map_err(AdapterError::Refused)
    }

    /// Acquires a lock on `resource`. The client may wait up to `wait` for another holder. Zero
    /// asks for a single attempt, although a library may still retry internally.
    pub async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        patience: Duration,
    ) -> Result<Reply<Grant>, AdapterError> {
        let op = Op::Acquire { resource, ttl_ms: to_ms(ttl), wait_ms: to_ms(wait) };
        self.request("acquire", op, Fields::grant, patience).await
    }

    /// Acquires a lock that the client renews in the background until it is released.
    pub(crate) async fn acquire_renewed(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        patience: Duration,
    ) -> Result<Reply<Grant>, AdapterError> {
        let op = Op::AcquireRenewed { resource, ttl_ms: to_ms(ttl), wait_ms: to_ms(wait) };
        self.request("acquire_renewed", op, Fields::grant, patience).await
    }

    /// Extends a lock to `ttl` from now, and returns its new validity.
    pub async fn extend(
        &mut self,
        handle: &Handle,
        ttl: Duration,
        patience: Duration,
    ) -> Result<Reply<Duration>, AdapterError> {
        let op = Op::Extend { handle, ttl_ms: to_ms(ttl) };
        self.request("extend", op, |fields| fields.valid(), patience).await
    }

    /// Returns the remaining validity of a lock, according to the client.
    pub async fn check(
        &mut self,
        handle: &Handle,
        patience: Duration,
    ) -> Result<Reply<Duration>, AdapterError> {
        self.request("check", Op::Check { handle }, |fields| fields.valid(), patience).await
    }

    /// Releases a lock.
    pub async fn release(
        &mut self,
        handle: &Handle,
        patience: Duration,
    ) -> Result<Reply<()>, AdapterError> {
        self.request("release", Op::Release { handle }, |_| Ok(()), patience).await
    }

    /// Sends an op that the protocol does not define.
    pub(super) async fn send_unknown_op(
        &mut self,
        patience: Duration,
    ) -> Result<Reply<()>, AdapterError> {
        let op = Op::Dance { future_field: true };
        self.request("an unknown op", op, |_| Ok(()), patience).await
    }

    /// Sends `quit`, and waits until the process has exited.
    pub async fn quit(mut self, patience: Duration) -> Result<ExitStatus, AdapterError> {
        let since = Instant::now();
        self.request("quit", Op::Quit, |_| Ok(()), patience).await?;
        let left = patience.saturating_sub(since.elapsed());
        self.wait_for_exit(left).await.ok_or(AdapterError::Hung { what: "quit", after: patience })
    }

    /// Closes the process's stdin, and waits until the process has ended.
    pub(super) async fn close_stdin(
        mut self,
        patience: Duration,
    ) -> Result<ExitStatus, AdapterError> {
        // Drop the sender. The thread that writes the requests then ends, which closes the pipe.
        self.pipes.requests = None;
        let hung = AdapterError::Hung { what: "the end of its stdin", after: patience };
        self.wait_for_exit(patience).await.ok_or(hung)
    }

    /// Waits for the reply to an acquire that failed with [`Hung`](AdapterError::Hung).
    pub async fn overdue(&mut self, patience: Duration) -> Result<Reply<Grant>, AdapterError> {
        self.wait_for_reply(Fields::grant, patience).await
    }

    /// Takes the `lost` events that have arrived so far, without waiting.
    pub fn losses(&mut self) -> Vec<Loss> {
        std::iter::from_fn(|| self.pipes.losses.try_recv().ok()).collect()
    }

    /// Waits for the next `lost` event, or returns `None` if the output has ended. Cancel safe.
    pub async fn lost(&mut self) -> Option<Loss> {
        self.pipes.losses.recv().await
    }

    /// Pauses the process and its children (SIGSTOP), and waits until the process has stopped.
    pub fn pause(&mut self) -> io::Result<()> {
        self.process.pause()
    }

    /// Resumes the process and its children (SIGCONT).
    pub fn resume(&mut self) -> io::Result<()> {
        self.process.resume()
    }

    /// Kills the process and its children (SIGKILL). They are gone when this returns.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Returns the end of the process's stderr, with secrets redacted.
    pub fn errors(&self) -> String {
        self.stderr_lines().into_iter().map(|(_, line)| line).collect::<Vec<_>>().join("\n")
    }

    /// Returns the last lines of stderr without secrets, each with its arrival time.
    pub(in crate::live) fn stderr_lines(&self) -> Vec<(Instant, String)> {
        self.pipes.stderr.lines()
    }

    /// Sends a request and waits for its reply. `what` names the request in errors.
    async fn request<T>(
        &mut self,
        what: &'static str,
        op: Op<'_>,
        parse: impl FnOnce(Fields) -> Result<T, Flaw>,
        patience: Duration,
    ) -> Result<Reply<T>, AdapterError> {
        if self.outstanding.is_some() {
            return Err(AdapterError::Busy);
        }

        self.request_count += 1;
        let id = self.request_count;
        let mut line = serde_json::to_string(&Request { id, op })
            .map_err(|error| protocol_error(String::new(), error.to_string()))?;
        line.push('\n');

        self.outstanding = Some(Outstanding { id, what, sent: Instant::now() });
        // If the queue of requests is full, report a hang immediately. The queue fills up only if
        // the process has stopped reading its stdin.
        if let Some(requests) = &self.pipes.requests
            && let Err(TrySendError::Full(_)) = requests.try_send(line)
        {
            return Err(AdapterError::Hung { what, after: Duration::ZERO });
        }

        // Wait for a reply even if the request could not be sent because the process has closed its
        // stdin. The output that the process has already written may explain why.
        self.wait_for_reply(parse, patience).await
    }

    /// Waits for the reply to the outstanding request. `parse` extracts the result of a success.
    async fn wait_for_reply<T>(
        &mut self,
        parse: impl FnOnce(Fields) -> Result<T, Flaw>,
        patience: Duration,
    ) -> Result<Reply<T>, AdapterError> {
        // A request is always outstanding here, unless `overdue` was called although no request had
        // timed out. Return `Busy` for that misuse, which has no dedicated error.
        let Some(Outstanding { id, what, sent }) = self.outstanding else {
            return Err(AdapterError::Busy);
        };

        let received = match tokio::time::timeout(patience, self.pipes.replies.recv()).await {
            // The request stays outstanding, so that `overdue` can wait for it again.
            Err(_) => return Err(AdapterError::Hung { what, after: patience }),
            Ok(None) => return Err(self.exit_error().await),
            Ok(Some(received)) => received,
        };
        self.outstanding = None;

        let reply = received.map_err(|InvalidLine { line, flaw }| protocol_error(line, flaw))?;
        if reply.id != id {
            let flaw =
                format!("a reply with id {}, where the request {id} was outstanding", reply.id);
            return Err(invalid_reply(&reply, flaw));
        }

        let outcome = match reply.body.clone() {
            Body::Failed(failure) => Err(failure),
            Body::Done(fields) => Ok(parse(fields).map_err(|flaw| invalid_reply(&reply, flaw))?),
        };
        Ok(Reply { sent, read: reply.read_at, outcome })
    }

    /// Creates the error for a process whose stdout has ended.
    async fn exit_error(&mut self) -> AdapterError {
        let status = self.wait_for_exit(EXIT_TIMEOUT).await;

        // Wait briefly for the rest of stderr. The thread that reads it holds the only other
        // reference to `pipes.stderr`, so a count of 1 means that it has read everything.
        let until = Instant::now() + STDERR_TIMEOUT;
        while Arc::strong_count(&self.pipes.stderr) > 1 && Instant::now() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        AdapterError::Died { status, errors: self.errors() }
    }

    /// Returns the exit status, or `None` if the process still runs after `patience`.
    async fn wait_for_exit(&mut self, patience: Duration) -> Option<ExitStatus> {
        let until = Instant::now() + patience;
        loop {
            if let Some(status) = self.process.exited() {
                return Some(status);
            }
            if Instant::now() >= until {
                return None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Adapter {
    fn drop(&mut self) {
        // Kill the client, and then remove libfaketime's shared memory files. A client with a faked
        // wall clock cannot remove them itself when it is killed.
        self.process.kill();
        forget_shared_memory(self.process.id());
    }
}

fn protocol_error(line: String, flaw: Flaw) -> AdapterError {
    AdapterError::Nonsense { line, flaw }
}

/// Creates the error for a well-formed reply that does not fit its request.
fn invalid_reply(reply: &RawReply, flaw: Flaw) -> AdapterError {
    protocol_error(redact(&format!("{:?}", reply.body)), flaw)
}

/// The maximum length of a line, in bytes. A longer line violates the protocol.
const MAX_LINE: u64 = 64 * 1024;
/// The maximum number of characters that an error quotes from an invalid line.
const MAX_QUOTE: usize = 200;
/// The maximum number of lines queued in each direction. If that many replies are unread, the
/// harness stops reading the process's stdout, which applies backpressure.
const MAX_QUEUED_LINES: usize = 64;
/// The maximum number of unread `lost` events. A client holds only a few locks at a time.
const MAX_LOSSES: usize = 1024;

/// The channels to and from the process. Each pipe has its own thread, so that each line is
/// timestamped on arrival and a paused process never blocks the harness.
#[derive(Debug)]
struct Pipes {
    /// Sends lines to the process's stdin. Setting this to `None` closes stdin.
    requests: Option<SyncSender<String>>,
    replies: mpsc::Receiver<Result<RawReply, InvalidLine>>,
    losses: mpsc::Receiver<Loss>,
    stderr: Arc<StderrTail>,
}

/// A well-formed reply, before it is matched to its request.
#[derive(Debug)]
struct RawReply {
    id: u64,
    body: Body,
    read_at: Instant,
}

/// A line of stdout that violates the protocol.
#[derive(Debug)]
struct InvalidLine {
    /// The beginning of the line, without secrets.
    line: String,
    flaw: Flaw,
}

impl Pipes {
    /// Takes the pipes of `child`, and starts their threads.
    fn serve(child: &mut Child) -> io::Result<Self> {
        let stdin = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let stderr = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;

        let (requests, request_receiver) = sync_channel(MAX_QUEUED_LINES);
        thread_for("stdin").spawn(move || write_stdin(stdin, request_receiver))?;

        let (reply_sender, replies) = mpsc::channel(MAX_QUEUED_LINES);
        let (loss_sender, losses) = mpsc::channel(MAX_LOSSES);
        thread_for("stdout").spawn(move || read_stdout(stdout, &reply_sender, &loss_sender))?;

        let tail = Arc::new(StderrTail::default());
        let thread_tail = Arc::clone(&tail);
        thread_for("stderr").spawn(move || thread_tail.fill_from(stderr))?;

        Ok(Self { requests: Some(requests), replies, losses, stderr: tail })
    }
}

fn thread_for(pipe: &str) -> thread::Builder {
    thread::Builder::new().name(format!("adapter {pipe}"))
}

fn write_stdin(mut stdin: impl Write, requests: Receiver<String>) -> io::Result<()> {
    for line in requests {
        stdin.write_all(line.as_bytes())?;
        stdin.flush()?;
    }
    Ok(())
}

/// Routes each line of stdout to `replies` or `losses`, until stdout ends or `Pipes` is dropped.
fn read_stdout(
    stdout: impl Read,
    replies: &mpsc::Sender<Result<RawReply, InvalidLine>>,
    losses: &mpsc::Sender<Loss>,
) {
    let mut stdout = BufReader::new(stdout);
    let mut bytes = Vec::new();
    loop {
        bytes.clear();
        let Ok(length) = stdout.by_ref().take(MAX_LINE).read_until(b'\n', &mut bytes) else {
            return;
        };
        let read_at = Instant::now();
        if length == 0 {
            return;
        }

        let invalid = |flaw| InvalidLine { line: quote(&String::from_utf8_lossy(&bytes)), flaw };
        let reply = match parse_line(&bytes) {
            Ok(Line::Reply { id, body }) => Ok(RawReply { id, body, read_at }),
            Ok(Line::Lost { handle }) => {
                if losses.try_send(Loss { handle, read: read_at }).is_ok() {
                    continue;
                }
                // The `losses` channel is full. Don't wait for room, which would hold up the
                // replies that follow. Queue an error in `replies` instead, so that the next
                // request fails.
                Err(invalid(format!("more than {MAX_LOSSES} lost events that nobody waits for")))
            }
            Err(flaw) => Err(invalid(flaw)),
        };

        if replies.blocking_send(reply).is_err() {
            return;
        }
    }
}

/// Parses a line, including its newline. The newline is missing if reading stopped at `MAX_LINE` or
/// at the end of stdout, and that is an error.
fn parse_line(bytes: &[u8]) -> Result<Line, Flaw> {
    let Some(line) = bytes.strip_suffix(b"\n") else {
        return Err(match u64::try_from(bytes.len()) {
            Ok(MAX_LINE) => format!("a line of more than {MAX_LINE} bytes"),
            _ => "stdout ended within a line".into(),
        });
    };
    let line = std::str::from_utf8(line).map_err(|_| "a line that is not UTF-8")?;
    Line::parse(line)
}

/// Prepares an invalid line for an error message: shortened, and without secrets.
fn quote(line: &str) -> String {
    shorten(&redact(line.trim_end()), MAX_QUOTE)
}

/// How many bytes of stderr are kept. Only the end is kept, since it usually explains a failure.
const MAX_STDERR_BYTES: usize = 16 * 1024;

/// The last bytes of stderr, each with its arrival time.
#[derive(Debug, Default)]
struct StderrTail {
    bytes: Mutex<VecDeque<(Instant, u8)>>,
}

impl StderrTail {
    /// Returns the lines without secrets, each with the arrival time of its first byte.
    fn lines(&self) -> Vec<(Instant, String)> {
        let mut tail = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines = Vec::new();
        for line in tail.make_contiguous().split_inclusive(|(_, byte)| *byte == b'\n') {
            let (arrived_at, _) = line[0];
            let bytes: Vec<u8> = line.iter().map(|(_, byte)| *byte).collect();
            lines.push((arrived_at, redact(&String::from_utf8_lossy(&bytes))));
        }
        lines
    }

    /// Reads stderr until it ends, and keeps its last bytes.
    fn fill_from(&self, mut stderr: impl Read) {
        let mut bytes = [0; 4096];
        while let Ok(length @ 1..) = stderr.read(&mut bytes) {
            let mut tail = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            tail.extend(bytes[..length].iter().map(|byte| (now, *byte)));

            // Drop whole words from the front. If a URL or a token were cut in two, `redact` would
            // not recognize the remaining part.
            while tail.len() > MAX_STDERR_BYTES {
                match tail.iter().position(|(_, byte)| byte.is_ascii_whitespace()) {
                    Some(end_of_word) => drop(tail.drain(..=end_of_word)),
                    // If the tail is a single long word, keep its beginning.
                    None => tail.truncate(MAX_STDERR_BYTES),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_of_stderr_does_not_begin_inside_an_address() {
        let line = "redis://me:secret@host\n";
        for padding in 0..line.len() {
            let stderr = line.repeat(1_000) + &".".repeat(padding);
            let tail = StderrTail::default();
            tail.fill_from(stderr.as_bytes());

            let tail: Vec<u8> =
                tail.bytes.into_inner().unwrap().iter().map(|(_, byte)| *byte).collect();
            assert!(tail.starts_with(line.as_bytes()) && tail.len() <= MAX_STDERR_BYTES);
        }
    }
}
