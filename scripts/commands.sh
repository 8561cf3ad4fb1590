#!/usr/bin/env bash
# Builds the programs in target/debug that tests run, as `cargo test` does.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# With an example, cargo gives the dependencies the features that the tests switch on. Otherwise it
# would build most of them twice.
cargo build --locked --quiet --workspace --all-features --bin redlatch-harness --bin redlatch \
    --bin redlatch-conformance --bin redlatch-glue --example quick_start \
    --example fred_adapter --example blocking_adapter --example tokio_adapter --example request_adapter \
    --example failover_client
