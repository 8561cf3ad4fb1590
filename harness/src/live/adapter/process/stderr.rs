//! Keeps the end of an adapter's stderr, for error messages and reports.
//!
//! An *adapter* is the child process that wraps a lock library. It may print passwords and lock
//! tokens, so the text is only available with those removed.

use std::collections::VecDeque;
use std::io::Read;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use crate::live::adapter::redact::redact;

/// How many bytes of stderr are kept. Only the end is kept, since it usually explains a failure.
const MAX_STDERR_BYTES: usize = 16 * 1024;

/// The last bytes of stderr, each with its arrival time.
#[derive(Debug, Default)]
pub(super) struct StderrTail {
    bytes: Mutex<VecDeque<(Instant, u8)>>,
}

impl StderrTail {
    /// Returns the lines without secrets, each with the arrival time of its first byte.
    pub(super) fn lines(&self) -> Vec<(Instant, String)> {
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
    pub(super) fn fill_from(&self, mut stderr: impl Read) {
        let mut bytes = [0; 4096];
        while let Ok(length @ 1..) = stderr.read(&mut bytes) {
            let mut tail = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            tail.extend(bytes[..length].iter().map(|byte| (now, *byte)));

            // Drop whole words, because `redact` would not recognize the rest of a URL or a token.
            while tail.len() > MAX_STDERR_BYTES {
                match tail.iter().position(|(_, byte)| byte.is_ascii_whitespace()) {
                    Some(end_of_word) => drop(tail.drain(..=end_of_word)),
                    // Of one huge word, keep the beginning.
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
