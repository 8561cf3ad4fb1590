//! Builds the command lines that reports print, so that a user can repeat a run.

use std::fmt::Display;
use std::time::Duration;

use super::quote;

/// A call of `redlatch-harness`, for a shell.
pub(crate) struct CommandLine {
    arguments: Vec<String>,
}

impl CommandLine {
    pub(crate) fn new(subcommand: &str) -> Self {
        Self { arguments: vec![subcommand.to_owned()] }
    }

    /// Appends one argument. The caller has to `quote` any text that comes from the user.
    pub(crate) fn arg(&mut self, argument: impl Display) {
        self.arguments.push(argument.to_string());
    }

    /// Appends a flag and its value. As with `arg`, the value is not quoted.
    pub(crate) fn option(&mut self, flag: &str, value: impl Display) {
        self.arg(flag);
        self.arg(value);
    }

    /// Appends a flag whose value is a duration, in whole milliseconds.
    pub(crate) fn duration(&mut self, flag: &str, duration: Duration) {
        self.option(flag, format!("{}ms", duration.as_millis()));
    }

    pub(crate) fn seed(&mut self, seed: u64) {
        self.option("--seed", format!("{seed:#x}"));
    }

    /// Appends `--` and the user's own command, quoted. No flag can follow it.
    pub(crate) fn user_command(&mut self, command: &[String]) {
        self.arg("--");
        self.arguments.extend(command.iter().map(quote));
    }

    pub(crate) fn build(self) -> String {
        format!("redlatch-harness {}", self.arguments.join(" "))
    }
}
