//! Parses the Redis protocol (RESP2 and RESP3), for fake nodes and proxies.

use std::io;

/// The maximum size of a frame. Locks need a few kilobytes.
const MAX_FRAME_BYTES: usize = 16 << 20;

/// One RESP value, without its nested values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item<'a> {
    /// The type byte, such as `$` or `*`. Every form of null is `_`.
    pub kind: u8,
    /// The bytes of a string, or the rest of the line for other types.
    pub text: &'a [u8],
    /// How many of the values after this one are nested in it, such as the elements of an array.
    pub children: usize,
}

/// Parses and consumes the next item of `bytes`. Returns `None` if the item is incomplete.
///
/// # Errors
/// Fails if a length is not a number, or exceeds 16 MiB.
pub fn item<'a>(bytes: &mut &'a [u8]) -> io::Result<Option<Item<'a>>> {
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
    let (kind, text, mut rest) = (bytes[0], &bytes[end.min(1)..end], &bytes[end + 2..]);
    let length = || {
        let number = str::from_utf8(text).ok().and_then(|text| text.parse::<usize>().ok());
        number.filter(|it| *it <= MAX_FRAME_BYTES).ok_or_else(|| malformed("a wrong length"))
    };
    let mut item = Item { kind, text, children: 0 };
    match kind {
        b'$' | b'*' if text == b"-1" => item.kind = b'_',
        b'$' | b'!' | b'=' => {
            let Some([text @ .., _, _]) = rest.split_off(..length()? + 2) else { return Ok(None) };
            item.text = text;
        }
        b'*' | b'~' | b'>' => item.children = length()?,
        b'%' => item.children = 2 * length()?,
        // Count one more child: an attribute is followed by the value that it describes.
        b'|' => item.children = 2 * length()? + 1,
        _ => {}
    }
    *bytes = rest;
    Ok(Some(item))
}

/// Consumes the next whole command or reply of `bytes`. Returns `None` if the frame is incomplete.
///
/// # Errors
/// Fails like [`item`], or if the frame is still incomplete after 16 MiB.
pub fn frame<'a>(bytes: &mut &'a [u8]) -> io::Result<Option<&'a [u8]>> {
    let (mut rest, mut missing) = (*bytes, 1_usize);
    while missing > 0 {
        match item(&mut rest)? {
            Some(item) => missing = missing.saturating_add(item.children) - 1,
            None if bytes.len() > MAX_FRAME_BYTES => return Err(malformed("an endless frame")),
            None => return Ok(None),
        }
    }
    Ok(bytes.split_off(..bytes.len() - rest.len()))
}

/// Returns the name and the arguments of the command in a [`frame`].
///
/// # Errors
/// Fails if the frame is not a command. An empty command is an error too: Redis does not reply to
/// it, so every later reply would be matched to the wrong command.
pub fn arguments(frame: &[u8]) -> io::Result<Vec<&[u8]>> {
    let mut rest = frame;
    let args: Vec<_> = match item(&mut rest)? {
        Some(Item { kind: b'*', children, .. }) => {
            let argument = |_| match item(&mut rest)? {
                Some(Item { kind: b'$', text, .. }) => Ok(text),
                _ => Err(malformed("an argument that is no string")),
            };
            (0..children).map(argument).collect::<io::Result<_>>()?
        }
        _ => frame.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect(),
    };
    if args.is_empty() { Err(malformed("an empty command")) } else { Ok(args) }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame_length(mut bytes: &[u8]) -> io::Result<Option<usize>> {
        Ok(frame(&mut bytes)?.map(<[u8]>::len))
    }

    #[test]
    fn a_frame_ends_where_its_last_value_ends() {
        let frames: &[&str] = &[
            "+OK\r\n",
            ":1\r\n",
            "-ERR no\r\n",
            "_\r\n",
            "$-1\r\n",
            "*-1\r\n",
            "*0\r\n",
            "$0\r\n\r\n",
            "$4\r\n\r\n\r\n\r\n",
            "=7\r\ntxt:abc\r\n",
            "*2\r\n*1\r\n:1\r\n$1\r\na\r\n",
            "%1\r\n+k\r\n*2\r\n:1\r\n:2\r\n",
            "|1\r\n+ttl\r\n:9\r\n$1\r\na\r\n",
            ">2\r\n+message\r\n$1\r\na\r\n",
            "PING\r\n",
        ];
        for frame in frames {
            let bytes = frame.as_bytes();
            for cut in 0..bytes.len() {
                let length = frame_length(&bytes[..cut]).expect("a well-formed start");
                assert_eq!(length, None, "{frame:?} cut at {cut}");
            }
            let more = [bytes, b"+next\r\n"].concat();
            let length = frame_length(&more).expect("a well-formed frame");
            assert_eq!(length, Some(bytes.len()), "{frame:?}");
        }
    }

    #[test]
    fn a_command_is_an_array_or_a_line() {
        for frame in ["*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n", "GET a\r\n"] {
            let args = arguments(frame.as_bytes()).expect("a well-formed command");
            assert_eq!(args[0], b"GET", "{frame:?}");
            assert_eq!(args.len(), 2, "{frame:?}");
        }
    }

    #[test]
    fn nonsense_is_an_error() {
        for frame in ["*x\r\n", "$-2\r\n", "$99999999999\r\n"] {
            assert!(frame_length(frame.as_bytes()).is_err(), "{frame:?}");
        }
        for frame in ["*0\r\n", "\r\n", "*1\r\n:1\r\n"] {
            assert!(arguments(frame.as_bytes()).is_err(), "{frame:?}");
        }
    }
}
