//! Assembles and minifies a script from its source in `lua/`, at compile time.
//!
//! | in the source | in the script |
//! | --- | --- |
//! | a line `--@include NAME` | the lines of `lua/parts/NAME.lua` |
//! | lines `--@reads NAMES` and `--@sets NAMES` of a part | nothing |
//! | a word in capitals | the `CODE` of the script's line `--@ WORD CODE`, or else a [constant](CONSTANTS) |
//! | a name that `short_names!` lists | its short name |
//! | other comments | nothing |
//! | spaces and line breaks | one space where Lua needs it |
//!
//! Scripts refer to their keys by words in capitals, which are substituted at compile time. Lua
//! variables would not work, because Alibaba Cloud accepts only scripts that pass `KEYS[1]`
//! literally: see the comment above `ACQUIRE_SEVERAL` in `script.rs`. A mistake in a source is a
//! compile error.
//!
//! A part declares the variables and functions that it shares with the file that includes it.
//! `--@reads` lists what it reads, and `--@sets` lists what it assigns or defines for that file. A
//! trailing `?` marks a name that is read only by code that a script can switch off.
//!
//! The lists leave out a variable that appears only when a word in capitals is substituted, such as
//! `clock` in `--@ NOW clock()`. The script that defines the word also provides that variable.
//!
//! `assemble/variables.rs` checks the lists. It runs with the tests, because evaluating it as a
//! constant would slow down every build of this crate.

#[cfg(test)]
mod variables;

use crate::names::{CONSTANTS, Constant};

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
    "release",
    "restart_guard",
    "restore",
    "run_id",
    "standing",
    "store_fence",
    "undo",
    "version",
];

macro_rules! short_names {
    ($($name:literal $short:ident,)*) => {
        // Use a `match`, because searching a table for each word at compile time takes many
        // seconds.
        const fn short_name(name: &[u8]) -> Option<&'static str> {
            match name {
                $($name => Some(stringify!($short)),)*
                _ => None,
            }
        }

        #[expect(dead_code, non_camel_case_types, reason = "it rejects a name that is used twice")]
        enum ShortNames { $($short),* }
    };
}

// Shorten the Lua names, because edge workers carry the scripts in their bundles. A name that is
// not listed here stays as it is. Unlisted names begin with a lowercase letter and have at least
// two characters, so each short name is a single letter or begins with a capital, and cannot clash.
short_names! {
    b"held" a, b"waiter" b, b"fence" c, b"now" d, b"i" e, b"left" f, b"count" g, b"nonce" h,
    b"pollers" i, b"since" j, b"range" k, b"polls" l, b"channel" m, b"readers" n, b"score" o,
    b"proposal" p, b"poller" q, b"client" r, b"time" s, b"clock" t, b"kind" u, b"standing" v,
    b"is_due" w, b"wanted" x, b"run_id" y, b"listener" z, b"ahead" A, b"done" B, b"ms" C,
    b"is_clock_off" D, b"own" E, b"remove" F, b"waiter_behind" G, b"nonces" H, b"deadlines" I,
    b"gone" J, b"listens" K, b"reader" L, b"lapsed" M, b"first_writer" N, b"expiry" O, b"longest" P,
    b"add" Q, b"is_queued" R, b"field" S, b"lists" T, b"ids" U, b"to" V, b"may_read" W, b"writer" X,
    b"has_place" Y, b"is_read" Z, b"holder" Aa, b"is_added" Ab, b"from" Ac, b"skip" Ad,
    b"listeners" Ae, b"is_reader" Af, b"last" Ag, b"set_deadline" Ah, b"server" Ai, b"sweep" Aj,
    b"place_ms" Ak, b"old" Al, b"ends" Am, b"is_taken" An, b"digest" Ao, b"digits" Ap,
    b"had_token" Aq, b"keep_readers_out" Ar, b"has_left" As, b"number" At, b"reservation" Au,
    b"update_key" Av, b"new" Aw, b"known" Ax, b"is_in" Ay, b"is_kept_out" Az, b"name" AA,
    b"list" AB, b"head" AC, b"waits" AD, b"attempts" AE, b"stored" AF, b"is_of_readers" AG,
    b"is_alone" AH, b"deadline" AI, b"all" AJ, b"rest" AK, b"place" AL, b"renewed" AM, b"before" AN,
    b"was_whole" AO, b"answer" AP, b"is_partial" AQ, b"by_names" AR, b"j" AS, b"other" AT,
    b"was_in" AU, b"has_only_reservations" AV, b"has_queue" AW, b"has_waiters" AX,
}

/// The maximum length of an assembled script.
pub(super) const MAX_LEN: usize = 16 * 1024;

/// Assembles `source`. Returns a zero-padded buffer with the script, and the script's length.
pub(super) const fn assemble(source: &'static [u8]) -> ([u8; MAX_LEN], usize) {
    let words = definitions(source);
    let mut script = Script { words, text: [0; _], len: 0, last: b' ', has_gap: false };
    script.add_lines(source);
    (script.text, script.len)
}

type Definitions<'a> = [(&'a str, &'a [u8]); 32];

struct Script {
    /// The script's `--@ WORD CODE` definitions. They are parsed once, because searching the source
    /// for each word adds seconds to the build.
    words: Definitions<'static>,
    text: [u8; MAX_LEN],
    len: usize,
    last: u8,
    /// Whether the source has a space or a line break after the `last` byte.
    has_gap: bool,
}

impl Script {
    const fn add_lines(&mut self, mut lines: &[u8]) {
        while !lines.is_empty() {
            let (line, rest) = split_at_first(lines, b'\n');
            let line = line.trim_ascii();
            if let Some(name) = strip_prefix(line, b"--@include ") {
                self.add_lines(find(PARTS, name).expect("a part that is listed above"));
            } else if !line.is_empty() && strip_prefix(line, b"--").is_none() {
                self.add_code(line);
                self.has_gap = true;
            }
            lines = rest;
        }
    }

    const fn add_code(&mut self, mut line: &[u8]) {
        while !line.is_empty() {
            let (token, rest) = line.split_at(token_len(line));
            match token {
                b" " => self.has_gap = true,
                b"\"" => panic!("strings have single quotes"),
                b"KEYS" | b"ARGV" => self.add(token),
                [b'A'..=b'Z', ..] => self.add_value(token),
                [b'a'..=b'z', ..] => self.add_name(token),
                _ => self.add(token),
            }
            line = rest;
        }
    }

    const fn add_name(&mut self, name: &[u8]) {
        if let Some(short) = short_name(name) {
            return self.add(short.as_bytes());
        }
        assert!(name.len() > 1, "a name of one letter must be listed in `short_names!`");
        self.add(name);
    }

    const fn add_value(&mut self, name: &[u8]) {
        if let Some(&code) = find(&self.words, name) {
            return self.add_code(code);
        }
        match find(CONSTANTS, name).expect("a word that the script or `CONSTANTS` defines") {
            Constant::Number(number) => self.add_number(*number),
            Constant::Negative(number) => {
                self.add(b"-");
                self.add_number(number.unsigned_abs());
            }
            Constant::Code(code) => self.add_code(code.as_bytes()),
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
        let ([first, ..], [.., last]) = (bytes, bytes) else { return };
        if self.has_gap && would_merge(self.last, *first) {
            self.write(b" ");
        }
        self.write(bytes);
        (self.last, self.has_gap) = (*last, false);
    }

    const fn write(&mut self, mut bytes: &[u8]) {
        while let [byte, rest @ ..] = bytes {
            self.text[self.len] = *byte;
            self.len += 1;
            bytes = rest;
        }
    }
}

/// Returns the length of the first token of `code`: a string literal, a word or a punctuation mark.
/// A field access, such as `.call`, is one token that includes the dot.
const fn token_len(code: &[u8]) -> usize {
    match code {
        [b'\'', rest @ ..] => split_at_first(rest, b'\'').0.len() + 2,
        [b'.', b'.', ..] => 2,
        [first, rest @ ..] if *first == b'.' || is_of_word(*first) => {
            let mut len = 0;
            while len < rest.len() && is_of_word(rest[len]) {
                len += 1;
            }
            len + 1
        }
        _ => 1,
    }
}

/// Returns `true` if a space is needed between a token that ends in `last` and one that begins with
/// `next`. Lua would misread the two tokens if they were joined, as in `1..2` or `a--1`.
const fn would_merge(last: u8, next: u8) -> bool {
    is_of_word(last) && is_of_word(next)
        || matches!((last, next), (b'0'..=b'9' | b'.', b'.') | (b'-', b'-'))
}

const fn is_of_word(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'_')
}

/// Parses the `--@ WORD CODE` lines in the comment at the top of `source`.
const fn definitions(mut source: &[u8]) -> Definitions<'_> {
    let (mut words, mut count) = ([("", "".as_bytes()); _], 0);
    while let (line @ [b'-', ..], rest) = split_at_first(source, b'\n') {
        if let Some(line) = strip_prefix(line, b"--@ ") {
            let (word, code) = split_at_first(line, b' ');
            words[count] = (utf8(word), split_at_first(code.trim_ascii(), b' ').0);
            count += 1;
        }
        source = rest;
    }
    words
}

// The standard library has the following functions, but not as `const fn`.

pub(super) const fn utf8(bytes: &[u8]) -> &str {
    if let Ok(text) = str::from_utf8(bytes) { text } else { panic!("the source is UTF-8") }
}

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
