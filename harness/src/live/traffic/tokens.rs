//! Finds the tokens in the Redis commands of a `live` run, and the acquires that used them.
//!
//! A *token* is the value that a client stores in the key of its lock. Clients do not report their
//! tokens, and each library has its own scripts, so the harness guesses which argument is one. An
//! *acquire* is one request of the harness for a lock, in which the client may try several tokens.

use std::collections::HashSet;
use std::time::Duration;

use super::Traffic;
use crate::live::proxy::{Command, LoggedCommand};
use crate::live::record::Acquire;

/// The minimum length of an argument that is assumed to be a token.
pub(super) const MIN_TOKEN_BYTES: usize = 8;
/// A token of Redlatch is a nonce of this length, followed by the number of the attempt.
const NONCE_BYTES: usize = 32;
/// The attempt in the token of a key that is reserved for a waiter.
const RESERVED_ATTEMPT: &[u8] = b"00000000";

/// The use of a token by one acquire.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenUse {
    pub(super) client: usize,
    /// The number of the acquire among those of its client.
    pub(super) acquire: u32,
    pub(super) resource: usize,
    /// When the first command with this token was sent.
    first_sent: Duration,
    /// When a node had run the last command with this token.
    pub(super) last_run: Duration,
}

impl<'a> Traffic<'a> {
    /// Records which acquires have used each token.
    ///
    /// A command with an earlier token is usually a late one of the earlier acquire. But some
    /// clients reuse one token for all locks, so an acquire without a new token takes the old over.
    pub(super) fn index_tokens(&mut self, acquires: &[Acquire]) {
        let sent: Vec<_> =
            self.log.iter().filter_map(|logged| self.token_use_in(logged, acquires)).collect();

        let mut known_tokens = HashSet::new();
        let mut acquires_with_new_token = HashSet::new();
        for (token, usage) in &sent {
            if known_tokens.insert(*token) {
                acquires_with_new_token.insert((usage.client, usage.acquire));
            }
        }

        for (token, usage) in sent {
            let has_new_token = acquires_with_new_token.contains(&(usage.client, usage.acquire));
            let uses = self.token_uses.entry(token).or_default();
            let previous = uses
                .iter_mut()
                .rfind(|other| other.client == usage.client && other.resource == usage.resource);

            match previous {
                Some(previous) if previous.acquire == usage.acquire || has_new_token => {
                    previous.last_run = previous.last_run.max(usage.last_run);
                }
                Some(_) | None => uses.push(usage),
            }
        }
    }

    /// Returns the token of a command, attributed to its client's latest acquire of that resource.
    fn token_use_in(
        &self,
        logged: &'a LoggedCommand,
        acquires: &[Acquire],
    ) -> Option<(&'a [u8], TokenUse)> {
        let LoggedCommand { client, seen: first_sent, .. } = *logged;
        let resource = self.resource_of(&logged.command)?;
        let token = self.token_of(&logged.command)?;

        let latest = acquires.iter().rfind(|acquire| {
            acquire.client == client && acquire.resource == resource && acquire.asked <= first_sent
        })?;
        let last_run = logged.answered.or(logged.at).unwrap_or_default();
        Some((token, TokenUse { client, acquire: latest.number, resource, first_sent, last_run }))
    }

    /// Returns the acquire that was using a token for this resource at that time.
    pub(super) fn token_use_at(
        &self,
        token: &[u8],
        resource: usize,
        at: Duration,
    ) -> Option<TokenUse> {
        let uses = self.token_uses.get(token)?;
        uses.iter().rfind(|usage| usage.resource == resource && usage.first_sent <= at).copied()
    }

    /// Returns the argument that was seen in a key, or else the first that could be a token.
    pub(super) fn token_of(&self, command: &'a Command) -> Option<&'a [u8]> {
        // Skip `EVAL script numkeys`, or just the name of any other command.
        let is_script = ["EVAL", "FCALL"].iter().any(|prefix| command.name().starts_with(prefix));
        let first_argument = if is_script { 3 } else { 1 };
        let mut arguments = command.args().get(first_argument..)?.iter().map(Vec::as_slice);

        let stored = arguments.clone().find(|argument| self.stored_values.contains(argument));
        stored.or_else(|| arguments.find(|argument| self.could_be_token(argument)))
    }

    fn could_be_token(&self, argument: &[u8]) -> bool {
        let is_number = argument.iter().all(u8::is_ascii_digit);
        // Libraries derive the names of their other keys and channels from the key of the lock.
        let is_key = argument.starts_with(b"redlatch:")
            || self.keys.iter().any(|key| contains(argument, key.as_bytes()));
        argument.len() >= MIN_TOKEN_BYTES && !is_number && !is_key
    }

    /// Finds a known token in a key's value, even within other text or as the field of a hash.
    pub(super) fn token_in(&self, value: &[u8]) -> Option<&'a [u8]> {
        if let Some((token, _)) = self.token_uses.get_key_value(value) {
            return Some(token);
        }

        let known = self.token_uses.keys().copied();
        let embedded =
            known.filter(|token| token.len() >= MIN_TOKEN_BYTES && contains(value, token));
        embedded.max_by_key(|token| token.len())
    }

    /// Returns the waiting acquire for which Redlatch has reserved a key with this value, if any.
    pub(super) fn waiter_of(&self, value: &[u8]) -> Option<TokenUse> {
        let nonce = value.strip_suffix(RESERVED_ATTEMPT)?;
        if nonce.len() != NONCE_BYTES {
            return None;
        }

        let mut with_nonce = self.token_uses.iter().filter(|(token, _)| token.starts_with(nonce));
        with_nonce.find_map(|(_, uses)| uses.first().copied())
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && bytes.windows(part.len()).any(|window| window == part)
}
