//! Finds the tokens in the Redis commands and in the keys of a `live` run.
//!
//! Clients do not report their tokens, and each library has its own scripts, so the harness guesses
//! which argument is one.

use super::Traffic;
use super::token_uses::TokenUse;
use crate::live::proxy::Command;

/// The minimum length of an argument that is assumed to be a token.
pub(super) const MIN_TOKEN_BYTES: usize = 8;
/// A token of Redlatch is a nonce of this length, followed by the number of the attempt.
const NONCE_BYTES: usize = 32;
/// The attempt number in the token of a key that is reserved for a waiter.
const RESERVED_ATTEMPT: &[u8] = b"00000000";

impl<'a> Traffic<'a> {
    /// Guesses the token among the arguments of `command`. Prefers an argument that a poll has seen
    /// as a key's value, and falls back to the first argument that looks like a token.
    pub(super) fn token_in_command(&self, command: &'a Command) -> Option<&'a [u8]> {
        // Skip `EVAL script numkeys`, or just the name of any other command.
        let is_script = ["EVAL", "FCALL"].iter().any(|prefix| command.name().starts_with(prefix));
        let first_argument = if is_script { 3 } else { 1 };
        let mut arguments = command.args().get(first_argument..)?.iter().map(Vec::as_slice);

        let stored = arguments.clone().find(|argument| self.stored_values.contains(argument));
        stored.or_else(|| arguments.find(|argument| self.could_be_token(argument)))
    }

    /// Returns `true` if an argument is long enough for a token, and is neither a number nor a key.
    fn could_be_token(&self, argument: &[u8]) -> bool {
        let is_number = argument.iter().all(u8::is_ascii_digit);
        // Rule out any argument that contains a lock's key: libraries derive the names of their
        // other keys and channels from it.
        let is_key = argument.starts_with(b"redlatch:")
            || self.keys.iter().any(|key| contains(argument, key.as_bytes()));
        argument.len() >= MIN_TOKEN_BYTES && !is_number && !is_key
    }

    /// Finds a known token in a key's value, even within other text or as the field of a hash.
    pub(super) fn token_in_value(&self, value: &[u8]) -> Option<&'a [u8]> {
        if let Some((token, _)) = self.token_uses.get_key_value(value) {
            return Some(token);
        }

        // One token may be part of another, so the longest match counts.
        let known = self.token_uses.keys().copied();
        let embedded =
            known.filter(|token| token.len() >= MIN_TOKEN_BYTES && contains(value, token));
        embedded.max_by_key(|token| token.len())
    }

    /// Returns the waiting acquire for which Redlatch has reserved a key with this value, if any.
    ///
    /// A release can hand the key over to the next waiter. The key's value is then the waiter's
    /// nonce, followed by `RESERVED_ATTEMPT`.
    pub(super) fn waiter_of(&self, value: &[u8]) -> Option<TokenUse> {
        let nonce = value.strip_suffix(RESERVED_ATTEMPT)?;
        if nonce.len() != NONCE_BYTES {
            return None;
        }

        // All attempts of one acquire share the nonce, so any of them identifies it.
        let mut with_nonce = self.token_uses.iter().filter(|(token, _)| token.starts_with(nonce));
        with_nonce.find_map(|(_, uses)| uses.first().copied())
    }
}

pub(super) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && bytes.windows(part.len()).any(|window| window == part)
}
