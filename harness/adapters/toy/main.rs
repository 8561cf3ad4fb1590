//! A lock that is broken on purpose: each argument plants a [`Bug`]. The harness has to find them
//! all. Without bugs it is correct, in any [`Style`], and must not be accused.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use redlatch_adapters::{Client, Events, Failure, Granted, Options, serve};

mod lock;
mod traits;

use lock::{Lock, Redlock};
use traits::{Bug, Style, Traits};

/// How long one node may take, unless the harness says it.
const NODE_TIMEOUT_MS: u64 = 50;

pub(crate) struct Held {
    lock: Lock,
    /// Dropping it ends the thread that renews or deletes the lock.
    timer: Option<Sender<()>>,
}

impl Client for Redlock {
    type Lock = Held;
    const NAME: &'static str = "toy";
    const CAPS: &'static [&'static str] = &["extend"];

    fn caps() -> Vec<&'static str> {
        let claims = [
            (Bug::NoCleanup, "cleanup"),
            (Bug::DropLateReplies, "cleanup"),
            (Bug::NoGuard, "guard"),
            (Bug::OwnFences, "fence"),
            (Bug::FenceFromNodeClock, "fence"),
        ];
        let traits = Traits::of_arguments();
        let claimed = claims.iter().filter(|(bug, _)| traits.has(*bug)).map(|(_, cap)| *cap);
        Self::CAPS.iter().copied().chain(claimed).collect()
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
        _events: Events,
    ) -> Result<Granted<Held>, Failure> {
        let (lock, valid, fence) =
            Self::acquire(self, resource, ttl, wait).map_err(|why| match why {
                lock::Failure::Contended => {
                    Failure::new("contended", "another client has the lock")
                }
                lock::Failure::Unavailable => Failure::new("unavailable", "too few nodes answer"),
            })?;
        let timer = self.delete_at_end(&lock, valid);
        Ok(Granted { lock: Held { lock, timer }, valid, fence })
    }

    async fn acquire_renewed(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        events: Events,
    ) -> Result<Granted<Held>, Failure> {
        let no_lock = |_| Failure::new("contended", "no majority has accepted");
        let (lock, valid, fence) = Self::acquire(self, resource, ttl, wait).map_err(no_lock)?;
        let (mut twin, renewed, (timer, released)) = (self.twin(), lock.clone(), mpsc::channel());
        let is_silent = Traits::of_arguments().has(Bug::SilentRenewal);
        thread::spawn(move || {
            while released.recv_timeout(ttl / 3) == Err(RecvTimeoutError::Timeout) {
                if twin.extend(&renewed, ttl).is_none() && !is_silent {
                    return events.lost();
                }
            }
        });
        Ok(Granted { lock: Held { lock, timer: Some(timer) }, valid, fence })
    }

    async fn extend(&mut self, held: &mut Held, ttl: Duration) -> Result<Duration, Failure> {
        let lost = || Failure::new("lost", "too few nodes have extended the lock");
        // It must not delete what has just been extended.
        held.timer = None;
        let valid = Self::extend(self, &held.lock, ttl).ok_or_else(lost)?;
        held.timer = self.delete_at_end(&held.lock, valid);
        Ok(valid)
    }

    async fn release(&mut self, held: Held) -> Result<(), Failure> {
        let lost = || Failure::new("lost", "too few nodes still had the lock");
        drop(held.timer);
        Self::release(self, &held.lock).then_some(()).ok_or_else(lost)
    }
}

impl Redlock {
    fn delete_at_end(&self, lock: &Lock, valid: Duration) -> Option<Sender<()>> {
        Traits::of_arguments().is(Style::DeletesAtEnd).then(|| {
            let (mut twin, lock, (timer, cancelled)) = (self.twin(), lock.clone(), mpsc::channel());
            thread::spawn(move || {
                cancelled.recv_timeout(valid) == Err(RecvTimeoutError::Timeout)
                    && twin.release(&lock)
            });
            timer
        })
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    serve::<Redlock>().await;
}
