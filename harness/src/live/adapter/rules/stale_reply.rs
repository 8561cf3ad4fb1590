//! Tests that a client does not mistake the late reply to one command for the reply to the next.
//!
//! Redis replies carry no id, so a client that abandons a command has to close its connection, or
//! skip the reply. The asyncio client of redis-py 4.5.1 did neither (redis/redis-py#2624).

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::trial::{
    Client, LONG_TTL, Outcome, RuleError, RuleResult, Trial, fresh_resource, names_key,
    require_conclusive,
};
use crate::live::POLL_INTERVAL;
use crate::live::adapter::{AdapterError, Grant, Options, Reply};
use crate::live::finding::{Excuse, Problem};
use crate::live::proxy::{Fate, Fault, Link, LoggedCommand, Match, Rule};

impl Trial<'_> {
    /// Tests whether a stale reply can grant a lock that another client holds.
    ///
    /// First the client requests a free lock, and the proxies hold back the grants until that call
    /// fails. Then the client requests the other client's lock, and the proxies deliver the old
    /// grants.
    pub(super) async fn test_stale_reply(&mut self) -> RuleResult {
        // Give this test its own proxies in front of the servers, so that the held replies do not
        // affect the tests of other rules, which use `servers` concurrently.
        let links = self.start_links()?;
        let (mut holder, mut client) =
            tokio::try_join!(self.start_client(), self.start_client_behind(&links))?;

        let taken = fresh_resource();
        let held = holder.acquire(&taken, LONG_TTL).await?;
        let key = holder.hello.key_of(&taken);
        let uses_declared_key = self.is_on_majority(&key)?;
        self.warm_up(&mut client, &taken).await?;

        let links = &links[..self.nodes.count()];
        let holds: Vec<_> = links.iter().map(hold_replies).collect();
        self.abandon_acquire(&mut client, &holds).await?;
        if uses_declared_key && !self.is_on_majority(&key)? {
            return Err(RuleError::Skipped("the holder's keys have expired early".to_owned()));
        }

        // Create the watches before sending the acquire, or they could miss its command.
        let known_key = uses_declared_key.then_some(key.as_str());
        let watches: Vec<_> =
            links.iter().zip(holds).map(|(link, hold)| Watch::new(link, hold, known_key)).collect();
        let max_wait = self.max_hold() / 4;
        let (while_in_flight, deliveries) = tokio::join!(
            try_once(&mut client, &taken),
            join_all(watches.iter().map(|watch| watch.deliver_after_request(max_wait))),
        );
        let while_in_flight = while_in_flight?;

        let mistimed = watches
            .iter()
            .zip(deliveries)
            .filter(|(watch, delivery)| watch.is_mistimed(*delivery, while_in_flight.read));
        let has_timely_majority = links.len() - mistimed.count() >= self.nodes.majority();
        let has_used_held_connection = watches.iter().any(Watch::is_request_held);

        // Try once more after a failure. The call may have timed out before the stale reply
        // arrived, and in that case this call receives it.
        let outcome = match &while_in_flight.outcome {
            Ok(grant) => Ok(grant.clone()),
            Err(_) => try_once(&mut client, &taken).await?.outcome,
        };
        if outcome.is_ok() {
            let seen = "after an acquire had timed out, the client took its late reply for the \
                        grant of a lock that another client held. Close a connection whose \
                        command has timed out or was cancelled";
            return Ok(Outcome::LibraryBug(Problem::TwoHolders, Excuse::Never, seen.to_owned()));
        }

        // Ignore a failed release, which is the subject of another rule.
        holder.try_release(&held.handle).await?;
        require_conclusive("acquire", &outcome)?;
        if !has_timely_majority {
            // A correct client that waits for the pending reply cannot pass here. A faulty client
            // that has stalled until the reply arrived sends the same commands.
            return Err(RuleError::Disturbed(
                "the late replies did not arrive during the acquire. That is normal for a client \
                 that reads a pending reply before it sends again",
            ));
        }
        if has_used_held_connection {
            require_conclusive("acquire", &while_in_flight.outcome)?;
        }
        Ok(Outcome::Passed)
    }

    /// Starts a client that reaches the nodes through `links`. Its node timeout is set well below
    /// `max_hold`, although a client may ignore that setting.
    async fn start_client_behind(&self, links: &[Link]) -> Result<Client, RuleError> {
        let urls: Vec<_> = links.iter().map(Link::url).collect();
        // A call may run into ten node timeouts in a row: a client may query five nodes in
        // sequence, and then query them again to clean up. All ten have to fit into `max_hold`.
        let node_timeout = Some(self.max_hold() / 12);
        let options = Options { max_ttl: LONG_TTL, node_timeout, ..Options::default() };
        let client =
            Client::start(self.command, "check", &urls, options, self.start_timeout).await?;
        Ok(Client { reply_timeout: self.reply_timeout, ..client })
    }

    /// Makes the client open its connections and load its scripts. The next reply from a node is
    /// then the grant of a lock, and not part of that setup. `taken` is a resource that another
    /// client holds.
    async fn warm_up(&self, client: &mut Client, taken: &str) -> Result<(), RuleError> {
        if try_once(client, taken).await?.outcome.is_ok() {
            let why = "the client gets another client's lock even without a late reply";
            return Err(RuleError::Skipped(why.to_owned()));
        }

        let grant = client.acquire_short(&fresh_resource(), self.short_ttl).await;
        client.try_release(&grant.map_err(untested)?.handle).await.map_err(untested)?;
        Ok(())
    }

    /// Requests a free lock while the proxies hold back the replies. The acquire may fail or
    /// succeed, because a client that reconnects may still get the lock.
    async fn abandon_acquire(&self, client: &mut Client, holds: &[Rule]) -> Result<(), RuleError> {
        // Use a short ttl so that the call times out soon: many clients derive their timeout from
        // the ttl.
        let (free, ttl) = (fresh_resource(), self.short_ttl);
        match client.adapter.acquire(&free, ttl, Duration::ZERO, self.max_hold()).await {
            Ok(Reply { outcome: Err(_), .. }) if holds.iter().all(|hold| hold.hits() == 0) => {
                Err(RuleError::Disturbed("an acquire failed although no reply was held back"))
            }
            Ok(_) => Ok(()),
            Err(AdapterError::Hung { after, .. }) => Err(RuleError::Skipped(format!(
                "an acquire without a reply did not time out within {:.1} s",
                after.as_secs_f64()
            ))),
            Err(error) => Err(untested(error)),
        }
    }

    /// Returns how long the test waits for a call to time out while its replies are held.
    ///
    /// A longer wait would cover clients with longer timeouts, but would delay each run of a client
    /// that has no timeout.
    fn max_hold(&self) -> Duration {
        self.reply_timeout / 2
    }
}

/// Watches a link with held replies for the *request*: the first command of the next acquire.
struct Watch<'a> {
    link: &'a Link,
    hold: Rule,
    /// The key of that acquire, if it is known. It distinguishes the request from the cleanup of
    /// the abandoned acquire.
    key: Option<&'a str>,
    /// How many commands the link had seen before that acquire.
    earlier_commands: usize,
}

/// When a link delivered its held replies.
#[derive(Clone, Copy)]
enum Delivery {
    BeforeRequest,
    AfterRequest(Instant),
}

impl<'a> Watch<'a> {
    fn new(link: &'a Link, hold: Rule, key: Option<&'a str>) -> Self {
        Self { link, hold, key, earlier_commands: link.log().commands.len() }
    }

    /// Waits for the request, and then delivers the held replies.
    ///
    /// If the replies came any earlier, a connection pool would notice the unread data, and discard
    /// the connection. The wait is limited, because the client may not use this node, or may be
    /// waiting for the held reply first.
    async fn deliver_after_request(&self, max_wait: Duration) -> Delivery {
        let deadline = Instant::now() + max_wait;
        while self.request().is_none() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }

        let has_request = self.request().is_some();
        self.hold.release();
        if has_request { Delivery::AfterRequest(Instant::now()) } else { Delivery::BeforeRequest }
    }

    /// Returns `true` if the client has sent a request, and the held replies came before it, or
    /// only after the call had ended. Even a faulty client would then have ignored them.
    fn is_mistimed(&self, delivery: Delivery, call_ended_at: Instant) -> bool {
        match delivery {
            Delivery::BeforeRequest => self.request().is_some(),
            Delivery::AfterRequest(at) => self.is_request_held() && at > call_ended_at,
        }
    }

    /// Returns `true` if the request was sent on a connection whose replies were held back.
    fn is_request_held(&self) -> bool {
        self.request().is_some_and(|request| request.fate == Fate::Hit(Fault::HoldReply))
    }

    fn request(&self) -> Option<LoggedCommand> {
        let is_request = |logged: &LoggedCommand| names_key(logged, self.key);
        self.link.log().commands.into_iter().skip(self.earlier_commands).find(is_request)
    }
}

/// Holds back the replies on existing connections. New connections work.
fn hold_replies(link: &Link) -> Rule {
    let newest = link.log().commands.iter().map(|command| command.connection).max().unwrap_or(0);
    link.inject(Match::any().when(move |command| command.connection() <= newest), Fault::HoldReply)
}

async fn try_once(client: &mut Client, resource: &str) -> Result<Reply<Grant>, RuleError> {
    client.try_acquire(resource, LONG_TTL, Duration::ZERO).await.map_err(untested)
}

/// Turns an error into a skipped test, because only a wrong grant breaks this rule. A client that
/// hangs or crashes during a fault is reported by the scenarios.
fn untested(error: impl Into<RuleError>) -> RuleError {
    RuleError::Skipped(error.into().to_string())
}
