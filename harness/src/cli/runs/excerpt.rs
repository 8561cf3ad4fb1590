//! Prepares long output for reports: keeps the parts that explain a run, and redacts passwords.

use crate::live::text::shorten;

/// The maximum output that a report quotes. GitHub rejects a summary of more than 1 MiB.
const MAX_LINES: usize = 60;
const MAX_BYTES: usize = 6_000;

/// How many bytes of a program's output `gist` quotes. A longer last line is still quoted whole.
const MAX_GIST_BYTES: usize = 400;

/// Returns the last lines of a program's output.
pub(super) fn end_of(output: &str) -> String {
    let lines: Vec<_> = output.trim_end().lines().skip_while(|it| it.trim().is_empty()).collect();
    last_lines(&lines, MAX_BYTES).join("\n")
}

/// Condenses a multi-line error into one line: the error's first line, followed by the end of the
/// program output that the error quotes.
///
/// Indented lines are dropped, unless there are no others. This keeps an exception's message and
/// removes its stack trace, because most languages indent only the stack frames.
pub(super) fn gist(error: &str) -> String {
    let mut lines = error.lines().filter(|line| !line.trim().is_empty());
    let first = lines.next().unwrap_or_default();

    let (frames, messages): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with(' '));
    let quoted = if messages.is_empty() { frames } else { messages };

    let mut parts = vec![first.to_owned()];
    parts.extend(last_lines(&quoted, MAX_GIST_BYTES).iter().map(|line| line.trim().to_owned()));
    parts.join(" ")
}

/// Redacts the passwords in a command's URLs. The rest is unchanged, so that the command still
/// runs, unless it is so long that it has to be shortened.
pub(super) fn without_passwords(command: &str) -> String {
    let hide = |part: &str| {
        let word = part.trim_end();
        if word.contains("://") {
            redlatch::redact(word) + &part[word.len()..]
        } else {
            part.to_owned()
        }
    };
    shorten(&command.split_inclusive(char::is_whitespace).map(hide).collect::<String>(), MAX_BYTES)
}

/// Returns the last lines that fit into `MAX_LINES` and `max_bytes`, and always at least one line.
/// If earlier lines were dropped, the result begins with `…`.
fn last_lines<'a>(lines: &[&'a str], max_bytes: usize) -> Vec<&'a str> {
    let mut kept = Vec::new();
    let mut bytes = 0;
    for line in lines.iter().rev() {
        bytes += line.len();
        if kept.len() == MAX_LINES || (bytes > max_bytes && !kept.is_empty()) {
            kept.push("…");
            break;
        }
        kept.push(*line);
    }
    kept.reverse();
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gist_of_a_stack_trace_is_its_message() {
        for (error, expected) in [
            ("ended", "ended"),
            ("ended:\nTraceback:\n  File a\nNameError: x", "ended: Traceback: NameError: x"),
            ("ended:\nError: x\n    at a\n\nNode.js v22", "ended: Error: x Node.js v22"),
            ("ended:\n  no such file", "ended: no such file"),
        ] {
            assert_eq!(gist(error), expected);
        }
    }
}
