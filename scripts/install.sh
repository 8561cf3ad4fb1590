#!/bin/sh
# Installs a program of the latest release into ~/.local/bin: `redlatch`, or the one that the
# argument names.
#
#     curl -fsSL https://…/releases/latest/download/install.sh | sh
#     curl -fsSL https://…/releases/latest/download/install.sh | sh -s -- redlatch-harness
#
# REDLATCH_VERSION=0.1.0 takes another version, REDLATCH_INSTALL_DIR another folder, and
# REDLATCH_DOWNLOAD_URL a mirror.
set -eu

repository= # scripts/dist.sh sets it

fail() {
    echo "install: $*" >&2
    exit 1
}

download() { # download FILE
    if command -v curl >/dev/null; then
        curl -fsSL -o "$place/$1" "$source/$1"
    else
        wget -q -O "$place/$1" "$source/$1"
    fi || fail "cannot download $source/$1"
}

# A function, so that nothing runs if only half of this file arrives.
main() {
    program=${1:-redlatch}
    # cloud-init and systemd's services set no HOME.
    home=${HOME:-$(getent passwd "$(id -u)" 2>/dev/null | cut -d: -f6)}
    folder=${REDLATCH_INSTALL_DIR:-${home:+$home/.local/bin}}
    [ -n "$folder" ] ||
        fail "HOME is not set; name the folder in REDLATCH_INSTALL_DIR, such as /usr/local/bin"

    case $(uname -s) in
        Linux) system=linux ;;
        Darwin) system=macos ;;
        *) fail "there are no binaries for $(uname -s)" ;;
    esac
    case $(uname -m) in
        x86_64 | amd64) machine=amd64 ;;
        aarch64 | arm64) machine=arm64 ;;
        *) fail "there are no binaries for $(uname -m)" ;;
    esac
    archive=$program-$system-$machine.tar.gz

    source=$repository/releases/latest/download
    if [ -n "${REDLATCH_VERSION:-}" ]; then source=$repository/releases/download/v$REDLATCH_VERSION; fi
    source=${REDLATCH_DOWNLOAD_URL:-$source}
    case $source in /*) fail "take install.sh from a release: the one in the repository has no address to download from" ;; esac

    place=$(mktemp -d)
    trap 'rm -rf "$place"' EXIT
    download "$archive"
    download "$archive.sha256"
    if command -v sha256sum >/dev/null; then check='sha256sum -c'; else check='shasum -a 256 -c'; fi
    (cd "$place" && $check "$archive.sha256" >/dev/null 2>&1) || fail "the checksum of $source/$archive is wrong"

    # Without -o, root would give the file to the user who packed it.
    tar -xzof "$place/$archive" -C "$place" "$program"
    mkdir -p "$folder"
    mv -f "$place/$program" "$folder/$program"
    echo "installed $folder/$program"
    case :$PATH: in
        *:"$folder":*) ;;
        *) echo "add $folder to your PATH to use it" ;;
    esac
}

main "$@"
