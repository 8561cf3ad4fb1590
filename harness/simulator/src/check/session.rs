//! Checks that a simulated client stops acquiring when it should (invariant I11).
//!
//! These two rules belong to the *session*, the layer of a client around its lock:
//!
//! - Some nodes charge for each command, so a client can have a *budget* of commands per acquire.
//! - A node *denies access* if, for example, the password is wrong. Retrying does not help, so an
//!   acquire ends as soon as the remaining nodes are no majority.

use redlatch_core::{NodeId, NodeSet, Token};

use crate::check::operation::Operation;
use crate::check::{Answer, Checker, Invariant};
use crate::clock::TrueTime;
use crate::history::{Asked, TokenName};

/// The checker's view of the session of a client's latest acquire.
#[derive(Debug, Default)]
pub(super) struct SessionView {
    /// The nodes that denied access with their latest answer.
    pub(super) denied: NodeSet,
    /// The number of commands so far that count towards the budget.
    commands: u32,
    /// The budget; `None` if there is no limit.
    max_commands: Option<u32>,
}

impl Checker {
    /// Sets the maximum number of commands that the client may send for one acquire.
    pub(crate) fn set_max_commands(&mut self, client: usize, max_commands: u32) {
        self.clients[client].session.max_commands = Some(max_commands);
    }

    /// Counts a command with `token`, and checks that the budget allows it.
    pub(super) fn charge_to_budget(&mut self, client: usize, now: TrueTime, token: &Token) {
        let view = &mut self.clients[client];
        // An earlier acquire may still be cleaning up, which does not count for this one.
        if TokenName::of(token).acquire != view.latest_acquire {
            return;
        }

        view.session.commands += 1;
        let commands = view.session.commands;
        if view.session.max_commands.is_some_and(|max_commands| commands > max_commands) {
            self.violate(Invariant::Termination, now, Some(client), || {
                format!("c{client} sends command {commands} of one acquire")
            });
        }
    }

    /// Checks that no acquire continues after denials have ruled out a majority.
    pub(super) fn check_denied_acquire_has_ended(&mut self, client: usize, now: TrueTime) {
        let view = &self.clients[client];
        if !matches!(view.operation, Operation::Acquiring { .. }) {
            return;
        }

        let accessible_nodes = view.limits.nodes - view.session.denied.len();
        if accessible_nodes < view.limits.majority {
            self.violate(Invariant::Termination, now, Some(client), || {
                format!("c{client} goes on to acquire, though most nodes deny access")
            });
        }
    }
}

impl SessionView {
    pub(super) const fn begin_acquire(&mut self) {
        self.denied = NodeSet::EMPTY;
        self.commands = 0;
    }

    pub(super) const fn has_budget(&self) -> bool {
        self.max_commands.is_some()
    }

    /// Records whether `node` denies access, according to its latest answer.
    /// A denied seal, the second round of an attempt, counts like a denied acquire.
    pub(super) fn note_access(&mut self, node: NodeId, answer: &Answer) {
        if !answer.is_denied {
            self.denied.remove(node);
            return;
        }

        match answer.asked {
            Asked::Acquire | Asked::Seal | Asked::Extend => self.denied.insert(node),
            // A node that denies only these commands may still accept an acquire.
            Asked::Release | Asked::Connect => {}
        }
    }
}
