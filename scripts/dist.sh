#!/usr/bin/env bash
# Builds the archives of a release for TARGET in target/dist, each with its checksum: `redlatch` and
# `redlatch-harness`. Beside them it puts install.sh with the address of this project.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

target=${1:?dist: give a target, such as x86_64-unknown-linux-musl}
profile=${2:-release}

# The names that install.sh and the Dockerfile know.
case $target in
    x86_64-unknown-linux-musl) platform=linux-amd64 ;;
    aarch64-unknown-linux-musl) platform=linux-arm64 ;;
    x86_64-apple-darwin) platform=macos-amd64 ;;
    aarch64-apple-darwin) platform=macos-arm64 ;;
    *) say "dist: nothing is released for $target"; exit 2 ;;
esac
if [[ $target == *-musl ]] && ! has musl-gcc; then
    say "dist: musl-gcc is missing, which builds the TLS library (Debian: apt-get install musl-tools)"
    exit 1
fi
has_target "$target" || rustup target add "$target"

# One at a time: built together, the command would get the feature `clock-faults` of the harness.
for package in redlatch-cli redlatch-harness; do
    cargo build --locked --profile "$profile" --target "$target" -p "$package"
done
mkdir -p target/dist
repository=$(manifest repository)
sed "s|^repository=.*|repository=$repository|" scripts/install.sh >target/dist/install.sh
for program in redlatch redlatch-harness; do
    archive=$program-$platform.tar.gz
    strip -o "target/dist/$program" "target/$target/$profile/$program"
    tar -czf "target/dist/$archive" -C target/dist "$program" -C "$root" LICENSE-MIT LICENSE-APACHE
    rm "target/dist/$program"
    (cd target/dist && if has sha256sum; then sha256sum "$archive"; else shasum -a 256 "$archive"; fi >"$archive.sha256")
done
