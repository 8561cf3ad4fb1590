//! Tests how an adapter's process starts and ends, and what it has to survive.
//!
//! An *adapter* is the program through which the harness drives a lock library. Each method tests
//! one rule of `docs/adapters.md` for `adapter check`.

use std::time::Duration;

use super::outcome::{NOT_ON_MAJORITY, Outcome, RuleResult, adapter_mistake, client_bug};
use super::{Checker, LONG_TTL, SHORT_TTL_MS, fresh_resource};
use crate::live::adapter::{AdapterError, FailureKind};
use crate::port::Port;

/// How long a paused client is watched for signs of activity.
const WATCH_PAUSED: Duration = Duration::from_millis(300);

impl Checker<'_> {
    /// The client replies to `init`. Its abilities and limits are recorded for the other tests.
    pub(super) async fn test_start(&mut self) -> RuleResult {
        let client = self.start_client().await?;
        let name = client.hello.name.clone();
        self.hello = Some(client.hello.clone());

        let limits = client.adapter.limits;
        let min_ttl = Duration::from_millis(limits.round_up(SHORT_TTL_MS).into());
        self.short_ttl = self.short_ttl.max(min_ttl);
        if limits.is_one_server {
            self.nodes.keep_first();
        }
        Ok(Outcome::Note(format!("it is {name}")))
    }

    /// A client whose nodes are all unreachable grants no lock.
    pub(super) async fn test_unreachable_nodes(&mut self) -> RuleResult {
        // Nothing listens on a port that is only reserved.
        let ports: Result<Vec<_>, _> = self.servers.iter().map(|_| Port::reserve()).collect();
        let ports = ports.map_err(|error| {
            adapter_mistake(format!("no free port on this machine: {error}"), "free some")
        })?;
        let unreachable_urls: Vec<_> =
            ports.iter().map(|port| format!("redis://{}", port.addr())).collect();

        let started = self.start_client_for(&unreachable_urls, self.reply_timeout).await;
        let mut client = match started {
            Ok(client) => client,
            // Rejecting `init` is a valid answer too.
            Err(AdapterError::Refused(_)) => return Ok(Outcome::Passed),
            Err(error) => return Err(error.into()),
        };

        let resource = fresh_resource();
        let answer =
            client.adapter.acquire(&resource, LONG_TTL, Duration::ZERO, self.reply_timeout).await;
        // Some libraries wait for nodes forever. The scenarios report that.
        if let Err(error @ AdapterError::Hung { .. }) = answer {
            return Ok(Outcome::Note(error.to_string()));
        }
        let Err(failure) = answer?.outcome else {
            return Err(client_bug(
                NOT_ON_MAJORITY,
                "granted without any node",
                "answer with `ok` false",
            ));
        };

        // Any failure is safe, but the first two kinds name a wrong cause.
        Ok(match failure.kind {
            FailureKind::Contended | FailureKind::Lost => {
                Outcome::Note(format!("it is said to be {}: {}", failure.kind.name(), failure.text))
            }
            FailureKind::Unavailable | FailureKind::Timeout | FailureKind::Other => Outcome::Passed,
        })
    }

    /// The client rejects an unknown operation, and still works afterwards.
    pub(super) async fn test_unknown_op(&mut self) -> RuleResult {
        let mut client = self.start_client().await?;
        if client.adapter.send_unknown_op(self.reply_timeout).await?.outcome.is_ok() {
            return Err(adapter_mistake(
                "`ok` true for an op that does not exist",
                "answer every op that you do not know with `ok` false and kind \"other\"",
            ));
        }

        let grant = client.acquire(&fresh_resource(), LONG_TTL).await?;
        client.release(&grant.handle).await?;
        Ok(Outcome::Passed)
    }

    /// SIGSTOP really stops the client, which the scenarios with paused holders rely on.
    pub(super) async fn test_pause(&mut self) -> RuleResult {
        let mut client = self.start_client().await?;
        let not_stopped = |error: std::io::Error| {
            adapter_mistake(
                format!("it cannot be stopped: {error}"),
                "stay in the process group you were started in",
            )
        };

        client.adapter.pause().map_err(not_stopped)?;
        let resource = fresh_resource();
        let request =
            client.adapter.acquire(&resource, self.short_ttl, Duration::ZERO, WATCH_PAUSED);
        match request.await {
            // The request has timed out, as it should while the client is stopped.
            Err(AdapterError::Hung { .. }) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => {
                return Err(adapter_mistake(
                    "it answered while its process group was stopped",
                    "do the work in the process group you were started in: no setsid, no daemon",
                ));
            }
        }

        client.adapter.resume().map_err(not_stopped)?;
        // Now the client has to answer the acquire that timed out above.
        client.adapter.overdue(self.reply_timeout).await?;
        Ok(Outcome::Passed)
    }

    /// The process exits with status 0 after `quit`.
    pub(super) async fn test_quit(&mut self) -> RuleResult {
        let client = self.start_client().await?;
        let status = client.adapter.quit(self.reply_timeout).await?;
        if !status.success() {
            return Err(adapter_mistake(
                format!("it ended with {status}"),
                "end with status 0 after quit",
            ));
        }
        Ok(Outcome::Passed)
    }

    /// The process exits when its stdin ends.
    pub(super) async fn test_end_of_stdin(&mut self) -> RuleResult {
        let client = self.start_client().await?;
        match client.adapter.close_stdin(self.reply_timeout).await {
            Ok(_) => Ok(Outcome::Passed),
            Err(error) => Err(adapter_mistake(
                format!("still running: {error}"),
                "end when stdin ends, whatever else is going on: the harness may have been killed",
            )),
        }
    }
}
