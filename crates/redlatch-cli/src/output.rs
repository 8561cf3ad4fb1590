//! The CLI's output: messages on standard error, and results on standard output.

use std::env;
use std::fmt;
use std::io::{self, Write};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use crate::args::Verbosity;
use crate::exit::{Exit, Failure};

/// How many lines the background writer queues, and how long `flush` waits for it. These limits
/// matter if nothing reads standard error, so that writes block.
const MAX_QUEUED_LINES: usize = 256;
const MAX_FLUSH_WAIT: Duration = Duration::from_secs(5);

/// A logger whose only state is its verbosity. It writes to standard error, in lines that begin
/// with `redlatch:`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Log {
    Quiet,
    Warnings,
    Verbose,
}

impl Log {
    pub(crate) fn new(verbosity: &Verbosity) -> Self {
        match (verbosity.quiet, verbosity.verbose) {
            (true, _) => Self::Quiet,
            (false, false) => Self::Warnings,
            (false, true) => Self::Verbose,
        }
    }

    pub(crate) fn warn(self, message: impl fmt::Display) {
        self.write(Self::Warnings, message);
    }

    /// Writes a message that only --verbose shows.
    pub(crate) fn info(self, message: impl fmt::Display) {
        self.write(Self::Verbose, message);
    }

    /// Writes an error, and with --verbose each node's reply. --quiet does not hide usage errors.
    pub(crate) fn fail(self, failure: &Failure) {
        let min_level = if failure.exit == Exit::Usage { Self::Quiet } else { Self::Warnings };
        self.write(min_level, failure);

        for node in &failure.nodes {
            self.info(node);
        }
    }

    /// Writes a message if the verbosity is at least `min_level`. With a `min_level` of `Quiet`,
    /// the message is always written.
    fn write(self, min_level: Self, message: impl fmt::Display) {
        if self >= min_level {
            let line = without_passwords(format!("redlatch: {message}\n"));
            match &*lock_writer() {
                // If the queue is full, drop the line instead of blocking.
                Some(Writer { lines, .. }) => drop(lines.try_send(line)),
                None => write_line(&line),
            }
        }
    }
}

/// Redacts the password of each user-supplied address in a message for standard error.
///
/// A message can contain a password if the user passed an address by mistake as a lock name, a file
/// or the command. Only addresses from the arguments and the `REDLATCH*` variables are redacted.
/// Other addresses in the text are our own examples.
pub(crate) fn without_passwords(mut text: String) -> String {
    let variables =
        env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"REDLATCH"));
    let inputs = env::args_os().chain(variables.map(|(_, value)| value));

    for input in inputs {
        let input = input.to_string_lossy();
        let Some(address) = input.find("://").map(|at| &input[at..]) else { continue };
        // Encode spaces first, because `redact` treats a space as the end of an address.
        let word = address.replace(' ', "%20");
        let safe = redlatch::redact(&word);
        if safe != word {
            text = text.replace(address, &safe);
        }
    }
    text
}

/// A thread that writes the messages.
struct Writer {
    lines: SyncSender<String>,
    /// Disconnects when the thread has written the last line.
    done: Receiver<()>,
}

/// Locks the background writer, which exists between `write_in_background` and `flush`.
fn lock_writer() -> MutexGuard<'static, Option<Writer>> {
    static WRITER: Mutex<Option<Writer>> = Mutex::new(None);
    WRITER.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write_line(line: &str) {
    // Ignore a write error: there is nowhere to report that standard error is closed.
    drop(io::stderr().write_all(line.as_bytes()));
}

/// Moves the writing of messages to a thread, so that logging does not block.
///
/// The command shares standard error with redlatch, and may fill the pipe. A blocked write must not
/// keep redlatch from stopping the command in time.
pub(crate) fn write_in_background() {
    let mut writer = lock_writer();
    if writer.is_some() {
        return;
    }

    let (lines, queue) = sync_channel::<String>(MAX_QUEUED_LINES);
    let (done_sender, done) = sync_channel(0);
    let thread = thread::Builder::new().spawn(move || {
        for line in &queue {
            write_line(&line);
        }
        drop(done_sender);
    });

    // If no thread can be started, messages are still written directly.
    *writer = thread.ok().map(|_| Writer { lines, done });
}

/// Waits up to `MAX_FLUSH_WAIT` for all messages to be written. Must be called last in `main`.
pub(crate) fn flush() {
    let writer = lock_writer().take();
    if let Some(Writer { lines, done }) = writer {
        // Closing the queue makes the thread end after the last line. `join` has no timeout, so
        // wait on `done` instead.
        drop(lines);
        let _stalled = done.recv_timeout(MAX_FLUSH_WAIT);
    }
}

/// Writes a result to standard output.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()).map_err(|error| {
        Failure::new(Exit::File, format!("cannot write to standard output: {error}"))
    })
}

/// Formats a value as indented JSON.
pub(crate) fn json(value: &impl serde::Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value);
    text.map(|text| text + "\n").map_err(|error| Failure::new(Exit::Internal, error.to_string()))
}

/// Formats a duration like `1m 30s`, in whole milliseconds.
pub(crate) fn format_duration(duration: Duration) -> humantime::FormattedDuration {
    let seconds = Duration::from_secs(duration.as_secs());
    let millis = Duration::from_millis(duration.subsec_millis().into());
    humantime::format_duration(seconds + millis)
}

/// Converts a duration to whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
