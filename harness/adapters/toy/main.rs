//! A lock that is broken on purpose: each argument plants a [`Bug`]. The harness has to find them
//! all.

use std::collections::HashSet;
use std::time::Duration;

use redlatch_adapters::{Client, Events, Failure, Granted, Options, serve};

mod lock;

use lock::{Bug, Lock, Redlock};

/// How long one node may take, unless the harness says it.
const NODE_TIMEOUT_MS: u64 = 50;

impl Client for Redlock {
    type Lock = Lock;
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
        let bugs = bugs();
        let claimed = claims.iter().filter(|(bug, _)| bugs.contains(bug)).map(|(_, cap)| *cap);
        Self::CAPS.iter().copied().chain(claimed).collect()
    }

    fn start(nodes: Vec<String>, options: &Options) -> Result<Self, Failure> {
        let timeout = Duration::from_millis(options.node_timeout_ms.unwrap_or(NODE_TIMEOUT_MS));
        Self::new(nodes, timeout, &bugs()).map_err(|error| Failure::new("other", error))
    }

    async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        _events: Events,
    ) -> Result<Granted<Lock>, Failure> {
        match Self::acquire(self, resource, ttl, wait) {
            Ok((lock, valid, fence)) => Ok(Granted { lock, valid, fence }),
            Err(lock::Failure::Contended) => {
                Err(Failure::new("contended", "another client has the lock"))
            }
            Err(lock::Failure::Unavailable) => {
                Err(Failure::new("unavailable", "too few nodes answer"))
            }
        }
    }

    async fn extend(&mut self, lock: &mut Lock, ttl: Duration) -> Result<Duration, Failure> {
        let lost = || Failure::new("lost", "too few nodes have extended the lock");
        Self::extend(self, lock, ttl).ok_or_else(lost)
    }

    async fn release(&mut self, lock: Lock) -> Result<(), Failure> {
        let lost = || Failure::new("lost", "too few nodes still had the lock");
        Self::release(self, &lock).then_some(()).ok_or_else(lost)
    }
}

/// The arguments of this program.
fn bugs() -> HashSet<Bug> {
    let bug = |name: String| match serde_json::from_value(name.into()) {
        Ok(bug) => bug,
        Err(error) => {
            eprintln!("{error}");
            std::process::exit(2);
        }
    };
    std::env::args().skip(1).map(bug).collect()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    serve::<Redlock>().await;
}
