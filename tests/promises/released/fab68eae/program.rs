use redlatch::Redlatch;
use redlatch_core::wire::is_passing;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    assert!(is_passing(b"LOADING Redis is loading the dataset in memory"));

    let nodes = std::env::var("REDLATCH_NODES")?;
    let redlatch = Redlatch::builder().nodes(nodes.split(',')).key_prefix("lock:").build()?;

    redlatch
        .using("nightly-report", Duration::from_secs(30), async |lock| {
            println!("fence {:?}", lock.fence());
        })
        .await?;
    Ok(())
}
