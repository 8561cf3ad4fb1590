#!/usr/bin/env bash
# Builds the tests of edge Rust in target/edge, and its client for the conformance table in
# target/conformance. It also compiles the Worker of `just test-sockets`. In one call of cargo, they
# share all dependencies.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# These few calls save less time than the optimizer takes.
modules=$(build_for_wasm build --quiet --message-format=json-render-diagnostics \
    -p redlatch-conformance --bin redlatch-conformance --example tcp_worker -p redlatch-wasm --test edge \
    --config=profile.dev.package.redlatch-{core,node,wasm}.opt-level=0 |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')

for name in edge conformance; do
    make_glue "$(grep "${name}[^/]*$" <<<"$modules")" "target/$name"
    echo '{ "type": "module" }' >"target/$name/package.json"
done
