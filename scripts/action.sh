#!/usr/bin/env bash
# What the GitHub Action does (action.yml): installs Redis and the harness of this version, and puts
# the adapter COMMAND to the test. Reports are in the folder redlatch-harness.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

if ! command -v redis-server >/dev/null; then
    sudo apt-get -qq update
    sudo apt-get -qq --yes install redis-server libfaketime >/dev/null
fi
manifest() { sed -n "s/^$1 = \"\(.*\)\"$/\1/p" "$here/Cargo.toml"; }
release=$(manifest repository)/releases/download/v$(manifest version)
REDLATCH_DOWNLOAD_URL=${REDLATCH_DOWNLOAD_URL:-$release} REDLATCH_INSTALL_DIR=$RUNNER_TEMP sh "$here/install.sh" redlatch-harness

eval "command=($COMMAND)"
# shellcheck disable=SC2086,SC2154 # ARGS is a list of words, and eval sets the command
exec "$RUNNER_TEMP/redlatch-harness" live $ARGS --out redlatch-harness --junit redlatch-harness/junit.xml -- "${command[@]}"
