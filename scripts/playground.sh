#!/usr/bin/env bash
# Makes the wasm module of the website's playground, target/site/playground.wasm.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

target_dir="${CARGO_TARGET_DIR:-$root/target}"
# Paths stand in the texts of panics.
export CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_RUSTFLAGS="--remap-path-prefix=$root=. --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo -Cstrip=symbols"
# The npm package's module has other flags, so in one folder each would undo the other's build.
out=$target_dir/playground
build_for_wasm build --quiet -p redlatch-playground --profile wasm --target-dir "$out"
mkdir -p "$root/target/site"
cp "$out/$wasm_target/wasm/redlatch_playground.wasm" "$root/target/site/playground.wasm"
