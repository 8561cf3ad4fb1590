//! Cleans up and shortens the output of other programs for reports.

/// Removes the escape sequences for terminals, such as colors and links, and the control characters
/// other than white space.
#[must_use]
pub(crate) fn without_ansi(line: &str) -> String {
    anstream::adapter::strip_str(line).to_string()
}

/// Returns the words within the first `max_chars` characters, and `…` if there are more.
#[must_use]
pub(crate) fn shorten(text: &str, max_chars: usize) -> String {
    let Some((end, next)) = text.char_indices().nth(max_chars) else { return text.to_owned() };
    let with_next = &text[..end + next.len_utf8()];

    // Prefer to cut at a space in the second half. Otherwise cut at any character other than an
    // ASCII letter or digit: compact JSON has no spaces, and Chinese may have no ASCII at all.
    let space = with_next.rfind(char::is_whitespace).filter(|at| *at >= end / 2);
    let gap = space.or_else(|| with_next.rfind(|c: char| !c.is_ascii_alphanumeric()));
    format!("{} …", text[..gap.unwrap_or(end)].trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_leave_nothing_behind() {
        for text in [
            "\x1b[1;31ma\x1b[0m [5m]",
            "\x1b[?25l\x1b[2Ka\x1b(B\x1b[m [5m]\x1b",
            "\x1b]8;;file:///a\x1b\\a\x1b]8;;\x07 [5m]\x1b[3",
        ] {
            assert_eq!(without_ansi(text), "a [5m]", "{text:?}");
        }
        assert_eq!(without_ansi("1 %\r\x1b[32m✓\x1b[0m\té"), "1 %\r✓\té");
    }

    #[test]
    fn text_is_cut_between_words() {
        for (text, expected) in [
            ("never sent", "never sent"),
            ("never sent it", "never sent …"),
            ("it was never sent", "it was …"),
            ("a [12,345678]", "a [12 …"),
            ("锁锁锁锁锁锁锁锁锁锁锁", "锁锁锁锁锁锁锁锁锁锁 …"),
        ] {
            assert_eq!(shorten(text, 10), expected);
        }
    }
}
