use redlatch::{Error, Redlatch};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    let builder = Redlatch::builder().nodes(nodes.split(',')).key_prefix("lock:");
    println!("{builder:?}");
    let redlatch = builder.build()?;
    let ttl = Duration::from_secs(30);

    let held = redlatch.acquire("report", ttl).await?;
    println!("writing with fence {:?}", held.fence());

    // A shutdown tells the holder, and refuses later calls.
    let view = held.view();
    tokio::join!(redlatch.shutdown_within(Duration::from_millis(100)), view.lost());
    assert!(matches!(redlatch.using("report", ttl, async |_| ()).await, Err(Error::Closed)));
    Ok(())
}
