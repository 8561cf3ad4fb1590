#!/usr/bin/env bash
# Proves that redlatch-core runs where there is no operating system, in two halves that need each
# other:
# 1. it compiles for a target that has no std (alloc exists there, so this half would not see it);
# 2. it links into a program with its own panic handler and no allocator: std brings a second panic
#    handler, alloc asks for an allocator, and either ends the build. Two canaries show that it
#    really does.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

out="${CARGO_TARGET_DIR:-$root/target}/bare"
mkdir -p "$out"

build_core() {
    cargo build --locked --quiet -p redlatch-core --target-dir "$out" \
        --config profile.dev.package.redlatch-core.opt-level=0 "$@"
}

# link NAME [RUSTC ARGUMENTS]: a program without std around the source lines on standard input.
link() {
    local name=$1
    shift
    {
        cat
        echo '#[panic_handler] fn panic(_: &core::panic::PanicInfo<'"'"'_>) -> ! { loop {} }'
    } | rustc --edition 2024 --crate-name "$name" --crate-type staticlib -C panic=abort "$@" -o "$out/lib$name.a" -
}

must_fail() { # must_fail NAME MESSAGE
    local message
    if message=$(link "$1" 2>&1); then
        say "no-std: the canary $1 linked, so this check checks nothing"
        exit 1
    fi
    case "$message" in
        *"$2"*) ;;
        *) say "no-std: the canary $1 failed for another reason: $message"; exit 1 ;;
    esac
}

if ! has_target "$bare_target"; then
    say "no-std: Rust's core library for $bare_target is missing; run: just setup"
    exit 1
fi
build_core --target "$bare_target"
say "no-std: redlatch-core builds for $bare_target"

must_fail uses_alloc "no global memory allocator found" <<<'#![no_std] extern crate alloc;'
# shellcheck disable=SC2016 # the compiler's own backquotes
must_fail uses_std 'found duplicate lang item `panic_impl`' <<<'#![no_std] extern crate std;'

build_core
link uses_core --extern redlatch_core="$out/debug/libredlatch_core.rlib" <<<'#![no_std] extern crate redlatch_core;'
say "no-std: redlatch-core links without std and without an allocator"
