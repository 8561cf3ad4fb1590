#!/usr/bin/env bash
# Fuzzes every parser that reads foreign bytes, for some seconds each. What is found lies in
# target/fuzz/found.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

seconds=${1:-60}
cargo install --quiet --debug --locked --version "$fuzz_version" --root "$tools" cargo-fuzz >&2

found=$root/target/fuzz/found
# Our crates have no unsafe code, so the fuzzer does without the sanitizers that only nightly
# compilers have.
export RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR=$root/target/fuzz
for target in resp address lease adapter embed; do
    corpus=$root/target/fuzz/corpus/$target
    mkdir -p "$corpus" "$found/$target"
    "$tools/bin/cargo-fuzz" run --fuzz-dir tests/fuzz --sanitizer none "$target" "$corpus" "tests/fuzz/seeds/$target" -- \
        -max_total_time="$seconds" -rss_limit_mb=1024 -timeout=5 -print_final_stats=1 \
        -artifact_prefix="$found/$target/"
done
