use redlatch::{Problem, Redlatch};
use std::time::Duration;

fn faulty_sentinel(problem: &Problem) -> Option<&str> {
    match problem {
        Problem::OtherPrimary { sentinel, .. } | Problem::SentinelDiffers { sentinel, .. } => {
            Some(sentinel)
        }
        _ => None,
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    let redlatch = Redlatch::new(nodes.split(','))?;
    let _ = faulty_sentinel;

    let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    println!("fence {:?}", guard.fence());
    guard.release().await?;
    Ok(())
}
