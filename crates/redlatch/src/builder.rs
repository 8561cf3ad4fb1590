//! Creates clients.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlatch_core::internal::NodeClock;
use redlatch_core::internal::settings::{self, ASK_TIMEOUT};
use redlatch_core::{NodeList, Quorum};
use redlatch_types::internal::settings_key;
use redlatch_types::{Error, InvalidInput, Options};

use crate::client::{Inner, Redlatch};
use crate::diagnostic::Diagnostic;
use crate::ending::Closing;
use crate::engine::{ClientDialect, Engine};
use crate::holder::{self, ClientNames};
use crate::node::{
    self, Address, Connector, Credentials, Endpoint, ListRegistry, Listener, Node, Reporter,
};
use crate::notify::Notifications;
use crate::recorder::ClientMetrics;
use crate::transport::Transport;

impl Redlatch {
    /// Creates a client for the nodes at these URLs with default settings.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Redlatch;
    ///
    /// // This checks the URLs. The client connects when it is first used.
    /// assert!(Redlatch::new(["redis://a:6379", "redis://b:6379", "redis://c:6379"]).is_ok());
    /// assert!(Redlatch::new(["redis://a:6379", "redis://a:6379"]).is_err());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`Builder::build`].
    pub fn new<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> Result<Self, Error> {
        Self::builder().nodes(urls).build()
    }

    /// Returns a builder for a client with other settings.
    pub fn builder() -> Builder {
        Builder {
            nodes: Vec::new(),
            connect_timeout: Builder::CONNECT_TIMEOUT,
            query_timeout: ASK_TIMEOUT,
            is_plain: false,
            has_batches: true,
            accepts_other_nodes: false,
            first_wait: NodeList::FIRST_WAIT,
            restart_guard: None,
            fence_retention: None,
            key_prefix: Vec::new(),
            defaults: Options::new(Duration::ZERO),
            listener: None,
            connector: Connector::default(),
            runtime: None,
            client_name: Some(holder::process_name()),
        }
    }
}

/// Creates a [`Redlatch`]. [`build`](Self::build) reports invalid settings.
///
/// Use it instead of [`Redlatch::new`] when you need a setting, such as a key prefix.
///
/// ```
/// use redlatch::Redlatch;
/// use std::time::Duration;
///
/// let redlatch = Redlatch::builder()
///     .node("redis://10.0.0.1:6379")
///     .node("rediss://locker:s3cret@10.0.0.2:6379")
///     .named_node("attic", "redis+unix:///run/redis/attic.sock")
///     .key_prefix("lock:")
///     .connect_timeout(Duration::from_millis(500))
///     .build()?;
/// # Ok::<(), redlatch::Error>(())
/// ```
///
/// # Ways to add a node
///
/// Use the first method that fits. **Prefer the address, even if you have a pool:** all locks share
/// one connection to each node, and your other commands cannot delay a renewal on that connection.
///
/// | method | use it for | replaces a dead connection |
/// | --- | --- | --- |
/// | 1. [`node`](Self::node) | an address, with [`credentials`](Self::credentials) if they change | Redlatch |
/// | 2. [`client`](Self::client) | settings that no address has, such as a client certificate | Redlatch |
/// | 3. [`connector`](Self::connector) | connections that only your code can make | Redlatch, with your function |
/// | 4. [`connection`](Self::connection) | an existing connection of redis-rs | your connection |
/// | 5. [`transport`](Self::transport) | another Redis client, or a tunnel | your transport |
#[must_use = "call `build` to create the client"]
pub struct Builder {
    nodes: Vec<Result<Address, String>>,
    connect_timeout: Duration,
    query_timeout: Duration,
    is_plain: bool,
    has_batches: bool,
    accepts_other_nodes: bool,
    first_wait: Duration,
    restart_guard: Option<Duration>,
    fence_retention: Option<Duration>,
    pub(crate) key_prefix: Vec<u8>,
    defaults: Options,
    listener: Option<Listener>,
    connector: Connector,
    runtime: Option<tokio::runtime::Handle>,
    client_name: Option<String>,
}

impl Builder {
    /// The default for [`connect_timeout`](Self::connect_timeout): 1 s.
    pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

    /// Adds the node at `url`. All clients must have the same nodes.
    ///
    /// | URL | node |
    /// | --- | --- |
    /// | `redis://HOST:PORT` | a server |
    /// | `rediss://HOST:PORT` | a server with TLS (see the [features](crate#features)) |
    /// | `redis+unix:///PATH` | a server on a Unix socket |
    /// | `redis+sentinel://HOST:PORT,HOST:PORT/NAME` | the primary that these sentinels call `NAME` |
    /// | `redis+cluster://HOST:PORT,HOST:PORT` | a Redis Cluster, as one node (feature `cluster`) |
    ///
    /// The last two schemes also exist as `rediss+…` with TLS. A node behind sentinels, or a
    /// cluster, may forget locks in a failover. `USER:PASSWORD@` before the host gives the
    /// credentials for the servers; sentinels may have their own, as
    /// `?sentinel_username=…&sentinel_password=…`. Errors and logs name the node by host and port.
    ///
    /// The query of an address can have `db` or `database`. An address that names two different
    /// databases is invalid. `tls` or `ssl` turns TLS on, unless its value is empty, `false`, `0`,
    /// `no`, `off`, `none`, `disable` or `disabled`. `user` and `pass` are the credentials on a
    /// Unix socket. `protocol` is `resp2` or `resp3`. For a single server, the client reports and
    /// ignores other parameters.
    ///
    /// # Reconnects
    ///
    /// The client connects when a command needs a connection, and reconnects after a reply which
    /// shows that the server was replaced, such as `READONLY` or `MOVED`. If a release failed
    /// during an outage, the client frees the lock within 2 s of the node's recovery; a longer
    /// [`connect_timeout`](Self::connect_timeout) can add to that time.
    ///
    /// While a node is down, the client keeps retrying the release there for up to 4,096 finished
    /// locks. Beyond that limit, keys on an unavailable minority are left to expire by their ttl.
    /// The limit is 4,096 higher for failed attempts whose keys may block a majority. If the client
    /// is dropped while a minority of the nodes is down, or slower than the node timeout, its keys
    /// on those nodes are left to expire.
    ///
    /// # Sentinels
    ///
    /// The client polls the sentinels each second to find out whether the primary has moved. If
    /// they disagree:
    ///
    /// 1. The highest *epoch*, which is Sentinel's count of failovers, wins. Among equal epochs,
    ///    the primary that most sentinels name wins. If one sentinel does not show its epoch, all
    ///    epochs count as equal.
    /// 2. A majority of the listed sentinels overrules a sentinel if the server that it names is a
    ///    replica, or has been unresponsive for 3 s.
    /// 3. A running client changes its server only if a majority agrees, or for a live primary with
    ///    a higher epoch. Without epochs, it also follows sentinels that have just switched to
    ///    another primary.
    /// 4. Before it connects, a client waits for all sentinels, but at most 200 ms after the first
    ///    reply, and 20 ms after a majority agrees.
    ///
    /// For example, suppose that a leftover sentinel starts with a higher epoch, and names a
    /// primary that is down. It wins by rule 1, and blocks locking for 3 s, until rule 2 overrules
    /// it. It also blocks new clients for as long as the other sentinels are not a majority.
    ///
    /// # Clusters
    ///
    /// A cluster may announce IP addresses that its certificate lacks, as Azure's do. If such an
    /// address belongs to the host in your URL, the client verifies that host's name. Other servers
    /// need certificates for their announced addresses.
    ///
    /// If a primary is lost, the other shards can stall until the failover, because redis-rs waits
    /// for that primary whenever it reads the slots again.
    ///
    /// # Example
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Redlatch;
    ///
    /// let redlatch = Redlatch::builder()
    ///     .node("redis://localhost")
    ///     .key_prefix("lock:")
    /// #   .in_memory()
    ///     .build()?;
    ///
    /// assert!(redlatch.try_acquire("report", Duration::from_secs(30)).await.is_ok());
    /// # Ok(()) }) }
    /// ```
    pub fn node(self, url: impl AsRef<str>) -> Self {
        self.address(url.as_ref(), None)
    }

    /// Adds the nodes at these URLs, each as [`node`](Self::node) does.
    pub fn nodes<U: AsRef<str>>(self, urls: impl IntoIterator<Item = U>) -> Self {
        urls.into_iter().fold(self, Self::node)
    }

    /// Adds the node at `url`. Errors and logs name it `name`.
    pub fn named_node(self, name: impl Into<Arc<str>>, url: impl AsRef<str>) -> Self {
        self.address(url.as_ref(), Some(name.into()))
    }

    /// Adds a node with a client of redis-rs, for example because it has its own TLS configuration.
    ///
    /// For client certificates, or the bundled roots of `webpki-roots`, pass the result of
    /// `redis::Client::build_with_tls`. Such connections get no TCP keepalive and no batches, and
    /// neither do connections that use a TLS backend that you enabled in redis-rs.
    pub fn client(self, client: redis::Client) -> Self {
        #[cfg(feature = "tls-no-provider")]
        if let Err(reason) = node::choose_crypto_provider(client.get_connection_info().addr()) {
            let mut builder = self;
            builder.nodes.push(Err(reason));
            return builder;
        }

        let name = node::display(client.get_connection_info().addr());
        self.add(name.into(), Endpoint::Client(Arc::new(client)))
    }

    /// Adds a node with an existing connection. Redlatch does not replace it when it breaks, so use
    /// one that reconnects. Errors and logs name the node `name`.
    ///
    /// A connection that you share must not block: behind a `BLPOP` or an `XREAD BLOCK`, renewals
    /// time out, and locks are lost.
    ///
    /// The connection may be a pool, so the client assumes no order of its replies: each command
    /// has one node timeout, even behind a queue. [`connector`](Self::connector) avoids that.
    pub fn connection(
        self,
        name: impl Into<Arc<str>>,
        connection: impl redis::aio::ConnectionLike + Clone + Send + Sync + 'static,
    ) -> Self {
        self.add(name.into(), Endpoint::Connection(Arc::new(connection)))
    }

    /// Adds a node with a function that connects to it.
    ///
    /// The client calls the function, on its own thread, when it has no connection, or the last
    /// connection broke or became unresponsive. Errors and logs name the node `name`.
    ///
    /// Turn off the response timeout of redis-rs with `set_response_timeout(None)`, as Redlatch
    /// does for an address: the client applies its node timeout instead. By default, redis-rs drops
    /// each reply that takes more than 500 ms. The node then counts as unresponsive, so a slower
    /// node cannot confirm a lock, even with a longer node timeout. The client still removes the
    /// key of an acquire that arrives late, with a few more commands.
    pub fn connector<C, F>(
        self,
        name: impl Into<Arc<str>>,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        C: redis::aio::ConnectionLike + Clone + Send + Sync + 'static,
        F: Future<Output = redis::RedisResult<C>> + Send + 'static,
    {
        self.add(name.into(), Endpoint::Function(node::connect_fn(connect)))
    }

    /// Adds a node that the client reaches through `transport`. Errors and logs name it `name`.
    ///
    /// A transport hides its address, so the client cannot notice clients with other lists of
    /// nodes.
    pub fn transport(self, name: impl Into<Arc<str>>, transport: impl Transport) -> Self {
        self.add(name.into(), Endpoint::Connection(Arc::new(node::Custom::new(transport))))
    }

    /// Sets a function that returns the credentials for each new connection, for passwords and
    /// tokens that change.
    ///
    /// The function receives the name of the node, and overrides the credentials in the node's URL.
    /// Existing connections stay open, as they do when a password is changed in Redis. The function
    /// is not called for nodes that were added with a connection, a connector or a transport.
    ///
    /// If authentication fails, the client calls the function once more. The time that the function
    /// takes counts towards the connect timeout. Its error appears in error messages, so it must
    /// not contain a secret.
    ///
    /// ```
    /// use redlatch::{Credentials, Redlatch};
    ///
    /// let redlatch = Redlatch::builder()
    ///     .node("redis://10.0.0.1")
    ///     .key_prefix("lock:")
    ///     .credentials(|_node: &str| async {
    ///         let password = std::fs::read_to_string("/run/secrets/redis")?;
    ///         Ok::<_, std::io::Error>(Credentials::new("locker", password.trim_end()))
    ///     })
    ///     .build()?;
    /// # Ok::<(), redlatch::Error>(())
    /// ```
    pub fn credentials<F, E>(mut self, provider: impl Fn(&str) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.connector.set_credentials(provider);
        self
    }

    /// Resolves host names with `resolver` instead of the system. Names are resolved for each new
    /// connection.
    pub fn dns_resolver(mut self, resolver: impl redis::io::AsyncDNSResolver) -> Self {
        self.connector.set_resolver(resolver);
        self
    }

    /// Sets the connect timeout. Default: 1 s. A node that is slow to connect delays only the locks
    /// that need it for a majority. If a DNS lookup outlasts the timeout, the next attempt uses its
    /// result.
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Acquires with `SET NX PX` instead of a script: for servers that forbid scripts, and the
    /// fastest way to lock without a fence. There are no fences, no locks on several resources, and
    /// no restart guard. Extending and releasing still need scripts, except on a single server with
    /// Redis 8.4 or Valkey 9, or later.
    pub fn plain(self) -> Self {
        Self { is_plain: true, ..self }
    }

    /// Keeps a node from voting for `max_ttl` after it has restarted or was flushed, because it may
    /// have forgotten locks. Default: off.
    ///
    /// Set it to the longest ttl that any client uses; all clients must set the same value. A new
    /// node is also kept from voting when it is first used, unless you [declare it
    /// fresh](Redlatch::declare_fresh).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::{Error, Redlatch};
    ///
    /// let redlatch = Redlatch::builder()
    ///     .node("redis://localhost")
    ///     .key_prefix("lock:")
    ///     .restart_guard(Duration::from_mins(1))
    /// #   .in_memory()
    ///     .build()?;
    ///
    /// // No lock may have a longer ttl.
    /// let result = redlatch.acquire("report", Duration::from_secs(90)).await;
    /// assert!(matches!(result, Err(Error::Invalid(_))));
    /// # Ok(()) }) }
    /// ```
    pub fn restart_guard(self, max_ttl: Duration) -> Self {
        Self { restart_guard: Some(max_ttl), ..self }
    }

    /// Sets how long nodes remember the last fence of a lock. Default: 5 min after the grant, by
    /// the clock of the node; the minimum is 1 min. Fences stay in order unless a node's clock is
    /// set back by more than the retention, or it fails over to a replica that is so far behind.
    pub fn fence_retention(self, retention: Duration) -> Self {
        Self { fence_retention: Some(retention), ..self }
    }

    /// Puts `prefix` before the name of every resource. Default: none. Other Redlock clients have
    /// to use the same names.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Redlatch;
    ///
    /// let redlatch = Redlatch::builder()
    ///     .node("redis://localhost")
    ///     .key_prefix("lock:")
    /// #   .in_memory()
    ///     .build()?;
    ///
    /// // The key in Redis is `lock:report`. Your code uses the name without the prefix.
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// assert_eq!(guard.resources(), &"report".into());
    /// # Ok(()) }) }
    /// ```
    pub fn key_prefix(self, prefix: impl Into<Vec<u8>>) -> Self {
        Self { key_prefix: prefix.into(), ..self }
    }

    /// Sets defaults for the options of all locks, as in `.defaults(|it| it.wait(wait))`. Options
    /// passed to a call take precedence.
    ///
    /// `shared` and the ttl have no default, and `once` and `lead` keep their own `wait` and
    /// `renew_up_to`. With `renew_up_to` as a default, `acquire` and `try_acquire` renew their
    /// locks too.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Redlatch;
    ///
    /// let redlatch = Redlatch::builder()
    ///     .node("redis://localhost")
    ///     .key_prefix("lock:")
    ///     .defaults(|options| options.wait(Duration::from_secs(2)).without_fence())
    /// #   .in_memory()
    ///     .build()?;
    ///
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// assert_eq!(guard.fence(), None);
    /// # Ok(()) }) }
    /// ```
    pub fn defaults(self, set: impl FnOnce(Options) -> Options) -> Self {
        Self { defaults: set(self.defaults), ..self }
    }

    /// Uses `runtime`, with time and I/O enabled, instead of a dedicated thread.
    ///
    /// This can double the number of locks per second that tasks on this runtime take, because
    /// there are no handoffs between threads.
    ///
    /// In return, the client depends on the runtime. While the runtime is blocked, locks are
    /// neither renewed nor released, and losses are reported late. Call
    /// [`shutdown`](Redlatch::shutdown) before the runtime shuts down, or locks stay until they
    /// expire. [`is_valid`](crate::Guard::is_valid) and fences are always right. Use the
    /// [`blocking`](crate::blocking) API only on threads that do not drive this runtime.
    pub fn runtime(self, runtime: tokio::runtime::Handle) -> Self {
        Self { runtime: Some(runtime), ..self }
    }

    /// Sets the name of this client.
    ///
    /// Other clients see the name when this client holds a lock or waits for one: in
    /// [`Error::Contended`], [`Redlatch::inspect`] and `redlatch status`. Default: host name and
    /// process id, as in `worker-7 (pid 4211)`.
    pub fn client_name(self, name: impl Into<String>) -> Self {
        Self { client_name: Some(name.into()), ..self }
    }

    /// Lets a majority of this client's nodes grant a lock, even if one node has the key of a
    /// client with a different node list. By default, the attempt then fails if the two lists allow
    /// disjoint majorities. With this setting, the client also does not register its list on the
    /// nodes.
    pub fn accept_other_nodes(self) -> Self {
        Self { accepts_other_nodes: true, ..self }
    }

    /// Does not publish this client's name to other clients.
    pub fn anonymous(self) -> Self {
        Self { client_name: None, ..self }
    }

    /// Sets a callback that receives each node problem when it is first noticed: a node has
    /// replicas, may evict keys, forgets them when it restarts, or is listed twice. It also
    /// receives the problems of single locks, such as [`Problem::LongHold`](crate::Problem).
    ///
    /// The callback runs on its own thread. The feature `tracing` logs the same problems.
    /// [`Redlatch::check_health`] checks more, on demand.
    ///
    /// ```
    /// # fn alert(_: &str) {}
    /// let redlatch = redlatch::Redlatch::builder()
    ///     .node("redis://10.0.0.1")
    ///     .key_prefix("lock:")
    ///     .on_diagnostic(|diagnostic| {
    ///         alert(&format!("{diagnostic}; {}", diagnostic.problem.hint()));
    ///     })
    ///     .build()?;
    /// # Ok::<(), redlatch::Error>(())
    /// ```
    pub fn on_diagnostic(self, listener: impl Fn(&Diagnostic) + Send + Sync + 'static) -> Self {
        Self { listener: Some(Arc::new(listener)), ..self }
    }

    /// Disables batching. By default, the commands of locks that are ready at the same moment go to
    /// a standalone server in one script.
    ///
    /// A batch has only names that agree up to the first colon after the key prefix, or that have
    /// no such colon. The client also detects a proxy that shards keys by their hashes, and sends
    /// it no batches. Disable batching behind a proxy that routes by any other part of the key and
    /// forwards `INFO`: it would run a whole batch on the server of the batch's first key.
    ///
    /// A batch has up to 64 commands, and the client never waits to fill one. If a node rejects a
    /// batch, the client resends its commands separately. Your own connections and transports never
    /// get batches.
    pub const fn without_batches(mut self) -> Self {
        self.has_batches = false;
        self
    }

    /// Creates the client. It connects to the nodes when it is first used.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there are no nodes or more than 16, an address is invalid, a node is
    /// listed twice, or options contradict each other. [`Error::System`] if no thread can be
    /// started.
    pub fn build(self) -> Result<Redlatch, Error> {
        Ok(Redlatch { inner: Arc::new(self.build_inner()?) })
    }

    /// Drops the nodes, and keeps all other settings.
    #[cfg(feature = "test-util")]
    pub(crate) fn without_nodes(self) -> Self {
        Self { nodes: Vec::new(), ..self }
    }

    pub(crate) fn build_inner(self) -> Result<Inner, Error> {
        let quorum = Quorum::of(self.nodes.len())?;
        let dialect = self.dialect()?;
        let defaults = self.defaults.for_defaults()?;
        let (inbox, messages) = tokio::sync::mpsc::unbounded_channel();
        let mut addresses: Vec<Address> = Vec::with_capacity(self.nodes.len());
        for (index, node) in self.nodes.into_iter().enumerate() {
            let address = node.map_err(|reason| InvalidInput::Address { index, reason })?;
            if addresses.iter().any(|other| other.name == address.name) {
                return Err(InvalidInput::DuplicateNode { name: address.name }.into());
            }
            if self.restart_guard.is_some() && address.endpoint.is_cluster() {
                return Err(Error::refused(
                    "the restart guard does not work with a Redis Cluster, whose servers restart one by one",
                ));
            }
            addresses.push(address);
        }

        let places: Vec<_> = addresses.iter().map(|it| it.endpoint.address()).collect();
        let list = NodeList::new(quorum, places.iter().map(String::as_bytes));
        let list = if self.accepts_other_nodes { list.without_checks() } else { list };

        let shared = Arc::new(node::Client {
            connector: self.connector,
            connect_timeout: self.connect_timeout,
            query_timeout: self.query_timeout,
            has_restart_guard: self.restart_guard.is_some(),
            is_plain: self.is_plain,
            has_batches: self.has_batches,
            reporter: Reporter::new(self.listener),
            inbox: inbox.clone(),
            run_ids: Mutex::default(),
            list: Arc::new(Mutex::new(list.with_first_wait(self.first_wait))),
        });
        let node = |(id, address)| Arc::new(Node::new(id, address, shared.clone()));
        let nodes: Vec<_> = quorum.nodes().iter().zip(addresses).map(node).collect();
        let metrics = ClientMetrics::new(nodes.iter().map(|node| node.metrics.clone()).collect());
        let nodes: Arc<[Arc<Node>]> = nodes.into();
        let key_prefix: Arc<[u8]> = self.key_prefix.into();
        let notifications = Notifications::new(nodes.clone(), &list, inbox.clone());
        let engine = match self.runtime {
            Some(runtime) => Engine::start_on(runtime, inbox, messages),
            None => Engine::start(inbox, messages)?,
        };
        let settings = ListRegistry {
            nodes: nodes.clone(),
            quorum,
            list: shared.list.clone(),
            key: settings_key(&key_prefix),
            restart_guard: self.restart_guard.unwrap_or_default(),
            client_name: self.client_name.clone().unwrap_or_default(),
            accepts_other_nodes: self.accepts_other_nodes,
            is_plain: self.is_plain,
            runtime: engine.runtime(),
            schedule: Mutex::default(),
        };
        Ok(Inner {
            notifications,
            engine,
            nodes,
            quorum,
            dialect,
            settings: Arc::new(settings),
            names: Arc::new(ClientNames::new(key_prefix.clone(), self.client_name)),
            key_prefix,
            clock: Arc::new(Mutex::new(NodeClock::new(quorum))),
            closing: Closing::default(),
            is_cold: AtomicBool::new(!self.accepts_other_nodes),
            metrics,
            defaults,
            adjust_options: None,
        })
    }

    fn dialect(&self) -> Result<ClientDialect, Error> {
        let dialect = settings::dialect(self.is_plain, self.restart_guard, self.fence_retention)
            .map_err(Error::refused)?;
        Ok(if self.is_plain { ClientDialect::Plain } else { ClientDialect::Scripts(dialect) })
    }

    fn address(mut self, url: &str, name: Option<Arc<str>>) -> Self {
        let address = Address::parse(url);
        self.nodes.push(address.map(|it| Address { name: name.unwrap_or(it.name), ..it }));
        self
    }

    pub(crate) fn add(mut self, name: Arc<str>, endpoint: Endpoint) -> Self {
        self.nodes.push(Ok(Address { name, endpoint, unused: Vec::new(), tls_parameter: None }));
        self
    }
}

/// For Redlatch's CLI and tests.
#[doc(hidden)]
impl Builder {
    /// Sets the timeout for an inspection, a health check, or any other query that no lock depends
    /// on. Default: 1 s.
    pub fn ask_timeout(self, ask_timeout: Duration) -> Self {
        Self { query_timeout: ask_timeout, ..self }
    }

    /// Sets the minimum time that the client's first acquire allows for the remaining nodes once it
    /// has a majority. This is for the CLI, which takes only one lock. See
    /// [`NodeList::with_first_wait`].
    pub fn first_wait(self, first_wait: Duration) -> Self {
        Self { first_wait, ..self }
    }
}

/// Shows only the names of the nodes, because their URLs may have passwords.
impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.nodes.iter().map(|node| node.as_ref().map_or("invalid", |it| &it.name));
        f.debug_struct("Builder")
            .field("nodes", &names.collect::<Vec<_>>())
            .field("key_prefix", &String::from_utf8_lossy(&self.key_prefix))
            .field("restart_guard", &self.restart_guard)
            .field("is_plain", &self.is_plain)
            .finish_non_exhaustive()
    }
}
