//! The command line of `redlatch-harness`.
//!
//! Each subcommand has a module with its `Args` and a `run` function, whose `Verdict` becomes the
//! exit code. This file dispatches to them, and has their shared helpers for files and output.

/// Like `println!`, but ignores a closed stdout, which must not change the result of a run.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        drop(writeln!(std::io::stdout(), $($words)*));
    }};
}
/// Like `print!`, but does not fail when stdout is closed.
macro_rules! say_text {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        drop(write!(std::io::stdout(), $($words)*));
    }};
}

mod adapter;
mod artefacts;
mod baseline;
mod bugs;
mod client;
mod findings;
mod live;
mod model;
mod nodes;
mod random;
mod rehearse;
mod replay;
mod runs;
mod scenarios;
mod scorecard;
mod scripted;
mod serve;
mod sim;
mod soak;
mod stress;

use std::fmt::{Display, Write as _};
use std::fs;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use redlatch_simulator::internal::CaseResult;

use crate::live::command_line::{CommandLine, quote};
use crate::live::file::read_text;

/// The time between two frames of a spinner.
const SPINNER_TICK: Duration = Duration::from_millis(100);

/// Tests Redlock clients in a simulator and on real servers that fail.
#[derive(Debug, Parser)]
#[command(name = "redlatch-harness", version, about, max_term_width = 100)]
#[command(after_help = internal_commands_help())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs your own command, such as your tests, on real servers that fail
    Rehearse(rehearse::Args),
    /// Tests a lock client, in any language, on real servers that fail
    Live(live::Args),
    /// Lists, installs and checks adapters for lock clients
    Adapter(adapter::Args),
    /// Runs one failure, or one seed, again
    Replay(replay::Args),
    /// Runs a scenario with fixed steps: HTTP proxies, lists of servers, children, readers
    #[command(subcommand)]
    Scripted(scripted::Scenario),
    /// Shows Redlatch at work on nodes in memory that fail
    #[command(disable_help_flag = true)]
    Demo {
        #[arg(allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// Serves embedded nodes for Redlatch's clients, until Ctrl-C
    Serve(serve::Args),

    // `internal_commands_help` lists the hidden commands.
    /// Runs the shipped state machine under many seeded fault schedules, in virtual time
    #[command(hide = true)]
    Sim(sim::Args),
    /// Model-checks every interleaving of small systems
    #[command(hide = true)]
    Model(model::Args),
    /// Plants bugs one at a time, each of which has to be found
    #[command(hide = true)]
    Bugs(bugs::Args),
    /// Runs hundreds of Redlatch clients with random faults; short for `live stress`
    #[command(hide = true)]
    Stress(stress::Args),
    /// Repeats all checks with new seeds, and writes a page that says what they covered
    #[command(hide = true)]
    Soak(soak::Args),
    /// Runs every scenario with every client that comes with the harness, and writes a table
    #[command(hide = true)]
    Scorecard(scorecard::Args),
}

/// Lists the hidden commands for `--help`, under a second heading. Clap supports only one heading
/// for subcommands, so this list is formatted by hand.
fn internal_commands_help() -> String {
    let all = Command::augment_subcommands(clap::Command::default());
    let header = all.get_styles().get_header();
    let literal = all.get_styles().get_literal();

    let mut text = format!("{header}Commands that check Redlatch itself:{header:#}");
    for command in all.get_subcommands().filter(|command| command.is_hide_set()) {
        let about = command.get_about().unwrap_or_default();
        let _ = write!(text, "\n  {literal}{:<9}{literal:#}  {about}", command.get_name());
    }
    text
}

/// The verdict on a run, which decides the exit code. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// All checks passed or were skipped. Exit code 0.
    Valid,
    /// The run was inconclusive, or could not be carried out. Exit code 2, as for bad arguments.
    Unknown,
    /// A check failed. Exit code 1.
    Violation,
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> Self {
        Self::from(match verdict {
            Verdict::Valid => 0,
            Verdict::Violation => 1,
            Verdict::Unknown => 2,
        })
    }
}

impl Verdict {
    pub(crate) const fn of(result: &CaseResult) -> Self {
        match result {
            CaseResult::Valid | CaseResult::Skipped { .. } => Self::Valid,
            CaseResult::Unknown { .. } => Self::Unknown,
            CaseResult::Violated { .. } => Self::Violation,
        }
    }
}

/// Runs the subcommand. On an error, prints it and exits with the verdict `Unknown`.
pub fn main() -> ExitCode {
    match execute(Cli::parse()) {
        Ok(verdict) => verdict.into(),
        Err(error) => {
            eprintln!("redlatch-harness: {error}");
            Verdict::Unknown.into()
        }
    }
}

fn execute(cli: Cli) -> Result<Verdict, Error> {
    match cli.command {
        Command::Sim(args) => sim::run(&args),
        Command::Model(args) => model::run(&args),
        Command::Bugs(args) => bugs::run(&args),
        Command::Replay(args) => replay::run(&args),
        Command::Live(args) => live::run(&args),
        Command::Rehearse(args) => rehearse::run(&args),
        Command::Scripted(scenario) => scripted::run(&scenario),
        Command::Stress(args) => stress::run(&args),
        Command::Soak(args) => soak::run(&args),
        Command::Scorecard(args) => scorecard::run(&args),
        Command::Demo { words } => Ok(match crate::demo::main(words) {
            code if code == ExitCode::SUCCESS => Verdict::Valid,
            code if code == ExitCode::FAILURE => Verdict::Violation,
            _ => Verdict::Unknown,
        }),
        Command::Serve(args) => serve::run(&args),
        Command::Adapter(args) => adapter::run(&args),
    }
}

/// An error that ends a subcommand early.
pub(crate) type Error = Box<dyn std::error::Error>;

/// Reads and parses a file. Errors include its path.
pub(crate) fn read<T, E: Display>(
    path: &Path,
    parse: fn(&str) -> Result<T, E>,
) -> Result<T, Error> {
    let name = path.display();
    let text = read_text(path).map_err(|error| format!("cannot read {name}: {error}"))?;
    Ok(parse(&text).map_err(|error| format!("{name}: {error}"))?)
}

/// Writes a file, and creates its folder.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Error> {
    let with_path = |error| format!("cannot write {}: {error}", path.display());
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).map_err(with_path)?;
    }
    fs::write(path, text).map_err(with_path)?;
    Ok(())
}

/// Checks that a file can be written, without creating or changing it. Creates its folder.
pub(crate) fn check_writable(path: &Path) -> Result<(), Error> {
    // Prefix the parent with `.`, because the parent of a bare file name is an empty path.
    let folder = Path::new(".").join(path.parent().unwrap_or(path));
    let opened = if path.exists() {
        fs::File::options().append(true).open(path)
    } else {
        fs::create_dir_all(&folder).and_then(|()| tempfile::tempfile_in(folder))
    };
    Ok(opened.map(drop).map_err(|error| format!("cannot write {}: {error}", path.display()))?)
}

/// Generates a seed that is short enough to type.
pub(crate) fn random_seed() -> u64 {
    fastrand::u64(..1 << 32)
}

/// Returns the current Git commit, with `-dirty` if files have changed. `None` outside a checkout.
pub(crate) fn commit() -> Option<String> {
    // With all tags excluded, `describe` prints the commit's hash.
    let arguments = ["describe", "--always", "--dirty", "--exclude", "*"];
    let output = std::process::Command::new("git").args(arguments).output().ok()?;
    let commit = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    if output.status.success() && !commit.is_empty() { Some(commit) } else { None }
}

/// Formats the first line of output: `what`, followed by the current commit.
pub(crate) fn heading(what: &str) -> String {
    match commit() {
        Some(commit) => format!("{what}  commit {commit}"),
        None => what.to_owned(),
    }
}

/// Creates a progress bar, which is shown only on a terminal.
pub(crate) fn progress(length: u64, unit: &str) -> Result<ProgressBar, Error> {
    let bar =
        if io::stdout().is_terminal() { ProgressBar::new(length) } else { ProgressBar::hidden() };
    let template = format!("{{bar:30}} {{pos}}/{{len}} {unit}  {{eta}} left  {{msg}}");
    bar.set_style(ProgressStyle::with_template(&template)?);
    Ok(bar)
}

/// Creates a spinner labelled `what`, which is shown only on a terminal.
pub(crate) fn spinner(what: &str) -> Result<ProgressBar, Error> {
    let bar =
        if io::stdout().is_terminal() { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
    bar.set_style(ProgressStyle::with_template("{spinner} {msg}  {elapsed}")?);
    bar.set_message(what.to_owned());
    bar.enable_steady_tick(SPINNER_TICK);
    Ok(bar)
}

/// Parses the duration of a flag, and warns if it is in months, because the user probably meant
/// minutes.
pub(crate) fn parse_duration(text: &str) -> Result<std::time::Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if text.contains('M') {
        let (minutes, months) = (text.replace('M', "m"), text.replace('M', "months"));
        eprintln!(
            "redlatch-harness: M in {text} means months; write {minutes} for minutes, or {months}"
        );
    }
    Ok(duration)
}
