//! The program of `docs/quick-start.md`.

use redlatch::{Error, Redlatch};
use std::io::{self, Write};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = Redlatch::builder().node("redis://localhost");
    let redlatch = builder.key_prefix("lock:").build()?;

    let ttl = Duration::from_secs(30);
    let result = redlatch.using("nightly-report", ttl, async |lock| {
        if let Some(fence) = lock.fence() {
            writeln!(io::stdout(), "writing with fence {fence}")?;
        }
        Ok::<_, io::Error>(()) // `?` needs the type of the error
    });
    match result.await {
        Ok(written) => written?, // the result of the work
        Err(Error::Contended { .. }) => println!("busy"),
        Err(error) => return Err(error.into()),
    }

    redlatch.shutdown().await;
    Ok(())
}
