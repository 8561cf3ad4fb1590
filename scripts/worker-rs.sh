#!/usr/bin/env bash
# Builds the example worker in Rust for workerd: target/worker-rs/module. Its users do so with
# worker-build, which downloads other programs.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

out=${CARGO_TARGET_DIR:-$root/target}/worker-rs
(cd examples/worker-rs && build_for_wasm build --quiet --release --target-dir "$out")
cargo run --locked --quiet -p redlatch-glue -- "$out/$wasm_target/release/worker_rs.wasm" "$out/module"
