#!/usr/bin/env bash
# For the GitHub Action: installs Redis and libfaketime, and downloads or builds the harness, unless
# they are there.
# With --cache-key, it only prints the folder of the harness and a key for its source and system.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
place=$RUNNER_TEMP/redlatch-action

has() { command -v "$1" >/dev/null; }
has_faketime() {
    local file
    for file in /usr/{lib,lib/*,lib64,local/lib}/faketime/libfaketime.so.1; do
        if [ -e "$file" ]; then return; fi
    done
    false
}
manifest() { sed -n "s/^$1 = \"\(.*\)\"$/\1/p" Cargo.toml; }
fail() {
    echo "::error::$1"
    exit 2
}
install_packages() {
    local as_root=(env DEBIAN_FRONTEND=noninteractive)
    [ "$(id -u)" = 0 ] || as_root=(sudo "${as_root[@]}")
    { has apt-get && has "${as_root[0]}"; } || fail "this job cannot install $*; add them to its image"
    "${as_root[@]}" apt-get -qq update
    "${as_root[@]}" apt-get -qq --yes install "$@" >/dev/null
}

if [ "${1:-}" = --cache-key ]; then
    system=$(uname -sm && cat /etc/os-release 2>/dev/null || true)
    digest=$({ echo "$system" && find Cargo.* crates harness -type f -exec cksum {} + | sort; } | cksum)
    printf 'path=%s\nkey=redlatch-harness-%s\n' "$place/bin" "${digest// /-}"
    exit
fi

has redis-server || install_packages redis-server libfaketime
# A job that has Redis but no root can still run the other scenarios.
has_faketime || (install_packages libfaketime) >/dev/null ||
    echo "::warning::this job cannot install libfaketime, so wrong clocks are not tested; add it to its image"
if [ -x "$place/bin/redlatch-harness" ]; then exit; fi
release=$(manifest repository)/releases/download/v$(manifest version)
# The runner names the folder of an action after its reference. Only a tag has a release.
[ "${PWD##*/}" != "v$(manifest version)" ] || export REDLATCH_DOWNLOAD_URL=${REDLATCH_DOWNLOAD_URL:-$release}
if [ -n "${REDLATCH_DOWNLOAD_URL:-}" ] && REDLATCH_INSTALL_DIR=$place/bin sh scripts/install.sh redlatch-harness; then exit; fi

echo "There is no release to download, so the harness is built from its source."
has cargo || fail "building the harness needs Rust $(manifest rust-version) or later; install it in an earlier step"
has cc || install_packages gcc libc6-dev
CARGO_INCREMENTAL=0 cargo install --locked --profile quick --path harness --root "$place" --target-dir "$place/build"
