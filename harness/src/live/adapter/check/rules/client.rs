//! The lock client that the tests of `adapter check` drive.
//!
//! Most requests of a test only set up a situation, and have to succeed. The methods here turn
//! their failure into a broken rule. A test that expects a failure calls `adapter` directly.

use std::time::Duration;

use super::outcome::{
    HELD_AFTER_END, NO_PROGRESS, Outcome, RuleError, RuleResult, adapter_mistake, client_bug,
};
use super::{SHORT_WAIT, ms};
use crate::live::adapter::{Adapter, Grant, Handle, Hello};

/// How often a client may try to get a lock with a short ttl.
const SHORT_ATTEMPTS: usize = 5;

/// One process of the adapter.
pub(super) struct Client {
    pub(super) adapter: Adapter,
    /// The reply to `init`, in which the client describes itself.
    pub(super) hello: Hello,
    /// How long a reply may take.
    pub(super) reply_timeout: Duration,
}

impl Client {
    /// Acquires a free lock with a single attempt.
    pub(super) async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
    ) -> Result<Grant, RuleError> {
        let answer =
            self.adapter.acquire(resource, ttl, Duration::ZERO, self.reply_timeout).await?;
        answer.outcome.map_err(|failure| {
            let seen = format!("a free lock was not granted: {failure}");
            client_bug(NO_PROGRESS, seen, "acquire it with one attempt if wait_ms is 0")
        })
    }

    /// Acquires a lock with a short ttl, and retries on failure. Many clients derive their timeout
    /// from the ttl, and a busy machine can exceed it.
    pub(super) async fn acquire_short(
        &mut self,
        resource: &str,
        ttl: Duration,
    ) -> Result<Grant, RuleError> {
        for _ in 1..SHORT_ATTEMPTS {
            let answer =
                self.adapter.acquire(resource, ttl, Duration::ZERO, self.reply_timeout).await?;
            if let Ok(grant) = answer.outcome {
                return Ok(grant);
            }
            // The attempt may have left keys.
            tokio::time::sleep(ttl + SHORT_WAIT).await;
        }
        // Only the failure of the last attempt breaks the rule.
        self.acquire(resource, ttl).await
    }

    pub(super) async fn release(&mut self, handle: &Handle) -> Result<(), RuleError> {
        let answer = self.adapter.release(handle, self.reply_timeout).await?;
        answer.outcome.map_err(|failure| {
            let seen = format!("release of a lock that is held failed: {failure}");
            client_bug(NO_PROGRESS, seen, "keep what the library needs for it under the handle")
        })
    }

    /// Verifies that the client does not report an expired lock as valid.
    pub(super) async fn check_expired(&mut self, handle: &Handle) -> RuleResult {
        match self.adapter.check(handle, self.reply_timeout).await?.outcome {
            Ok(Duration::ZERO) | Err(_) => Ok(Outcome::Passed),
            Ok(valid) => Err(client_bug(
                HELD_AFTER_END,
                format!("check gave valid_ms {} of a lock whose ttl has passed", ms(valid)),
                "answer with `ok` false and kind \"lost\" when the lock is over",
            )),
        }
    }

    /// Sends one more request, whose error has the exit status and the stderr of the process.
    pub(super) async fn explain_closed_stdout(&mut self) -> RuleError {
        match self.adapter.send_unknown_op(self.reply_timeout).await {
            Err(error) => error.into(),
            Ok(_) => adapter_mistake("its stdout has ended", "keep it open"),
        }
    }
}
