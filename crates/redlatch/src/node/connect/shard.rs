//! Connects to one server of a cluster, on behalf of redis-rs's cluster client.
//!
//! Some managed clusters announce the IP address of their host, and have only the host's name in
//! their certificate. redis-rs 1.8.5 checks the certificate against the announced address, so every
//! connection would fail (redis-rs/redis-rs#1963, for Azure Managed Redis). Its `node_address_map`
//! (`cluster_handling/client.rs`) is meant for this, but needs every port in advance, and dials the
//! name, which can lead to another server.

use std::cell::OnceCell;
use std::net::{IpAddr, SocketAddr};

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::Connect;
use redis::io::AsyncDNSResolver;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, Pipeline,
    RedisFuture, RedisResult, Value,
};

use super::note_error_of_redis_rs;
use crate::node::resolve::Resolver;

type Addresses<'a> = Box<dyn Iterator<Item = SocketAddr> + Send + 'a>;

tokio::task_local! {
    /// Passes the seed to the connection attempt that runs in this task.
    ///
    /// In redis-rs 1.8.5, `Connect::connect_with_config` has no `self`
    /// (`cluster_handling/async_connection/mod.rs`), so it cannot know the seed. But redis-rs calls
    /// our resolver during the attempt, and the resolver stores the seed here.
    static SEED: OnceCell<Seed>;
}

/// The resolver of a cluster client. It also carries the host of the seed, which is the server
/// named in the cluster's address.
#[derive(Clone)]
pub(super) struct Seed {
    host: String,
    resolver: Resolver,
}

impl Seed {
    pub(super) fn new(seed: &ConnectionInfo, resolver: Resolver) -> Self {
        let host = match seed.addr() {
            ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => host.clone(),
            ConnectionAddr::Unix(_) | _ => String::new(),
        };
        Self { host, resolver }
    }

    /// If `announced` is an IP address of the seed's host, replaces it with the host's name. Also
    /// returns a resolver that maps the name back to that IP address.
    async fn rename(self, announced: ConnectionInfo) -> Option<(ConnectionInfo, Dial)> {
        let mut addr = announced.addr().clone();
        let ConnectionAddr::TcpTls { host, port, .. } = &mut addr else { return None };
        let ip: IpAddr = host.parse().ok()?;

        let is_of_seed =
            self.resolver.resolve(&self.host, *port).await.ok()?.any(|it| it.ip() == ip);
        let dial = Dial(SocketAddr::new(ip, *port));
        *host = self.host;
        is_of_seed.then(|| (announced.set_addr(addr), dial))
    }
}

impl AsyncDNSResolver for Seed {
    fn resolve<'a, 'b: 'a>(&'a self, host: &'b str, port: u16) -> RedisFuture<'a, Addresses<'a>> {
        let _outside_of_connect = SEED.try_with(|seed| seed.set(self.clone()));
        self.resolver.resolve(host, port)
    }
}

/// A resolver that resolves every name to one address.
struct Dial(SocketAddr);

impl AsyncDNSResolver for Dial {
    fn resolve<'a, 'b: 'a>(&'a self, _: &'b str, _: u16) -> RedisFuture<'a, Addresses<'a>> {
        Box::pin(async { Ok(Box::new(std::iter::once(self.0)) as Addresses<'a>) })
    }
}

/// A connection to one server of a cluster.
#[derive(Clone)]
pub(super) struct Shard(MultiplexedConnection);

impl Connect for Shard {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        let connecting = SEED.scope(OnceCell::new(), connect(info, config));
        Box::pin(async { connecting.await.inspect_err(note_error_of_redis_rs) })
    }
}

/// Connects to a server at the address that the cluster announces. If its certificate is rejected
/// and the address belongs to the seed's host, retries with the seed's host name.
async fn connect(
    info: impl IntoConnectionInfo + Send,
    config: AsyncConnectionConfig,
) -> RedisResult<Shard> {
    let info = info.into_connection_info()?;
    let error = match MultiplexedConnection::connect_with_config(info.clone(), config.clone()).await
    {
        // Detect a rejected certificate by the error text of rustls, because redis-rs has no
        // separate `ErrorKind` for it: see `note_error_of_redis_rs` in `tls.rs`. If the text
        // changes, the retry below never happens. It is unconfirmed that the error of native-tls
        // contains "certificate" on every system.
        Err(error) if error.to_string().contains("certificate") => error,
        result => return result.map(Shard),
    };

    let Some(seed) = SEED.with(|seed| seed.get().cloned()) else { return Err(error) };
    let Some((named, dial)) = seed.rename(info).await else { return Err(error) };
    MultiplexedConnection::connect_with_config(named, config.set_dns_resolver(dial))
        .await
        .map(Shard)
}

impl ConnectionLike for Shard {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.0.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.0.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.0.get_db()
    }
}
