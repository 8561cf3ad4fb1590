//! Puts the transport under test: `redlatch-harness live --smoke -- THIS_PROGRAM`.

pub mod transport;

#[tokio::main]
async fn main() {
    redlatch_harness::live::adapter::with_transport::<transport::Fred>().await;
}
