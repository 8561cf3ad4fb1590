//! Looks up host names, with the resolver of the system or of the application.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use redis::io::AsyncDNSResolver;
use redlatch_core::Instant;

use crate::clock;
use crate::sync::lock;

/// How long a pending lookup may be reused. The result of an older lookup may be stale.
const MAX_AGE: Duration = Duration::from_secs(30);

type Lookup = Shared<BoxFuture<'static, Result<Vec<SocketAddr>, Arc<io::Error>>>>;
type Lookups = HashMap<(String, u16), (Instant, Lookup)>;

/// One resolver for all nodes.
#[derive(Clone, Default)]
pub(super) struct Resolver {
    custom: Option<Arc<dyn AsyncDNSResolver>>,
    /// System lookups whose result has not been used yet. A lookup may outlast the connect timeout,
    /// for example when the first name server is down. Keeping it here lets the next connection
    /// attempt wait for the same lookup instead of starting over.
    pending: Arc<Mutex<Lookups>>,
}

impl Resolver {
    pub(super) fn custom(resolver: impl AsyncDNSResolver) -> Self {
        Self { custom: Some(Arc::new(resolver)), ..Self::default() }
    }

    async fn query_system(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let (name, now) = ((host.to_owned(), port), clock::now());
        let lookup = {
            let mut pending = lock(&self.pending);
            pending.retain(|_, (begun, _)| now.saturating_duration_since(*begun) < MAX_AGE);
            let (_, lookup) = pending.entry(name.clone()).or_insert_with_key(|name| {
                let found = tokio::net::lookup_host(name.clone());
                (now, found.map(|it| it.map(Iterator::collect).map_err(Arc::new)).boxed().shared())
            });
            lookup.clone()
        };
        let found = lookup.await;
        lock(&self.pending).remove(&name);
        found.map_err(|error| io::Error::new(error.kind(), error))
    }
}

impl AsyncDNSResolver for Resolver {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        host: &'b str,
        port: u16,
    ) -> redis::RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        match &self.custom {
            Some(resolver) => resolver.resolve(host, port),
            None => Box::pin(async move {
                Ok(Box::new(self.query_system(host, port).await?.into_iter()) as Box<_>)
            }),
        }
    }
}
