#!/usr/bin/env bash
# Makes the wasm module of the npm package, target/wasm/core.wasm: cargo builds it, wasm-opt makes
# it smaller. The same sources give the same bytes, wherever the tree lies.
#
#   --compile-only   stops after the compiler
#   REDLATCH_QUICK   leaves the module as large as it is, which saves half a minute
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

target_dir="${CARGO_TARGET_DIR:-$root/target}"
out="$target_dir/wasm"
opt="$root/crates/redlatch-wasm/npm/node_modules/.bin/wasm-opt"

use_package_flags
# Loops keep their indexes, and a small stack leaves short addresses for the data behind it.
flags=(-Cllvm-args=-disable-lsr -Clink-arg=-zstack-size=131072)
# Loads and stores copy a small struct: for `memory.copy`, V8 calls out of the module.
flags+=(-Cllvm-args=-max-store-mem{cpy,move,set}"=12")

[ -x "$opt" ] || { say "wasm: wasm-opt is missing; run: just setup"; exit 1; }
build_for_wasm rustc -p redlatch-wasm --no-default-features --features npm --lib --crate-type cdylib --profile wasm \
    -- "${flags[@]}"
if [ "${1:-}" = --compile-only ]; then exit 0; fi

make_glue "$target_dir/$wasm_target/wasm/redlatch_wasm.wasm" "$out"
if [ -n "${REDLATCH_QUICK:-}" ]; then
    rm -f "$out/input"
    cp "$out/core_bg.wasm" "$out/core.wasm"
    exit 0
fi

# wasm-opt takes long, and gives the same bytes for the same input.
input=$(cat "$out/core_bg.wasm" scripts/wasm.sh crates/redlatch-wasm/npm/package-lock.json | cksum)
if [ -e "$out/core.wasm" ] && [ "$input" = "$(cat "$out/input" 2>/dev/null)" ]; then exit 0; fi
say "wasm: making the module smaller"
# The control flow is made anew first, which leaves less to jump over. This order of functions
# compresses best.
"$opt" --enable-bulk-memory --enable-bulk-memory-opt --enable-multivalue --enable-mutable-globals \
    --enable-nontrapping-float-to-int --enable-reference-types --enable-sign-ext \
    --flatten --rereloop -Oz -Oz --converge --reorder-functions --low-memory-unused \
    --strip-debug --strip-producers --strip-target-features "$out/core_bg.wasm" -o "$out/new.wasm"
mv "$out/new.wasm" "$out/core.wasm"
echo "$input" >"$out/input"
say "wasm: $(wc -c <"$out/core.wasm") bytes, $(gzip -9c "$out/core.wasm" | wc -c) with gzip"
