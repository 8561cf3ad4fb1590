//! Receives the signals that redlatch handles itself, and those that it forwards to the command.
//!
//! A terminal sends Ctrl-C to both redlatch and the command. Forwarding that signal would deliver
//! it twice, so each received signal records whether it came from the terminal.
//!
//! `redlatch run --help` lists all signals in a table, which `tests/services` verifies.

use std::fs;
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};

use rustix::process::{Signal, getpid};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::signal::unix::{self, SignalKind};

use crate::exit::{Exit, Failure};

/// Whether there is a terminal, whose Ctrl-C reaches the command directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Terminal {
    Present,
    Absent,
}

impl Terminal {
    /// Checks whether this process has a controlling terminal.
    pub(crate) fn find() -> Self {
        match fs::File::open("/dev/tty") {
            Ok(_) => Self::Present,
            Err(_) => Self::Absent,
        }
    }
}

/// Signals that ask a program to terminate.
pub(crate) const STOP_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// Signals that redlatch forwards to the command, and otherwise ignores.
const FORWARD_ONLY: [Signal; 4] = [Signal::USR1, Signal::USR2, Signal::WINCH, Signal::URG];
/// Job control signals, which redlatch forwards only if there is no terminal.
///
/// With a terminal, Ctrl-Z suspends redlatch along with the command. CONT is listed last, so that
/// if it is pending together with TSTP, TTIN or TTOU, it is forwarded after them.
const JOB_CONTROL: [Signal; 4] = [Signal::TSTP, Signal::TTIN, Signal::TTOU, Signal::CONT];
/// Signals that a terminal sends to the command, and to redlatch too.
const SENT_BY_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];

/// After the terminal has sent a signal, the same signal from a process counts as a duplicate for
/// this long. A wrapper such as `npm run` also receives Ctrl-C, and forwards it to redlatch.
const MAX_DUPLICATE_DELAY: Duration = Duration::from_millis(500);

/// Returns [`STOP_SIGNALS`], and the other signals that terminate most programs.
///
/// Signals that report a crash of redlatch itself, such as SEGV, are left out.
pub(crate) fn terminating_signals() -> impl Iterator<Item = Signal> {
    let others =
        [Signal::ABORT, Signal::ALARM, Signal::VTALARM, Signal::PROF, Signal::XCPU, Signal::XFSZ]
            .into_iter();

    #[cfg(target_os = "linux")]
    let others = {
        use rustix_libc_wrappers::process::SignalExt;
        let real_time = (0..).map_while(Signal::rt);
        others.chain([Signal::IO, Signal::POWER]).chain(real_time)
    };
    STOP_SIGNALS.into_iter().chain(others)
}

/// A signal that redlatch has received.
#[derive(Clone, Copy)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// Whether the terminal sent the signal, so that all foreground processes have received it.
    ///
    /// Also true for the duplicate that a wrapper such as `npm run` forwards.
    pub(crate) is_from_terminal: bool,
}

/// Receives a set of signals, which then no longer have their default effect on redlatch.
pub(crate) struct Signals {
    listeners: Vec<Listener>,
    /// The signals that cancel the wait for a lock.
    cancelling_signals: Vec<Signal>,
}

impl Signals {
    /// Listens for `STOP_SIGNALS`, which cancel the wait of `redlatch acquire` for a lock.
    pub(crate) fn while_waiting() -> Result<Self, Failure> {
        // Nothing is forwarded, so it does not matter whether a signal comes from a terminal.
        Self::listen(Terminal::Absent, STOP_SIGNALS.into_iter())
    }

    /// Listens for all signals that cancel the wait for a lock or are forwarded to the command.
    pub(crate) fn for_command(terminal: Terminal) -> Result<Self, Failure> {
        let signals = terminating_signals().chain(FORWARD_ONLY);
        match terminal {
            Terminal::Present => Self::listen(terminal, signals),
            Terminal::Absent => Self::listen(terminal, signals.chain(JOB_CONTROL)),
        }
    }

    /// Installs a handler for each of `signals`, except for those that were inherited as ignored.
    fn listen(terminal: Terminal, signals: impl Iterator<Item = Signal>) -> Result<Self, Failure> {
        let ignored_mask = ignored_mask();

        let mut listeners = Vec::new();
        for signal in signals.filter(|signal| !mask_contains(ignored_mask, *signal)) {
            match Listener::new(signal, terminal) {
                Ok(listener) => listeners.push(listener),
                Err(error) if STOP_SIGNALS.contains(&signal) => {
                    return Err(handler_failure(&error));
                }
                // Skip any other signal that cannot get a handler. The user mode of QEMU before 5.0
                // fails `sigaction` for `SIGRTMAX` with `EINVAL` (DynamoRIO/dynamorio#4752), so
                // treating that as fatal would keep redlatch from running any command there. Later
                // versions report success for a signal that they cannot map (`do_sigaction` in
                // `linux-user/signal.c`).
                Err(_) => {}
            }
        }

        Ok(Self { listeners, cancelling_signals: terminating_signals().collect() })
    }

    /// Prevents `signal` from cancelling the wait for a lock.
    pub(crate) fn ignore_while_waiting(&mut self, signal: Signal) {
        self.cancelling_signals.retain(|other| *other != signal);
    }

    /// Waits for the next signal. If several signals are pending, returns the first in `listeners`.
    pub(crate) async fn next(&mut self) -> Received {
        poll_fn(|context| {
            for listener in &mut self.listeners {
                if listener.stream.poll_recv(context).is_ready() {
                    return Poll::Ready(listener.identify_sender());
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Waits for one of the `wanted` signals, and discards all others.
    pub(crate) async fn next_of(&mut self, wanted: &[Signal]) -> Received {
        loop {
            let received = self.next().await;
            if wanted.contains(&received.signal) {
                return received;
            }
        }
    }

    /// Waits for `task`. Returns the signal as an error if a terminating signal arrives first.
    pub(crate) async fn unless_stopped<T>(
        &mut self,
        task: impl Future<Output = T>,
    ) -> Result<T, Signal> {
        // The list is cloned because `next_of` borrows all of `self`.
        let cancelling = self.cancelling_signals.clone();
        tokio::select! {
            biased;
            received = self.next_of(&cancelling) => Err(received.signal),
            output = task => Ok(output),
        }
    }
}

/// Receives one kind of signal.
struct Listener {
    signal: Signal,
    /// Wakes the task when the signal arrives, but does not know the sender.
    stream: unix::Signal,
    /// A second handler for the same signal, which records the sender of each delivery. `None` if
    /// the signal cannot come from a terminal.
    origins: Option<SignalsInfo<WithRawSiginfo>>,
    /// When the terminal last sent the signal, or `None` if it never has.
    last_from_terminal: Option<Instant>,
}

impl Listener {
    fn new(signal: Signal, terminal: Terminal) -> io::Result<Self> {
        // tokio's stream does not report the sender, so signal-hook records it. Register
        // signal-hook's handler first: handlers run in the order of their registration (see
        // `register` in signal-hook-registry 1.4), and the task could otherwise wake before the
        // sender is recorded.
        let may_come_from_terminal =
            terminal == Terminal::Present && SENT_BY_TERMINAL.contains(&signal);
        let origins =
            if may_come_from_terminal { Some(SignalsInfo::new([signal.as_raw()])?) } else { None };
        let stream = unix::signal(SignalKind::from_raw(signal.as_raw()))?;

        Ok(Self { signal, stream, origins, last_from_terminal: None })
    }

    /// Determines whether the delivery that has just woken `stream` came from the terminal.
    fn identify_sender(&mut self) -> Received {
        let signal = self.signal;
        let Some(origins) = &mut self.origins else {
            return Received { signal, is_from_terminal: false };
        };

        // Check the sender of every pending delivery, because several may be coalesced into one
        // wake-up. A signal from the terminal has the kernel as its sender.
        let mut is_from_process = false;
        for origin in origins.pending() {
            // On Linux, a positive `si_code` means that the kernel sent the signal. On other
            // systems the sender is unknown, so assume the terminal.
            if origin.si_code > 0 || cfg!(not(target_os = "linux")) {
                self.last_from_terminal = Some(Instant::now());
            } else {
                is_from_process = true;
            }
        }

        // If a process sends the same signal shortly after the terminal did, assume that the
        // process is a wrapper forwarding the terminal's signal.
        let repeats_terminal =
            || self.last_from_terminal.is_some_and(|at| at.elapsed() < MAX_DUPLICATE_DELAY);
        Received { signal, is_from_terminal: !is_from_process || repeats_terminal() }
    }
}

/// Receives one signal, even if redlatch inherited it as ignored.
pub(crate) fn listen_to(signal: Signal) -> Result<unix::Signal, Failure> {
    unix::signal(SignalKind::from_raw(signal.as_raw())).map_err(|error| handler_failure(&error))
}

fn handler_failure(error: &io::Error) -> Failure {
    Failure::new(Exit::Internal, format!("cannot handle signals: {error}"))
}

/// Returns the exit status of a process that was terminated by `signal`.
pub(crate) fn exit(signal: Signal) -> Exit {
    Exit::Signal(u8::try_from(signal.as_raw()).unwrap_or(u8::MAX))
}

/// Terminates redlatch with the signal that ended the command or the wait for a lock.
///
/// After Ctrl-C, bash aborts its script only if the program died of the signal. After a normal exit
/// with any code, the script would continue: see SIGNALS in the manual of bash 5.2.
///
/// Only HUP, INT and TERM are raised. For other signals this function returns, and the caller exits
/// with a code.
pub(crate) fn terminate_by(number: u8) {
    let number = i32::from(number);
    // Leave out QUIT: dying of it would dump core.
    let fatal = [Signal::HUP, Signal::INT, Signal::TERM];
    let is_fatal = fatal.iter().any(|signal| signal.as_raw() == number);

    // Don't raise the signal as PID 1 of a container. PID 1 gets no signal for which it has no
    // handler (see `pid_namespaces(7)`), so `emulate_default_handler` of signal-hook 0.4 would fall
    // back to `abort`.
    if is_fatal && !getpid().is_init() {
        drop(signal_hook::low_level::emulate_default_handler(number));
    }
}

/// Returns the mask of signals that this process inherited as ignored, for example from nohup.
///
/// These signals must not get a handler: exec resets a handled signal to its default disposition,
/// so the command would no longer ignore the signal. Only Linux exposes the mask without unsafe
/// code; elsewhere this returns 0.
fn ignored_mask() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Returns `true` if the mask contains the signal. Bit 0 is signal 1.
pub(crate) fn mask_contains(mask: u64, signal: Signal) -> bool {
    let Ok(bit) = u32::try_from(signal.as_raw() - 1) else { return false };
    mask.checked_shr(bit).is_some_and(|shifted| shifted & 1 == 1)
}
