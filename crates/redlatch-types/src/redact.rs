//! Makes text safe to print.

/// `redact` truncates its output to this many characters.
const MAX_TEXT: usize = 1_000;
/// A run of at least this many hexadecimal digits is hidden. A lock token has 40 digits, but its
/// first 32 identify a waiter, and are just as secret.
const MIN_SECRET_DIGITS: usize = 32;
/// The placeholder for a secret.
const HIDDEN: &str = "***";

/// Returns a line of text without passwords, lock tokens and control characters.
///
/// Redlatch redacts everything that it prints or logs. Do the same if you log the URL of a node, or
/// text from a server:
///
/// ```
/// # use redlatch_types::redact;
/// let url = "rediss://locker:sesame@10.0.0.1:6379";
/// assert_eq!(redact(url), "rediss://***@10.0.0.1:6379");
/// ```
#[must_use]
pub fn redact(text: &str) -> String {
    let safe = without_tokens(&without_passwords(text));
    // Replace control characters, which could manipulate the terminal.
    safe.chars().take(MAX_TEXT).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Hides the credentials in URLs, and parameters such as `?pass=` and `&sentinel_password=`.
fn without_passwords(text: &str) -> String {
    let words = text.split(' ').map(|word| match word.split_once("://") {
        Some((scheme, rest)) => format!("{scheme}://{}", without_credentials(rest)),
        None => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Hides everything up to the last `@`, because a password may contain any character.
fn without_credentials(address: &str) -> String {
    let safe = without_parameters(address);
    let hides_at = safe.matches('@').count() < address.matches('@').count();
    match safe.rfind('@') {
        _ if hides_at => HIDDEN.to_owned(),
        Some(at) => format!("{HIDDEN}{}", &safe[at..]),
        None => safe,
    }
}

fn without_parameters(address: &str) -> String {
    let parts = address.split_inclusive(['?', '&']).map(|part| match part.split_once('=') {
        Some((name, value)) if name.to_ascii_lowercase().contains("pass") => {
            let more = if value.ends_with('&') { "&" } else { "" };
            format!("{name}={HIDDEN}{more}")
        }
        Some(_) | None => part.to_owned(),
    });
    parts.collect()
}

fn without_tokens(text: &str) -> String {
    let words = text.split_inclusive(|c: char| !c.is_ascii_hexdigit());
    let safe = words.map(|word| {
        let digits = word.trim_end_matches(|c: char| !c.is_ascii_hexdigit());
        let is_secret = digits.len() >= MIN_SECRET_DIGITS;
        if is_secret { format!("{HIDDEN}{}", &word[digits.len()..]) } else { word.to_owned() }
    });
    safe.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_a_server_cannot_control_a_terminal_or_show_a_token() {
        let token = "0123456789abcdef0123456789abcdef00000001";
        assert_eq!(redact(&format!("\u{1b}[2Jkey {token}, no\r\n")), " [2Jkey ***, no  ");
        assert_eq!(redact("run 3f4a of 5"), "run 3f4a of 5");
        assert_eq!(redact(&"x".repeat(10_000)).len(), MAX_TEXT);
    }

    #[test]
    fn passwords_in_addresses_are_hidden_and_the_rest_is_not() {
        for (text, safe) in [
            ("redis://a:1 and redis://me:sesame@b:2/0", "redis://a:1 and redis://***@b:2/0"),
            ("redis://:ses@me/?&x@b", "redis://***@b"),
            (
                "redis+unix:///run/r.sock?user=me&pass=sesame",
                "redis+unix:///run/r.sock?user=me&pass=***",
            ),
            ("redis+unix:///r?pass=ses@me&db=1 x", "redis+unix://*** x"),
            (
                "redis+sentinel://a,b/main?sentinel_username=me&sentinel_password=sesame",
                "redis+sentinel://a,b/main?sentinel_username=me&sentinel_password=***",
            ),
            ("redis://me:se@s?pass=x@b", "redis://***"),
            ("redis://me:ses\u{1}ame@b", "redis://***@b"),
            ("an address@example.org stays", "an address@example.org stays"),
        ] {
            assert_eq!(redact(text), safe, "{text}");
        }
    }
}
