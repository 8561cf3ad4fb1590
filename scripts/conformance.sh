#!/usr/bin/env bash
# Builds the four clients, and runs tests/conformance with them. Arguments go to `node --test`.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

scripts/commands.sh
build_for_wasm build --quiet -p redlatch-conformance
cargo run --locked --quiet -p redlatch-glue -- "target/$wasm_target/debug/redlatch-conformance.wasm" target/conformance
echo '{ "type": "module" }' >target/conformance/package.json
node crates/redlatch-wasm/npm/scripts/test.js --prepare
node --test --test-force-exit --test-timeout=900000 "$@" tests/conformance/conformance.test.js
