use redlatch::transport::{self, Reply, Transport};
use redlatch::{Error, Outcome, Redlatch};
use std::time::Duration;

/// A node that is down.
struct Tunnel;

impl Transport for Tunnel {
    async fn send(&self, _command: &[&[u8]]) -> Result<Reply, transport::Error> {
        Err("the tunnel is closed".into())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?;
    let builder = Redlatch::builder().without_batches().transport("tunnel", Tunnel);
    let redlatch = nodes.split(',').fold(builder, |builder, url| builder.node(url)).build()?;

    let keep = Duration::from_secs(600);
    for expected in [Outcome::Ran("booked"), Outcome::DoneElsewhere] {
        let job = redlatch.run_once("payment", "evt_1", keep, async |lock| {
            println!("booking with fence {:?}", lock.fence());
            Ok::<_, Error>("booked")
        });
        assert_eq!(job.await?, expected);
    }

    redlatch.shutdown().await;
    Ok(())
}
