//! Forwards the output of the program that `redlatch-harness rehearse` runs, and keeps the tail for
//! the report.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::process::Child;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::live::POLL_INTERVAL;
use crate::live::adapter::redact;
use crate::live::text::without_ansi;

const MAX_TAIL_BYTES: usize = 16 << 10;
const READ_BYTES: usize = 4096;
/// How long to wait for the pipes to close. A detached process may keep them open forever.
const MAX_DRAIN: Duration = Duration::from_secs(2);

/// The last `MAX_TAIL_BYTES` of the program's stdout and stderr. Each thread that copies one of the
/// two pipes holds a reference to this buffer.
#[derive(Default)]
pub(super) struct Output {
    tail: Arc<Mutex<VecDeque<u8>>>,
}

impl Output {
    /// Starts copying the child's stdout and stderr to our own.
    pub(super) fn follow(&self, child: &mut Child) -> io::Result<()> {
        if let Some(stdout) = child.stdout.take() {
            self.copy(stdout, io::stdout())?;
        }
        if let Some(stderr) = child.stderr.take() {
            self.copy(stderr, io::stderr())?;
        }
        Ok(())
    }

    /// Waits up to `MAX_DRAIN` for the pipes to close, and returns the tail as plain text without
    /// secrets.
    pub(super) fn finish(self) -> String {
        let deadline = Instant::now() + MAX_DRAIN;
        while self.is_copying() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
        }

        let mut tail = self.tail.lock().unwrap_or_else(PoisonError::into_inner);
        let is_truncated = tail.len() == MAX_TAIL_BYTES;
        let text = String::from_utf8_lossy(tail.make_contiguous());

        let mut lines = text.lines();
        if is_truncated {
            // Drop the first line of a truncated tail. It may begin in the middle of a password,
            // which `redact` would not recognize.
            lines.next();
        }
        lines.map(|line| plain_line(line) + "\n").collect()
    }

    /// Returns `true` if a copying thread still holds its reference to `tail`. `finish` polls this
    /// instead of joining the threads, because a join cannot time out.
    fn is_copying(&self) -> bool {
        Arc::strong_count(&self.tail) > 1
    }

    /// Starts a thread that copies a pipe until it ends.
    fn copy(
        &self,
        mut from: impl Read + Send + 'static,
        mut to: impl Write + Send + 'static,
    ) -> io::Result<()> {
        let tail = Arc::clone(&self.tail);
        let mut buffer = [0; READ_BYTES];

        let copy = move || {
            // Append only whole lines to the tail. Otherwise the other pipe's output could land in
            // the middle of a secret, which would then not be redacted.
            let mut pending = Vec::new();
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                // Ignore write errors, so that the command keeps running if our output is closed.
                let _ = to.write_all(&buffer[..length]).and_then(|()| to.flush());

                pending.extend_from_slice(&buffer[..length]);
                if pending.len() > MAX_TAIL_BYTES {
                    append(&tail, pending.drain(..));
                } else if let Some(newline) = pending.iter().rposition(|byte| *byte == b'\n') {
                    append(&tail, pending.drain(..=newline));
                }
            }
            append(&tail, pending);
        };
        thread::Builder::new().name("output".into()).spawn(copy).map(drop)
    }
}

/// Appends to the tail, and drops its oldest bytes so that at most `MAX_TAIL_BYTES` remain.
fn append(tail: &Mutex<VecDeque<u8>>, bytes: impl IntoIterator<Item = u8>) {
    let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
    tail.extend(bytes);
    let surplus = tail.len().saturating_sub(MAX_TAIL_BYTES);
    tail.drain(..surplus);
}

/// Returns a line as a terminal would show it, without colors and secrets.
fn plain_line(line: &str) -> String {
    let line = without_ansi(line);
    // Keep only the text after the last carriage return, with which a progress bar overwrites its
    // line.
    let shown = line.rsplit('\r').find(|part| !part.is_empty()).unwrap_or_default();

    // Replace U+FFFE and U+FFFF, which XML cannot represent.
    redact(shown).replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
}
