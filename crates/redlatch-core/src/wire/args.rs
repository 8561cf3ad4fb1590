//! A list of byte strings, some of them written into a caller-provided buffer.

use core::fmt;

use super::keys::{Keys, KeysError, OwnKey};
use super::script::Script;
use super::{Form, WireError};
use crate::command::Pattern;
use crate::lease::Token;
use crate::names::{ANY_TOKEN, LEAVES, LISTENS, OUTSIDE, PLACE_MS, POLLS};
use crate::queue::{QueuePosition, Waiting};

/// The most parts that a command can have: `EVALSHA`, the SHA and the number of keys; two keys for
/// each resource (its lock key, and its fence or queue key); the restart guard's marker and
/// quarantine keys; and seven arguments.
const MAX_ARGS: usize = 3 + 2 * Keys::MAX + 2 + 7;

/// Single-digit numbers borrow their text from here, so they need no room in the buffer.
static DIGITS: [u8; 10] = *b"0123456789";

/// One Redis command: its name and arguments, in order. `Debug` hides them: a token is among them.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    parts: [&'a [u8]; MAX_ARGS],
    len: usize,
}

impl fmt::Debug for Args<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Args({} parts)", self.len)
    }
}

impl<'a> Args<'a> {
    pub(super) const EMPTY: Self = Self { parts: [b""; MAX_ARGS], len: 0 };

    /// The name and the arguments.
    #[must_use]
    pub fn as_slice(&self) -> &[&'a [u8]] {
        &self.parts[..self.len]
    }
}

/// Builds [`Args`]. The writer remembers the first error, so callers need not check for one after
/// each part. Such checks would make up a fifth of the callers' code.
pub(super) struct Writer<'w, 'a> {
    args: &'w mut Args<'a>,
    /// The unused part of the buffer. The buffer is filled from back to front, because a number is
    /// formatted starting with its last digit.
    free: &'a mut [u8],
    written: Result<(), WireError>,
}

/// Builds [`Args`] directly in the return value. They are large, so moving them is slow.
#[inline]
pub(super) fn write<'a>(
    buffer: &'a mut [u8],
    parts: impl FnOnce(&mut Writer<'_, 'a>),
) -> Result<Args<'a>, WireError> {
    let mut written = Ok(Args::EMPTY);
    if let Ok(args) = &mut written {
        let mut writer = Writer { args, free: buffer, written: Ok(()) };
        parts(&mut writer);
        if let Err(error) = writer.written {
            written = Err(error);
        }
    }
    written
}

impl<'a> Writer<'_, 'a> {
    /// Writes the start of a script call, up to and including its keys.
    ///
    /// The keys are `names`, followed by an internal key with `prefix` for each name in `own`. The
    /// key count also includes `more` further keys, which the caller must write next.
    pub(super) fn script(
        &mut self,
        script: &Script,
        form: Form,
        names: &[&'a [u8]],
        (prefix, own): (&[u8], &[&[u8]]),
        more: usize,
    ) {
        match form {
            Form::Sha1 => self.all(&[b"EVALSHA", script.sha1.as_bytes()]),
            Form::Text => self.all(&[b"EVAL", script.text.as_bytes()]),
        }
        self.number((names.len() + own.len() + more) as u64);
        self.all(names);
        self.own_keys(prefix, own);
    }

    /// Writes one of an application's restart guard keys.
    pub(super) fn guard_key(&mut self, key: &'static [u8], application: &[u8]) {
        if application.is_empty() {
            return self.push(key);
        }
        if let Some(part) = self.take(key.len() + 1 + application.len()) {
            let (head, tail) = part.split_at_mut(key.len());
            head.copy_from_slice(key);
            tail[0] = b':';
            tail[1..].copy_from_slice(application);
            self.push(part);
        }
    }

    pub(super) fn all(&mut self, parts: &[&'a [u8]]) {
        for part in parts {
            self.push(part);
        }
    }

    pub(super) fn token(&mut self, token: &Token) {
        if let Some(part) = self.take(Token::HEX_LEN) {
            token.write_hex(part);
            self.push(part);
        }
    }

    /// Writes the Lua pattern that `replace.lua` matches values with.
    pub(super) fn pattern(&mut self, pattern: Pattern) {
        match pattern {
            Pattern::Nonce(nonce) => {
                if let Some(part) = self.take(2 * nonce.len()) {
                    Token::new(nonce, 1).write_hex(part);
                    self.push(part);
                }
            }
            Pattern::AnyToken => self.push(ANY_TOKEN.as_bytes()),
            Pattern::AnyText => self.push(b""),
        }
    }

    /// Writes `number` in decimal.
    pub(super) fn number(&mut self, number: u64) {
        if let Some(digit) = usize::try_from(number).ok().and_then(|digit| DIGITS.get(digit)) {
            self.push(core::slice::from_ref(digit));
            return;
        }
        let start = self.digits_before(self.free.len(), number);
        self.push_from(start);
    }

    /// Writes the argument that tells `release.lua` how a client waits, such as
    /// `p6000/1790000000000`. That script describes the format.
    pub(super) fn wait(&mut self, position: QueuePosition) {
        let (kind, millis) = match position.waiting() {
            Some(Waiting::Listens(millis)) => (LISTENS, millis),
            None => (LISTENS, PLACE_MS as u16),
            Some(Waiting::Polls(millis)) => (POLLS, millis),
            Some(Waiting::Outside(millis)) => (OUTSIDE, millis),
            Some(Waiting::Leaves) => (LEAVES, 1),
        };
        let mut start = self.free.len();
        for (sign, number) in [(b'/', position.as_millis()), (kind, millis.max(1).into())] {
            start = self.digits_before(start, number);
            start = self.byte_before(start, sign);
        }
        self.push_from(start);
    }

    /// Writes the digits of `number` into the buffer, so that they end at index `end`. Returns the
    /// index of the first digit. `number` must not be 0.
    fn digits_before(&mut self, mut end: usize, mut number: u64) -> usize {
        while number >= 10 {
            let Some((rest, last)) = self.free[..end].split_last_chunk_mut() else { break };
            let pair = (number % 100) as u8;
            *last = [b'0' + pair / 10, b'0' + pair % 10];
            number /= 100;
            end = rest.len();
        }
        while number > 0 {
            end = self.byte_before(end, DIGITS[(number % 10) as usize]);
            number /= 10;
        }
        end
    }

    fn byte_before(&mut self, end: usize, byte: u8) -> usize {
        let Some((last, rest)) = self.free[..end].split_last_mut() else {
            self.fail(WireError::BufferTooSmall);
            return 0;
        };
        *last = byte;
        rest.len()
    }

    fn push_from(&mut self, start: usize) {
        if let Some(part) = self.take(self.free.len() - start) {
            self.push(part);
        }
    }

    pub(super) fn numbers(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.number(*number);
        }
    }

    pub(super) fn own_keys(&mut self, prefix: &[u8], names: &[&[u8]]) {
        for (index, name) in names.iter().enumerate() {
            let Some(key) = OwnKey::of(prefix, name) else {
                return self.fail(KeysError::FenceSlot { index }.into());
            };
            self.own_key(&key);
        }
    }

    pub(super) fn own_key(&mut self, key: &OwnKey<'_>) {
        if let Some(part) = self.take(key.len()) {
            key.write(part);
            self.push(part);
        }
    }

    pub(super) fn fail(&mut self, error: WireError) {
        if self.written.is_ok() {
            self.written = Err(error);
        }
    }

    fn take(&mut self, len: usize) -> Option<&'a mut [u8]> {
        let free = core::mem::take(&mut self.free);
        let Some((rest, part)) =
            free.len().checked_sub(len).and_then(|start| free.split_at_mut_checked(start))
        else {
            self.fail(WireError::BufferTooSmall);
            return None;
        };
        self.free = rest;
        Some(part)
    }

    /// Appends a part. It always fits, because the limits of [`Keys`] keep every command within
    /// `MAX_ARGS` parts.
    fn push(&mut self, part: &'a [u8]) {
        debug_assert!(self.args.len < MAX_ARGS);
        if let Some(place) = self.args.parts.get_mut(self.args.len) {
            *place = part;
            self.args.len += 1;
        }
    }
}
