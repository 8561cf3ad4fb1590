//! Tests that a lock also excludes the requests of one process from each other.
//!
//! A library that draws one token for its process, and accepts a key that has this token, does not.
//! murlock did that up to 3.1.0 (felanios/murlock#33).

use std::time::Duration;

use super::trial::{
    Client, LONG_TTL, Outcome, RuleError, RuleResult, SHORT_WAIT, Trial, fresh_resource,
    require_conclusive,
};
use crate::live::adapter::{AdapterError, FailureKind, Grant, Reply};
use crate::live::finding::{Excuse, Problem};

/// How often a process is asked for its own lock if its errors do not say that the lock is taken.
/// Such an error may come from a timeout on a busy machine.
const MAX_REQUESTS: usize = 2;

impl Trial<'_> {
    /// A second acquire of a lock that the process holds has to fail, or to block.
    pub(super) async fn test_reentry(&mut self) -> RuleResult {
        if let Some(note) = self.note_if_reentrant() {
            return Ok(note);
        }

        let mut client = self.start_client().await?;
        let resource = fresh_resource();
        let held = client.acquire(&resource, LONG_TTL).await?;

        for _ in 0..MAX_REQUESTS {
            let Some(reply) = self.acquire_unless_blocked(&mut client, &resource).await? else {
                return Ok(Outcome::Passed);
            };
            let Err(failure) = &reply.outcome else {
                let seen = "a second acquire succeeded, so two requests of one process can hold \
                            the lock at once. Draw a token for each lock. If the lock is meant to \
                            be re-entrant, reply to init with \"reentrant\":true";
                return Ok(Outcome::LibraryBug(Problem::TwoHolders, Excuse::Never, seen.into()));
            };

            match failure.kind {
                FailureKind::Contended => break,
                FailureKind::Unavailable => {
                    require_conclusive("the second acquire", &reply.outcome)?;
                }
                // A library may report a taken lock in any of these ways.
                FailureKind::Timeout | FailureKind::Lost | FailureKind::Other => {}
            }
        }

        // Ignore a failed release, which is the subject of another rule.
        client.try_release(&held.handle).await?;
        Ok(Outcome::Passed)
    }

    /// Returns the outcome of a rule that does not apply to a re-entrant lock, if this is one.
    pub(super) fn note_if_reentrant(&self) -> Option<Outcome> {
        let is_reentrant = self.hello.as_ref().is_some_and(|hello| hello.is_reentrant);
        is_reentrant.then(|| Outcome::Note("the adapter declares its lock re-entrant".to_owned()))
    }

    /// Makes one attempt to acquire `resource`. Returns `None` if the call blocks.
    async fn acquire_unless_blocked(
        &self,
        client: &mut Client,
        resource: &str,
    ) -> Result<Option<Reply<Grant>>, RuleError> {
        let mut result = client.try_acquire(resource, LONG_TTL, Duration::ZERO).await;

        // A timeout alone does not show that the call blocks: the machine may have stalled. The
        // call also has to stay pending while another process starts, and takes a free lock.
        if let Err(AdapterError::Hung { .. }) = result {
            let mut witness = self.start_client().await?;
            let grant = witness.acquire(&fresh_resource(), LONG_TTL).await?;
            witness.try_release(&grant.handle).await?;
            result = client.adapter.overdue(SHORT_WAIT).await;
        }

        match result {
            Ok(reply) => Ok(Some(reply)),
            Err(AdapterError::Hung { .. }) => Ok(None),
            // A library may treat this call as a programming error, and end its process.
            Err(error) => Err(RuleError::Skipped(format!("the second acquire failed: {error}"))),
        }
    }
}
