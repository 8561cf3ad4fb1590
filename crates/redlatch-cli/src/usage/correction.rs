//! Rewrites an invalid command line into a valid one, for the tip in a usage error.
//!
//! It translates the flags of `flock`, and inserts a missing `--` before the program. For example,
//! `redlatch run -w 5 job ./backup` becomes `redlatch run --wait 5s job -- ./backup`. The result is
//! only shown, never run.

use std::ffi::OsString;

use clap::Parser;

use super::{EXIT_CODE_TIP, NO_WAIT_TIP, SUBCOMMAND_INDEX, WAIT_TIP};
use crate::args::Arguments;

/// The earliest position of the program, as in `redlatch SUBCOMMAND RESOURCE PROGRAM`.
const MIN_PROGRAM_INDEX: usize = 3;

/// Returns a tip with the whole corrected command line, if a correction makes it valid.
pub(super) fn suggest_command_line(args: &[OsString]) -> Option<String> {
    if let Some(dashes) = args.iter().position(|arg| arg == "--") {
        return suggest_with_program_at(args, dashes);
    }

    // `acquire` runs no program, so all arguments are ours.
    if args.get(SUBCOMMAND_INDEX).is_some_and(|name| name == "acquire") {
        return suggest_with_program_at(args, args.len());
    }

    // The `--` is missing: try each position at which the program may begin.
    (MIN_PROGRAM_INDEX..args.len()).find_map(|index| suggest_with_program_at(args, index))
}

/// Like [`suggest_command_line`], but assumes that redlatch's arguments end before `index`.
fn suggest_with_program_at(args: &[OsString], index: usize) -> Option<String> {
    let (redlatch_args, program) = args.split_at_checked(index)?;
    let Correction { mut new_args, mut reasons } = replace_flock_flags(redlatch_args);

    match program.first().and_then(|arg| arg.to_str()) {
        None | Some("--") => {}
        // `flock -c` runs its argument in a shell.
        Some("-c" | "--command") => {
            reasons.push("put '-- sh' before '-c'");
            new_args.extend(["--".into(), "sh".into()]);
        }
        // Don't suggest `--` before this argument: it begins with a dash, so it is not a program.
        Some(flag) if flag.starts_with('-') => return None,
        Some(_) => {
            reasons.push("put '--' before the command");
            new_args.push("--".into());
        }
    }
    new_args.extend_from_slice(program);

    if Arguments::try_parse_from(&new_args).is_err() {
        return None;
    }

    // Skip the path by which redlatch was called: the tip uses its plain name.
    let words: Vec<_> =
        new_args.iter().skip(SUBCOMMAND_INDEX).map(|arg| arg.to_string_lossy()).collect();
    let command_line = shlex::try_join(words.iter().map(AsRef::as_ref)).ok()?;
    Some(format!("{}: redlatch {command_line}", reasons.join("; ")))
}

/// A rewritten command line, with the reason for each change.
struct Correction {
    new_args: Vec<OsString>,
    reasons: Vec<&'static str>,
}

/// Replaces each `flock` flag with our equivalent, or drops the flag if it is redundant. Keeps all
/// other arguments.
fn replace_flock_flags(args: &[OsString]) -> Correction {
    let mut new_args = Vec::new();
    let mut reasons = Vec::new();

    let mut args = args.iter().peekable();
    while let Some(arg) = args.next() {
        let takes_url = args.peek().is_some_and(|next| next.to_string_lossy().contains("://"));
        match arg.to_str() {
            // `-n` followed by a URL is our own `--node`, and not the `--nonblock` of `flock`.
            Some("-n") if takes_url => new_args.push(arg.clone()),
            Some("-n" | "--nb" | "--nonblock") => {
                reasons.push(NO_WAIT_TIP);
                new_args.extend(["--wait".into(), "0".into()]);
            }
            Some("-w" | "--timeout") => {
                reasons.push(WAIT_TIP);
                let time = args.next().map(|time| time.to_string_lossy()).unwrap_or_default();
                new_args.extend(["--wait".into(), with_unit(&time).into()]);
            }
            Some("-E" | "--conflict-exit-code") => {
                reasons.push(EXIT_CODE_TIP);
                new_args.push("--exit-if-running".into());
                new_args.extend(args.next().cloned());
            }
            Some("-x" | "-e" | "--exclusive") => reasons.push("locks are exclusive by default"),
            _ => new_args.push(arg.clone()),
        }
    }

    Correction { new_args, reasons }
}

/// Adds the unit to a bare number, which `flock` reads as seconds.
fn with_unit(time: &str) -> String {
    let is_number = time.ends_with(|last: char| last.is_ascii_digit());
    if is_number { format!("{time}s") } else { time.to_owned() }
}
