use redlatch::{Error, Options, Problem, Redlatch};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    let redlatch = Redlatch::new(nodes.split(','))?;
    let ttl = Duration::from_secs(30);

    let result = redlatch.using("nightly-report", ttl, async |lock| {
        println!("writing the report with fence {:?}", lock.fence());
    });
    match result.await {
        Err(Error::OtherNodes { client, nodes, common, remaining, .. }) => {
            let other = format!("{client:?} has {nodes} nodes, with {common:?}, for {remaining:?}");
            return Err(other.into());
        }
        result => result?,
    }
    for diagnostic in redlatch.check_health(ttl).await?.diagnostics {
        if let Problem::OtherNodes { ours, theirs, common } = diagnostic.problem {
            return Err(format!("{ours} and {theirs} nodes, of which {common} are common").into());
        }
    }

    // Readers share the lock, and keep a writer out.
    let shared = Options::new(ttl).shared();
    let backup = redlatch.acquire("database", shared.clone()).await?;
    let report = redlatch.acquire("database", shared).await?;
    assert!(redlatch.try_acquire("database", ttl).await.is_err_and(|error| error.is_contended()));
    backup.release().await?;
    report.release().await?;
    redlatch.acquire("database", ttl).await?.release().await?;

    let keep = Duration::from_secs(600);
    let job = redlatch.once("payment", "evt_1", keep, async |_| Ok::<_, Error>("booked"));
    assert_eq!(job.await?, Some("booked"));
    assert!(redlatch.is_done("payment", "evt_1").await?);

    // This client shares a node with the first one, and never a lock.
    let first = nodes.split(',').next().ok_or("no nodes")?;
    let single = Redlatch::builder().node(first).accept_other_nodes().build()?;
    single.acquire("cache", ttl).await?.release().await?;

    single.shutdown().await;
    redlatch.shutdown().await;
    Ok(())
}
