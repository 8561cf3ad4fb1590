//! Lets the harness call the lock client. It starts this program once for each competitor.

use std::time::{Duration, Instant};

use my_lock::lock::{Client, Lock};
use redlatch_harness::live::adapter::serve::{self, Events, Failure, Granted, Options};
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    serve::serve::<Adapter>().await;
}

struct Adapter {
    client: Client,
}

struct Held {
    lock: Lock,
    /// Dropping it ends the renewal.
    renewal: JoinSet<()>,
}

impl serve::Client for Adapter {
    type Lock = Held;
    const NAME: &str = "my-lock";
    // With "fence" or "guard", the client also gets the faults that these protect against.
    const CAPS: &[&str] = &["extend"];

    fn can_renew() -> bool {
        true
    }

    fn start(nodes: Vec<String>, options: &Options) -> Result<Self, Failure> {
        let node_timeout = Duration::from_millis(options.node_timeout_ms.unwrap_or(500));
        let client = Client::new(&nodes, node_timeout).map_err(|it| Failure::new("other", it))?;
        Ok(Self { client })
    }

    async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        events: Events,
    ) -> Result<Granted<Held>, Failure> {
        let lock = self.client.acquire(resource, ttl, wait).await;
        let lock = lock.ok_or_else(|| Failure::new("other", "no majority has granted the lock"))?;
        let valid = lock.valid_until.saturating_duration_since(Instant::now());

        let mut renewal = JoinSet::new();
        if events.wants_renewal() {
            let renewing = self.client.clone().renew(lock.clone(), ttl);
            renewal.spawn(async move {
                renewing.await;
                events.lost();
            });
        }
        Ok(Granted { lock: Held { lock, renewal }, valid, fence: None })
    }

    async fn extend(&mut self, held: &mut Held, ttl: Duration) -> Result<Duration, Failure> {
        if !self.client.extend(&mut held.lock, ttl).await {
            return Err(Failure::new("lost", "no majority has extended the lock in time"));
        }
        Ok(held.lock.valid_until.saturating_duration_since(Instant::now()))
    }

    async fn release(&mut self, held: Held) -> Result<(), Failure> {
        drop(held.renewal);
        self.client.release(held.lock).await;
        Ok(())
    }
}
