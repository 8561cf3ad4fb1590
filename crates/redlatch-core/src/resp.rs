//! The subset of RESP, the Redis protocol, that the handshake and the scripts use.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::{fmt, mem};

use crate::wire::Value;

/// The maximum length of a line. Redis's longest error, about protected mode, is a third as long.
const MAX_LINE_BYTES: usize = 4_096;
const MAX_INTEGERS: i64 = 16;
/// The maximum size of a reply. The longest reply to our commands is far shorter.
const MAX_REPLY_BYTES: usize = 65_536;

/// A whole reply.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    Ok,
    Integers(Vec<i64>),
    Error(String),
    /// Only [`Parser::for_all_replies`] produces this variant and `Items`.
    Item(Item),
    Items(Vec<Item>),
    /// The bytes are not a reply that this parser accepts. Nothing that follows on the connection
    /// can be trusted.
    Invalid,
}

impl Frame {
    /// Passes the reply to `read`, in the form that [`wire`](crate::wire) decodes.
    pub(crate) fn lend<T>(&self, read: impl FnOnce(&Value<'_>) -> T) -> T {
        match self {
            Self::Ok => read(&Value::Bytes(b"OK")),
            Self::Integers(items) => {
                read(&Value::Array(&Vec::from_iter(items.iter().copied().map(Value::Int))))
            }
            Self::Item(item) => read(&item.value()),
            Self::Items(items) => {
                read(&Value::Array(&Vec::from_iter(items.iter().map(Item::value))))
            }
            Self::Error(error) => read(&Value::Error(error.as_bytes())),
            Self::Invalid => read(&Value::Error(b"")),
        }
    }
}

/// A value that is not an array.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    Nil,
    Integer(i64),
    Text(Vec<u8>),
}

impl Item {
    fn value(&self) -> Value<'_> {
        match self {
            Self::Nil => Value::Nil,
            Self::Integer(integer) => Value::Int(*integer),
            Self::Text(text) => Value::Bytes(text),
        }
    }
}

/// Splits the bytes of one connection into replies. By default, it accepts only replies to the
/// handshake and to lock commands.
#[derive(Default)]
pub struct Parser {
    pub(crate) takes_all: bool,
    /// The current line or string.
    bytes: Vec<u8>,
    /// How many bytes the current string still lacks, including the final CRLF.
    missing_bytes: u64,
    items: Vec<Item>,
    /// How many items the current array still lacks.
    missing_items: i64,
    /// How many bytes of the current reply have been read.
    length: usize,
}

impl Parser {
    /// Creates a parser that also accepts strings, nil and bare integers.
    #[must_use]
    pub fn for_all_replies() -> Self {
        Self { takes_all: true, ..Self::default() }
    }

    /// Takes one byte, and returns the frame that it completes.
    pub fn push(&mut self, byte: u8) -> Option<Frame> {
        self.length = self.length.saturating_add(1);
        let is_in_string = self.missing_bytes > 0;
        let frame = if is_in_string { self.push_to_string(byte) } else { self.push_to_line(byte) }?;

        // Turn an oversized reply into an error, and keep the connection usable: the lock's key may
        // simply hold a large application value.
        let is_too_long = self.is_too_long() && frame != Frame::Invalid;
        self.length = 0;
        Some(if is_too_long { Frame::Error("the reply is too long".into()) } else { frame })
    }

    fn push_to_string(&mut self, byte: u8) -> Option<Frame> {
        self.missing_bytes -= 1;
        match (self.missing_bytes, byte) {
            (2.., _) if !self.is_too_long() => {
                self.bytes.push(byte);
                None
            }
            (2.., _) | (1, b'\r') => None,
            (0, b'\n') => {
                let text = mem::take(&mut self.bytes);
                self.end_item(Item::Text(text))
            }
            _ => Some(Frame::Invalid),
        }
    }

    fn push_to_line(&mut self, byte: u8) -> Option<Frame> {
        if byte != b'\n' {
            self.bytes.push(byte);
            return (self.bytes.len() > MAX_LINE_BYTES).then_some(Frame::Invalid);
        }

        let line = mem::take(&mut self.bytes);
        let [kind, text @ .., b'\r'] = &*line else { return Some(Frame::Invalid) };
        let text = String::from_utf8_lossy(text);

        match (self.missing_items, kind, text.parse::<i64>()) {
            (0, b'+', _) if text == "OK" => Some(Frame::Ok),
            (0, b'-', _) => Some(Frame::Error(text.into())),
            (0, b'*', Ok(count @ 1..)) if self.takes_all || count <= MAX_INTEGERS => {
                self.missing_items = count;
                None
            }
            (1.., b':', Ok(integer)) => self.end_item(Item::Integer(integer)),
            _ if !self.takes_all => Some(Frame::Invalid),

            (0, b'*', Ok(0)) => Some(Frame::Items(Vec::new())),
            (_, b':', Ok(integer)) => self.end_item(Item::Integer(integer)),
            (_, b'+', _) => self.end_item(Item::Text(text.as_bytes().into())),
            (_, b'$' | b'*', Ok(-1)) => self.end_item(Item::Nil),
            (_, b'$', Ok(length @ 0..)) => {
                self.missing_bytes = length.unsigned_abs() + 2;
                None
            }
            _ => Some(Frame::Invalid),
        }
    }

    fn end_item(&mut self, item: Item) -> Option<Frame> {
        if self.missing_items == 0 {
            return Some(Frame::Item(item));
        }

        if !self.is_too_long() {
            self.items.push(item);
        }
        self.missing_items -= 1;
        (self.missing_items == 0).then(|| array_of(mem::take(&mut self.items)))
    }

    const fn is_too_long(&self) -> bool {
        self.length > MAX_REPLY_BYTES
    }
}

impl fmt::Debug for Parser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parser").finish_non_exhaustive()
    }
}

fn array_of(items: Vec<Item>) -> Frame {
    let integer = |item: &Item| match item {
        Item::Integer(integer) => Some(*integer),
        Item::Nil | Item::Text(_) => None,
    };
    let integers: Option<_> = items.iter().map(integer).collect();
    integers.map_or(Frame::Items(items), Frame::Integers)
}

#[must_use]
pub fn encode(args: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(mut parser: Parser, text: &str) -> Vec<Frame> {
        text.bytes().filter_map(|byte| parser.push(byte)).collect()
    }

    #[test]
    fn only_the_parser_for_all_replies_takes_strings_nil_and_bare_integers() {
        let text = |text: &str| Item::Text(text.into());
        let large = format!("*2\r\n$70000\r\n{}\r\n:1\r\n", "\n".repeat(70_000));

        for (bytes, frame) in [
            (":-7\r\n", Frame::Item(Item::Integer(-7))),
            ("+PONG\r\n", Frame::Item(text("PONG"))),
            ("$4\r\na\r\nb\r\n", Frame::Item(text("a\r\nb"))),
            ("*0\r\n", Frame::Items(Vec::new())),
            ("*2\r\n$0\r\n\r\n$-1\r\n", Frame::Items([text(""), Item::Nil].into())),
            (&large, Frame::Error("the reply is too long".into())),
        ] {
            let bytes = format!("{bytes}+OK\r\n");
            assert_eq!(frames(Parser::for_all_replies(), &bytes), [frame, Frame::Ok]);
            assert_eq!(frames(Parser::default(), &bytes)[0], Frame::Invalid);
        }

        for bytes in ["$1\r\nab\r\n", "$-2\r\n", "*1\r\n*1\r\n", "HTTP/1.1 400\r\n"] {
            assert_eq!(frames(Parser::for_all_replies(), bytes)[0], Frame::Invalid);
        }
    }
}
