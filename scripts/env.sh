# shellcheck shell=bash disable=SC2034
# What the scripts agree on; sourced, never run. Works with bash 3.2, which macOS has.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root" || exit 1

# Our own tools stay below target/, so that `cargo clean` takes them along and nothing of the user's
# is touched.
tools="$root/target/tools"
machete_version=0.10.1
mutants_version=27.1.0
fuzz_version=0.13.2
audit_version=0.23.0

# A target without an operating system: no std exists for it.
bare_target=x86_64-unknown-none

# What runs in JavaScript engines, and the oldest Node that the npm package supports.
wasm_target=wasm32-unknown-unknown
node_min=26

# What examples/wasi is built for.
wasi_target=wasm32-wasip2

# The libraries are compiled for these, but no test runs there.
macos_target=aarch64-apple-darwin
other_platforms="x86_64-pc-windows-msvc $macos_target"

say() { printf '%s\n' "$*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }

base_seed=${REDLATCH_BASE_SEED:-0}
if ! [[ $base_seed =~ ^[0-9]{1,10}$ ]] || ((10#$base_seed > 4294967295)); then
    say "REDLATCH_BASE_SEED is \"$base_seed\"; use a whole number from 0 to 4294967295"
    exit 2
fi

# The first seed of the base seed, as in tests/simulation/seed.rs.
first_seed() { echo "$((10#$base_seed * 1000000))"; }

# sample COUNT TURN WORD…: prints the words. With REDLATCH_SAMPLE, one in COUNT, by TURN and seed.
sample() { printf '%s\n' "${@:3}" | awk -v n="${REDLATCH_SAMPLE:+$1}" "!n || (NR + $2 + $base_seed) % n == 0"; }

# The version of wasm-bindgen in the lock file; its tools work with no other.
wasm_bindgen_version() { sed -n '/^name = "wasm-bindgen"$/{n;s/^version = "\(.*\)"$/\1/p;}' Cargo.lock; }

manifest() { sed -n "s/^$1 = \"\(.*\)\"$/\1/p" Cargo.toml; } # manifest KEY
msrv() { manifest rust-version; }

is_at_least() { printf '%s\n' "$1" "$2" | sort -V -C; } # is_at_least OLDEST VERSION
has_rust() { has cargo && is_at_least "$(msrv)" "$(rustc --version | cut -d' ' -f2)"; }
has_node() { has npm && has node && is_at_least "$node_min" "$(node --version | tr -d v)"; }

has_target() { # has_target TARGET: is there a built library for it?
    local libdir
    libdir=$(rustc --print target-libdir --target "$1" 2>/dev/null) && [ -d "$libdir" ]
}

# The names under which Chromium is known; the tests look for the same ones.
has_chromium() {
    local name
    if [ -n "${CHROMIUM:-}" ]; then [ -x "$CHROMIUM" ]; return; fi
    for name in chromium chromium-browser google-chrome google-chrome-stable \
        "/Applications/Chromium.app/Contents/MacOS/Chromium" \
        "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome"; do
        if has "$name"; then return; fi
    done
    return 1
}

# build_for_wasm COMMAND ARGUMENTS…: a command of cargo, for the target that JavaScript engines run
build_for_wasm() {
    local command=$1
    shift
    if ! has_target "$wasm_target"; then
        say "Rust's library for $wasm_target is missing; run: rustup target add $wasm_target"
        return 1
    fi
    cargo "$command" --locked --target "$wasm_target" "$@"
}

# use_package_flags: the flags of the npm package's module; builds with them share their libraries
use_package_flags() {
    # Paths stand in the texts of panics. Of all thresholds for inlining this one gives the smallest
    # module: what is inlined is often less than its call.
    export CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_RUSTFLAGS="--remap-path-prefix=$root=. \
--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo -Cllvm-args=-inline-threshold=45"
}

# make_glue MODULE FOLDER: writes the JavaScript that calls a wasm module. REDLATCH_GLUE names the
# program if a larger build has made it: alone, it would compile its dependencies a second time.
make_glue() {
    if [ -n "${REDLATCH_GLUE:-}" ]; then
        "$REDLATCH_GLUE" "$@"
    else
        cargo run --locked -p redlatch-glue -- "$@"
    fi
}
