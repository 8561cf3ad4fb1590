//! Decides whether the user's program may have removed a held lock on purpose.
//!
//! `redlatch-harness rehearse` often runs a test suite, and tests delete keys to clean up or to
//! simulate a loss. Two holders after that are no bug of the lock.
//!
//! A *token* is the unique value that a holder stores in the key. The commands that contain it show
//! what the lock's normal commands look like. Any other write may have *revoked* the lock.

use std::time::Duration;

use super::tokens::{Token, may_run_in, names_key};
use crate::live::inject::is_reading;
use crate::live::proxy::{Command, LoggedCommand};
use crate::live::rehearsal::guess::{is_script, operation};

impl Token<'_> {
    /// Whether anything other than normal lock commands may have removed the token before `by`.
    ///
    /// `log` has all commands of the program, and `self.commands` those that contain this token.
    pub(super) fn may_be_revoked(&self, key: &str, log: &[LoggedCommand], by: Duration) -> bool {
        // Without a ttl, the lease may end at a time that only the library knows.
        if self.stored.expiries.is_empty() {
            return true;
        }

        let acquired_at = self.commands.first().map_or(Duration::ZERO, |first| first.seen);
        log.iter().any(|logged| {
            may_run_in(logged, &(acquired_at..by))
                && may_write(&logged.command, key)
                && !self.is_normal_lock_command(&logged.command)
        })
    }

    /// Whether the holder of this token has sent a command of the same form.
    fn is_normal_lock_command(&self, command: &Command) -> bool {
        self.commands.iter().any(|logged| self.has_same_form(&logged.command, command))
    }

    /// Whether `other` differs from `ours`, a command with this token, only in tokens and times.
    ///
    /// `SET k a NX PX 500` has the form of `SET k b NX PX 900`, but not of `SET k b XX PX 500`.
    fn has_same_form(&self, ours: &Command, other: &Command) -> bool {
        if ours.args().len() != other.args().len() || operation(ours) != operation(other) {
            return false;
        }

        // Skip the name and the key or script. `operation` has compared scripts by their hash, so
        // that `EVAL text` matches `EVALSHA hash`.
        let pairs = ours.args().iter().zip(other.args()).skip(2);
        let mut options = pairs.filter(|(our_argument, _)| self.is_option(our_argument));
        options.all(|(our_option, other_option)| our_option == other_option)
    }

    /// Whether an argument is an option, such as `XX` or `1`, rather than this token or a time.
    fn is_option(&self, argument: &[u8]) -> bool {
        let looks_like_option = argument.len() <= 1 || argument.iter().all(u8::is_ascii_alphabetic);
        looks_like_option && argument != self.argument
    }
}

/// Whether a command may change `key`, even without naming it.
fn may_write(command: &Command, key: &str) -> bool {
    let writes_key = names_key(command, key) && !is_reading(command);
    writes_key || command.name().starts_with("FLUSH") || may_search_for_keys(command)
}

/// Whether a command is a script that may find its keys itself, as the cleanup of a test does.
fn may_search_for_keys(command: &Command) -> bool {
    // EVAL script numkeys ...
    let declares_no_keys = command.arg(2) == "0";
    let has_pattern = command.args().iter().any(|argument| argument.ends_with(b"*"));
    is_script(command) && (declares_no_keys || has_pattern)
}
