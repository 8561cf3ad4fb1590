//! The exit codes of `redlatch`, and [`Failure`], the error that every subcommand returns to
//! `main`.

use std::fmt;
use std::process::ExitCode;

use redlatch::{Error, Obstacle};

/// Shells report termination by signal N as this code plus N.
const SIGNAL_BASE: u8 = 128;

/// The exit status of redlatch.
///
/// The codes are stable. They come from `sysexits.h` where possible, because few commands return
/// those codes themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Success. `status`: the lock is held. `doctor`: no problems.
    Done,
    /// `status`, `revoke`: the lock is free.
    Free,
    /// `doctor`: there are problems.
    Problems,
    /// The arguments or settings are wrong. Nothing was sent to the nodes.
    Usage,
    /// The input is not a lease, or the lock's key contains something other than a lock.
    Data,
    /// Too few nodes replied or were allowed to vote.
    NoQuorum,
    /// The operating system denied a thread, a signal handler or random bytes.
    Internal,
    /// A file could not be read or written.
    File,
    /// Another client holds the lock.
    Contended,
    /// The lock was lost.
    Lost,
    /// The exit code of the command, or a code that the user chose with an `--exit-if-*` flag.
    Command(u8),
    /// A signal ended the command, or interrupted redlatch's wait for the lock. Redlatch then
    /// terminates with the same signal if it can.
    Signal(u8),
}

/// The table of exit codes in `--help`.
pub(crate) const TABLE: &str = "\
Exit codes:
      0  success; `run`: the command ended with 0; `status`: the lock is held; `doctor`: no problems
      1  `status`: the lock is free; `doctor`: there are problems
     64  usage error: an argument, a setting, or the configuration file
     65  the input is not a lease; `revoke`, `run --once`: the key holds something other than a lock
     69  too many nodes are unreachable, reply with an error, or are quarantined
     70  the system denied redlatch a thread, a signal handler, or random bytes
     74  a file or stream could not be read or written
     75  another client holds the lock: try again later, or wait longer
     76  the lock was lost, and `run` has stopped the command; or the lease has expired
    126  `run`: the command was found but cannot be executed
    127  `run`: the command was not found
  128+N  `run`, `acquire`: signal N ended the command, or the wait for the lock
  other  `run`: the exit code of the command

`run` returns 64 to 75 only if the command was not started, and 76 only if it
was. If your command uses these codes itself, wrap it in a script that changes them.";

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

impl Exit {
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Free | Self::Problems => 1,
            Self::Usage => 64,
            Self::Data => 65,
            Self::NoQuorum => 69,
            Self::Internal => 70,
            Self::File => 74,
            Self::Contended => 75,
            Self::Lost => 76,
            Self::Command(code) => code,
            Self::Signal(number) => SIGNAL_BASE.saturating_add(number),
        }
    }

    /// Returns `true` if the command exited with a code that redlatch reserves for its own
    /// failures.
    pub(crate) const fn is_reserved_command_code(self) -> bool {
        matches!(self, Self::Command(64..=76 | 126 | 127))
    }
}

/// An exit code for scripts and a message for people, without passwords or lock tokens.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    /// Whether so many nodes rejected the credentials or denied an ACL permission that fewer than a
    /// majority remain.
    pub(crate) is_denied: bool,
    /// Whether a key on a minority blocks the lock after a restart. It may have no holder.
    pub(crate) is_vetoed: bool,
    message: String,
    /// One line for each node's reply, which only --verbose shows.
    pub(crate) nodes: Vec<String>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            is_denied: false,
            is_vetoed: false,
            message: message.into(),
            nodes: Vec::new(),
        }
    }

    /// Attaches each node's reply. Only --verbose shows the replies.
    pub(crate) fn with_nodes(
        self,
        replies: impl IntoIterator<Item = (impl fmt::Display, impl fmt::Display)>,
    ) -> Self {
        let nodes = replies.into_iter().map(|(node, reply)| format!("  {node}: {reply}"));
        Self { nodes: nodes.collect(), ..self }
    }

    /// Prefixes the message with `context` and a colon.
    pub(crate) fn with_context(self, context: impl fmt::Display) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    /// Appends a sentence to the message.
    pub(crate) fn with_hint(self, hint: impl fmt::Display) -> Self {
        Self { message: format!("{}. {hint}", self.message), ..self }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match &error {
            // The job's key holds another library's lock, or an application's data.
            Error::Blocked { obstacle: Obstacle::Foreign | Obstacle::Record, .. } => Exit::Data,
            Error::Contended { .. } | Error::Blocked { .. } => Exit::Contended,
            Error::NoQuorum { .. }
            | Error::TooLate { .. }
            | Error::Quarantined { .. }
            | Error::DeadlineExceeded { .. }
            | Error::AtRisk { .. }
            | Error::Unconfirmed { .. } => Exit::NoQuorum,
            Error::Lost { .. } => Exit::Lost,
            Error::Invalid(_) => Exit::Usage,
            Error::NotALock { .. } => Exit::Data,
            Error::System(_) | Error::Closed | _ => Exit::Internal,
        };

        let mut message = error.to_string();
        let Some(votes) = error.votes() else { return Self::new(exit, message) };

        // The library's message includes `votes.reasons()`, the replies of the nodes that did not
        // accept. Remove that list for brevity, unless error replies caused the failure. --verbose
        // shows all replies in any case.
        let needs_reasons = votes.has_answered_error() && exit == Exit::NoQuorum;
        if !needs_reasons {
            message = message.replace(&votes.reasons(), "");
        }

        let failure = Self::new(exit, message).with_nodes(votes.iter());
        let is_vetoed = error.votes().is_some_and(|votes| votes.restarted().is_some());
        Self { is_denied: error.is_denied(), is_vetoed, ..failure }
    }
}
