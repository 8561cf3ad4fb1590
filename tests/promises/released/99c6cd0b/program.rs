use redlatch::Redlatch;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    let builder = Redlatch::builder().key_prefix("lock:");
    let redlatch = nodes.split(',').fold(builder, |builder, url| builder.node(url)).build()?;
    let ttl = Duration::from_secs(30);

    let exports = redlatch.semaphore("exports", 3)?;
    exports.using(ttl, async |lock| println!("exporting with fence {:?}", lock.fence())).await?;

    let _held = redlatch.acquire("report", ttl).await?;
    let left = redlatch.shutdown_within(Duration::from_secs(1)).await;
    assert!(left.contains(&"report".into()));
    Ok(())
}
