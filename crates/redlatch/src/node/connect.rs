//! Connects to nodes. The address and the credentials are looked up for each connection.

mod audit;
#[cfg(feature = "cluster")]
mod cluster;
mod poll;
mod sentinel;
#[cfg(feature = "cluster")]
mod shard;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use redis::aio::{AsyncPushSender, MultiplexedConnection};
use redis::io::AsyncDNSResolver;
use redis::{Client, ConnectionAddr, ConnectionInfo, ProtocolVersion};
use tokio::net::TcpStream;
#[cfg(unix)]
use tokio::net::UnixStream;

pub(crate) use self::audit::Audit;
pub(crate) use self::sentinel::FailoverWatch;
use super::Inbox;
use super::endpoint::Endpoint;
use super::error::NodeError;
use super::handshake::{Step, Steps};
use super::resolve::Resolver;
use super::socket::{Channel, Limited, MAX_IN_FLIGHT, Multiplexed, Socket};
#[cfg(feature = "tls-no-provider")]
use super::tls::{Tls, note_error_of_redis_rs};
use crate::stream::Stream;

/// A user and a password. `Debug` shows neither.
///
/// You need it for [`Builder::credentials`](crate::Builder::credentials), when a password changes
/// while your program runs.
#[derive(Clone)]
pub struct Credentials {
    username: Option<String>,
    password: String,
}

impl Credentials {
    /// Creates credentials for the user `username`.
    pub fn new(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self { username: Some(username.into()), password: password.into() }
    }

    /// Creates credentials for the user in the URL of the node, or else the default user.
    pub fn password(password: impl Into<String>) -> Self {
        Self { username: None, password: password.into() }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

type Provider =
    Arc<dyn Fn(&str) -> BoxFuture<'static, Result<Credentials, NodeError>> + Send + Sync>;

/// A new connection to a node.
pub(crate) struct Connected {
    pub(crate) channel: Arc<dyn Channel>,
    /// A client for more connections to the same server. `None` unless the node is a single server
    /// to which Redlatch connects itself.
    pub(crate) server: Option<Arc<Client>>,
    /// Detects a failover. `None` unless the node has sentinels.
    pub(crate) watch: Option<FailoverWatch>,
}

/// Makes the connections to all nodes of a client.
#[derive(Clone, Default)]
pub(crate) struct Connector {
    credentials: Option<Provider>,
    resolver: Resolver,
    steps: Steps,
    #[cfg(feature = "tls-no-provider")]
    tls: Arc<Tls>,
}

impl Connector {
    pub(crate) fn set_credentials<F, E>(
        &mut self,
        provider: impl Fn(&str) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.credentials = Some(Arc::new(move |node| {
            let credentials = provider(node);
            Box::pin(async move {
                let no_credentials = |error| NodeError::new(format!("no credentials: {error}"));
                credentials.await.map_err(no_credentials)
            })
        }));
    }

    pub(crate) fn set_resolver(&mut self, resolver: impl AsyncDNSResolver) {
        self.resolver = Resolver::custom(resolver);
    }

    /// Returns a connector that records its progress in `steps`.
    pub(crate) fn noting(&self, steps: Steps) -> Self {
        Self { steps, ..self.clone() }
    }

    /// Connects to the node. The caller applies the timeout.
    pub(crate) async fn connect(
        &self,
        node: &str,
        endpoint: &Endpoint,
        timeout: Duration,
        inbox: &Inbox,
    ) -> Result<Connected, NodeError> {
        let connect = || self.connect_once(node, endpoint, timeout, inbox);
        match connect().await {
            // Retry once with fresh credentials: the password may have been rotated just after the
            // provider returned it.
            Err(error) if error.is_denied && self.credentials.is_some() => connect().await,
            result => result,
        }
    }

    async fn connect_once(
        &self,
        node: &str,
        endpoint: &Endpoint,
        timeout: Duration,
        inbox: &Inbox,
    ) -> Result<Connected, NodeError> {
        let channel: Arc<dyn Channel> = match endpoint {
            Endpoint::Client(client) => {
                let credentials = self.fetch_credentials(node).await?;
                let channel = self.connect_to_server(credentials, client, inbox).await?;
                return Ok(Connected { channel, server: Some(client.clone()), watch: None });
            }
            Endpoint::Sentinels(sentinels) => {
                let credentials = self.fetch_credentials(node).await?;
                return self.connect_to_primary(credentials, sentinels, timeout, inbox).await;
            }
            #[cfg(feature = "cluster")]
            Endpoint::Cluster(servers) => {
                let credentials = self.fetch_credentials(node).await?;
                Arc::new(self.connect_to_cluster(credentials, servers, timeout).await?)
            }
            Endpoint::Function(connect) => connect().await?,
            Endpoint::Connection(channel) => channel.clone(),
        };
        Ok(Connected { channel, server: None, watch: None })
    }

    /// Opens another connection to the server of a node, which forwards push messages to `pushes`.
    /// The caller applies the timeout.
    pub(crate) async fn connect_for_pushes(
        &self,
        node: &str,
        server: &Client,
        pushes: Arc<dyn AsyncPushSender>,
    ) -> Result<MultiplexedConnection, NodeError> {
        let credentials = self.fetch_credentials(node).await?;
        // Force RESP3. In RESP2, a `MultiplexedConnection` of redis-rs 1.8.5 cannot tell a push
        // message from a reply, so it refuses a push sender (`check_resp3!` in
        // `aio/multiplexed_connection.rs`).
        let info = with_credentials(credentials, server);
        let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        let client = Client::open(info.set_redis_settings(settings))?;
        self.connect_multiplexed(&client, Some(pushes)).await
    }

    async fn fetch_credentials(&self, node: &str) -> Result<Option<Credentials>, NodeError> {
        let Some(provider) = &self.credentials else { return Ok(None) };
        self.steps.begin(Step::Credentials);
        let credentials = provider(node).await?;
        self.steps.begin(Step::Unseen);
        Ok(Some(credentials))
    }

    async fn connect_to_server(
        &self,
        credentials: Option<Credentials>,
        client: &Client,
        inbox: &Inbox,
    ) -> Result<Arc<dyn Channel>, NodeError> {
        let info = with_credentials(credentials, client);
        match self.open_stream(info.addr()).await? {
            Some(stream) => {
                self.steps.begin(Step::Auth);
                let settings = info.redis_settings();
                let socket = Socket::open(stream, settings, inbox.clone()).await;
                Ok(Arc::new(
                    socket.map_err(|error| NodeError::of_auth(&error, settings.password()))?,
                ))
            }
            None => {
                let connection = self.connect_multiplexed(&Client::open(info)?, None).await?;
                Ok(Arc::new(Multiplexed(connection)))
            }
        }
    }

    /// Opens a stream, or returns `None` for a server that only redis-rs can connect to.
    ///
    /// That is the case if the application has set TLS options in redis-rs, such as root
    /// certificates or a client certificate. Our own TLS cannot read them, because the fields of
    /// `TlsConnParams` are private (`connection.rs` of redis-rs 1.8.5).
    async fn open_stream(
        &self,
        address: &ConnectionAddr,
    ) -> redis::RedisResult<Option<Arc<dyn Stream>>> {
        if let Some(stream) = crate::environment::with(|it| it.connect(&super::display(address))) {
            return Ok(Some(stream));
        }
        match address {
            ConnectionAddr::Tcp(host, port) => {
                Ok(Some(Arc::new(self.connect_tcp(host, *port).await?)))
            }
            #[cfg(feature = "tls-no-provider")]
            ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None } => {
                let stream = self.connect_tcp(host, *port).await?;
                self.steps.begin(Step::Tls);
                Ok(Some(Arc::new(self.tls.connect(host, stream).await?)))
            }
            #[cfg(unix)]
            ConnectionAddr::Unix(path) => Ok(Some(Arc::new(UnixStream::connect(path).await?))),
            _ => Ok(None),
        }
    }

    async fn connect_tcp(&self, host: &str, port: u16) -> redis::RedisResult<TcpStream> {
        self.steps.begin(Step::Lookup);
        let addresses: Vec<_> = self.resolver.resolve(host, port).await?.collect();
        if addresses.is_empty() {
            let unknown = format!("{host} has no address");
            return Err(io::Error::new(io::ErrorKind::NotFound, unknown).into());
        }

        self.steps.begin(Step::Connection);
        let connect = |address| Box::pin(TcpStream::connect(address));
        let (stream, _) = select_ok(addresses.into_iter().map(connect)).await?;
        // Disable Nagle's algorithm, which would delay commands: see `connection_info` in `url.rs`.
        stream.set_nodelay(true)?;
        keep_alive(&stream);
        Ok(stream)
    }

    async fn connect_multiplexed(
        &self,
        client: &Client,
        pushes: Option<Arc<dyn AsyncPushSender>>,
    ) -> Result<MultiplexedConnection, NodeError> {
        // Turn off the timeouts of redis-rs, and enlarge its buffer: the engine has its own
        // timeouts and its own limit on pending commands. By default, redis-rs 1.8.5 times out
        // after 1 s for a connection and 500 ms for a reply (`client.rs`), whatever the node
        // timeout is. Beyond 50 unsent commands it makes callers wait (`DEFAULT_BUFFER_SIZE` in
        // `aio/multiplexed_connection.rs`).
        let mut config = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_pipeline_buffer_size(MAX_IN_FLIGHT)
            .set_response_timeout(None)
            .set_dns_resolver(self.resolver.clone());
        if let Some(pushes) = pushes {
            config = config.set_push_sender(pushes);
        }
        let info = client.get_connection_info();
        let settings = info.redis_settings();
        let failed = |error| NodeError::of_auth(&error, settings.password());
        let Some(stream) = self.open_stream(info.addr()).await? else {
            let connecting = client.get_multiplexed_async_connection_with_config(&config);
            return connecting.await.inspect_err(note_error_of_redis_rs).map_err(failed);
        };
        let connecting =
            MultiplexedConnection::new_with_config(settings, Limited::new(stream), config);
        let (connection, driver) = connecting.await.map_err(failed)?;
        tokio::spawn(driver);
        Ok(connection)
    }
}

/// A stub for builds without our TLS feature. In these builds the application chooses the root
/// certificates of redis-rs, so we don't reload them after an error.
#[cfg(not(feature = "tls-no-provider"))]
const fn note_error_of_redis_rs(_error: &redis::RedisError) {}

/// Enables TCP keepalive after a minute of idleness, so that load balancers and NAT do not drop an
/// idle connection. If the OS refuses the option, the connection works without it.
fn keep_alive(
    #[cfg_attr(not(unix), expect(unused_variables, reason = "no option"))] stream: &TcpStream,
) {
    #[cfg(unix)]
    let _refused = rustix::net::sockopt::set_socket_keepalive(stream, true);
    #[cfg(any(target_os = "linux", target_os = "macos"))]
    let _refused = rustix::net::sockopt::set_tcp_keepidle(stream, Duration::from_mins(1));
}

/// Returns the settings for connecting to the server of `client` with these credentials.
fn with_credentials(credentials: Option<Credentials>, client: &Client) -> ConnectionInfo {
    let info = client.get_connection_info().clone();
    let mut settings = info.redis_settings().clone();
    if let Some(Credentials { username, password }) = credentials {
        settings = settings.set_password(password);
        if let Some(username) = username {
            settings = settings.set_username(username);
        }
    }
    info.set_redis_settings(settings)
}
