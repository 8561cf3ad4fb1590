//! Tests what a client does after a long wait, a failed acquire, and the loss of a key.
//!
//! Each `test_` method tests one rule of `docs/adapters.md`. It drives the lock library through its
//! *adapter*, a child process, and reads the keys on the nodes. Only the library can break these
//! rules. So `adapter check` prints just a note, and `live` gives the verdict.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::client::Client;
use super::outcome::{
    CHANGES_OTHER_LOCK, HELD_AFTER_END, Harm, NO_PROGRESS, NOT_ON_MAJORITY, Outcome, RuleError,
    RuleResult,
};
use super::{Checker, KeyState, LONG_TTL, MEDIUM_TTL, SHORT_WAIT, check_ttl, fresh_resource};
use crate::check::Invariant;
use crate::live::adapter::{Ability, FailureKind};
use crate::live::problem::Problem;

/// A key that no client holds blocks the lock.
const LEFT_BEHIND: Harm = (Invariant::NoGhost, Problem::KeyLeft);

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
/// The ttl of a renewed lock, in short ttls. Some libraries renew no lock of less than a second.
const RENEWED_LOCK_TTLS: u32 = 4;
/// For how many ttls a deleted key is watched. One renewal may notice the loss, and only the next
/// set the key again.
const WATCHED_TTLS: u32 = 2;
const READS_PER_TTL: u32 = 4;

impl Checker<'_> {
    /// A client that has waited for longer than its ttl still gets a valid lock.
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
        let (waited, released) = tokio::join!(waiting, releasing);
        released?;

        let waited = waited?;
        let grant = match waited.outcome {
            Ok(grant) => grant,
            Err(failure) => return Ok(Outcome::Note(format!("it was not granted: {failure}"))),
        };
        if grant.valid.is_zero() {
            let seen = "the lock had expired when it was granted. Count the validity from the \
                        attempt that succeeded. If the library hides its retries, its adapter \
                        cannot do that, and this is no bug";
            return Ok(Outcome::SuspectedBug(HELD_AFTER_END, seen.to_owned()));
        }

        let is_covered = self.keys_cover_validity(&key, grant.valid, waited.read)?;
        if uses_declared_key && !is_covered {
            let seen = "its keys end long before its validity. Give each attempt the whole ttl, \
                        and count the validity from the attempt that succeeded";
            return Ok(Outcome::LibraryBug(NOT_ON_MAJORITY, seen.to_owned()));
        }

        // The adapter may have computed the validity, so ask the library too.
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
    pub(super) async fn test_wake_at_expiry(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut waiter = self.start_client().await?;
        let resource = fresh_resource();
        let ttl = KILLED_HOLDER_TTLS * self.short_ttl;
        holder.acquire_short(&resource, ttl).await?;
        holder.adapter.kill();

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

        let describe = |end: &str| {
            format!(
                "the lock of a dead holder had been free for {} s when its waiter {end}. An expiry \
                 sends no notification, so try again when the holder's ttl ends",
                waited.saturating_sub(ttl).as_secs()
            )
        };
        Ok(match answer.outcome {
            Ok(_) if is_late => Outcome::SuspectedBug(NO_PROGRESS, describe("got it")),
            Ok(_) => Outcome::Passed,
            Err(failure) if is_late && failure.kind != FailureKind::Unavailable => {
                Outcome::LibraryBug(NO_PROGRESS, describe("gave up"))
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

    /// An extension fails if only a minority still has the key. This is part of the rule `extend`.
    pub(super) async fn test_extend_on_minority(&mut self, mut holder: Client) -> RuleResult {
        let resource = fresh_resource();
        let key = holder.hello.key_of(&resource);
        let grant = holder.acquire(&resource, LONG_TTL).await?;
        // Slower nodes may not have the key yet.
        sleep(SHORT_WAIT).await;
        self.nodes.leave_minority(&key)?;

        let answer = holder.adapter.extend(&grant.handle, LONG_TTL, self.reply_timeout).await?;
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
        if !uses_declared_key || self.is_on_majority(&key)? {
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
        let report = timeout(Duration::ZERO, holder.adapter.lost()).await;
        if !has_reappeared {
            return Ok(match report {
                Ok(Some(_loss)) => Outcome::Passed,
                Ok(None) => Outcome::Note("the client ended, instead of reporting the loss".into()),
                Err(_timeout) => {
                    Outcome::Note("the key stayed away, but no event `lost` came".into())
                }
            });
        }

        if let Ok(Some(_loss)) = report {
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

    fn is_on_majority(&self, key: &str) -> Result<bool, RuleError> {
        self.lasts_on_majority(key, Duration::ZERO)
    }

    fn lasts_on_majority(&self, key: &str, min_ttl: Duration) -> Result<bool, RuleError> {
        Ok(count_lasting(&self.nodes.read(key)?, min_ttl) >= self.nodes.majority())
    }
}

/// Acquires a lock that the library renews in the background. The operation is optional, so even
/// an adapter that crashes on it has broken no rule.
async fn acquire_renewed_or_skip(
    client: &mut Client,
    resource: &str,
    ttl: Duration,
) -> Result<(), RuleError> {
    let wait = ttl;
    let answer =
        client.adapter.acquire_renewed(resource, ttl, wait, wait + client.reply_timeout).await;
    let answer =
        answer.map_err(|error| RuleError::Skipped(format!("`acquire_renewed` failed: {error}")))?;
    let Err(failure) = answer.outcome else { return Ok(()) };

    let why = format!("`acquire_renewed` failed: {}", failure.text);
    let is_unknown_op = failure.kind == FailureKind::Other;
    if is_unknown_op { Err(RuleError::Unsupported(why)) } else { Err(RuleError::Skipped(why)) }
}

/// Counts the keys that last for at least this time.
fn count_lasting(keys: &[KeyState], time: Duration) -> usize {
    let lasts = |key: &&KeyState| match key {
        KeyState::Absent => false,
        KeyState::NoExpiry => true,
        KeyState::ExpiresIn(left) => *left >= time,
    };
    keys.iter().filter(lasts).count()
}
