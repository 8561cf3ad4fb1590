use redlatch::{Error, Redlatch};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    let redlatch = Redlatch::new(nodes.split(','))?;

    let result = redlatch.using("nightly-report", Duration::from_secs(30), async |lock| {
        println!("writing the report with fence {:?}", lock.fence());
    });
    match result.await {
        Err(Error::Contended { .. }) => println!("another program is writing it"),
        result => result?,
    }

    redlatch.shutdown().await;
    Ok(())
}
