//! Tests how a client treats a lock that has expired.
//!
//! Each `test_` method tests one rule of `docs/adapters.md` for `adapter check`. It drives the lock
//! library through its *adapter*, a child process. An error has two texts: what was seen, and
//! advice for the adapter's author.
//!
//! `client.release(…)` and the like fail the test if the library refuses. `client.adapter` sends
//! the same requests, but leaves their `outcome` to the test. `client.hello` is the adapter's
//! description of itself, with its abilities and the names of its keys.

use std::time::{Duration, Instant};

use super::client::Client;
use super::outcome::{
    CHANGES_OTHER_LOCK, HELD_AFTER_END, Harm, LOSS_NOT_REPORTED, NO_PROGRESS, NOT_ON_MAJORITY,
    Outcome, RuleError, RuleResult, TWO_HOLDERS, adapter_mistake, client_bug,
};
use super::{Checker, KeyState, LONG_TTL, MEDIUM_TTL, SHORT_WAIT, check_validity, fresh_resource};
use crate::live::adapter::{Ability, Handle};

/// A lock whose keys are gone, although its holder has not released it.
struct StaleLock {
    resource: String,
    handle: Handle,
    ttl: Duration,
    /// Whether the ttl has passed. Otherwise the test has deleted the keys.
    has_expired: bool,
}

impl Checker<'_> {
    /// An expired lock cannot be extended.
    pub(super) async fn test_extend_after_expiry(&mut self) -> RuleResult {
        self.require(Ability::Extend, "extend")?;
        let mut client = self.start_client().await?;
        let resource = fresh_resource();
        let grant = client.acquire_short(&resource, self.short_ttl).await?;
        let key = client.hello.key_of(&resource);
        self.wait_for_expiry(&key).await?;

        let answer =
            client.adapter.extend(&grant.handle, self.short_ttl, self.reply_timeout).await?;
        match answer.outcome {
            Err(_) => Ok(Outcome::Passed),
            Ok(_) => Err(client_bug(
                HELD_AFTER_END,
                "`ok` true for a lock whose keys had expired: another client may have held it since",
                "answer with `ok` false and kind \"lost\" when the lock is over",
            )),
        }
    }

    /// The operation `check` reports a held lock as valid, and an expired one as lost.
    pub(super) async fn test_check(&mut self) -> RuleResult {
        self.require(Ability::Check, "check")?;
        let mut client = self.start_client().await?;
        let grant = client.acquire(&fresh_resource(), LONG_TTL).await?;

        let answer = client.adapter.check(&grant.handle, self.reply_timeout).await?;
        let valid = answer.outcome.map_err(|failure| {
            let seen = format!("check of a lock that is held failed: {failure}");
            client_bug(
                NO_PROGRESS,
                seen,
                "return for how many milliseconds the lock is valid from now",
            )
        })?;
        check_validity(valid)?;
        client.release(&grant.handle).await?;

        let grant = client.acquire_short(&fresh_resource(), self.short_ttl).await?;
        tokio::time::sleep(self.short_ttl + SHORT_WAIT).await;
        client.check_expired(&grant.handle).await
    }

    /// A lock that is not extended expires, so that another client can acquire it.
    pub(super) async fn test_expiry(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut other = self.start_client().await?;
        let resource = fresh_resource();
        let key = holder.hello.key_of(&resource);

        holder.acquire_short(&resource, self.short_ttl).await?;
        self.wait_for_expiry(&key).await?;

        let grant = other.acquire(&resource, LONG_TTL).await?;
        other.release(&grant.handle).await?;
        Ok(Outcome::Passed)
    }

    /// A former holder cannot extend or release the next holder's lock, because the library first
    /// compares the *token*, the holder's unique value in the key.
    pub(super) async fn test_stale_holder(&mut self) -> RuleResult {
        let mut former = self.start_client().await?;
        let mut next = self.start_client().await?;

        let resource = fresh_resource();
        let handle = former.acquire_short(&resource, self.short_ttl).await?.handle;
        self.wait_for_expiry(&former.hello.key_of(&resource)).await?;

        let expired = StaleLock { resource, handle, ttl: self.short_ttl, has_expired: true };
        let outcome = self.use_stale_lock(&mut former, &mut next, &expired).await?;
        if !matches!(outcome, Outcome::Passed) {
            return Ok(outcome);
        }

        // A library may see on its own clock that a lock has expired and send nothing, which hides
        // a missing token check. So the second pass deletes the keys of a lock that is still valid.
        let resource = fresh_resource();
        let handle = former.acquire(&resource, MEDIUM_TTL).await?.handle;
        if self.nodes.delete(&former.hello.key_of(&resource))? == 0 {
            // The client uses another key than it has declared, which the rule `key` reports.
            return Ok(Outcome::Passed);
        }

        let deleted = StaleLock { resource, handle, ttl: MEDIUM_TTL, has_expired: false };
        self.use_stale_lock(&mut former, &mut next, &deleted).await
    }

    /// Lets `next` take the lock, whose keys then have to survive each operation of `former`.
    async fn use_stale_lock(
        &self,
        former: &mut Client,
        next: &mut Client,
        stale: &StaleLock,
    ) -> RuleResult {
        let key = former.hello.key_of(&stale.resource);
        let grant = next.acquire(&stale.resource, LONG_TTL).await?;
        // `check` may rely on the client's clock, so it need not notice deleted keys.
        if stale.has_expired && former.hello.can(Ability::Check) {
            former.check_expired(&stale.handle).await?;
        }
        let intact_before = self.count_intact(&key, stale.ttl)?;

        if former.hello.can(Ability::Extend) {
            let answer =
                former.adapter.extend(&stale.handle, stale.ttl, self.reply_timeout).await?;
            if self.count_intact(&key, stale.ttl)? < intact_before {
                return Ok(missing_token_check(CHANGES_OTHER_LOCK, "extend changes"));
            }
            if answer.outcome.is_ok() {
                return Ok(missing_token_check(TWO_HOLDERS, "extend succeeds despite"));
            }
        }

        former.adapter.release(&stale.handle, self.reply_timeout).await?;
        if self.count_intact(&key, stale.ttl)? < intact_before {
            return Ok(missing_token_check(NOT_ON_MAJORITY, "release deletes"));
        }

        next.release(&grant.handle).await?;
        Ok(Outcome::Passed)
    }

    /// Counts the keys that still have the ttl of the new holder, which is above `stale_ttl`.
    ///
    /// The new holder has asked for `LONG_TTL`. An extension by the former holder would either cut
    /// that to `stale_ttl` or add to it.
    fn count_intact(&self, key: &str, stale_ttl: Duration) -> Result<usize, RuleError> {
        let is_intact = |key: &KeyState| match *key {
            KeyState::ExpiresIn(ttl) => stale_ttl < ttl && ttl <= LONG_TTL,
            KeyState::Absent | KeyState::NoExpiry => false,
        };
        Ok(self.nodes.read(key)?.into_iter().filter(is_intact).count())
    }

    /// The client sends the event `lost` soon after its lock has expired.
    pub(super) async fn test_lost_event(&mut self) -> RuleResult {
        self.require(Ability::LostEvent, "lost_event")?;
        let mut client = self.start_client().await?;
        let grant = client.acquire_short(&fresh_resource(), self.short_ttl).await?;
        let granted_at = Instant::now();

        let advice =
            "write the event as soon as the library tells, or leave \"lost_event\" out of `caps`";
        let max_wait = self.short_ttl + self.reply_timeout;
        match tokio::time::timeout(max_wait, client.adapter.lost()).await {
            Ok(Some(loss)) if loss.handle == grant.handle => {
                let valid_until = granted_at + grant.valid;
                let reported_at = loss.read;
                let late = reported_at.saturating_duration_since(valid_until);
                if late <= SHORT_WAIT {
                    return Ok(Outcome::Passed);
                }
                Ok(Outcome::Note(format!("{} ms after the end of its validity", late.as_millis())))
            }
            Ok(Some(loss)) => Err(adapter_mistake(
                format!("lost: {}, where {} was lost", loss.handle, grant.handle),
                "name the handle of the lock that is lost",
            )),
            Ok(None) => Err(client.explain_closed_stdout().await),
            Err(_) => Err(client_bug(LOSS_NOT_REPORTED, "no event", advice)),
        }
    }
}

fn missing_token_check(harm: Harm, effect: &str) -> Outcome {
    Outcome::LibraryBug(
        harm,
        format!("{effect} the key of another client: compare the token first"),
    )
}
