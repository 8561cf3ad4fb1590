#!/usr/bin/env bash
# Builds the model of a node for wasm, and runs tests/simulation with these arguments.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

use_package_flags
build_for_wasm build --quiet -p redlatch-model --profile wasm
mkdir -p target/wasm
cp "${CARGO_TARGET_DIR:-target}/$wasm_target/wasm/redlatch_model.wasm" target/wasm/model.wasm
exec node tests/simulation/main.js "$@"
