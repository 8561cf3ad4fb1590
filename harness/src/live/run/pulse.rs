//! Detects stalls, so that the judge does not blame a client for a delay that a stall may have
//! caused.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::POLL_INTERVAL;
use crate::live::judge::MIN_STALL;
use crate::live::record::Recorder;

/// A thread that wakes regularly, and records late wakeups as stalls. Dropping it ends the thread.
pub(super) struct Pulse {
    /// Nothing is sent on this channel. The thread ends when the channel is closed.
    alive: mpsc::Sender<()>,
    thread: thread::JoinHandle<Vec<Range<Duration>>>,
}

impl Pulse {
    pub(super) fn start(recorder: Arc<Recorder>) -> Self {
        Self::start_with_probe(recorder, || {})
    }

    /// Like `start`, but calls `probe` on each wakeup. A slow probe counts as a stall too.
    pub(super) fn start_with_probe(
        recorder: Arc<Recorder>,
        probe: impl Fn() + Send + 'static,
    ) -> Self {
        let (alive, dropped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut stalls = Vec::new();
            let mut before = recorder.now();

            while dropped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                probe();
                let now = recorder.now();
                if now - before > MIN_STALL {
                    stalls.push(before..now);
                }
                before = now;
            }
            stalls
        });

        Self { alive, thread }
    }

    /// Stops the thread, and returns the stalls.
    pub(super) fn stop(self) -> Vec<Range<Duration>> {
        drop(self.alive);
        self.thread.join().unwrap_or_default()
    }
}
