//! As worker.rs, with a reader for each name.

use std::time::Duration;

use redlatch::{Options, Redlatch};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let redlatch = Redlatch::new(std::env::var("REDLATCH_NODES")?.split(','))?;
    let hold = Duration::from_millis(std::env::var("HOLD_MS")?.parse()?);
    for name in std::env::args().skip(1) {
        tokio::spawn(read(redlatch.clone(), name, hold));
    }
    std::future::pending().await
}

async fn read(redlatch: Redlatch, name: String, hold: Duration) {
    loop {
        match redlatch.acquire("turn", Options::new(Duration::from_secs(5)).shared()).await {
            Ok(guard) => {
                println!("in {name} {}", guard.fence().unwrap_or(0));
                tokio::time::sleep(hold).await;
                println!("out {name} 0");
                drop(guard.release().await);
            }
            Err(error) => eprintln!("{name}: {error}"),
        }
    }
}
