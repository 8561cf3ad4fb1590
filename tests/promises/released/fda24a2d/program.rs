use redlatch::Redlatch;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    let addresses = nodes.split(',').map(|node| format!("{node}?database=2&tls=false"));
    let redlatch = Redlatch::builder().nodes(addresses).key_prefix("lock:").build()?;

    let fence = redlatch.using("report", Duration::from_secs(30), async |lock| lock.fence()).await?;
    println!("writing with fence {fence:?}");
    Ok(())
}
