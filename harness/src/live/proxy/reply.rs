//! Parses a server's replies for the proxy's command log.
//!
//! The first byte of a frame gives its type. A *push* is a frame that is not a reply to a command,
//! such as a pub/sub message.

use redlatch_node::internal::resp::{Item, item};

use super::log::Reply;

/// `Reply::Text` is truncated to this many bytes. Lock tokens are shorter, so they stay whole.
const MAX_TEXT_BYTES: usize = 256;

/// Limits on the nesting and the length of arrays. A reply that exceeds either becomes
/// `Reply::Other`. Lock scripts return flat, short arrays.
const MAX_DEPTH: usize = 4;
const MAX_ITEMS: usize = 1_000;

/// Returns `true` if a frame is a push rather than a reply.
///
/// In RESP3, a push has the type `>`, and its first element gives its kind, such as `message`. The
/// server's reply to `SUBSCRIBE` has the type `>` too, but it belongs to a command, so this
/// function returns `false` for it.
pub(super) fn is_push(mut frame: &[u8]) -> bool {
    let Ok(Some(Item { kind: b'>', .. })) = item(&mut frame) else { return false };
    let Ok(Some(push_name)) = item(&mut frame) else { return true };

    // This also covers `unsubscribe`, `psubscribe` and the like.
    !push_name.text.ends_with(b"subscribe")
}

/// Parses a reply. A reply that is malformed, too large or of a rare type becomes `Reply::Other`.
pub(in crate::live) fn parse(mut frame: &[u8]) -> Reply {
    parse_value(&mut frame, 0).unwrap_or(Reply::Other)
}

/// Parses the next value, which is nested in `depth` arrays, and advances `rest` past it.
fn parse_value(rest: &mut &[u8], depth: usize) -> Option<Reply> {
    // `item` reads one header: the type byte, the text, and the number of elements that follow. It
    // fails for malformed input, and returns `None` for incomplete input.
    let Item { kind, text, children, .. } = item(rest).ok()??;
    let string = || String::from_utf8_lossy(text).into_owned();

    Some(match kind {
        b'+' => Reply::Status(string()),
        b'-' | b'!' => Reply::Error(string()),
        b':' => Reply::Integer(string().parse().ok()?),
        // `item` also reports the nulls of RESP2 (`$-1` and `*-1`) as this type.
        b'_' => Reply::Nil,
        // A boolean, which RESP2 sends as 0 or 1.
        b'#' => Reply::Integer(i64::from(text == b"t")),
        // A bulk string or a verbatim string.
        b'$' | b'=' => Reply::Text(text[..text.len().min(MAX_TEXT_BYTES)].to_vec()),
        // An array or a set.
        b'*' | b'~' if children <= MAX_ITEMS && depth < MAX_DEPTH => {
            let mut elements = Vec::new();
            for _ in 0..children {
                elements.push(parse_value(rest, depth + 1)?);
            }
            Reply::Array(elements)
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::{Reply, is_push, parse};

    #[test]
    fn what_confirms_a_subscription_is_an_answer_and_a_message_is_none() {
        assert!(!is_push(b">3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"));
        assert!(is_push(b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$9\r\nsubscribe\r\n"));
        assert!(is_push(b">2\r\n$10\r\ninvalidate\r\n_\r\n"));
        assert!(!is_push(b"+OK\r\n"));
    }

    #[test]
    fn an_answer_is_read_as_far_as_locks_need_it() {
        let text = |text: &str| Reply::Text(text.into());
        for (frame, expected) in [
            ("+OK\r\n", Reply::Status("OK".into())),
            ("$-1\r\n", Reply::Nil),
            ("*-1\r\n", Reply::Nil),
            ("_\r\n", Reply::Nil),
            (":-2\r\n", Reply::Integer(-2)),
            ("-NOSCRIPT No such\r\n", Reply::Error("NOSCRIPT No such".into())),
            ("$2\r\n\r\n\r\n", text("\r\n")),
            (
                "*3\r\n:1\r\n*1\r\n$1\r\na\r\n$-1\r\n",
                Reply::Array(vec![Reply::Integer(1), Reply::Array(vec![text("a")]), Reply::Nil]),
            ),
            ("%1\r\n+k\r\n:1\r\n", Reply::Other),
            ("*9999\r\n", Reply::Other),
        ] {
            assert!(parse(frame.as_bytes()) == expected, "{frame:?}");
        }
    }
}
