//! The life of a lock, as `docs/using.md` explains it.
//!
//! `REDLATCH_NODES=redis://localhost cargo run -p redlatch --example using`

use std::time::Duration;

use redlatch::{Error, Redlatch};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES").map_err(|_| "set REDLATCH_NODES")?;
    let redlatch = Redlatch::builder().nodes(nodes.split(',')).key_prefix("lock:").build()?;
    Ok(run(&redlatch).await?)
}

pub(crate) async fn run(redlatch: &Redlatch) -> Result<(), Error> {
    let ttl = Duration::from_secs(30);
    let pages = redlatch.using("report", ttl, async |lock| write(lock.fence()).await).await?;

    let guard = redlatch.acquire("report", ttl).await?;
    write(guard.fence()).await;
    guard.release().await?; // dropping the guard also releases it, in the background

    match redlatch.try_acquire("report", ttl).await {
        Ok(guard) => guard.release().await?,
        Err(error) if error.is_contended() => println!("busy"),
        Err(error) => return Err(error),
    }

    let options = redlatch::Options::new(ttl).wait(Duration::from_mins(1));
    tokio::select! {
        guard = redlatch.acquire("report", options) => guard?.release().await?,
        _ = tokio::signal::ctrl_c() => println!("cancelled"),
    }

    let long = Duration::from_mins(2);
    redlatch.using("report", long, async |lock| println!("{:?} left", lock.remaining())).await?;

    let guard = redlatch.acquire("report", ttl).await?;
    guard.extend().await?;
    guard.extend_for(Duration::from_mins(5)).await?;
    guard.release().await?;

    let renewed = redlatch::Options::new(ttl).renew_up_to(Duration::from_hours(1));
    let guard = redlatch.acquire("report", renewed).await?;
    tokio::select! {
        _ = write(guard.fence()) => {}
        loss = guard.lost() => println!("lost: {loss:?}"),
    }
    guard.release().await?; // returns Error::Lost after a loss

    let sql = "UPDATE report SET body = 'new', fence = $1 WHERE id = 7 AND fence <= $1";
    let rows = redlatch.using("report", ttl, async |lock| execute(sql, lock.fence()).await).await?;
    if rows == 0 {
        println!("another client has held the lock since");
    }

    let unfinished = redlatch.shutdown().await;
    println!("{pages} pages, {} locks unfinished", unfinished.len());
    Ok(())
}

/// A placeholder for the work. Returns a number of pages.
async fn write(fence: Option<u64>) -> usize {
    println!("writing with fence {fence:?}");
    1
}

/// A placeholder for a database. Returns the number of changed rows.
async fn execute(sql: &str, fence: Option<u64>) -> usize {
    println!("{sql} with {fence:?}");
    1
}
