//! Checks each sentinel of a node, for the health check. Connecting would not reveal a broken
//! sentinel, because it needs only some of the sentinels.

use std::time::Duration;

use futures_util::future::join_all;
use redis::Client;

use super::Connector;
use super::poll::Poll;
use crate::clock;
use crate::diagnostic::Problem;
use crate::node::endpoint::{Sentinels, display};
use crate::node::error::NodeError;
use crate::node::primary::{HostAndPort, SentinelReply, choose};
use crate::node::{Inbox, ServerInfo};

/// How long sentinels may disagree after a failover before the health check reports a second
/// primary.
///
/// Sentinels announce the primary to each other every 2 s (`sentinel_publish_period` in
/// `sentinel.c` of Redis 7.0.15), and `Poll` queries them each second.
const FAILOVER_GRACE: Duration = Duration::from_secs(4);

const IS_FAILING_OVER: &str = "a failover is under way";

/// The server behind an address that a sentinel names.
enum Server {
    /// A primary, with its `run_id` unless the user lacks the ACL permission to read it.
    Primary(Option<String>),
    Replica,
    Unreachable,
}

/// The check of one node's sentinels.
pub(crate) struct Audit<'a> {
    pub(crate) connector: &'a Connector,
    pub(crate) node: &'a str,
    pub(crate) sentinels: &'a Sentinels,
    /// How long each sentinel, and each server, may take to connect and to reply.
    pub(crate) timeout: Duration,
    pub(crate) inbox: &'a Inbox,
}

impl Audit<'_> {
    /// Returns the sentinels' problems. If no sentinel replies, the list is empty: connecting to
    /// the node fails too, and that error already names every sentinel.
    pub(crate) async fn problems(&self) -> Vec<Problem> {
        let mut poll = Poll::start(self.connector, self.sentinels, self.timeout);
        let errors = poll.errors_of_all().await;
        let latest = poll.latest();
        let Some(followed) = choose(&latest, None).into_iter().next() else { return Vec::new() };

        let replies = latest.iter().enumerate().filter_map(|(at, it)| Some((at, it.as_ref()?)));
        let others = replies.filter(|(_, reply)| reply.address != followed.address);
        let compare = |(index, reply)| self.compare(index, reply, &followed);
        let mut differences = join_all(others.map(compare)).await;

        // Don't report a second primary during a planned failover, in which both servers are
        // primaries for some seconds (see `FailoverWatch`).
        let has_two = differences.iter().any(|it| matches!(it, Problem::OtherPrimary { .. }));
        if has_two && is_failing_over(&mut poll).await {
            differences = differences.into_iter().map(attribute_to_failover).collect();
        }

        let fails = |error: NodeError| Problem::SentinelFails { error: error.to_string() };
        errors.into_iter().map(fails).chain(differences).collect()
    }

    /// Returns the problem to report for the sentinel at `index`, whose `reply` names a different
    /// primary than `followed`. Connects to both servers to see if they really are two primaries.
    async fn compare(
        &self,
        index: usize,
        reply: &SentinelReply,
        followed: &SentinelReply,
    ) -> Problem {
        let sentinel = display(self.sentinels.sentinels[index].get_connection_info().addr());
        let named = self.name_of(&reply.address);

        let servers = tokio::join!(self.identify(&reply.address), self.identify(&followed.address));
        let reason = match servers {
            (Server::Unreachable, _) => "that server refuses the login, or cannot be reached",
            (Server::Replica, _) => "that server is a replica",
            (_, Server::Unreachable | Server::Replica) => "the others name no live primary",
            (Server::Primary(None), _) | (_, Server::Primary(None)) => {
                "without +info, it is not known whether that is the same server"
            }
            (Server::Primary(one), Server::Primary(other)) if one == other => {
                "that is another name of the same server"
            }
            (Server::Primary(_), Server::Primary(_)) => {
                let followed = self.name_of(&followed.address);
                return Problem::OtherPrimary { sentinel, named, followed };
            }
        };
        Problem::SentinelDiffers { sentinel, named, reason }
    }

    async fn identify(&self, (host, port): &HostAndPort) -> Server {
        let query = async {
            let server = Client::open(self.sentinels.server_at(host.clone(), *port))?;
            let credentials = self.connector.fetch_credentials(self.node).await?;
            let channel =
                self.connector.connect_to_server(credentials, &server, self.inbox).await?;
            ServerInfo::query(&*channel, None).await
        };

        match clock::timeout(self.timeout, query).await {
            Ok(Ok(info)) if info.is_replica() => Server::Replica,
            Ok(Ok(info)) => Server::Primary(info.run_id().map(str::to_owned)),
            Ok(Err(_)) | Err(_) => Server::Unreachable,
        }
    }

    fn name_of(&self, (host, port): &HostAndPort) -> String {
        redlatch_types::redact(&display(self.sentinels.server_at(host.clone(), *port).addr()))
    }
}

/// Returns `true` if, within `FAILOVER_GRACE`, any sentinel is seen leading a failover or switching
/// to another primary.
async fn is_failing_over(poll: &mut Poll) -> bool {
    let shows_it = |it: &SentinelReply| it.is_failing_over || it.has_switched;
    let failover = poll.wait_for(|latest| latest.iter().flatten().any(shows_it));
    clock::timeout(FAILOVER_GRACE, failover).await.is_ok()
}

fn attribute_to_failover(problem: Problem) -> Problem {
    let Problem::OtherPrimary { sentinel, named, .. } = problem else { return problem };
    Problem::SentinelDiffers { sentinel, named, reason: IS_FAILING_OVER }
}
