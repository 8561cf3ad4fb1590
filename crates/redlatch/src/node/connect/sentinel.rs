//! Connects to the primary that sentinels name, and notices when they name another.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use redis::aio::MultiplexedConnection;
use redis::{Client, Value};

use super::{Connected, Connector, Credentials};
use crate::clock;
use crate::node::Inbox;
use crate::node::endpoint::{Sentinels, display};
use crate::node::error::{NodeError, NodeErrorKind};
use crate::node::socket::Channel;
use crate::sync::lock;

const LOGIN: &str =
    "(sentinels have their own login, which is set by `?sentinel_username=…&sentinel_password=…`)";

type Address = (String, u16);

/// Asks the sentinels about the primary of one connection. A primary that is replaced while it is
/// healthy keeps serving for ten seconds and more, and no connection breaks until then.
pub(crate) struct FailoverWatch {
    connector: Connector,
    sentinels: Arc<Sentinels>,
    /// The sentinel that has answered last.
    sentinel: MultiplexedConnection,
    address: Address,
}

impl FailoverWatch {
    /// How often a sentinel is asked, and how long it may take. A failover takes seconds.
    pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

    /// Whether a sentinel names another server now. If the last one does not answer, this connects
    /// to any other. Without an answer, the primary counts as unchanged.
    pub(crate) async fn has_moved(&mut self, connect_timeout: Duration) -> bool {
        let asked = ask_sentinel(&mut self.sentinel, &self.sentinels.primary);
        if let Ok(Ok(named)) = clock::timeout(Self::INTERVAL, asked).await {
            return named != self.address;
        }

        let Self { connector, sentinels, .. } = &*self;
        let ask = |sentinel| Box::pin(connector.find_primary(sentinel, &sentinels.primary));
        let first = async { select_ok(sentinels.sentinels.iter().map(ask)).await.map(|it| it.0) };
        let Ok(Ok((sentinel, named))) = clock::timeout(connect_timeout, first).await else {
            return false;
        };

        self.sentinel = sentinel;
        named != self.address
    }
}

impl Connector {
    /// Asks all sentinels at once, so that a hung one does not matter. Connects to every server
    /// that they name, and returns the first that says it is a primary.
    pub(super) async fn connect_to_primary(
        &self,
        login: Option<Credentials>,
        sentinels: &Arc<Sentinels>,
        inbox: &Inbox,
    ) -> Result<Connected, NodeError> {
        let named = Mutex::default();
        let ask = |sentinel| self.connect_by(sentinel, login.clone(), sentinels, &named, inbox);
        let mut results: FuturesUnordered<_> = sentinels.sentinels.iter().map(ask).collect();

        let mut errors = Vec::new();
        while let Some(result) = results.next().await {
            match result {
                Ok(Some(connected)) => return Ok(connected),
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }

        let texts: Vec<_> = errors.iter().map(|error| &*error.text).collect();
        let is_denied = errors.iter().all(|error| error.is_denied);
        Err(NodeError { is_denied, ..NodeError::new(texts.join("; ")) })
    }

    /// Connects to the primary that `sentinel` names. Returns `None` if another sentinel has named
    /// the same.
    async fn connect_by(
        &self,
        sentinel: &Client,
        login: Option<Credentials>,
        sentinels: &Arc<Sentinels>,
        named: &Mutex<HashSet<Address>>,
        inbox: &Inbox,
    ) -> Result<Option<Connected>, NodeError> {
        let (sentinel, address) = self.find_primary(sentinel, &sentinels.primary).await?;
        if !lock(named).insert(address.clone()) {
            return Ok(None);
        }

        let info = sentinels.server_at(address.0.clone(), address.1);
        let name = display(info.addr());
        *lock(&sentinels.last_named) = Some(name.clone());

        let server = Client::open(info)?;
        let channel = self.connect_to_server(login, &server, inbox).await;
        let channel = channel.map_err(|error| error.explained(&format!("the primary {name}")))?;
        if is_replica(&*channel).await {
            return Err(NodeError::new(format!("a sentinel names {name}, which is a replica")));
        }

        let watch = FailoverWatch {
            connector: self.clone(),
            sentinels: sentinels.clone(),
            sentinel,
            address,
        };
        Ok(Some(Connected { channel, server: Some(Arc::new(server)), watch: Some(watch) }))
    }

    /// Connects to a sentinel, and asks it for the address of `primary`.
    async fn find_primary(
        &self,
        sentinel: &Client,
        primary: &str,
    ) -> Result<(MultiplexedConnection, Address), NodeError> {
        let found = async {
            let mut connection = self.connect_multiplexed(sentinel, None).await?;
            let address = ask_sentinel(&mut connection, primary).await?;
            Ok((connection, address))
        };

        found.await.map_err(|error: NodeError| {
            let info = sentinel.get_connection_info();
            let lacks_login = info.redis_settings().password().is_none();
            let error = match lacks_login && error.kind == NodeErrorKind::Denied {
                true => NodeError { text: format!("{error} {LOGIN}").into(), ..error },
                false => error,
            };
            error.explained(&format!("sentinel {}", display(info.addr())))
        })
    }
}

async fn ask_sentinel(
    sentinel: &mut MultiplexedConnection,
    primary: &str,
) -> Result<Address, NodeError> {
    let mut question = redis::cmd("SENTINEL");
    question.arg("GET-MASTER-ADDR-BY-NAME").arg(primary);
    let address: Option<Address> = question.query_async(sentinel).await?;
    address.ok_or_else(|| NodeError::new(format!("knows no primary {primary}")))
}

/// Whether the server says that it is a replica. If the user may not ask, the sentinels are
/// believed: a replica would reject what we write.
async fn is_replica(channel: &dyn Channel) -> bool {
    match channel.send(Arc::new(redis::cmd("ROLE"))).await {
        Ok(Value::Array(role)) => role.first() != Some(&Value::BulkString(b"master".to_vec())),
        Ok(_) | Err(_) => false,
    }
}
