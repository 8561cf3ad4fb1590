//! Removes secrets from the output of other programs.

use crate::live::secrets::{PLACEHOLDER, hide_secrets};
use crate::live::text::{shorten, without_ansi};

/// Lock tokens and API tokens are at least this long, so shorter words are kept.
const MIN_TOKEN: usize = 16;
/// The maximum length of the numeric suffix that each part of a snake-case name may have, such as
/// the `3` in `test_checkout_s3`.
const MAX_SUFFIX: usize = 4;
/// The length at which `redlatch::redact` cuts a line, even in the middle of a word.
const MAX_LINE_CHARS: usize = 1_000;

/// Removes passwords, control characters and words that look like tokens from `text`.
///
/// A word looks like a token if it is long, has a digit and a letter, and uses only the characters
/// of hexadecimal, base64 and UUIDs. A long name with digits is hidden too, unless it is in snake
/// case, as test names are.
///
/// It also hides the values of environment variables such as `DB_PASSWORD` and `API_KEY`, unless
/// they are shorter than 8 bytes or as common as `postgres`.
pub(crate) fn redact(text: &str) -> String {
    text.lines().map(redact_line).collect::<Vec<_>>().join("\n")
}

fn redact_line(line: &str) -> String {
    // Strip ANSI color codes first. A code in the middle of a secret would keep the secret from
    // being recognized.
    let line = without_ansi(line);
    // Redact known secrets first, and only then words that look like tokens. In the other order,
    // `hide` could replace part of a known secret, and the rest would no longer be recognized.
    let safe = hide_secrets(&redlatch::redact(&line));
    let safe = hide(&safe, "+=/", is_padded_base64);
    let safe = hide(&safe, "+=-_", is_token);

    if line.chars().count() <= MAX_LINE_CHARS {
        return safe;
    }
    shorten(&safe, safe.chars().count().saturating_sub(1))
}

/// Returns a name that no other run uses, and that [`redact`] does not mistake for a token.
///
/// The name is `NUMBER.label`. Only a word with both digits and letters looks like a token, and the
/// random number has no letters. The dot keeps the number a separate word, apart from the label and
/// any text that the caller appends.
pub(crate) fn unique_name(label: &str) -> String {
    let (_, random) = uuid::Uuid::new_v4().as_u64_pair();
    format!("{random}.{label}")
}

/// Replaces each word for which `is_secret` returns `true`. A word is a run of at least `MIN_TOKEN`
/// letters, digits and characters from `signs`.
fn hide(text: &str, signs: &str, is_secret: fn(&str) -> bool) -> String {
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || signs.contains(c);

    let mut redacted = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let is_word = is_word_char(first);
        let end = rest.find(|c| is_word_char(c) != is_word).unwrap_or(rest.len());
        let (run, tail) = rest.split_at(end);
        let is_hidden = is_word && run.len() >= MIN_TOKEN && is_secret(run);
        redacted.push_str(if is_hidden { PLACEHOLDER } else { run });
        rest = tail;
    }
    redacted
}

/// Returns `true` if `word` has mixed case and ends with the base64 padding `=`.
///
/// The padding is required because base64 may contain `/`, and could not otherwise be distinguished
/// from a path.
fn is_padded_base64(word: &str) -> bool {
    word.ends_with('=')
        && word.contains(|c: char| c.is_ascii_uppercase())
        && word.contains(|c: char| c.is_ascii_lowercase())
}

fn is_token(word: &str) -> bool {
    let has_digit = word.chars().any(|c| c.is_ascii_digit());
    let has_letter = word.chars().any(|c| c.is_ascii_alphabetic());
    has_digit && has_letter && !is_name(word)
}

/// Returns `true` if this is a name such as `test_checkout_s3`, or `sold_tickets_total=3`.
fn is_name(word: &str) -> bool {
    let is_plain = |part: &str| {
        let letters = part.trim_end_matches(|c: char| c.is_ascii_digit() || c == '=');
        part.len() - letters.len() <= MAX_SUFFIX && letters.chars().all(|c| c.is_ascii_lowercase())
    };
    word.contains('_') && word.split('_').all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::{redact, unique_name};

    #[test]
    fn the_names_of_the_harness_are_shown() {
        let text = format!("no lock on {}, or {}-r0", unique_name("check"), unique_name("test"));
        assert_eq!(redact(&text), text);
        assert_ne!(unique_name("test"), unique_name("test"));
    }

    #[test]
    fn a_long_line_ends_with_a_whole_word() {
        assert!(redact(&"ordinary words ".repeat(100)).ends_with("words ordinary …"));
    }

    #[test]
    fn credentials_and_tokens_are_not_shown() {
        for (text, redacted) in [
            ("redis://me:sec/ret@h:1/0\nand x", "redis://***@h:1/0\nand x"),
            ("redis+unix:///r?pass=secret", "redis+unix:///r?pass=***"),
            ("\"rediss://:p@w@h\" redis://h:1", "\"rediss://***@h\" redis://h:1"),
            ("key holds 0f3a9c0011223344556677ff.", "key holds ***."),
            ("550e8400-e29b-41d4-a716-446655440000", "***"),
            (
                "redis.exceptions.ConnectionError: Error 111",
                "redis.exceptions.ConnectionError: Error 111",
            ),
            ("\x1b[31mError\x1b[0m: x", "Error: x"),
            ("token Zq3k/9XbT1uLm0aP/cV7dR2e+Ys=", "token ***"),
            ("sk_live_4eC39HqLyjWDarjt db_password=12345678", "*** ***"),
            ("tests/test_checkout_s3.py:12", "tests/test_checkout_s3.py:12"),
            ("sold_tickets_total=3", "sold_tickets_total=3"),
            ("résumé://é@ü", "résumé://***@ü"),
        ] {
            assert_eq!(redact(text), redacted);
        }
    }
}
