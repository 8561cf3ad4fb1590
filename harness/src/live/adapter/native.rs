//! The driver of this project as an adapter: `redlatch-harness adapter native`.

use std::fmt::Display;
use std::marker::PhantomData;
use std::str::FromStr;
use std::time::Duration;

use redlatch::transport::Transport;
use redlatch::{Builder, Error, Guard, Redlatch};

use crate::live::adapter::CLIENT_RATE;

use super::serve::{Client, Events, Failure, Granted, Options, serve};

/// Answers the harness until it says quit, or goes away.
pub async fn native() {
    serve_with::<Urls>().await;
}

/// Does the same with a client that reaches each node through a `T`, parsed from the node's URL.
/// Call it from the `main` of a program, and give that program to `redlatch-harness live`.
pub async fn with_transport<T: Transport + FromStr<Err: Display>>() {
    serve_with::<T>().await;
}

async fn serve_with<N: Nodes>() {
    if let Some(ppm) = std::env::var(CLIENT_RATE).ok().and_then(|ppm| ppm.parse().ok()) {
        redlatch::clock_faults::run_at(ppm);
    }
    serve::<Native<N>>().await;
}

/// How the client reaches its nodes.
trait Nodes {
    fn add(builder: Builder, url: &str) -> Result<Builder, Failure>;
}

struct Urls;

impl Nodes for Urls {
    fn add(builder: Builder, url: &str) -> Result<Builder, Failure> {
        Ok(builder.node(url))
    }
}

impl<T: Transport + FromStr<Err: Display>> Nodes for T {
    fn add(builder: Builder, url: &str) -> Result<Builder, Failure> {
        let transport: T = url.parse().map_err(|error| Failure::new("other", error))?;
        // The name appears in errors, and the URL may have a password.
        let name = url.rsplit_once('@').map_or(url, |(_, host)| host);
        Ok(builder.transport(name, transport))
    }
}

struct Native<N> {
    nodes: PhantomData<N>,
    redlatch: Redlatch,
    node_timeout: Option<Duration>,
}

impl<N: Nodes> Client for Native<N> {
    type Lock = Guard;
    const NAME: &'static str = concat!("redlatch ", env!("CARGO_PKG_VERSION"));
    const CAPS: &'static [&'static str] =
        &["extend", "check", "fence", "lost_event", "guard", "cleanup"];

    fn can_renew() -> bool {
        true
    }

    fn start(nodes: Vec<String>, options: &Options) -> Result<Self, Failure> {
        let builder =
            nodes.iter().try_fold(Redlatch::builder(), |builder, url| N::add(builder, url))?;
        let builder = match options.restart_guard {
            true => builder.restart_guard(Duration::from_millis(options.ttl_max_ms)),
            false => builder,
        };
        let redlatch = builder.build().map_err(|error| Failure::new("other", error))?;
        let node_timeout = options.node_timeout_ms.map(Duration::from_millis);
        Ok(Self { nodes: PhantomData, redlatch, node_timeout })
    }

    async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        events: Events,
    ) -> Result<Granted<Guard>, Failure> {
        let options = redlatch::Options::new(ttl).wait(wait);
        let options = self.node_timeout.iter().fold(options, |it, limit| it.node_timeout(*limit));
        let options = if events.wants_renewal() { options.renew_up_to(ttl * 100) } else { options };
        let guard = self.redlatch.acquire(resource, options).await.map_err(|error| {
            let kind = match &error {
                Error::Contended { .. } => "contended",
                Error::NoQuorum { .. } | Error::Quarantined { .. } => "unavailable",
                Error::TooLate { .. } | Error::DeadlineExceeded { .. } => "timeout",
                Error::Closed | _ => "other",
            };
            Failure::new(kind, error)
        })?;
        let lost = guard.lost();
        tokio::spawn(async move {
            lost.await;
            events.lost();
        });
        Ok(Granted { valid: guard.remaining(), fence: guard.fence(), lock: guard })
    }

    /// For the ttl that the lock was acquired with: the driver knows no other.
    async fn extend(&mut self, guard: &mut Guard, _ttl: Duration) -> Result<Duration, Failure> {
        match guard.extend().await {
            Ok(()) => Ok(guard.remaining()),
            Err(error @ Error::AtRisk { .. }) => Err(Failure::new("unavailable", error)),
            Err(error) => Err(Failure::new("lost", error)),
        }
    }

    async fn check(&mut self, guard: &mut Guard) -> Result<Duration, Failure> {
        match guard.remaining() {
            Duration::ZERO => Err(Failure::new("lost", "the lock is not held any more")),
            remaining => Ok(remaining),
        }
    }

    async fn release(&mut self, guard: Guard) -> Result<(), Failure> {
        guard.release().await.map_err(|error| match &error {
            Error::Unconfirmed { .. } => Failure::new("unavailable", &error),
            Error::Lost { .. } | _ => Failure::new("lost", &error),
        })
    }

    async fn quit(self) {
        self.redlatch.shutdown_within(Duration::from_secs(1)).await;
    }
}
