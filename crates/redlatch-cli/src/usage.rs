//! Parses the command line, and adds a *tip* to clap's errors that says what to write instead.
//!
//! Most mistakes are habits from other tools, such as `-h HOST` from `redis-cli`, or the flags of
//! `flock`. If `correction` can repair the line, the tip shows the whole corrected line.

mod correction;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};

use self::correction::suggest_command_line;
use crate::args::Arguments;

/// The position of the subcommand, after the program's own name.
const SUBCOMMAND_INDEX: usize = 1;

const HOST_TIP: &str =
    "to name a server, use '-n redis://HOST'; for help, use 'redlatch COMMAND --help'";
const WAIT_TIP: &str = "to wait for up to 10 seconds, use '--wait 10s'";
const NO_WAIT_TIP: &str = "to try only once, use '--wait 0'";
const EXIT_CODE_TIP: &str =
    "a busy lock gives the exit code 75; to choose another for 'run', use '--exit-if-running CODE'";

/// Parses the arguments.
///
/// Printing the help or the version exits with 0, which a script treats as success. So `-h` and
/// `-V` are errors where they may mean something else: `-h HOST`, or `redlatch run job df -h`.
pub(crate) fn parse(args: &[OsString]) -> Result<Arguments, clap::Error> {
    let error = match Arguments::try_parse_from(args) {
        Ok(arguments) => return Ok(arguments),
        Err(error) => error,
    };

    // Clap also returns the help and the version as errors.
    let is_mistake = error.use_stderr();
    if is_mistake || is_deliberate_help_request(args) {
        return Err(error);
    }

    // Parse again without `-h` and `-V`, so that clap reports the flag as unknown.
    let strict = Arguments::command().disable_help_flag(true).disable_version_flag(true);
    match strict.try_get_matches_from(args) {
        Err(unknown_flag) => Err(unknown_flag),
        Ok(_) => Err(error),
    }
}

/// Returns `true` if a help or version flag is deliberate: it is the last argument, and cannot be
/// meant for the program that redlatch runs.
fn is_deliberate_help_request(args: &[OsString]) -> bool {
    let Some((last, all_but_last)) = args.split_last() else { return true };

    // `-h` with text attached is not a request for help: for `mysql` and `psql`, `-hdb` names the
    // host `db`.
    if last != "-h" && last.as_encoded_bytes().starts_with(b"-h") {
        return false;
    }

    // Parse the line without its last argument, to see what precedes the flag. With
    // `ignore_errors`, clap accepts an incomplete line, and fails only if it meets a help or
    // version flag.
    let lenient = Arguments::command().ignore_errors(true);
    let is_last_a_subcommand = lenient.find_subcommand(last).is_some();
    let Ok(matches) = lenient.try_get_matches_from(all_but_last) else {
        // A help or version flag comes before the last argument. Count it as deliberate only in the
        // form `redlatch --help run`.
        return matches!(all_but_last, [_redlatch, _flag]) && is_last_a_subcommand;
    };

    // After the name of the lock, the flag may be the command's: `redlatch run job df -h`.
    match matches.subcommand() {
        Some(("run", run)) => !run.contains_id("resources"),
        Some(("lead", lead)) => !lead.contains_id("role"),
        _ => true,
    }
}

/// Formats a usage error in the style of our own errors, and redacts the passwords of misplaced
/// URLs.
pub(crate) fn describe(mut error: clap::Error, args: &[OsString]) -> String {
    if let Some(tip) = tip(&error, args) {
        // Our tip replaces clap's suggestion, so remove that and the usage line that repeats it.
        // Clap just picks the most similar flag, which can mislead: --node-timeout for --timeout.
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    let text = error.render().to_string();
    let text = match text.strip_prefix("error: ") {
        Some(reason) => format!("redlatch: {reason}"),
        None => text,
    };
    let text = crate::output::without_passwords(text);
    text.lines().map(|line| redlatch::redact(line) + "\n").collect()
}

/// Returns a tip on what to write instead, if the mistake is a known habit from another tool.
fn tip(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let subcommand = args.get(SUBCOMMAND_INDEX)?.to_str()?;
    let flag = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(flag)) => flag.as_str(),
        Some(_) | None => "",
    };

    // `parse` has rejected the help flag. Either the flag belongs to the program and `--` is
    // missing, or the flag was meant to name a host.
    if ["-h", "--help"].contains(&flag) {
        return Some(suggest_command_line(args).unwrap_or(HOST_TIP.to_owned()));
    }

    let reads_lease = ["release", "extend"].contains(&subcommand);
    if reads_lease && error.kind() == ErrorKind::UnknownArgument {
        return Some(format!(
            "'{subcommand}' takes no name: it reads the lease that 'redlatch acquire' has \
             printed from its standard input"
        ));
    }

    suggest_command_line(args).or_else(|| flock_tip(subcommand, flag).map(str::to_owned))
}

/// Returns a tip that names our equivalent of a `flock` flag.
fn flock_tip(subcommand: &str, flag: &str) -> Option<&'static str> {
    if !["run", "acquire"].contains(&subcommand) {
        return None;
    }

    match flag {
        "-w" | "--timeout" => Some(WAIT_TIP),
        "--nb" | "--nonblock" => Some(NO_WAIT_TIP),
        "-E" | "--conflict-exit-code" => Some(EXIT_CODE_TIP),
        _ => None,
    }
}
