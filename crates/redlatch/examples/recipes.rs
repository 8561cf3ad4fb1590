//! Common uses of locks, as `docs/recipes.md` explains them.
//!
//! `REDLATCH_NODES=redis://localhost:7101,redis://localhost:7102 cargo run -p redlatch --example
//! recipes`

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redlatch::{LeaseView, Options, Redlatch};

/// A placeholder for the work. Real work stores the fence with the data, and rejects writes with a
/// lower fence.
async fn work(what: &str, fence: Option<u64>) {
    println!("{what} with fence {}", fence.unwrap_or_default());
}

async fn run_once(redlatch: &Redlatch) -> Result<(), Box<dyn Error>> {
    let scheduled = "2026-12-24"; // not the current time, which differs between replicas
    let keep = Duration::from_mins(10);
    let result = redlatch.once("nightly-report", scheduled, keep, async |lock| {
        work("writing the report", lock.fence()).await;
        Ok::<_, redlatch::Error>("done")
    });
    match result.await? {
        Some(output) => println!("{output}"),
        None => println!("another replica has written it, or is writing it"),
    }
    Ok(())
}

async fn lead(
    redlatch: &Redlatch,
    rounds: Arc<AtomicU64>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Box<dyn Error>> {
    let ttl = Duration::from_secs(10); // after a crash, another replica leads within this time
    let redlatch = redlatch.clone();
    let leader = tokio::spawn(async move {
        let term = |lock: LeaseView| {
            let rounds = Arc::clone(&rounds); // each term needs its own clone
            async move {
                while lock.is_valid() {
                    work("scheduling", lock.fence()).await;
                    rounds.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        };
        redlatch.lead("scheduler", ttl, stop, term).await
    });
    leader.await??; // returns after `stop`, such as `token.cancelled_owned()`
    Ok(())
}

async fn limit(redlatch: &Redlatch) -> Result<(), Box<dyn Error>> {
    let exports = redlatch.semaphore("exports", 3)?;
    exports
        .using(Duration::from_secs(30), async |lock| {
            work("exporting", lock.fence()).await;
        })
        .await?;
    Ok(())
}

async fn read(redlatch: &Redlatch) -> Result<(), Box<dyn Error>> {
    let shared = Options::new(Duration::from_secs(30)).shared();
    redlatch.using("database", shared, async |lock| work("backing up", lock.fence()).await).await?;
    Ok(())
}

async fn who(redlatch: &Redlatch) -> Result<(), Box<dyn Error>> {
    if let Some(holder) = redlatch.inspect("report").await?.holder {
        println!("report is held by {holder}"); // worker-7 (pid 4211) for 12.0 s
        redlatch.revoke("report").await?; // it loses the lock when it tries to renew it
    }
    Ok(())
}

/// Runs all recipes, and leads until `stop` completes.
pub(crate) async fn run(
    nodes: &str,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Box<dyn Error>> {
    let redlatch = Redlatch::builder().nodes(nodes.split(',')).key_prefix("lock:").build()?;
    run_once(&redlatch).await?;
    limit(&redlatch).await?;
    read(&redlatch).await?;
    who(&redlatch).await?;
    lead(&redlatch, Arc::default(), stop).await?;
    redlatch.shutdown().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    run(&nodes, async { drop(tokio::signal::ctrl_c().await) }).await
}
