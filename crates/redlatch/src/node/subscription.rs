//! Subscribes to the notifications of a node.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use redis::{PushInfo, PushKind, Value};
use tokio::sync::Notify;

use super::socket::Subscriber;
use super::{Connection, Endpoint, Node, NodeError};

/// Delivers messages while it is polled, and completes when the subscription is lost. Dropping it
/// unsubscribes.
pub(crate) type Listening = BoxFuture<'static, ()>;

impl Node {
    /// Returns `true` if the client can subscribe to notifications of the node.
    ///
    /// Always `false` for a Redis Cluster. The scripts use `PUBSUB NUMSUB` to see whether a waiter
    /// is subscribed, and in a cluster it does not count the subscribers of other servers
    /// (`pubsub.c` of Redis 7.0.15). A waiter that subscribed on another server would never be
    /// notified.
    pub(crate) fn can_notify(&self) -> bool {
        matches!(self.endpoint, Endpoint::Client(_) | Endpoint::Sentinels(_))
            || matches!(&self.endpoint, Endpoint::Connection(it) if it.subscriber().is_some())
    }

    /// Subscribes to `channel` on the server of `connection`.
    ///
    /// Use that server instead of querying the sentinels again, because it has the locks and
    /// notifies their waiters. For some seconds after a failover, a sentinel may still name the old
    /// primary.
    pub(crate) async fn subscribe(
        &self,
        connection: &Connection,
        channel: &str,
        on_message: impl Fn(&[u8]) + Send + Sync + 'static,
    ) -> Result<Listening, NodeError> {
        self.within_connect_timeout(async {
            match (connection.channel.subscriber(), &connection.server) {
                (Some(subscriber), _) => by_transport(subscriber, channel, on_message).await,
                (None, Some(server)) => self.by_connection(server, channel, on_message).await,
                (None, None) => Err(NodeError::new("has no server to subscribe to")),
            }
        })
        .await
    }

    async fn by_connection(
        &self,
        server: &redis::Client,
        channel: &str,
        on_message: impl Fn(&[u8]) + Send + Sync + 'static,
    ) -> Result<Listening, NodeError> {
        let lost = Arc::new(Notify::new());
        let on_push = {
            let lost = lost.clone();
            move |push: PushInfo| {
                match (push.kind, &*push.data) {
                    (PushKind::Message, [_, Value::BulkString(message)]) => on_message(message),
                    (PushKind::Disconnection, _) => lost.notify_one(),
                    (_, _) => {}
                }
                Ok::<(), ()>(())
            }
        };
        let connector = &self.client.connector;
        let mut connection =
            connector.connect_for_pushes(&self.name, server, Arc::new(on_push)).await?;
        connection.subscribe(channel).await?;
        Ok(Box::pin(async move {
            lost.notified().await;
            drop(connection);
        }))
    }
}

async fn by_transport(
    subscriber: &dyn Subscriber,
    channel: &str,
    on_message: impl Fn(&[u8]) + Send + Sync + 'static,
) -> Result<Listening, NodeError> {
    let mut messages = subscriber.subscribe(channel).await?;
    let listen = async move {
        while let Some(message) = messages.next().await {
            on_message(&message);
        }
    };
    Ok(listen.boxed())
}
