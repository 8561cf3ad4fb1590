#!/usr/bin/env bash
# Fails when a crate depends on something that it never names. Installs cargo-machete below target/
# first.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

cargo install --quiet --locked --version "$machete_version" --root "$tools" cargo-machete >&2
"$tools/bin/cargo-machete"
