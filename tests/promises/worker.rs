//! Takes turns on one lock until it is killed. Every version of the client builds this unchanged.

use std::time::Duration;

use redlatch::{Options, Redlatch};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let redlatch = Redlatch::new(std::env::var("REDLATCH_NODES")?.split(','))?;
    let name = std::env::args().nth(1).unwrap_or_default();
    let hold = Duration::from_millis(std::env::var("HOLD_MS")?.parse()?);
    loop {
        match redlatch.acquire("turn", Options::new(Duration::from_secs(5))).await {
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
