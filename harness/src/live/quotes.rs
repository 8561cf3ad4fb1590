//! Marks what an adapter has written, so that reports can leave it out.
//!
//! An adapter's errors and logs may contain secrets that the harness cannot recognize, such as
//! those of a `.env` file. The terminal shows them as parts of the harness's own sentences. The
//! files that a CI job uploads get those sentences without the quotes.

use crate::report::Case;

/// Introduces the end of a process's stderr, which takes up the rest of the text.
pub(crate) const STDERR_FOLLOWS: &str = "; at the end of its stderr:";

/// The harness uses these quotation marks for nothing else.
const OPEN: char = '“';
const CLOSE: char = '”';

/// Puts an adapter's words between quotation marks, which [`remove`] recognizes.
pub(crate) fn quote(words: &str) -> String {
    format!("{OPEN}{}{CLOSE}", words.replace([OPEN, CLOSE], "\""))
}

/// Returns `text` with an ellipsis in each quote, and without the stderr at its end.
pub(crate) fn remove(text: &str) -> String {
    let text = text.split_once(STDERR_FOLLOWS).map_or(text, |(before, _)| before);

    let mut parts = text.split(OPEN);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // A quote has no closing mark if the text was shortened.
        let after_quote = part.split_once(CLOSE).map_or("", |(_, after)| after);
        kept.push_str(&quote("…"));
        kept.push_str(after_quote);
    }
    kept
}

pub(crate) fn remove_from_case(case: &mut Case) {
    let examples = case.problems.iter_mut().map(|problem| &mut problem.example);
    for violation in case.violation.iter_mut().chain(examples) {
        violation.story = remove(&violation.story);
    }
    case.proven = case.proven.as_deref().map(remove);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Invariant, Violation};
    use crate::report::{Occurrences, timeline_html};

    #[test]
    fn only_the_words_of_the_harness_remain() {
        for (text, expected) in [
            (r#"reply with "one_server":true"#.to_owned(), r#"reply with "one_server":true"#),
            (format!("a {}, b {}.", quote("x\ny"), quote("x” y “z")), "a “…”, b “…”."),
            (format!("a {} b", quote(&format!("x{STDERR_FOLLOWS} y"))), "a “…”"),
            (format!("it ended{STDERR_FOLLOWS}\nx ” y"), "it ended"),
            ("a “x …".to_owned(), "a “…”"),
        ] {
            assert_eq!(remove(&text), expected);
        }
    }

    #[test]
    fn a_timeline_quotes_nothing_in_its_list_of_problems() {
        let story = format!("c0 failed: {}", quote("from-a-dot-env-file"));
        let example = Violation { invariant: Invariant::Mutex, time: 0, client: None, story };
        let problem =
            Occurrences { name: "two holders", is_warning: false, example, repeats: Vec::new() };
        let mut case = Case { problems: vec![problem], ..Case::default() };
        assert!(timeline_html(&case).contains("from-a-dot-env-file"));

        remove_from_case(&mut case);
        let page = timeline_html(&case);
        assert!(page.contains("c0 failed: “…”") && !page.contains("from-a-dot-env-file"));
    }
}
