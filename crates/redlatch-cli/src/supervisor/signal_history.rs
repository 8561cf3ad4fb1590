//! Remembers the signals that redlatch receives during one run of the command.
//!
//! The supervisor makes three decisions that depend on which signal arrived:
//!
//! | signal | Has it ended the command? | Is the work interrupted? | Does redlatch shut down? |
//! | --- | --- | --- | --- |
//! | INT, QUIT, TERM | yes, with any exit status | yes | yes |
//! | HUP, ALRM and the like | if the command died of it | yes | no |
//! | USR1, USR2 | if the command died of it | if the command died of it | no |
//! | CONT, WINCH, URG | no | no | no |

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::process::Signal;

use crate::signals::{Received, terminating_signals};

/// The signals that always mean "stop". Not HUP, on which many programs reload their configuration.
const SHUTDOWN_SIGNALS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::TERM];
/// Signals that do not terminate a process.
///
/// They often follow a terminating signal: `timeout` and systemd send CONT after that signal, and a
/// window may be resized while the command finishes.
const HARMLESS_SIGNALS: [Signal; 3] = [Signal::CONT, Signal::WINCH, Signal::URG];

/// A summary of the signals that redlatch has received during one run of the command.
#[derive(Default)]
pub(super) struct SignalHistory {
    /// The signal to blame if the command exits now. This is the latest of `SHUTDOWN_SIGNALS`, or
    /// else the latest signal that is not in `HARMLESS_SIGNALS`. `None` if no such signal has
    /// arrived.
    likely_exit_cause: Option<Received>,
    /// The signal that has interrupted the command's work, if any. If it is set, the work may be
    /// unfinished even if the command exits with 0.
    interrupted_by: Option<Signal>,
}

impl SignalHistory {
    /// Records a signal that redlatch has received.
    pub(super) fn record(&mut self, received: Received) {
        let signal = received.signal;
        if HARMLESS_SIGNALS.contains(&signal) {
            return;
        }

        // A terminating signal always interrupts the work (the first two rows of the module's
        // table). For USR1 and USR2, `record_exit` decides.
        if terminating_signals().any(|other| other == signal) {
            self.interrupted_by = Some(signal);
        }

        // Once `likely_exit_cause` holds INT, QUIT or TERM, only another of these may replace it.
        // `shutdown_signal` reads this field, and would otherwise miss the request to shut down.
        if SHUTDOWN_SIGNALS.contains(&signal) || self.shutdown_signal().is_none() {
            self.likely_exit_cause = Some(received);
        }
    }

    /// Records the command's exit. Returns the signal that caused the exit, if redlatch received
    /// that signal.
    pub(super) fn record_exit(&mut self, status: ExitStatus) -> Option<Received> {
        let cause = self.likely_exit_cause?;
        let has_died_of_it = status.signal() == Some(cause.signal.as_raw());
        if !has_died_of_it && !SHUTDOWN_SIGNALS.contains(&cause.signal) {
            return None;
        }

        self.interrupted_by = Some(cause.signal);
        Some(cause)
    }

    pub(super) fn interrupted_by(&self) -> Option<Signal> {
        self.interrupted_by
    }

    /// Returns the latest signal that has asked redlatch itself to shut down.
    pub(super) fn shutdown_signal(&self) -> Option<Signal> {
        let signal = self.likely_exit_cause?.signal;
        if SHUTDOWN_SIGNALS.contains(&signal) { Some(signal) } else { None }
    }
}
