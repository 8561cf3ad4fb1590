//! Tests how a client acquires, extends and releases a lock within its ttl.
//!
//! Each method tests one rule of `docs/adapters.md` for `adapter check`. It drives the lock library
//! through its *adapter*, a child process, and compares the replies with the keys on the nodes. An
//! error has two texts: what was seen, and advice for the adapter's author.
//!
//! `client.acquire(…)` and the like fail the test if the library refuses. `client.adapter` sends
//! the same requests, but leaves their `outcome` to the test. `client.hello` is the adapter's
//! description of itself, with its abilities and the names of its keys.

use std::time::{Duration, Instant};

use super::outcome::{
    FENCE_OUT_OF_ORDER, NO_PROGRESS, NOT_ON_MAJORITY, Outcome, RuleError, RuleResult, TWO_HOLDERS,
    adapter_mistake, client_bug,
};
use super::{
    Checker, KeyState, LONG_TTL, SHORT_WAIT, check_ttl, check_validity, count_present,
    fresh_resource, has_key,
};
use crate::live::adapter::{Ability, FailureKind, Handle};

/// How long a client waits for a lock that is about to be released.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// How many grants in a row have their fences compared.
const FENCED_GRANTS: usize = 3;
/// How much later a key has to expire to count as extended. The test lets the lock age for
/// `SHORT_WAIT`, which an extension regains. A quarter of that leaves room for imprecise readings.
const MIN_EXTENSION_GAIN: Duration = SHORT_WAIT.checked_div(4).expect("the divisor is not zero");

impl Checker<'_> {
    /// Free locks are granted, each with its own handle and a plausible validity.
    pub(super) async fn test_free_lock(&mut self) -> RuleResult {
        let mut client = self.start_client().await?;
        let first_resource = fresh_resource();
        let second_resource = fresh_resource();

        let first = client.acquire(&first_resource, LONG_TTL).await?;
        let second = client.acquire(&second_resource, LONG_TTL).await?;
        if first.handle == second.handle {
            return Err(adapter_mistake(
                format!("the handle {} for two locks", first.handle),
                "give every lock that is granted a handle of its own, such as h1, h2, h3",
            ));
        }
        check_validity(first.valid)?;
        check_validity(second.valid)?;

        client.release(&first.handle).await?;
        client.release(&second.handle).await?;
        Ok(Outcome::Passed)
    }

    /// A majority stores the lock under the declared key, for no longer than its ttl.
    pub(super) async fn test_stored_key(&mut self) -> RuleResult {
        let mut client = self.start_client().await?;
        let resource = fresh_resource();
        let key = client.hello.key_of(&resource);

        // A ttl such as 120 s - 0.5 s exposes a client that rounds up to whole seconds. If the
        // client has declared that it needs whole seconds, `short_ttl` has no fraction.
        let ttl = LONG_TTL - self.short_ttl;
        let grant = client.acquire(&resource, ttl).await?;
        let seen = self.nodes.read(&key)?;
        let held = count_present(&seen);
        let can_be_declared = held > 0 || self.nodes.has_key_with(&resource)?;
        client.release(&grant.handle).await?;

        if !can_be_declared {
            let why = "no node has the lock's key; it may be hashed, or in another database";
            return Err(RuleError::Skipped(why.to_owned()));
        }
        if held == 0 {
            return Err(adapter_mistake(
                format!("no node has the key {key}"),
                "if the library stores the lock under another key, say in the reply to init which key the lock has on the nodes: \"key\":\"prefix:{resource}\"",
            ));
        }
        check_ttl(&seen, ttl)?;

        if held >= self.nodes.majority() {
            return Ok(Outcome::Passed);
        }
        Ok(Outcome::Note(format!(
            "{held} of {} nodes have it, which is no majority; if the library uses one server, \
             reply to init with \"one_server\":true",
            seen.len()
        )))
    }

    /// A lock that one client holds is not granted to another.
    pub(super) async fn test_exclusion(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut other = self.start_client().await?;
        let resource = fresh_resource();
        let grant = holder.acquire(&resource, LONG_TTL).await?;

        let answer =
            other.adapter.acquire(&resource, LONG_TTL, Duration::ZERO, self.reply_timeout).await?;
        let Err(failure) = answer.outcome else {
            // Neither lock is released, because the effect of that is now undefined.
            return Err(client_bug(
                TWO_HOLDERS,
                "the lock was granted to a second client while the first one held it",
                "reply with `ok` false and kind \"contended\" if another client holds the lock",
            ));
        };
        holder.release(&grant.handle).await?;

        if failure.kind == FailureKind::Contended {
            return Ok(Outcome::Passed);
        }
        Ok(Outcome::Note(format!(
            "the kind is {}; use contended if the library tells: {}",
            failure.kind.name(),
            failure.text
        )))
    }

    /// A waiting client gives up if the lock stays taken, and gets it if it is released in time.
    pub(super) async fn test_wait(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut other = self.start_client().await?;
        let resource = fresh_resource();
        let grant = holder.acquire(&resource, LONG_TTL).await?;

        let while_held = other
            .adapter
            .acquire(&resource, LONG_TTL, SHORT_WAIT, SHORT_WAIT + self.reply_timeout)
            .await?;
        if while_held.outcome.is_ok() {
            return Err(client_bug(
                TWO_HOLDERS,
                "the lock was granted to a second client while the first one held it",
                "answer with `ok` false when wait_ms is over",
            ));
        }

        let wait = self.reply_timeout.min(MAX_WAIT);
        let waiting = other.adapter.acquire(&resource, LONG_TTL, wait, wait + self.reply_timeout);
        let releasing = async {
            tokio::time::sleep(SHORT_WAIT).await;
            holder.release(&grant.handle).await
        };
        let (waited, released) = tokio::join!(waiting, releasing);
        released?;

        match waited?.outcome {
            Ok(grant) => {
                other.release(&grant.handle).await?;
                Ok(Outcome::Passed)
            }
            Err(failure) => Ok(Outcome::Note(format!(
                "not granted, though it was free after {} of {} ms: {failure}",
                SHORT_WAIT.as_millis(),
                wait.as_millis()
            ))),
        }
    }

    /// A release deletes the keys, so that another client can acquire the lock.
    pub(super) async fn test_release(&mut self) -> RuleResult {
        let mut holder = self.start_client().await?;
        let mut other = self.start_client().await?;
        let resource = fresh_resource();
        let key = holder.hello.key_of(&resource);
        let grant = holder.acquire(&resource, LONG_TTL).await?;
        holder.release(&grant.handle).await?;

        let left = self.wait_for_removal(&key, self.max_leftover_keys).await?;
        if left > self.max_leftover_keys {
            return Err(client_bug(
                NO_PROGRESS,
                format!("{left} nodes still have the key {key} after release"),
                "release with the library's own call, and answer when it is done",
            ));
        }

        let grant = other.acquire(&resource, LONG_TTL).await?;
        other.release(&grant.handle).await?;
        Ok(Outcome::Passed)
    }

    /// The release of a handle that was never granted fails.
    pub(super) async fn test_unknown_handle(&mut self) -> RuleResult {
        let mut client = self.start_client().await?;
        let answer =
            client.adapter.release(&Handle::new("no-such-handle"), self.reply_timeout).await?;
        match answer.outcome {
            Ok(()) => Err(adapter_mistake(
                "a handle that was never given out is released with `ok` true",
                "answer with `ok` false and kind \"lost\" if no lock is held under the handle",
            )),
            Err(_) => Ok(Outcome::Passed),
        }
    }

    /// An extension moves the expiry of the keys on a majority, and fails without a majority.
    pub(super) async fn test_extend(&mut self) -> RuleResult {
        self.require(Ability::Extend, "extend")?;
        let mut client = self.start_client().await?;
        let resource = fresh_resource();
        let key = client.hello.key_of(&resource);
        let grant = client.acquire(&resource, LONG_TTL).await?;

        tokio::time::sleep(SHORT_WAIT).await;
        let before = self.nodes.read(&key)?;
        let read_at = Instant::now();
        if !has_key(&before) {
            return Err(RuleError::Skipped("no node has the lock's key".to_owned()));
        }

        let answer = client.adapter.extend(&grant.handle, LONG_TTL, self.reply_timeout).await?;
        let elapsed = read_at.elapsed();
        let after = self.nodes.read(&key)?;

        let valid = answer.outcome.map_err(|failure| {
            client_bug(
                NO_PROGRESS,
                format!("extend of a lock that is held failed: {failure}"),
                "extend it",
            )
        })?;
        check_validity(valid)?;
        check_ttl(&after, LONG_TTL)?;

        let extended = count_extended(&before, &after, elapsed);
        if extended == 0 {
            return Err(extension_without_effect(&after));
        }
        client.release(&grant.handle).await?;

        if extended < self.nodes.majority() {
            return Ok(Outcome::Note(format!(
                "on {extended} of {} nodes, which is no majority",
                after.len()
            )));
        }
        self.test_extend_on_minority(client).await
    }

    /// Each grant has a higher fencing token than the one before.
    pub(super) async fn test_fence(&mut self) -> RuleResult {
        self.require(Ability::Fence, "fence")?;
        let mut client = self.start_client().await?;
        let resource = fresh_resource();

        let mut highest = None;
        for _ in 0..FENCED_GRANTS {
            let grant = client.acquire(&resource, LONG_TTL).await?;
            client.release(&grant.handle).await?;

            // `None` is less than any number, so a grant without a fence fails too.
            if grant.fence <= highest {
                return Err(client_bug(
                    FENCE_OUT_OF_ORDER,
                    format!("{} after {}", describe_fence(grant.fence), describe_fence(highest)),
                    "give the library's fencing token, or leave \"fence\" out of `caps`",
                ));
            }
            highest = grant.fence;
        }
        Ok(Outcome::Passed)
    }
}

fn describe_fence(fence: Option<u64>) -> String {
    match fence {
        Some(fence) => fence.to_string(),
        None => "no fence".into(),
    }
}

/// Counts the keys that expire later than before. `elapsed` is the time between the two readings.
///
/// Counted from the first reading, a key expired at `old_ttl`, and now does at `elapsed + new_ttl`.
fn count_extended(before: &[KeyState], after: &[KeyState], elapsed: Duration) -> usize {
    let mut extended = 0;
    for readings in before.iter().zip(after) {
        if let (KeyState::ExpiresIn(old_ttl), KeyState::ExpiresIn(new_ttl)) = readings
            && *new_ttl + elapsed > *old_ttl + MIN_EXTENSION_GAIN
        {
            extended += 1;
        }
    }
    extended
}

/// Creates the error for an extension that reported success, but prolonged no key.
fn extension_without_effect(keys: &[KeyState]) -> RuleError {
    if has_key(keys) {
        client_bug(
            NOT_ON_MAJORITY,
            "`ok` true, and no key lives longer for it",
            "extend with the library's own call, or leave \"extend\" out of `caps`",
        )
    } else {
        client_bug(
            NOT_ON_MAJORITY,
            "`ok` true, and no key lives longer for it: the extension has deleted them",
            "correct the library's extension, which may run the script for a release",
        )
    }
}
