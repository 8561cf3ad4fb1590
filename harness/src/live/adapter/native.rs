//! The adapter for Redlatch's Rust client: `redlatch-harness adapter native`.
//!
//! `serve` speaks the protocol, and this module maps its operations and errors to Redlatch's.

use std::fmt::Display;
use std::marker::PhantomData;
use std::str::FromStr;
use std::time::Duration;

use redlatch::transport::Transport;
use redlatch::{Builder, Error, Guard, Redlatch};

use super::serve::{Client, Events, Failure, Granted, Options, serve};

/// The client keeps renewing a lock from `acquire_renewed` for at most this many ttls.
const MAX_RENEWED_TTLS: u32 = 100;
/// How long `quit` waits for background releases.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves requests until the harness sends `quit` or closes stdin.
pub async fn native() {
    serve_with::<DefaultTransport>().await;
}

pub(super) async fn serve_with<N: Connector>() {
    super::apply_client_rate();
    serve::<Native<N>>().await;
}

struct Native<N> {
    connector: PhantomData<N>,
    redlatch: Redlatch,
    node_timeout: Option<Duration>,
}

impl<N: Connector> Client for Native<N> {
    type Lock = Guard;
    const NAME: &'static str = concat!("redlatch ", env!("CARGO_PKG_VERSION"));
    const CAPS: &'static [&'static str] =
        &["extend", "check", "fence", "lost_event", "guard", "cleanup"];

    fn can_renew() -> bool {
        true
    }

    fn start(nodes: Vec<String>, options: &Options) -> Result<Self, Failure> {
        let node_timeout = options.node_timeout_ms.map(Duration::from_millis);
        Ok(Self {
            connector: PhantomData,
            redlatch: N::build_client(&nodes, options)?,
            node_timeout,
        })
    }

    async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        events: Events,
    ) -> Result<Granted<Guard>, Failure> {
        let mut options = redlatch::Options::new(ttl).wait(wait);
        if let Some(timeout) = self.node_timeout {
            options = options.node_timeout(timeout);
        }
        if events.wants_renewal() {
            options = options.renew_up_to(ttl * MAX_RENEWED_TTLS);
        }

        let guard = self.redlatch.acquire(resource, options).await.map_err(acquire_failure)?;

        let lost = guard.lost();
        tokio::spawn(async move {
            lost.await;
            events.lost();
        });
        Ok(Granted { valid: guard.remaining(), fence: guard.fence(), lock: guard })
    }

    /// Ignores `_ttl`, because a guard always extends by the ttl that it was acquired with.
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
        self.redlatch.shutdown_within(SHUTDOWN_TIMEOUT).await;
    }
}

fn acquire_failure(error: Error) -> Failure {
    let kind = match &error {
        Error::Contended { .. } => "contended",
        Error::NoQuorum { .. } | Error::Quarantined { .. } => "unavailable",
        Error::TooLate { .. } | Error::DeadlineExceeded { .. } => "timeout",
        Error::Closed | _ => "other",
    };
    Failure::new(kind, error)
}

/// A way to connect a client to its nodes: as usual, or with a user's `Transport`.
pub(super) trait Connector {
    fn add_node(builder: Builder, url: &str) -> Result<Builder, Failure>;

    fn build_client(urls: &[String], options: &Options) -> Result<Redlatch, Failure> {
        let mut builder = Redlatch::builder();
        for url in urls {
            builder = Self::add_node(builder, url)?;
        }
        if options.restart_guard {
            builder = builder.restart_guard(Duration::from_millis(options.ttl_max_ms));
        }

        builder.build().map_err(|error| Failure::new("other", error))
    }
}

/// Connects with the transport that Redlatch uses by default.
struct DefaultTransport;

impl Connector for DefaultTransport {
    fn add_node(builder: Builder, url: &str) -> Result<Builder, Failure> {
        Ok(builder.node(url))
    }
}

impl<T: Transport + FromStr<Err: Display>> Connector for T {
    fn add_node(builder: Builder, url: &str) -> Result<Builder, Failure> {
        let transport: T = url.parse().map_err(|error| Failure::new("other", error))?;
        // Strip the credentials from the URL: `name` appears in errors, and must not reveal a
        // password.
        let name = url.rsplit_once('@').map_or(url, |(_, host)| host);
        Ok(builder.transport(name, transport))
    }
}
