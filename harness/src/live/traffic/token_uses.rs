//! Works out which acquire of a `live` run was using a token at a given time.
//!
//! A *token* is the value that a client stores in the key of its lock. An *acquire* is one request
//! of the harness for a lock, in which the client may try several tokens.
//!
//! A command usually belongs to its client's latest acquire. The exception is a late command of an
//! earlier one, which has to be told from a client that uses one token for all its locks:
//!
//! ```text
//! sent in acquire 1    sent in acquire 2    the second A is
//! A                    B, A                 a late command of acquire 1, since 2 has a new token
//! A                    A                    a use by acquire 2
//! ```

use std::collections::HashSet;
use std::time::Duration;

use super::Traffic;
use crate::live::proxy::LoggedCommand;
use crate::live::record::Acquire;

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

/// The token in one command, attributed to its client's latest acquire of that resource.
struct SentToken<'a> {
    token: &'a [u8],
    usage: TokenUse,
}

impl<'a> Traffic<'a> {
    /// Records which acquires have used each token.
    pub(super) fn index_tokens(&mut self, acquires: &[Acquire]) {
        let sent: Vec<_> =
            self.log.iter().filter_map(|logged| self.sent_token(logged, acquires)).collect();
        let with_new_token = acquires_with_new_token(&sent);

        for SentToken { token, usage } in sent {
            let uses = self.token_uses.entry(token).or_default();
            let previous = uses
                .iter_mut()
                .rfind(|other| other.client == usage.client && other.resource == usage.resource);
            let Some(previous) = previous else {
                uses.push(usage);
                continue;
            };

            let has_new_token = with_new_token.contains(&(usage.client, usage.acquire));
            let is_reused = previous.acquire != usage.acquire && !has_new_token;
            if is_reused {
                uses.push(usage);
            } else {
                // This command continues the previous use, in the same acquire or as a late one.
                previous.last_run = previous.last_run.max(usage.last_run);
            }
        }
    }

    /// Describes a command as if it were the only use of its token. `index_tokens` merges the uses.
    ///
    /// Returns `None` for a command that has no token, or belongs to no acquire.
    fn sent_token(&self, logged: &'a LoggedCommand, acquires: &[Acquire]) -> Option<SentToken<'a>> {
        let LoggedCommand { client, seen: first_sent, at: forwarded, answered, .. } = *logged;
        let resource = self.resource_of(&logged.command)?;
        let token = self.token_in_command(&logged.command)?;

        let latest = acquires.iter().rfind(|acquire| {
            acquire.client == client && acquire.resource == resource && acquire.asked <= first_sent
        })?;

        // A command that never reached its node must not count as the last to run.
        let last_run = answered.or(forwarded).unwrap_or(Duration::ZERO);
        let usage = TokenUse { client, acquire: latest.number, resource, first_sent, last_run };
        Some(SentToken { token, usage })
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
}

/// Returns the client and the number of each acquire that was the first to send some token.
fn acquires_with_new_token(sent: &[SentToken<'_>]) -> HashSet<(usize, u32)> {
    let mut known_tokens = HashSet::new();
    let mut acquires = HashSet::new();
    for SentToken { token, usage } in sent {
        if known_tokens.insert(*token) {
            acquires.insert((usage.client, usage.acquire));
        }
    }
    acquires
}
