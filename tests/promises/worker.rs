//! Takes turns on one lock until it is killed, with a task for each name in its arguments. Names
//! that begin with `reader` share the lock. Today's client and the last release both build this.
//! A turn lasts for `HOLD_MS`, or until a line of input if that is empty.

use std::time::Duration;

use redlatch::{Options, Redlatch};
use tokio::task::spawn_blocking;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let redlatch = Redlatch::new(std::env::var("REDLATCH_NODES")?.split(','))?;
    let hold = std::env::var("HOLD_MS")?.parse().ok().map(Duration::from_millis);
    for name in std::env::args().skip(1) {
        tokio::spawn(take_turns(redlatch.clone(), name, hold));
    }
    std::future::pending().await
}

async fn take_turns(redlatch: Redlatch, name: String, hold: Option<Duration>) {
    let options = Options::new(Duration::from_secs(5));
    let options = if name.starts_with("reader") { options.shared() } else { options };
    loop {
        match redlatch.acquire("turn", options.clone()).await {
            Ok(guard) => {
                println!("in {name} {}", guard.fence().unwrap_or(0));
                match hold {
                    Some(hold) => tokio::time::sleep(hold).await,
                    None => drop(spawn_blocking(|| std::io::stdin().lines().next()).await),
                }
                println!("out {name} 0");
                drop(guard.release().await);
            }
            Err(error) => eprintln!("{name}: {error}"),
        }
    }
}
