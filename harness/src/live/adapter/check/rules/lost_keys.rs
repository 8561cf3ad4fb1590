//! Tests how a client extends, releases and renews a lock whose keys are gone.
//!
//! Each `test_` method tests one rule of `docs/adapters.md`. It drives the lock library through its
//! *adapter*, a child process, and reads the keys on the nodes. Only the library can break these
//! rules. So `adapter check` prints just a note, and `live` gives the verdict.
//!
//! The *short ttl*, 0.5 s or more, is that of locks that a test lets expire. The *declared key* is
//! the one that the adapter has named for a lock. If the library uses another, keys prove nothing.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::client::Client;
use super::outcome::{
    CHANGES_OTHER_LOCK, HELD_AFTER_END, LEFT_BEHIND, NOT_ON_MAJORITY, Outcome, RuleError,
    RuleResult,
};
use super::{Checker, LONG_TTL, SHORT_WAIT, fresh_resource};
use crate::live::adapter::FailureKind;

/// The ttl of a renewed lock, in short ttls. Some libraries renew no lock of less than a second.
const RENEWED_LOCK_TTLS: u32 = 4;
/// For how many ttls a deleted key is watched. One renewal may notice the loss, and only the next
/// set the key again.
const WATCHED_TTLS: u32 = 2;
const READS_PER_TTL: u32 = 4;

impl Checker<'_> {
    /// An extension fails if only a minority still has the key. This is part of the rule `extend`.
    pub(super) async fn test_extend_on_minority(&mut self, mut holder: Client) -> RuleResult {
        let resource = fresh_resource();
        let key = holder.hello.key_of(&resource);
        let grant = holder.acquire(&resource, LONG_TTL).await?;
        // Slower nodes may not have the key yet.
        sleep(SHORT_WAIT).await;
        self.nodes.leave_minority(&key)?;

        let answer = holder.adapter.extend(&grant.handle, LONG_TTL, self.reply_timeout).await?;
        // A library that has set the missing keys again does have a majority.
        if answer.outcome.is_err() || self.is_on_majority(&key)? {
            return Ok(Outcome::Passed);
        }
        let seen = "extend succeeds although only a minority has the key. Count its votes as those \
                    of an acquire";
        Ok(Outcome::LibraryBug(NOT_ON_MAJORITY, seen.to_owned()))
    }

    /// The late release of an expired lock leaves the next lock of the same process alone.
    pub(super) async fn test_late_release(&mut self) -> RuleResult {
        let mut client = self.start_client().await?;
        let resource = fresh_resource();
        let key = client.hello.key_of(&resource);
        let expired = client.acquire_short(&resource, self.short_ttl).await?;
        self.wait_for_expiry(&key).await?;

        // A library may keep other callers of its process out until the release.
        let Ok(next) = client.acquire(&resource, LONG_TTL).await else {
            return Ok(Outcome::Note(
                "the process got no second lock before its release".to_owned(),
            ));
        };

        let uses_declared_key = self.is_on_majority(&key)?;
        client.adapter.release(&expired.handle, self.reply_timeout).await?;
        let has_deleted_next_lock = uses_declared_key && !self.is_on_majority(&key)?;
        if !has_deleted_next_lock {
            client.adapter.release(&next.handle, self.reply_timeout).await?;
            return Ok(Outcome::Passed);
        }

        let seen = "the late release deleted the next lock, which another process can then take \
                    too. Draw a token for each lock. A reentrant lock with one token for each \
                    thread looks the same, and has no bug";
        Ok(Outcome::SuspectedBug(CHANGES_OTHER_LOCK, seen.to_owned()))
    }

    /// A background renewal reports a deleted key as lost, and does not set it again.
    pub(super) async fn test_renewal_of_deleted_key(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let resource = fresh_resource();
        let key = holder.hello.key_of(&resource);

        let ttl = RENEWED_LOCK_TTLS * self.short_ttl;
        acquire_renewed_or_skip(&mut holder, &resource, ttl).await?;

        // Slower nodes may not have the key yet.
        sleep(SHORT_WAIT).await;
        if self.nodes.delete(&key)? == 0 {
            let why = "no node has the lock's key; name it as `key` in the reply to init";
            return Err(RuleError::Skipped(why.to_owned()));
        }

        let has_reappeared = self.reappears(&key, ttl).await?;
        // Take a `lost` event that has already arrived, without waiting for one.
        let lost_event = timeout(Duration::ZERO, holder.adapter.lost()).await;
        if !has_reappeared {
            return Ok(match lost_event {
                Ok(Some(_loss)) => Outcome::Passed,
                Ok(None) => Outcome::Note("the client ended, instead of reporting the loss".into()),
                Err(_timeout) => {
                    Outcome::Note("the key stayed away, but no event `lost` came".into())
                }
            });
        }

        if let Ok(Some(_loss)) = lost_event {
            let seen = "the holder learned of the loss, but the key came back and blocks the \
                        lock. Renew only a key that still has the token, and stop after a loss";
            return Ok(Outcome::LibraryBug(LEFT_BEHIND, seen.to_owned()));
        }
        let seen = "the key came back, and the holder did not learn that another client \
                    may have had the lock. Renew only a key that still has the token";
        Ok(Outcome::LibraryBug(HELD_AFTER_END, seen.to_owned()))
    }

    /// Returns whether a deleted key reappears on a majority. It must be present in two consecutive
    /// polls, because a correct client may set it and then clean up.
    async fn reappears(&mut self, key: &str, ttl: Duration) -> Result<bool, RuleError> {
        let mut has_reappeared = false;
        let mut was_present = false;
        for _ in 0..WATCHED_TTLS * READS_PER_TTL {
            sleep(ttl / READS_PER_TTL).await;
            let is_present = self.is_on_majority(key)?;
            has_reappeared |= was_present && is_present;
            was_present = is_present;
        }
        Ok(has_reappeared)
    }
}

/// Acquires a lock that the library renews in the background. The operation is optional, so even
/// an adapter that crashes on it has broken no rule.
async fn acquire_renewed_or_skip(
    client: &mut Client,
    resource: &str,
    ttl: Duration,
) -> Result<(), RuleError> {
    // The lock is free, but a wait lets the client retry if its first attempt times out.
    let wait = ttl;
    let answer =
        client.adapter.acquire_renewed(resource, ttl, wait, wait + client.reply_timeout).await;
    let answer =
        answer.map_err(|error| RuleError::Skipped(format!("`acquire_renewed` failed: {error}")))?;
    let Err(failure) = answer.outcome else { return Ok(()) };

    let why = format!("`acquire_renewed` failed: {}", failure.text);
    // The protocol has adapters reject an operation that they do not know with the kind `other`.
    let is_unknown_op = failure.kind == FailureKind::Other;
    if is_unknown_op { Err(RuleError::Unsupported(why)) } else { Err(RuleError::Skipped(why)) }
}
