//! `cargo test` runs the first test, and `cargo test -- --include-ignored` all of them.

use std::cell::Cell;
use std::error::Error;

use my_lock::sell_ticket;
use proptest::prelude::*;
use redlatch_harness::live::node::{Backend, Containers, Processes};
use redlatch_harness::live::random::Subject;
use redlatch_harness::live::rehearsal::Rehearsal;

/// Tests the application.
async fn sell_while_a_node_hangs(servers: impl Backend) -> Result<(), Box<dyn Error>> {
    let cluster = Rehearsal::on(&servers, 5)?;
    let urls = cluster.urls();
    let stock = Cell::new(10);

    let sales = async { tokio::try_join!(sell_ticket(&urls, &stock), sell_ticket(&urls, &stock)) };
    cluster.during("node-hung", 7, sales).await??;

    assert_eq!(stock.get(), 8);
    Ok(())
}

/// Tests the lock client.
fn check_client(servers: impl Backend + Send + Sync + 'static) -> Result<(), Box<dyn Error>> {
    let subject = Subject::new(servers, 5, [env!("CARGO_BIN_EXE_adapter")])?;

    subject.check_all_scenarios(1)?;

    let config = ProptestConfig { max_shrink_time: 60_000, ..ProptestConfig::with_cases(5) };
    proptest!(config, |(plan in subject.plans())| {
        subject.check(&plan)?;
    });
    Ok(())
}

#[tokio::test]
async fn no_ticket_is_sold_twice_while_a_node_hangs() -> Result<(), Box<dyn Error>> {
    sell_while_a_node_hangs(Processes::new()).await
}

mod nightly {
    use super::*;

    #[test]
    #[ignore = "takes minutes"]
    fn the_client_survives_faults() -> Result<(), Box<dyn Error>> {
        check_client(Processes::new())
    }

    #[test]
    #[ignore = "needs Docker, and takes minutes"]
    fn the_client_survives_faults_in_containers() -> Result<(), Box<dyn Error>> {
        check_client(Containers::new())
    }

    #[tokio::test]
    #[ignore = "needs Docker, and runs at night"]
    async fn no_ticket_is_sold_twice_while_a_container_hangs() -> Result<(), Box<dyn Error>> {
        sell_while_a_node_hangs(Containers::new()).await
    }
}
