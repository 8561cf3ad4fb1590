//! Finds an extension that releases its lock and acquires it again (kent8192/reinhardt-web#1476).
//!
//! Another client can take the lock in between, while the holder still works. That gap lasts one
//! round trip, so the polls rarely see it, but the commands always show it.

use std::time::Duration;

use super::Traffic;
use super::scripts::Scripts;
use super::writes::{Write, is_set_nx};
use crate::live::finding::{Cause, Excuse, Finding, Problem};
use crate::live::proxy::{LoggedCommand, Reply};
use crate::live::record::{Acquire, End, Extension};

impl<'a> Traffic<'a> {
    /// Reports the first successful extension that has deleted its key and set it again, on so many
    /// nodes that the rest are no majority.
    pub(super) fn extension_with_gap(&self, acquires: &[Acquire]) -> Option<Finding> {
        let scripts = Scripts::learn(self, acquires);
        let nodes = self.used_nodes();
        let majority = nodes / 2 + 1;

        for acquire in acquires {
            let End::Granted(hold) = &acquire.end else { continue };
            // Skip failed extensions: a client may clean up after one.
            for extension in hold.extensions.iter().filter(|it| it.has_succeeded()) {
                let has_gap = |node: &usize| self.has_gap(&scripts, acquire, extension, *node);
                if nodes - (0..nodes).filter(has_gap).count() < majority {
                    return Some(gap_finding(acquire, extension.at));
                }
            }
        }
        None
    }

    /// Returns `true` if the client deleted its key on `node` during the extension, and then
    /// acquired it again. A deletion alone may be the late cleanup of an earlier attempt.
    fn has_gap(
        &self,
        scripts: &Scripts<'a>,
        acquire: &Acquire,
        extension: &Extension,
        node: usize,
    ) -> bool {
        let commands_between = |start: Duration, end: Duration| {
            self.log.iter().filter(move |logged| {
                (logged.client, logged.node) == (acquire.client, node)
                    && (start..=end).contains(&logged.seen)
                    && self.is_for_resource(logged, acquire.resource)
            })
        };
        let deletes = |logged: &'a LoggedCommand| {
            scripts.deletes(&logged.command)
                || self.tokenless_write(&logged.command) == Some(Write::Deletion)
        };

        let mut commands = commands_between(extension.requested_at, extension.at);
        if !commands.any(|logged| deletes(logged) && !is_in_transaction(logged)) {
            return false;
        }

        let mut of_acquire = commands_between(acquire.requested_at, acquire.ended_at());
        let acquiring =
            of_acquire.find(|it| !deletes(it) && self.token_in_command(&it.command).is_some());
        commands.any(|logged| {
            is_set_nx(&logged.command)
                || acquiring.is_some_and(|it| scripts.is_same_call(&it.command, &logged.command))
        })
    }
}

/// Returns `true` for a command after `MULTI`. No other client can run before the next one.
fn is_in_transaction(logged: &LoggedCommand) -> bool {
    matches!(&logged.reply, Some(Reply::Status(status)) if status == "QUEUED")
}

fn gap_finding(acquire: &Acquire, at: Duration) -> Finding {
    let Acquire { client, resource, .. } = *acquire;
    let story = format!(
        "c{client} deleted its key for r{resource} during an extension that succeeded, and set it \
         again. Another client can take the lock in between. Compare and extend in one script"
    );
    Finding::new(Problem::NoMajority, Excuse::Never, at, Some(client), story)
        .caused_by(Cause::Rule("extend-gap"))
}
