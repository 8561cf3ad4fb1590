//! Converts the values that JavaScript passes and gets.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::load::Link;
use redlatch_core::internal::wire::KeyState;
use redlatch_core::wire::{Dialect, Value};
use redlatch_core::{Instant, NodeId, NodeSet, Op, Token};

use super::constants::END_OF_TEXT;
use super::imports::Output;
use super::names::Shape;
use crate::driver::{Query, Target};

const NANOS_PER_MILLI: f64 = 1e6;

/// Converts milliseconds to a duration, rounded to the nearest microsecond. Values out of range
/// saturate, and `NaN` becomes 0. The function is not inlined, to keep the module small.
#[inline(never)]
pub(super) fn duration(millis: f64) -> Duration {
    // Round to microseconds: a float represents a Unix time exactly in microseconds, but not in
    // nanoseconds.
    let micros = (millis * 1e3 + 0.5) as u64;
    Duration::from_nanos(micros.saturating_mul(1_000))
}

#[inline(never)]
pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_secs() as f64 * 1e3 + f64::from(duration.subsec_nanos()) / NANOS_PER_MILLI
}

pub(super) fn instant(millis: f64) -> Instant {
    Instant::from_duration(duration(millis))
}

pub(super) fn or_negative(duration: Option<Duration>) -> f64 {
    duration.map_or(-1.0, millis)
}

pub(super) const fn link_of(number: u32) -> Link {
    match number {
        _ if number == Link::Sockets as u32 => Link::Sockets,
        _ if number == Link::Pipelines as u32 => Link::Pipelines,
        _ if number == Link::Requests as u32 => Link::Requests,
        _ => Link::Unordered,
    }
}

pub(super) const fn bit(node: NodeId) -> u32 {
    1 << node.index()
}

pub(super) fn bits(nodes: NodeSet) -> u32 {
    nodes.iter().map(bit).sum()
}

/// One more than the length of the longest array reply to our commands.
pub(super) const MAX_ITEMS: usize = 6;

/// Converts a reply to its wire form. The first number is a [`Shape`]; an empty slice is not a
/// valid reply to any of our commands.
pub(super) fn value<'a>(reply: &[f64], items: &'a mut [Value<'a>; MAX_ITEMS]) -> Value<'a> {
    let Some((shape, numbers)) = reply.split_first() else { return Value::Error(b"") };
    for (item, number) in items.iter_mut().zip(numbers) {
        *item = Value::Int(*number as i64);
    }
    let items = items.get(..numbers.len()).unwrap_or_default();
    match (*shape as u32, items) {
        (shape, [item]) if shape == Shape::Int as u32 => *item,
        (shape, items) if shape == Shape::Array as u32 => Value::Array(items),
        (shape, []) if shape == Shape::Ok as u32 => Value::Bytes(b"OK"),
        (shape, []) if shape == Shape::Nil as u32 => Value::Nil,
        _ => Value::Error(b""),
    }
}

/// Splits the result of `encodeAll` in text.ts into its strings.
pub(super) fn texts(bytes: &[u8]) -> Vec<Vec<u8>> {
    let (mut texts, mut rest) = (Vec::new(), bytes);
    while let Some(end) = rest.iter().position(|byte| *byte == END_OF_TEXT) {
        texts.push(rest[..end].to_vec());
        rest = &rest[end + 1..];
    }
    texts
}

/// Passes one or more strings to JavaScript.
#[inline(never)]
pub(super) fn write(output: &Output, texts: &[&[u8]]) {
    // Allocate for the worst case, in which every byte needs a six-byte escape, because a growing
    // vector would add code to the module. Prefill with `"`, so that the loop can skip over the
    // quotes around each string.
    let mut json = vec![b'"'; texts.iter().map(|text| 6 * text.len() + 3).sum::<usize>() + 1];
    let mut end = 0;
    for text in texts {
        json[end] = b',';
        end += 2;
        for &byte in *text {
            json[end] = byte;
            if byte < b' ' || byte == b'"' || byte == b'\\' {
                let low = b"0123456789abcdef"[usize::from(byte & 15)];
                json[end..end + 6].copy_from_slice(&[
                    b'\\',
                    b'u',
                    b'0',
                    b'0',
                    b'0' + (byte >> 4),
                    low,
                ]);
                end += 5;
            }
            end += 1;
        }
        end += 1;
    }
    (json[0], json[end]) = (b'[', b']');
    output.receive(&json[..=end]);
}

/// Outputs the command for `op` on the key `name`.
pub(super) fn write_op(output: &Output, name: Vec<u8>, op: Op) {
    let target = Target { names: vec![name], key_prefix: 0, dialect: Dialect::SCRIPTS };
    target.encode(Query::Op(&op), |args| write(output, args));
}

/// Converts a key that JavaScript has read: see `recipes.rs`.
pub(super) fn sighting(value: &[u8], left: f64) -> Sighting {
    let remaining = left.is_finite().then(|| duration(left));
    let key = KeyState { holder: (left >= 0.0).then_some(0), remaining, fence: None };
    Sighting { key, token: Token::from_hex(value).ok() }
}
