//! Connects to the primary that the sentinels report, and detects when they report a different one.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redis::{Client, Value};

use super::poll::Poll;
use super::{Connected, Connector, Credentials};
use crate::node::Inbox;
use crate::node::endpoint::{Sentinels, display};
use crate::node::error::{NodeError, NodeErrorKind};
use crate::node::handshake::{Step, Steps};
use crate::node::primary::{HostAndPort, SentinelReply, choose};
use crate::node::socket::Channel;
use crate::sync::lock;

/// Polls the sentinels to detect a failover away from the primary of one connection.
///
/// A broken connection is not a reliable sign of a failover. If a healthy primary is replaced, it
/// can keep its connections and grant locks for ten seconds and more, because a sentinel waits
/// before it demotes the server. See `+convert-to-slave` in `sentinelRefreshInstanceInfo`,
/// `sentinel.c` of Redis 7.0.15.
pub(crate) struct FailoverWatch {
    sentinels: Arc<Sentinels>,
    poll: Poll,
    followed: SentinelReply,
}

impl FailoverWatch {
    /// Waits until a sentinel replies or fails. Returns `false` if none ever will.
    pub(crate) async fn changed(&mut self) -> bool {
        self.poll.changed().await
    }

    /// Updates `followed` from the sentinels' latest replies. Returns `true` if the primary is now
    /// a different server.
    pub(crate) fn has_moved(&mut self) -> bool {
        let chosen = choose(&self.poll.latest(), Some(&self.followed));
        let same = chosen.iter().find(|it| it.address == self.followed.address);

        if let Some(next) = same.or(chosen.first())
            && *next != self.followed
        {
            self.followed = next.clone();
            *lock(&self.sentinels.followed) = Some(next.clone());
        }
        same.is_none()
    }
}

impl Connector {
    /// Connects to the server that the sentinels choose. In a tie, tries all candidates, and takes
    /// the first that turns out to be a primary.
    pub(super) async fn connect_to_primary(
        &self,
        credentials: Option<Credentials>,
        sentinels: &Arc<Sentinels>,
        timeout: Duration,
        inbox: &Inbox,
    ) -> Result<Connected, NodeError> {
        self.steps.begin(Step::Sentinels);
        let mut poll = Poll::start(&self.noting(Steps::default()), sentinels, timeout);
        // Limit the wait, so that a hung sentinel leaves time to connect to the primary.
        poll.first_round(timeout / 4).await?;
        let mut latest = poll.latest();
        let followed = lock(&sentinels.followed).take();

        let connect = async |reply: SentinelReply| {
            let connecting =
                self.connect_to_named(&reply.address, credentials.clone(), sentinels, inbox);
            (connecting.await, reply)
        };
        let mut tried = HashSet::new();
        let mut attempts = FuturesUnordered::new();
        let mut errors = Vec::new();
        loop {
            for reply in choose(&latest, followed.as_ref()) {
                if tried.insert(reply.address.clone()) {
                    attempts.push(connect(reply));
                }
            }

            match attempts.next().await {
                Some((Ok(connected), followed)) => {
                    *lock(&sentinels.followed) = Some(followed.clone());
                    let watch = FailoverWatch { sentinels: sentinels.clone(), poll, followed };
                    return Ok(Connected { watch: Some(watch), ..connected });
                }
                Some((Err(error), failed)) => {
                    // If the server has turned out to be a replica, set `is_replica` in the replies
                    // that name it. Otherwise `choose` would keep returning the replica, and the
                    // real primary would not be tried. The sentinels may not have told us: only
                    // `SENTINEL MASTER` shows the role (`role-reported` in `sentinel.c` of Redis
                    // 7.0.15), and the user may lack the ACL permission for that command.
                    let same =
                        latest.iter_mut().flatten().filter(|it| it.address == failed.address);
                    for reply in same {
                        reply.is_replica |= error.kind == NodeErrorKind::Replica;
                    }
                    errors.push(error);
                }
                None => return Err(NodeError::joined(&errors)),
            }
        }
    }

    async fn connect_to_named(
        &self,
        (host, port): &HostAndPort,
        credentials: Option<Credentials>,
        sentinels: &Sentinels,
        inbox: &Inbox,
    ) -> Result<Connected, NodeError> {
        let info = sentinels.server_at(host.clone(), *port);
        let name = display(info.addr());
        *lock(&sentinels.last_named) = Some(name.clone());

        let server = Client::open(info)?;
        let channel = self.connect_to_server(credentials, &server, inbox).await;
        let channel = channel.map_err(|error| error.explained(&format!("the primary {name}")))?;
        if is_replica(&*channel).await {
            let text = format!("a sentinel names {name}, which is a replica");
            return Err(NodeError::of_kind(NodeErrorKind::Replica, &text));
        }
        Ok(Connected { channel, server: Some(Arc::new(server)), watch: None })
    }
}

/// Returns `true` if the server reports that it is a replica. Returns `false` if the user lacks the
/// ACL permission for `ROLE`. That is safe, because a replica would reject our writes.
async fn is_replica(channel: &dyn Channel) -> bool {
    match channel.send(Arc::new(redis::cmd("ROLE"))).await {
        Ok(Value::Array(role)) => role.first() != Some(&Value::BulkString(b"master".to_vec())),
        Ok(_) | Err(_) => false,
    }
}
