//! Builds the command lines that reports print, so that a user can repeat a run.

use std::ffi::OsStr;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use super::plan::Plan;
use super::scale::Scale;
use super::secrets::hide_secrets;

/// Where a replay command gets its plan from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source<'a> {
    /// The plan is regenerated from its scenario and its seed.
    Scenario(&'a Plan),
    File(&'a Path),
    /// A random plan that was not saved can be reproduced only by repeating the whole search.
    Search {
        plans: usize,
        seed: u64,
    },
}

/// A shell command line that runs `redlatch-harness`.
#[derive(Debug)]
#[must_use]
pub(crate) struct CommandLine {
    arguments: Vec<String>,
}

impl CommandLine {
    pub(crate) fn new(subcommand: &str) -> Self {
        Self { arguments: vec![subcommand.to_owned()] }
    }

    /// Begins the command that repeats a run. The caller adds the flags for nodes and clients.
    pub(crate) fn replay(source: Source<'_>, scale: Scale) -> Self {
        let mut command = Self::new("live");
        match source {
            Source::Scenario(plan) => {
                command.option("--scenario", &plan.scenario);
                command.seed(plan.seed);
                if plan.is_unguarded {
                    command.arg("--no-restart-guard");
                }
            }
            Source::File(path) => command.option("--plan", quote(path)),
            Source::Search { plans, seed } => {
                command.option("--random", plans);
                command.seed(seed);
            }
        }

        if let Some(ttl) = scale.ttl() {
            command.duration("--ttl", ttl);
        }
        command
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
        // Hide secrets, because the user's shell may have expanded a variable such as
        // `$DB_PASSWORD` into an argument.
        self.arguments.extend(command.iter().map(|argument| quote(hide_secrets(argument))));
    }

    #[must_use]
    pub(crate) fn build(self) -> String {
        format!("redlatch-harness {}", self.arguments.join(" "))
    }
}

/// Quotes an argument for a shell.
pub(crate) fn quote(word: impl AsRef<OsStr>) -> String {
    // `try_quote` fails only on a NUL byte, which no command-line argument contains.
    shlex::try_quote(&word.as_ref().to_string_lossy()).unwrap_or_default().into_owned()
}
