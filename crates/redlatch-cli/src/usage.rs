//! Errors for wrong arguments, with what to write instead.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};

use crate::args::Arguments;

/// Parses the arguments. The help and the version exit with 0, so `-h` and `-V` are errors where
/// they may mean something else: `-h HOST`, or the option of a command that lacks its `--`.
pub(crate) fn parse(args: &[OsString]) -> Result<Arguments, clap::Error> {
    Arguments::try_parse_from(args).map_err(|error| {
        if error.use_stderr() || asks_for_text(args) {
            return error;
        }
        let strict = Arguments::command().disable_help_flag(true).disable_version_flag(true);
        strict.try_get_matches_from(args).err().unwrap_or(error)
    })
}

/// Whether the flag for the help or the version ends the line, and cannot belong to a command.
fn asks_for_text(args: &[OsString]) -> bool {
    let Some((last, before)) = args.split_last() else { return true };
    // `-hdb` names a host for `mysql` and `psql`.
    if last != "-h" && last.as_encoded_bytes().starts_with(b"-h") {
        return false;
    }
    let lenient = Arguments::command().ignore_errors(true);
    let names_command = before.len() == 2 && lenient.find_subcommand(last).is_some();
    // Parsing fails only if an earlier argument asks for the help or the version.
    match lenient.try_get_matches_from(before).as_ref().map(|it| it.subcommand()) {
        Ok(Some(("run", run))) => !run.contains_id("resources"),
        Ok(Some(("lead", lead))) => !lead.contains_id("role"),
        Ok(_) => true,
        Err(_) => names_command,
    }
}

/// Describes wrong arguments in the style of our own errors, and without the passwords of misplaced
/// URLs.
pub(crate) fn describe(mut error: clap::Error, args: &[OsString]) -> String {
    if let Some(tip) = tip(&error, args) {
        // Clap suggests the flag that looks most like it, such as --node-timeout for --timeout, and
        // shows the usage with it.
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let text = error.render().to_string();
    let text = match text.strip_prefix("error: ") {
        Some(reason) => format!("redlatch: {reason}"),
        None => text,
    };
    text.lines().map(|line| redlatch::redact(line) + "\n").collect()
}

/// Says what to write instead, for habits from `flock` and `consul lock`.
fn tip(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let command = args.get(1)?.to_str()?;
    let flag = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(flag)) => flag.as_str(),
        Some(_) | None => "",
    };
    if ["-h", "--help"].contains(&flag) {
        let tip =
            "to name a server, use '-n redis://HOST'; for help, use 'redlatch COMMAND --help'";
        return Some(corrected(args).unwrap_or(tip.to_owned()));
    }
    if ["release", "extend"].contains(&command) && error.kind() == ErrorKind::UnknownArgument {
        return Some(format!(
            "'{command}' takes no name: it reads the lease that 'redlatch acquire' has printed from its \
             standard input"
        ));
    }
    if let Some(corrected) = corrected(args) {
        return Some(corrected);
    }
    if !["run", "acquire"].contains(&command) {
        return None;
    }
    let tip = match flag {
        "-w" | "--timeout" => "to wait for up to 10 seconds, use '--wait 10s'",
        "--nb" | "--nonblock" => "to try only once, use '--wait 0'",
        "-E" | "--conflict-exit-code" => NO_EXIT_CODE,
        _ => return None,
    };
    Some(tip.to_owned())
}

const NO_EXIT_CODE: &str =
    "there is no such flag: the exit code is always 75 if another client holds the lock";

/// The whole command line as it has to be, and why, if that can be told.
fn corrected(args: &[OsString]) -> Option<String> {
    let dashes = args.iter().position(|arg| arg == "--");
    let has_command = args.get(1).is_none_or(|name| name != "acquire");
    let places = match dashes {
        Some(at) => at..at + 1,
        None if has_command => 3..args.len(),
        None => args.len()..args.len() + 1,
    };
    places.into_iter().find_map(|at| {
        let (before, after) = args.split_at_checked(at)?;
        let (mut words, mut reasons) = translate(before);
        match after.first().and_then(|arg| arg.to_str()) {
            None | Some("--") => {}
            Some("-c" | "--command") => {
                reasons.push("put '-- sh' before '-c'");
                words.extend(["--".into(), "sh".into()]);
            }
            Some(flag) if flag.starts_with('-') => return None,
            Some(_) => {
                reasons.push("put '--' before the command");
                words.push("--".into());
            }
        }
        words.extend_from_slice(after);
        Arguments::try_parse_from(&words).ok()?;
        let words: Vec<_> = words.iter().skip(1).map(|arg| quoted(arg)).collect();
        Some(format!("{}: redlatch {}", reasons.join("; "), words.join(" ")))
    })
}

/// Replaces the flags of `flock`, and says why.
fn translate(args: &[OsString]) -> (Vec<OsString>, Vec<&'static str>) {
    let mut words = Vec::new();
    let mut reasons = Vec::new();
    let mut args = args.iter().peekable();
    while let Some(arg) = args.next() {
        let takes_url = args.peek().is_some_and(|next| next.to_string_lossy().contains("://"));
        match arg.to_str() {
            Some("-n") if takes_url => words.push(arg.clone()),
            Some("-n" | "--nb" | "--nonblock") => {
                reasons.push("to try only once, use '--wait 0'");
                words.extend(["--wait".into(), "0".into()]);
            }
            Some("-w" | "--timeout") => {
                reasons.push("to wait for up to 10 seconds, use '--wait 10s'");
                let time = args.next().map(|it| it.to_string_lossy()).unwrap_or_default();
                let is_number = time.ends_with(|last: char| last.is_ascii_digit());
                let unit = if is_number { "s" } else { "" };
                words.extend(["--wait".into(), format!("{time}{unit}").into()]);
            }
            Some("-E" | "--conflict-exit-code") => {
                reasons.push(NO_EXIT_CODE);
                args.next();
            }
            Some("-x" | "-e" | "--exclusive") => reasons.push("locks are exclusive by default"),
            _ => words.push(arg.clone()),
        }
    }
    (words, reasons)
}

/// Quotes an argument for a shell if it needs that.
fn quoted(arg: &OsStr) -> String {
    let arg = arg.to_string_lossy();
    let is_plain = |c: char| c.is_alphanumeric() || "-_./:=@%+,".contains(c);
    if !arg.is_empty() && arg.chars().all(is_plain) {
        return arg.into_owned();
    }
    format!("'{}'", arg.replace('\'', r"'\''"))
}
