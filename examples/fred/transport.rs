//! A Redlatch transport that uses fred's connections.

use std::str::FromStr;
use std::time::Duration;

use fred::error::ErrorKind;
use fred::prelude::{Builder, Client, ClientLike, Config, EventInterface, PubsubInterface};
use fred::types::config::ReconnectPolicy;
use fred::types::{ClusterHash, CustomCommand, Resp3Frame};
use futures_util::{StreamExt, stream};
use redlatch::transport::{Error, Messages, Reply, Transport};

/// One node, with a client that is connected or will be.
pub struct Fred(pub Client);

impl Transport for Fred {
    async fn send(&self, command: &[&[u8]]) -> Result<Reply, Error> {
        match self.connected().await {
            // Reported as a server reply, a wrong password ends the wait for a lock immediately.
            Err(error) if *error.kind() == ErrorKind::Auth => {
                return Ok(Reply::Error(error.details().into()));
            }
            result => result?,
        }
        let [name, args @ ..] = command else { return Err("an empty command".into()) };
        let command = CustomCommand::new(str::from_utf8(name)?, ClusterHash::FirstKey, false);
        // Unlike `custom`, this keeps server errors apart from connection errors.
        reply_of(self.0.custom_raw(command, args.to_vec()).await?)
    }

    async fn subscribe(&self, channel: &str) -> Result<Option<Messages>, Error> {
        // A subscribed connection runs no other commands. It must not reconnect automatically:
        // Redlatch has to learn that it may have missed a message, and then resubscribes.
        let config = Config { fail_fast: true, ..self.0.client_config() };
        let client = Subscriber(Builder::from_config(config).build()?);
        let receiver = client.0.message_rx();
        let connection = client.0.init().await?;
        client.0.subscribe(channel).await?;
        let messages = stream::unfold((client, receiver), async |(client, mut receiver)| {
            let message = receiver.recv().await.ok()?.value.as_bytes()?.to_vec();
            Some((message, (client, receiver)))
        });
        Ok(Some(messages.take_until(connection).boxed()))
    }
}

impl Fred {
    /// Waits for the next connection attempt, if there is no connection. Otherwise fred would queue
    /// commands without a limit, and flood the server with them when it is back.
    async fn connected(&self) -> Result<(), fred::error::Error> {
        let mut errors = self.0.error_rx();
        tokio::select! {
            biased;
            result = self.0.wait_for_connect() => result,
            Ok((error, _)) = errors.recv() => Err(error),
        }
    }
}

/// A client that closes its connection when it is dropped, which a plain fred client does not.
struct Subscriber(Client);

impl Drop for Subscriber {
    fn drop(&mut self) {
        let client = self.0.clone();
        tokio::spawn(async move { client.quit().await });
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "no command of Redlatch gets the others")]
fn reply_of(frame: Resp3Frame) -> Result<Reply, Error> {
    Ok(match frame {
        Resp3Frame::Null => Reply::Nil,
        Resp3Frame::Number { data, .. } => Reply::Int(data),
        Resp3Frame::BlobString { data, .. }
        | Resp3Frame::SimpleString { data, .. }
        | Resp3Frame::VerbatimString { data, .. } => Reply::Bytes(data.into()),
        Resp3Frame::Array { data, .. } => {
            Reply::Array(data.into_iter().map(reply_of).collect::<Result<_, _>>()?)
        }
        Resp3Frame::SimpleError { data, .. } => Reply::Error(data.to_string()),
        _ => return Err("an unexpected kind of answer".into()),
    })
}

/// Creates a client for a URL, within a tokio runtime. The client connects in the background and
/// retries forever, because locks have to work while a minority of the nodes is down.
impl FromStr for Fred {
    type Err = fred::error::Error;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        let config = Config { fail_fast: false, ..Config::from_url(url)? };
        let client = Builder::from_config(config)
            .set_policy(ReconnectPolicy::new_constant(0, 50))
            .with_connection_config(|config| {
                // Otherwise a command can wait 40 ms for the ACK of the previous command.
                config.tcp.nodelay = Some(true);
                // Redlatch retries the commands that it still needs.
                config.max_command_attempts = 1;
                // Closes the connection to a server that hangs, so that commands do not pile up.
                config.unresponsive.max_timeout = Some(Duration::from_secs(2));
            })
            .build()?;
        client.connect();
        Ok(Self(client))
    }
}
