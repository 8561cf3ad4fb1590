//! Puts a script together from its source in `lua/`, while the crate is compiled.
//!
//! | in the source | in the script |
//! | --- | --- |
//! | a line `--@include NAME` | the lines of `lua/parts/NAME.lua` |
//! | a word in capitals | the `CODE` of the script's line `--@ WORD CODE`, or else a [constant](CONSTANTS) |
//! | other comments, empty lines, indentation | nothing |
//!
//! Keys are words that are replaced, and not variables, because some hosts accept only scripts
//! that pass `KEYS[1]` literally. A mistake in a source is an error of the compiler.

use super::names::{CONSTANTS, Constant};

macro_rules! parts {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_bytes!(concat!("lua/parts/", $name, ".lua")))),*]
    };
}

const PARTS: &[(&str, &[u8])] = parts![
    "accept",
    "clock",
    "hand_over",
    "is_clock_off",
    "is_taken",
    "join",
    "longest",
    "may_read",
    "now",
    "prolong",
    "queue",
    "queue_writes",
    "raise_fence",
    "reject",
    "restart_guard",
    "run_id",
    "standing",
    "store_fence",
    "undo",
];

/// Writes the script of `source` into `text`, as far as there is room, and returns its length.
pub(super) const fn assemble(source: &'static [u8], text: &mut [u8]) -> usize {
    let mut script = Script { source, text, len: 0 };
    script.add_lines(source);
    script.len
}

struct Script<'a> {
    source: &'static [u8],
    text: &'a mut [u8],
    len: usize,
}

impl Script<'_> {
    const fn add_lines(&mut self, mut lines: &[u8]) {
        while !lines.is_empty() {
            let (line, rest) = split_at_first(lines, b'\n');
            let line = line.trim_ascii();
            if let Some(name) = strip_prefix(line, b"--@include ") {
                self.add_lines(find(PARTS, name).expect("a part that is listed above"));
            } else if !line.is_empty() && strip_prefix(line, b"--").is_none() {
                self.add_code(line);
                self.add(b"\n");
            }
            lines = rest;
        }
    }

    const fn add_code(&mut self, mut line: &[u8]) {
        let mut is_quoted = false;
        while let [first, ..] = *line {
            let mut len = 0;
            while len < line.len() && (line[len].is_ascii_alphanumeric() || line[len] == b'_') {
                len += 1;
            }
            let (word, rest) = line.split_at(if len == 0 { 1 } else { len });
            is_quoted ^= first == b'\'';
            if is_quoted || !first.is_ascii_uppercase() || matches!(word, b"KEYS" | b"ARGV") {
                self.add(word);
            } else {
                self.add_value(word);
            }
            line = rest;
        }
    }

    const fn add_value(&mut self, name: &[u8]) {
        if let Some(code) = definition(self.source, name) {
            return self.add_code(code);
        }
        match find(CONSTANTS, name).expect("a word that the script or `CONSTANTS` defines") {
            Constant::Number(number) => self.add_number(*number),
            Constant::Negative(number) => {
                self.add(b"-");
                self.add_number(number.unsigned_abs());
            }
            Constant::Code(code) => self.add(code.as_bytes()),
            Constant::Text(text) => {
                self.add(b"'");
                self.add(text);
                self.add(b"'");
            }
        }
    }

    const fn add_number(&mut self, number: u64) {
        if number >= 10 {
            self.add_number(number / 10);
        }
        self.add(&[b'0' + (number % 10) as u8]);
    }

    const fn add(&mut self, bytes: &[u8]) {
        if let Some((_, free)) = self.text.split_at_mut_checked(self.len)
            && let Some((place, _)) = free.split_at_mut_checked(bytes.len())
        {
            place.copy_from_slice(bytes);
        }
        self.len += bytes.len();
    }
}

/// Returns the `CODE` of the line `--@ NAME CODE` in the comment with which `source` begins.
const fn definition<'a>(mut source: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    while let [b'-', ..] = source {
        let (line, rest) = split_at_first(source, b'\n');
        if let Some(line) = strip_prefix(line, b"--@ ")
            && let Some(code @ [b' ', ..]) = strip_prefix(line, name)
        {
            return Some(split_at_first(code.trim_ascii(), b' ').0);
        }
        source = rest;
    }
    None
}

// What follows is in the standard library, but not for constants.

const fn find<'a, T>(mut table: &'a [(&str, T)], name: &[u8]) -> Option<&'a T> {
    while let [(key, value), rest @ ..] = table {
        if let Some([]) = strip_prefix(key.as_bytes(), name) {
            return Some(value);
        }
        table = rest;
    }
    None
}

const fn strip_prefix<'a>(text: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    match (text, prefix) {
        (_, []) => Some(text),
        ([one, text @ ..], [other, prefix @ ..]) if *one == *other => strip_prefix(text, prefix),
        (_, _) => None,
    }
}

/// Splits `text` at the first `separator`, which neither half keeps.
const fn split_at_first(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let mut rest = text;
    while let [first, after @ ..] = rest {
        if *first == separator {
            return (text.split_at(text.len() - rest.len()).0, after);
        }
        rest = after;
    }
    (text, rest)
}
