//! A deliberately broken lock client: each argument plants a [bug](traits::Bug).
//!
//! The harness must find every bug. Without bugs the client is correct, in any
//! [style](traits::Style), and must pass.

use std::time::{Duration, Instant};

use redlatch_adapters::{Client, Events, Failure, Granted, Options, serve};

mod lock;
mod timers;
mod traits;

use lock::{Lock, Redlock};
use timers::Timer;
use traits::{Bug, Traits};

/// The node timeout, unless the harness sets one.
const NODE_TIMEOUT_MS: u64 = 5_000;

pub(crate) struct Held {
    lock: Lock,
    timer: Option<Timer>,
    until: Instant,
}

impl Client for Redlock {
    type Lock = Held;
    const NAME: &'static str = "toy";
    const CAPS: &'static [&'static str] = &["extend"];

    fn can_renew() -> bool {
        true
    }

    fn caps() -> Vec<&'static str> {
        Self::CAPS.iter().copied().chain(Traits::of_arguments().false_claims()).collect()
    }

    fn start(nodes: Vec<String>, options: &Options) -> Result<Self, Failure> {
        let timeout = Duration::from_millis(options.node_timeout_ms.unwrap_or(NODE_TIMEOUT_MS));
        Self::new(nodes, timeout, &Traits::of_arguments())
            .map_err(|error| Failure::new("other", error))
    }

    async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        events: Events,
    ) -> Result<Granted<Held>, Failure> {
        let (lock, valid, fence) =
            Self::acquire(self, resource, ttl, wait).map_err(|why| match why {
                lock::Failure::Contended => {
                    Failure::new("contended", "another client has the lock")
                }
                lock::Failure::Unavailable => Failure::new("unavailable", "too few nodes answer"),
            })?;
        let timer = match events.wants_renewal() {
            true => Some(self.renew(&lock, ttl, events)),
            false => self.delete_at_end(&lock, valid),
        };
        Ok(Granted { lock: Held { lock, timer, until: Instant::now() + valid }, valid, fence })
    }

    async fn extend(&mut self, held: &mut Held, ttl: Duration) -> Result<Duration, Failure> {
        let lost = || Failure::new("lost", "too few nodes have extended the lock");
        // Cancel the timer, so that it does not delete the keys after they have been extended.
        held.timer = None;
        let valid = Self::extend(self, &held.lock, ttl).ok_or_else(lost)?;
        let traits = Traits::of_arguments();
        let ignores_expiry = traits.has(Bug::BlindExtension) || traits.has(Bug::ExtendExpired);
        if Instant::now() >= held.until && !ignores_expiry {
            return Err(Failure::new("lost", "the lock had expired before it was extended"));
        }
        held.until = Instant::now() + valid;
        held.timer = self.delete_at_end(&held.lock, valid);
        Ok(valid)
    }

    async fn release(&mut self, held: Held) -> Result<(), Failure> {
        let lost = || Failure::new("lost", "too few nodes still had the lock");
        drop(held.timer);
        Self::release(self, &held.lock).then_some(()).ok_or_else(lost)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    serve::<Redlock>().await;
}
