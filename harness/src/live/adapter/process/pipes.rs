//! Serves the pipes of an *adapter*, the child process that wraps a lock library.
//!
//! The adapter reads requests from stdin, one line of JSON each. To stdout it writes the replies,
//! and a `lost` event whenever it loses a lock. Each pipe has its own thread, so that each line is
//! timestamped on arrival and a paused process never blocks the harness.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::Child;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Instant;

use tokio::sync::mpsc;

use super::Loss;
use super::stderr::StderrTail;
use crate::live::adapter::protocol::{Body, Flaw, Line};
use crate::live::adapter::redact::redact;

/// The maximum length of a line, in bytes. A longer line violates the protocol.
const MAX_LINE: u64 = 64 * 1024;
/// The maximum number of characters that an error quotes from an invalid line.
const MAX_QUOTE: usize = 200;
/// The maximum number of unread lines. Beyond it, the process has to wait.
const MAX_QUEUED_LINES: usize = 64;
/// The maximum number of unread `lost` events. A client holds only a few locks at a time.
const MAX_LOSSES: usize = 1024;

/// The channels to and from the three threads.
#[derive(Debug)]
pub(super) struct Pipes {
    /// The lines for stdin. Setting this to `None` closes it.
    pub(super) requests: Option<SyncSender<String>>,
    pub(super) replies: mpsc::Receiver<Result<Reply, InvalidLine>>,
    pub(super) losses: mpsc::Receiver<Loss>,
    pub(super) stderr: Arc<StderrTail>,
}

/// A well-formed reply, before it is matched to its request.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) id: u64,
    pub(super) body: Body,
    pub(super) read_at: Instant,
}

/// A line of stdout that violates the protocol.
#[derive(Debug)]
pub(super) struct InvalidLine {
    /// The beginning of the line, without secrets.
    pub(super) line: String,
    pub(super) flaw: Flaw,
}

impl Pipes {
    /// Takes the pipes of `child`, and starts their threads.
    pub(super) fn serve(child: &mut Child) -> io::Result<Self> {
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

/// Sorts the lines of stdout into replies and losses, until it ends or `Pipes` is dropped.
fn read_stdout(
    stdout: impl Read,
    replies: &mpsc::Sender<Result<Reply, InvalidLine>>,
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
            Ok(Line::Reply { id, body }) => Ok(Reply { id, body, read_at }),
            Ok(Line::Lost { handle }) => {
                if losses.try_send(Loss { handle, read: read_at }).is_ok() {
                    continue;
                }
                // Waiting for room would hold up the replies, so fail the next request instead.
                Err(invalid(format!("more than {MAX_LOSSES} lost events that nobody waits for")))
            }
            Err(flaw) => Err(invalid(flaw)),
        };

        if replies.blocking_send(reply).is_err() {
            return;
        }
    }
}

/// Parses a line with its newline, which is missing if reading stopped at `MAX_LINE` or at the end.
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
    let line = redact(line.trim_end());
    match line.char_indices().nth(MAX_QUOTE) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}
