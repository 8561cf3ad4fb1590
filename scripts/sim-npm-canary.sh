#!/usr/bin/env bash
# Builds the npm package of release 0.1.1, in which the simulation has to find the known faults.
# This takes about ten minutes, without output.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

tree=$root/target/canary
package=$tree/crates/redlatch-wasm/npm
mkdir -p "$tree"
git archive d5ddf26 | tar -x -C "$tree"
CARGO_TARGET_DIR=$tree/target CARGO_PROFILE_DEV_DEBUG=0 node "$package/scripts/build.js"
scripts/sim-npm.sh --package "$package" --seeds 10000 >"$tree/findings" || true
for finding in 'burst of .* by socket: NoQuorumError' 'burst of .* by pipelines: .*Error' 'lists: two holders' \
    'rivals of semaphore .*: NoQuorumError' 'stream of semaphore .*: a waiter is passed over'; do
    grep -m1 -o "$finding" "$tree/findings" || { say "canary: the simulation has missed \"$finding\""; exit 1; }
done
