//! Extracts the explanation from a response that came from a gateway instead of the proxy. Mirrors
//! `nodes/gateway.ts` in the npm package.

const MAX_WORDS: usize = 30;
/// A word that shares this many consecutive bytes with a secret may be part of the secret.
pub(super) const MIN_SECRET_PART: usize = 8;
const HIDDEN: &str = "***";

/// Returns a short excerpt of a response body for an error message, with secrets hidden. The
/// excerpt may be empty.
pub(super) fn excerpt(body: &str, secrets: &[&str]) -> String {
    let body = hide(body, secrets);
    let is_page = body.trim_start().starts_with('<');
    let text = if is_page { title(&body).unwrap_or("a web page") } else { &body };

    // Cut the text off where JSON begins: JSON may echo the request, or contain the application's
    // data.
    let prose = text.split(['[', '{']).next().unwrap_or_default();
    let shown = |word| if may_be_secret(word, secrets) { HIDDEN } else { word };
    prose.split_whitespace().take(MAX_WORDS).map(shown).collect::<Vec<_>>().join(" ")
}

/// Hides each exact copy of a secret.
pub(super) fn hide(text: &str, secrets: &[&str]) -> String {
    secrets.iter().fold(text.into(), |text: String, secret| text.replace(secret, HIDDEN))
}

/// Hides each copy of a secret that is not part of a longer word or number.
pub(super) fn hide_word(text: &str, secret: &str) -> String {
    let is_letter = |it: char| it.is_ascii_alphanumeric();
    let mut shown = String::new();
    let mut rest = text;

    while let Some((before, after)) = rest.split_once(secret) {
        shown += before;
        let is_part = shown.ends_with(is_letter) || after.starts_with(is_letter);
        shown += if is_part { secret } else { HIDDEN };
        rest = after;
    }
    shown + rest
}

fn title(page: &str) -> Option<&str> {
    const TAG: &str = "<title>";
    let start = page.to_ascii_lowercase().find(TAG)? + TAG.len();
    page.get(start..)?.split('<').next().filter(|title| !title.is_empty())
}

/// Returns `true` if `word` may contain a secret in an altered form. A gateway may escape a secret,
/// truncate it, or put its own secret into a query string.
fn may_be_secret(word: &str, secrets: &[&str]) -> bool {
    let mut parts = secrets.iter().flat_map(|secret| secret.as_bytes().windows(MIN_SECRET_PART));
    word.contains(['%', '&', '=', '@', '\\'])
        || parts.any(|part| word.as_bytes().windows(MIN_SECRET_PART).any(|it| it == part))
}
