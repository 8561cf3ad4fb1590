//! Signals that redlatch handles, and those that it passes on to the command.

use std::fs;
use std::future::poll_fn;
use std::task::Poll;

use rustix::process::{Signal, getpid};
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

/// When a signal is passed on to the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relay {
    Always,
    /// With a terminal, the command gets the signal from there. Redlatch ignores it, because it has
    /// to release the lock.
    UnlessTerminal,
    /// With a terminal, redlatch does not handle the signal: Ctrl-Z suspends both.
    OnlyWithoutTerminal,
}

/// Signals that are handled while the command runs.
const RELAYED: [(Signal, Relay); 9] = [
    (Signal::HUP, Relay::Always),
    (Signal::TERM, Relay::Always),
    (Signal::USR1, Relay::Always),
    (Signal::USR2, Relay::Always),
    (Signal::INT, Relay::UnlessTerminal),
    (Signal::QUIT, Relay::UnlessTerminal),
    (Signal::TSTP, Relay::OnlyWithoutTerminal),
    (Signal::CONT, Relay::OnlyWithoutTerminal),
    (Signal::WINCH, Relay::OnlyWithoutTerminal),
];

/// Signals that ask a program to end, and redlatch while it waits for a lock.
pub(crate) const STOPS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// Receives signals.
pub(crate) struct Signals {
    terminal: Terminal,
    streams: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Receives the signals that end redlatch while it waits for a lock.
    pub(crate) fn while_waiting() -> Result<Self, Failure> {
        Self::listen(Terminal::Absent, STOPS.into_iter())
    }

    /// Receives these, and the signals that are passed on to a command.
    pub(crate) fn for_command(terminal: Terminal) -> Result<Self, Failure> {
        let heard = RELAYED.into_iter().filter(|(_, relay)| match relay {
            Relay::Always | Relay::UnlessTerminal => true,
            Relay::OnlyWithoutTerminal => terminal == Terminal::Absent,
        });
        Self::listen(terminal, heard.map(|(signal, _)| signal))
    }

    fn listen(terminal: Terminal, signals: impl Iterator<Item = Signal>) -> Result<Self, Failure> {
        let ignored = ignored();
        let mut streams = Vec::new();
        for signal in signals.filter(|signal| !is_in(ignored, *signal)) {
            streams.push((signal, hear(signal)?));
        }
        Ok(Self { terminal, streams })
    }

    /// The next signal.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// The next signal that asks to end.
    pub(crate) async fn next_ending(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if STOPS.contains(&signal) {
                return signal;
            }
        }
    }

    /// Waits for `task`, unless a signal asks to end before.
    pub(crate) async fn unless_stopped<T>(
        &mut self,
        task: impl Future<Output = T>,
    ) -> Result<T, Signal> {
        tokio::select! {
            biased;
            signal = self.next_ending() => Err(signal),
            output = task => Ok(output),
        }
    }

    /// Whether the command gets the signal from the terminal, and not from us.
    pub(crate) fn is_from_terminal(&self, signal: Signal) -> bool {
        self.terminal == Terminal::Present && RELAYED.contains(&(signal, Relay::UnlessTerminal))
    }
}

/// Receives one signal, even if redlatch was started to ignore it.
pub(crate) fn hear(signal: Signal) -> Result<unix::Signal, Failure> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
        .map_err(|error| Failure::new(Exit::Internal, format!("cannot handle signals: {error}")))
}

/// The exit code of a process that `signal` has ended.
pub(crate) fn exit(signal: Signal) -> Exit {
    Exit::Signal(u8::try_from(signal.as_raw()).unwrap_or(u8::MAX))
}

/// Ends redlatch by the signal that has ended the command, or the wait for a lock, because bash
/// ends its script after Ctrl-C only if the program died of it. Returns for signals that nobody
/// sends to end a program. The caller then exits with a code.
pub(crate) fn end_by(number: u8) {
    let number = i32::from(number);
    // Not QUIT, which would leave a core file.
    let ends = [Signal::HUP, Signal::INT, Signal::TERM].iter().any(|it| it.as_raw() == number);
    // The first process of a container does not get its own signals.
    if ends && !getpid().is_init() {
        drop(signal_hook::low_level::emulate_default_handler(number));
    }
}

/// The signals that this process was started to ignore, for example by nohup. Handling them would
/// also make the command receive them. Without unsafe code, only Linux tells.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Whether the mask contains the signal. Bit 0 is signal 1.
pub(crate) fn is_in(mask: u64, signal: Signal) -> bool {
    u32::try_from(signal.as_raw() - 1).is_ok_and(|bit| mask.checked_shr(bit).unwrap_or(0) & 1 == 1)
}
