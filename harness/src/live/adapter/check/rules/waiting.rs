//! Tests how a client's wait for a lock ends: after a long time, by an expiry, or in failure.
//!
//! Each `test_` method tests one rule of `docs/adapters.md`. It drives the lock library through its
//! *adapter*, a child process, and reads the keys on the nodes. Only the library can break these
//! rules. So `adapter check` prints just a note, and `live` gives the verdict.
//!
//! The *short ttl*, 0.5 s or more, is that of locks that a test lets expire. The *declared key* is
//! the one that the adapter has named for a lock. If the library uses another, keys prove nothing.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::outcome::{
    HELD_AFTER_END, LEFT_BEHIND, NO_PROGRESS, NOT_ON_MAJORITY, Outcome, RuleError, RuleResult,
};
use super::{Checker, LONG_TTL, MEDIUM_TTL, SHORT_WAIT, check_ttl, count_lasting, fresh_resource};
use crate::live::adapter::{Ability, Answer, FailureKind};

/// How long a waiter keeps waiting after it should have got the lock.
const EXTRA_WAIT: Duration = Duration::from_secs(2);
/// The longest pause that a waiter may make between two attempts.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(3);
/// How long a client may take to remove the keys of its last attempt.
const CLEANUP_TIME: Duration = Duration::from_secs(1);
/// A waiter that doubles its pauses may need twice the time for which the lock was taken.
const BACKOFF_FACTOR: u32 = 2;
/// The ttl of a killed holder's lock, in short ttls. The waiter must still find it taken.
const KILLED_HOLDER_TTLS: u32 = 2;

impl Checker<'_> {
    /// A client that has waited for longer than its ttl still gets a valid lock.
    ///
    /// With a ttl of 0.5 s, the client may wait for 3 s, and the holder releases after 0.8 s. A
    /// library that counts the ttl from the start of the call then grants an expired lock.
    pub(super) async fn test_long_wait(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut waiter = self.start_client().await?;
        let resource = fresh_resource();
        let held = holder.acquire(&resource, LONG_TTL).await?;

        let key = holder.hello.key_of(&resource);
        let uses_declared_key = self.is_on_majority(&key)?;

        let ttl = self.short_ttl;
        let wait = BACKOFF_FACTOR * ttl + EXTRA_WAIT;
        let waiting = waiter.adapter.acquire(&resource, ttl, wait, wait + self.reply_timeout);
        let releasing = async {
            sleep(ttl + SHORT_WAIT).await;
            holder.release(&held.handle).await
        };
        let (acquired, released) = tokio::join!(waiting, releasing);
        released?;

        let Answer { outcome, read: granted_at, .. } = acquired?;
        let grant = match outcome {
            Ok(grant) => grant,
            Err(failure) => return Ok(Outcome::Note(format!("it was not granted: {failure}"))),
        };
        if grant.valid.is_zero() {
            let seen = "the lock had expired when it was granted. Count the validity from the \
                        attempt that succeeded. If the library hides its retries, its adapter \
                        cannot do that, and this is no bug";
            return Ok(Outcome::SuspectedBug(HELD_AFTER_END, seen.to_owned()));
        }

        let is_covered = self.keys_cover_validity(&key, grant.valid, granted_at)?;
        if uses_declared_key && !is_covered {
            let seen = "its keys end long before its validity. Give each attempt the whole ttl, \
                        and count the validity from the attempt that succeeded";
            return Ok(Outcome::LibraryBug(NOT_ON_MAJORITY, seen.to_owned()));
        }

        // The adapter may have computed the validity itself. An extension shows whether the library
        // also regards the lock as valid.
        if waiter.hello.can(Ability::Extend) {
            let extended = waiter.adapter.extend(&grant.handle, ttl, self.reply_timeout).await?;
            if let Err(failure) = extended.outcome {
                let seen = format!("the lock counted as expired right after its grant: {failure}");
                return Ok(Outcome::SuspectedBug(HELD_AFTER_END, seen));
            }
        }
        Ok(Outcome::Passed)
    }

    /// Whether a majority keeps `key` for the `validity` of a reply that was read at `read_at`.
    fn keys_cover_validity(
        &self,
        key: &str,
        validity: Duration,
        read_at: Instant,
    ) -> Result<bool, RuleError> {
        let keys = self.nodes.read(key)?;

        // The validity counts from when the client wrote its reply, which may have been held up.
        let max_reply_delay = self.short_ttl / 2;
        let remaining = validity.saturating_sub(read_at.elapsed() + max_reply_delay);
        Ok(remaining.is_zero() || count_lasting(&keys, remaining) >= self.nodes.majority())
    }

    /// A waiter gets the lock of a killed holder, although no release notifies it.
    ///
    /// With a short ttl of 0.5 s:
    ///
    /// ```text
    /// 0 s   the holder is killed, and the waiter starts
    /// 1 s   the lock expires
    /// 5 s   even a waiter with long pauses should have got it
    /// 7 s   the waiter gives up
    /// ```
    pub(super) async fn test_wake_at_expiry(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut waiter = self.start_client().await?;
        let resource = fresh_resource();
        let ttl = KILLED_HOLDER_TTLS * self.short_ttl;
        holder.acquire_short(&resource, ttl).await?;
        holder.adapter.kill();

        // The times below hold only if the lock expires when it should.
        let keys = self.nodes.read(&holder.hello.key_of(&resource))?;
        if check_ttl(&keys, ttl).is_err() {
            return Err(RuleError::Skipped("the holder's keys outlive their ttl".to_owned()));
        }

        let max_expected_wait = BACKOFF_FACTOR * ttl + MAX_RETRY_PAUSE;
        let wait = max_expected_wait + EXTRA_WAIT;
        let answer =
            waiter.adapter.acquire(&resource, LONG_TTL, wait, wait + self.reply_timeout).await?;
        let waited = answer.read - answer.sent;
        let is_late = waited > max_expected_wait;
        let free_for = waited.saturating_sub(ttl);

        Ok(match answer.outcome {
            Ok(_) if is_late => {
                Outcome::SuspectedBug(NO_PROGRESS, describe_late_waiter(free_for, "got it"))
            }
            Ok(_) => Outcome::Passed,
            // A waiter that could not reach the nodes is not to blame.
            Err(failure) if is_late && failure.kind != FailureKind::Unavailable => {
                Outcome::LibraryBug(NO_PROGRESS, describe_late_waiter(free_for, "gave up"))
            }
            Err(failure) => Outcome::Note(format!("it was not granted: {failure}")),
        })
    }

    /// An acquire that has failed does not keep retrying in the background.
    pub(super) async fn test_failed_acquire(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut refused = self.start_client().await?;
        let resource = fresh_resource();
        let held = holder.acquire(&resource, MEDIUM_TTL).await?;

        // A single attempt and a wait may take different paths through the library.
        for wait in [Duration::ZERO, SHORT_WAIT] {
            let answer = refused
                .adapter
                .acquire(&resource, LONG_TTL, wait, wait + self.reply_timeout)
                .await?;
            if answer.outcome.is_ok() {
                return Err(RuleError::Skipped("the second client was not refused".to_owned()));
            }
        }
        holder.release(&held.handle).await?;

        // A last attempt may take the lock and release it again, so only keys that remain count.
        sleep(self.short_ttl + CLEANUP_TIME).await;
        // Only a key of the failed acquires has this much time left. The holder's keys, and those
        // that reserve the lock for a waiter, are shorter.
        let min_ttl = LONG_TTL / 2;
        if !self.lasts_on_majority(&holder.hello.key_of(&resource), min_ttl)? {
            return Ok(Outcome::Passed);
        }

        let seen = "a client that had given up took the lock when it became free, and blocks it \
                    for its ttl. Stop the retries when the wait ends";
        Ok(Outcome::LibraryBug(LEFT_BEHIND, seen.to_owned()))
    }
}

fn describe_late_waiter(free_for: Duration, result: &str) -> String {
    format!(
        "the lock of a dead holder had been free for {} s when its waiter {result}. An expiry \
         sends no notification, so try again when the holder's ttl ends",
        free_for.as_secs()
    )
}
