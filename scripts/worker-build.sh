#!/usr/bin/env bash
# Builds examples/worker-rs with the command of its wrangler.toml, as `wrangler deploy` does.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

place=$tools/worker-build
npm_programs=$root/crates/redlatch-wasm/npm/node_modules/.bin
cd examples/worker-rs

# worker-build would download these three, from places that not every machine can reach.
export WASM_BINDGEN_BIN=$place/bin/wasm-bindgen WASM_OPT_BIN=$npm_programs/wasm-opt ESBUILD_BIN=$npm_programs/esbuild
export CARGO_INSTALL_ROOT=$place PATH=$place/bin:$PATH
cargo install --quiet --debug --no-default-features --bin wasm-bindgen \
    --config profile.dev.debug=false "wasm-bindgen-cli@$(wasm_bindgen_version)"

command=$(sed -n 's/^command = "\(.*\)"$/\1/p' wrangler.toml)
CARGO_TARGET_DIR=$root/target/worker-build sh -ec "$command"
