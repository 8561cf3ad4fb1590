//! Where a node is.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use redis::aio::ConnectionLike;
use redis::{Client, ConnectionAddr, ConnectionInfo};

use super::primary::SentinelReply;
use super::socket::Channel;

pub(crate) enum Endpoint {
    /// One server.
    Client(Arc<Client>),
    /// The primary that these sentinels name.
    Sentinels(Arc<Sentinels>),
    /// The Redis Cluster that these servers belong to.
    #[cfg(feature = "cluster")]
    Cluster(Vec<ConnectionInfo>),
    /// A function of the application that makes connections.
    Function(ConnectFn),
    /// A connection or a transport that the application keeps alive.
    Connection(Arc<dyn Channel>),
}

impl Endpoint {
    /// Returns the address where the locks are stored, in the format of
    /// [`NodeList`](redlatch_core::NodeList). Empty if only the application knows the address.
    pub(crate) fn address(&self) -> String {
        let hosts = |infos: &mut dyn Iterator<Item = &ConnectionInfo>| {
            let mut hosts: Vec<_> = infos.map(|info| display(info.addr())).collect();
            hosts.sort();
            hosts.join(",")
        };
        let place = match self {
            Self::Client(client) => display(client.get_connection_info().addr()),
            Self::Sentinels(it) => {
                let hosts = hosts(&mut it.sentinels.iter().map(Client::get_connection_info));
                format!("{hosts}/{}", it.primary)
            }
            #[cfg(feature = "cluster")]
            Self::Cluster(servers) => hosts(&mut servers.iter()),
            Self::Function(_) | Self::Connection(_) => return String::new(),
        };
        match self.server().map_or(0, |server| server.redis_settings().db()) {
            0 => place,
            database => format!("{place}/{database}"),
        }
    }

    /// Returns the connection settings of the node's servers, such as the scheme and the
    /// credentials. `None` if the application makes the connections itself.
    pub(crate) fn server(&self) -> Option<&ConnectionInfo> {
        match self {
            Self::Client(client) => Some(client.get_connection_info()),
            Self::Sentinels(sentinels) => Some(&sentinels.server),
            #[cfg(feature = "cluster")]
            Self::Cluster(servers) => servers.first(),
            Self::Function(_) | Self::Connection(_) => None,
        }
    }

    /// Returns the primary that a sentinel reported most recently.
    pub(crate) fn last_named(&self) -> Option<String> {
        let Self::Sentinels(sentinels) = self else { return None };
        crate::sync::lock(&sentinels.last_named).clone()
    }

    pub(crate) const fn has_sentinels(&self) -> bool {
        matches!(self, Self::Sentinels(_))
    }

    pub(crate) const fn is_cluster(&self) -> bool {
        #[cfg(feature = "cluster")]
        return matches!(self, Self::Cluster(_));
        #[cfg(not(feature = "cluster"))]
        return false;
    }
}

pub(crate) struct Sentinels {
    pub(crate) sentinels: Vec<Client>,
    /// The name of the primary.
    pub(crate) primary: String,
    /// How to connect to the primary, except for its address.
    pub(crate) server: ConnectionInfo,
    /// The server that a sentinel reported most recently, for error messages.
    pub(crate) last_named: Mutex<Option<String>>,
    /// The sentinel reply that the client followed last, so that a reconnect does not go back to a
    /// former primary.
    ///
    /// A failed connection attempt clears it, because the sentinels may have been set up from
    /// scratch. That resets their epochs, so none of their replies would count as newer than this
    /// one, and the client could keep trying a server that is gone.
    pub(crate) followed: Mutex<Option<SentinelReply>>,
}

impl Sentinels {
    /// Returns the settings for connecting to the primary at this address.
    pub(crate) fn server_at(&self, host: String, port: u16) -> ConnectionInfo {
        let address =
            if let ConnectionAddr::TcpTls { insecure, tls_params, .. } = self.server.addr() {
                let (insecure, tls_params) = (*insecure, tls_params.clone());
                ConnectionAddr::TcpTls { host, port, insecure, tls_params }
            } else {
                ConnectionAddr::Tcp(host, port)
            };
        self.server.clone().set_addr(address)
    }
}

pub(crate) type ConnectFn =
    Box<dyn Fn() -> BoxFuture<'static, redis::RedisResult<Arc<dyn Channel>>> + Send + Sync>;

pub(crate) fn connect_fn<C, F>(connect: impl Fn() -> F + Send + Sync + 'static) -> ConnectFn
where
    C: ConnectionLike + Clone + Send + Sync + 'static,
    F: Future<Output = redis::RedisResult<C>> + Send + 'static,
{
    Box::new(move || {
        let connection = connect();
        Box::pin(async move { Ok(Arc::new(connection.await?) as Arc<dyn Channel>) })
    })
}

/// Formats an address as host and port, or as a path, without credentials.
pub(crate) fn display(address: &ConnectionAddr) -> String {
    match address {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
            // Put brackets around an IPv6 address, or the port would look like a part of it. The
            // `Display` of redis-rs 1.8.5 (`connection.rs`) omits them.
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
        }
        ConnectionAddr::Unix(path) => path.display().to_string(),
        _ => "unknown address".to_owned(),
    }
}

/// Makes sure that rustls has a `CryptoProvider`, if the address needs one.
///
/// redis-rs 1.8.5 calls `ClientConfig::builder()`, which panics at the first connection if no
/// provider is installed and the features of all crates enable none, or two. See
/// `get_default_or_install_from_crate_features` in `crypto/mod.rs` of rustls 0.23.49.
#[cfg(feature = "tls-no-provider")]
pub(crate) fn choose_crypto_provider(address: &ConnectionAddr) -> Result<(), String> {
    let has_provider = || rustls::crypto::CryptoProvider::get_default().is_some();
    if !matches!(address, ConnectionAddr::TcpTls { .. }) || has_provider() {
        return Ok(());
    }

    #[cfg(feature = "tls")]
    #[expect(deprecated, reason = "the other provider takes much longer to build")]
    drop(rustls::crypto::ring::default_provider().install_default());

    if has_provider() {
        return Ok(());
    }
    Err("rustls has no crypto provider: call `install_default` on yours before you add the node, \
         or enable the feature `tls` of the crate `redlatch`. If your redis-rs uses native-tls, \
         enable neither `tls` nor `tls-no-provider`"
        .to_owned())
}
