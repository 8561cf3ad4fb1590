//! Determines which acquire of a `live` run was using a token at a given time.
//!
//! Most clients draw fresh tokens for each acquire, but some reuse a token.
//!
//! So a command with the token of an earlier acquire can mean two things. If the client's current
//! acquire has a fresh token, the command is just late, and belongs to the earlier acquire.
//! Otherwise the client is reusing the token, which now belongs to the current acquire.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::Traffic;
use crate::live::proxy::LoggedCommand;
use crate::live::record::Acquire;

impl<'a> Traffic<'a> {
    /// Returns the acquire that was using `token` for `resource` at the time `at`. If several
    /// acquires had sent the token by then, returns the latest.
    pub(super) fn token_use_at(
        &self,
        token: &[u8],
        resource: usize,
        at: Duration,
    ) -> Option<TokenUse> {
        let uses = self.token_uses.get(token)?;
        uses.iter().rfind(|usage| usage.resource == resource && usage.first_sent <= at).copied()
    }

    /// Returns the uses of each token, in order.
    pub(super) fn find_token_uses(&self, acquires: &[Acquire]) -> HashMap<&'a [u8], Vec<TokenUse>> {
        let commands: Vec<_> =
            self.log.iter().filter_map(|logged| self.token_command(logged, acquires)).collect();
        let acquires_with_fresh_token = acquires_with_fresh_token(&commands);

        let mut uses_by_token: HashMap<_, Vec<TokenUse>> = HashMap::new();
        for command in &commands {
            let TokenCommand { token, client, resource, current_acquire, .. } = *command;
            let uses = uses_by_token.entry(token).or_default();
            let last_use =
                uses.iter_mut().rfind(|usage| usage.client == client && usage.resource == resource);

            match last_use {
                // The current acquire sends its token again, for example to another node.
                Some(usage) if usage.acquire == current_acquire => usage.include(command),
                // The current acquire has its own fresh token, so this is a late command of the
                // earlier acquire.
                Some(usage) if acquires_with_fresh_token.contains(&(client, current_acquire)) => {
                    usage.include(command)
                }
                // The client reuses the token, or sends it for the first time.
                Some(_) | None => uses.push(TokenUse::starting_with(command)),
            }
        }
        uses_by_token
    }

    /// Parses a command that carries a token. Returns `None` if it has none, or if the harness has
    /// not yet asked its client to acquire that lock.
    fn token_command(
        &self,
        logged: &'a LoggedCommand,
        acquires: &[Acquire],
    ) -> Option<TokenCommand<'a>> {
        let client = logged.client;
        let resource = self.resource_of(&logged.command)?;
        let token = self.token_in_command(&logged.command)?;
        let current = acquires.iter().rfind(|acquire| {
            acquire.client == client
                && acquire.resource == resource
                && acquire.requested_at <= logged.seen
        })?;

        Some(TokenCommand {
            token,
            client,
            resource,
            current_acquire: current.number,
            sent_at: logged.seen,
            // Without a reply, the best estimate is when the proxy forwarded the command.
            run: logged.replied_at.or(logged.at),
        })
    }
}

/// A command that carries a token.
struct TokenCommand<'a> {
    token: &'a [u8],
    client: usize,
    resource: usize,
    /// The number of the client's latest acquire of this resource, when the command was sent.
    current_acquire: u32,
    sent_at: Duration,
    /// `None` if the command never reached its node.
    run: Option<Duration>,
}

/// The use of a token by one acquire, over one or more commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenUse {
    pub(super) client: usize,
    /// The acquire's sequence number within its client.
    pub(super) acquire: u32,
    pub(super) resource: usize,
    /// When the first command was sent.
    first_sent: Duration,
    /// When a node last ran one of the commands, if any has reached a node.
    pub(super) last_run: Option<Duration>,
}

impl TokenUse {
    const fn starting_with(command: &TokenCommand<'_>) -> Self {
        Self {
            client: command.client,
            acquire: command.current_acquire,
            resource: command.resource,
            first_sent: command.sent_at,
            last_run: command.run,
        }
    }

    fn include(&mut self, command: &TokenCommand<'_>) {
        self.last_run = self.last_run.max(command.run);
    }
}

/// Returns the acquires that have sent a token which no earlier command contained. Each is
/// identified by its client and its number.
fn acquires_with_fresh_token(commands: &[TokenCommand<'_>]) -> HashSet<(usize, u32)> {
    let mut known_tokens = HashSet::new();
    let mut acquires = HashSet::new();
    for command in commands {
        let is_fresh = known_tokens.insert(command.token);
        if is_fresh {
            acquires.insert((command.client, command.current_acquire));
        }
    }
    acquires
}
