//! Tests background renewal: a holder must notice a loss, and stop renewing after a release.
//!
//! Each test starts one holder, called `c0`, and takes its lock away or makes its release fail. If
//! the holder continues unaffected, that is a `LibraryBug`.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::trial::{Client, MAX_START, NODES, Outcome, RESOURCE, RuleError, RuleResult};
use crate::live::PATIENCE;
use crate::live::adapter::{AdapterCommand, Handle, Options};
use crate::live::finding::{Excuse, Problem};
use crate::live::node::{Backend, Node, Processes, ask};
use crate::live::proxy::Link;
use crate::plan::Direction;

/// The ttl of renewed locks, before any scaling. Some libraries do not renew a lock whose ttl is
/// below a second.
pub(crate) const TTL: Duration = Duration::from_secs(3);

/// A script that makes a release fail.
///
/// It renames the lock's key (`KEYS[1]`) to `KEYS[2]`, and puts a list in its place. The release
/// then gets an error when it reads the token from that key. Breaking the connection would not make
/// the release fail, because many Redis clients resend the command.
const HIDE_KEY: &str = "if redis.call('EXISTS', KEYS[1]) == 1 then
    redis.call('RENAME', KEYS[1], KEYS[2])
    redis.call('RPUSH', KEYS[1], 'hidden')
    redis.call('PEXPIRE', KEYS[1], redis.call('PTTL', KEYS[2]))
end";
/// A script that undoes `HIDE_KEY`: it renames the hidden key back, with its original expiry. It
/// does nothing if the list in the key's place has been deleted.
const RESTORE_KEY: &str = "if redis.call('EXISTS', KEYS[1], KEYS[2]) == 2 then
    redis.call('RENAME', KEYS[2], KEYS[1])
end";

/// How the holder loses its lock.
#[derive(Clone, Copy)]
pub(crate) enum Loss {
    /// Just enough of its links become unresponsive that it cannot reach a majority.
    Silent,
    /// Another holder gets the key on just enough nodes that the rest are not a majority.
    Taken,
    /// Its key is deleted on all nodes.
    Gone,
}

/// The setup for one test of one holder.
pub(crate) struct Renewal<'a> {
    /// The command that starts the client under test.
    pub(crate) adapter: &'a AdapterCommand,
    pub(crate) nodes: &'a [Arc<dyn Node>],
    pub(crate) resource: String,
    pub(crate) ttl: Duration,
}

impl Renewal<'_> {
    /// Takes the lock away from a holder, which then has to report the loss.
    pub(crate) async fn inject_loss(&self, loss: Loss) -> RuleResult {
        let Self { nodes, ttl, .. } = *self;
        let reaction_time = self.max_reaction_time();

        let (Client { mut adapter, hello, .. }, links, _) = self.start_holder().await?;
        let key = hello.key_of(&self.resource);

        // First wait for more than a ttl, to see that renewal works on healthy nodes.
        // `lost()` returns when the client reports a loss, or with `None` when it exits.
        let has_lost_or_exited = timeout(reaction_time, adapter.lost()).await.is_ok();
        if has_lost_or_exited {
            return Err(RuleError::LostEarly);
        }
        if !self.has_key(&key) {
            let symptom = "the keys of c0 expired on healthy nodes, and it reported no loss";
            return Ok(Outcome::SuspectedBug(Problem::LossLate, symptom.to_owned()));
        }

        // Give the other holder's keys a long ttl, so that they do not expire while the holder
        // under test still has time to react.
        let rival_ttl = reaction_time * 2;
        let injected_at = Instant::now();
        for (node, link) in nodes.iter().zip(&links).take(loss.affected_nodes(nodes.len())) {
            loss.inject(&**node, link, &key, rival_ttl)?;
        }

        let fault = loss.description();
        let advice = loss.advice();
        let deadline = Instant::now() + reaction_time;
        Ok(match timeout(reaction_time, adapter.lost()).await {
            Ok(Some(report)) if report.read < injected_at => return Err(RuleError::LostEarly),
            // `timeout` returns a report that is ready, however late this task is polled.
            Ok(Some(report)) if report.read > deadline => {
                return Err(RuleError::Disturbed("the loss was reported after the deadline"));
            }
            Ok(Some(_report)) => Outcome::Passed,
            Ok(None) => Outcome::SuspectedBug(
                Problem::LossLate,
                format!("c0 ended after {fault}, instead of reporting the loss"),
            ),
            Err(_timed_out) => Outcome::LibraryBug(
                Problem::LossLate,
                Excuse::Freeze,
                format!(
                    "c0 still believed in its lock {} s after {fault}, with a ttl of {} s. {advice}",
                    reaction_time.as_secs(),
                    ttl.as_secs()
                ),
            ),
        })
    }

    /// Makes the nodes reply to a release with an error. The keys then have to expire.
    pub(crate) async fn fail_release(&self) -> RuleResult {
        let (mut holder, links, handle) = self.start_holder().await?;
        let key = holder.hello.key_of(&self.resource);

        // Skip the test unless a key is due to expire within one ttl. The last step takes any key
        // that still exists after a ttl as proof that the client has renewed it.
        if !self.has_expiring_key(&key)? {
            return Err(RuleError::Skipped("the keys of c0 do not have their ttl".to_owned()));
        }

        // Restore the keys after at most a sixth of the ttl, even if the release is still retrying.
        // They have to be back before the client's first renewal is due. Otherwise that renewal
        // would fail, and even a faulty client might stop renewing.
        let max_hidden_time = self.ttl / 6;
        let hidden_at = Instant::now();
        self.run_on_nodes(HIDE_KEY, &key)?;
        let replies_before = count_replies(&links);
        let mut releasing = pin!(holder.adapter.release(&handle, self.ttl + PATIENCE));
        let while_hidden = timeout(max_hidden_time, &mut releasing).await;
        let has_reached_nodes = count_replies(&links) > replies_before;
        self.run_on_nodes(RESTORE_KEY, &key)?;
        let hidden_time = hidden_at.elapsed();

        // The reply may be success or failure. `?` only catches a client that hangs or crashes.
        match while_hidden {
            Ok(reply) => reply?,
            Err(_still_retrying) => releasing.await?,
        };

        if !has_reached_nodes {
            return Err(RuleError::Disturbed("the release reached no node while it would fail"));
        }

        // Wait for more than a ttl. If a key still exists then, the client has renewed it.
        sleep(self.max_reaction_time()).await;
        if !self.has_expiring_key(&key)? {
            if hidden_time > 2 * max_hidden_time {
                return Err(RuleError::Disturbed("a renewal may have failed, besides the release"));
            }
            return Ok(Outcome::Passed);
        }
        Ok(Outcome::LibraryBug(
            Problem::KeyBeyondTtl,
            Excuse::Freeze,
            format!(
                "c0 still renewed its lock {} s after the nodes had answered its release with an \
             error, so no other client can get it. Stop the renewal before the release is sent",
                self.max_reaction_time().as_secs()
            ),
        ))
    }

    /// Starts the client, with a proxy in front of each node, and lets it take a renewed lock.
    async fn start_holder(&self) -> Result<(Client, Vec<Link>, Handle), RuleError> {
        let Self { adapter: command, nodes, ref resource, ttl } = *self;
        let links = nodes.iter().map(|node| Link::alone(&node.url(), node.addr()));
        let links = links.collect::<Result<Vec<_>, _>>()?;

        // Choose a node timeout that makes a renewal fail long before the lock expires. With a ttl
        // of 3 s, it is 400 ms.
        let node_timeout = ttl * 2 / 15;
        let options =
            Options { max_ttl: ttl, node_timeout: Some(node_timeout), ..Options::default() };
        let urls: Vec<_> = links.iter().map(Link::url).collect();
        let mut holder = Client::start(command, "c0", &urls, options, MAX_START).await?;

        let max_wait = ttl;
        let grant = match holder.try_acquire_renewed(resource, ttl, max_wait).await?.outcome {
            Ok(grant) => grant,
            Err(failure) if holder.lacks_renewal(&failure).await => {
                return Err(RuleError::NoRenewal(failure));
            }
            Err(failure) => return Err(RuleError::Unsupported(failure.to_string())),
        };
        if !self.has_key(&holder.hello.key_of(resource)) {
            return Err(RuleError::NoKey("no node has the `key` that the adapter names"));
        }
        Ok((holder, links, grant.handle))
    }

    /// Returns how long a holder may take to notice a loss: one ttl, plus a margin for a busy
    /// machine.
    fn max_reaction_time(&self) -> Duration {
        let busy_machine_margin = self.ttl / 3;
        self.ttl + busy_machine_margin
    }

    /// Returns `true` if any node has the key. A node that does not reply is assumed to have it.
    fn has_key(&self, key: &str) -> bool {
        self.nodes.iter().any(|node| node.query(&["EXISTS", key]).unwrap_or(true))
    }

    /// Returns `true` if some node has the key, with an expiry that is at most a ttl away.
    fn has_expiring_key(&self, key: &str) -> Result<bool, RuleError> {
        let replies = self.nodes.iter().map(|node| node.query::<i64>(&["PTTL", key]));
        let replies = replies.collect::<Result<Vec<_>, _>>()?;
        // A negative reply means that the key is missing, or never expires.
        let mut remaining_ms = replies.into_iter().filter_map(|reply| u64::try_from(reply).ok());
        Ok(remaining_ms.any(|millis| Duration::from_millis(millis) <= self.ttl))
    }

    /// Runs `HIDE_KEY` or `RESTORE_KEY` on each node.
    fn run_on_nodes(&self, script: &str, key: &str) -> Result<(), RuleError> {
        let hidden = format!("{key}-hidden");
        self.nodes.iter().try_for_each(|node| send(&**node, &["EVAL", script, "2", key, &hidden]))
    }
}

impl Loss {
    /// Tests this loss once, on dedicated servers.
    pub(crate) async fn test(self, adapter: &AdapterCommand) -> RuleResult {
        let nodes = Processes::new().without_clocks().start(NODES)?;
        let renewal = Renewal { adapter, nodes: &nodes, resource: RESOURCE.to_owned(), ttl: TTL };
        renewal.inject_loss(self).await
    }

    /// Returns on how many nodes the holder loses its key or its link.
    const fn affected_nodes(self, node_count: usize) -> usize {
        match self {
            // Affect just enough nodes that the rest are not a majority. Some nodes still accept
            // the renewal, so the holder notices the loss only if it counts their votes.
            Self::Silent | Self::Taken => node_count.div_ceil(2),
            Self::Gone => node_count,
        }
    }

    /// Causes this loss on one node. `link` is the holder's proxy for that node.
    fn inject(
        self,
        node: &dyn Node,
        link: &Link,
        key: &str,
        rival_ttl: Duration,
    ) -> Result<(), RuleError> {
        match self {
            Self::Silent => link.cut(Some(Direction::Both)),
            Self::Taken => send(
                node,
                &["SET", key, "the next holder", "EX", &rival_ttl.as_secs().to_string()],
            )?,
            Self::Gone => send(node, &["DEL", key])?,
        }
        Ok(())
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Silent => "its links to most nodes went silent",
            Self::Taken => "another holder got its keys on most nodes",
            Self::Gone => "its keys were deleted",
        }
    }

    /// Returns the advice for a client that has not noticed this loss.
    const fn advice(self) -> &'static str {
        match self {
            Self::Silent => {
                "Give each renewal a deadline, and report the loss by a timer when the validity ends"
            }
            Self::Taken => {
                "Compare the token in each renewal, and report the loss if no majority accepts it"
            }
            Self::Gone => {
                "Never set a key again that is gone: another client may have had the lock since"
            }
        }
    }
}

/// Counts the commands on `links` to which a node has replied.
fn count_replies(links: &[Link]) -> usize {
    let commands = links.iter().flat_map(|link| link.log().commands);
    commands.filter(|command| command.reply.is_some()).count()
}

/// Sends a command directly to `node`, bypassing the holder's proxy.
fn send(node: &dyn Node, args: &[&str]) -> Result<(), RuleError> {
    ask(node.url(), args, PATIENCE).map_err(|error| RuleError::Skipped(error.to_string()))
}
