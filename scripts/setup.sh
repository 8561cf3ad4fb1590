#!/usr/bin/env bash
# Installs what the tests and checks need, or says exactly what is missing and how to get it.
# With the argument `basic`, only what `just test` needs; with `npm`, what `just test-npm` needs;
# and with `worker`, what `just start-worker` needs. With `no-runner`, all but the test runner for
# wasm, which takes minutes to compile.
# Exits 0 only when all is there; changes nothing, and takes a moment, when it already was.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

what=${1:-all}
wants_tests() { [ "$what" != worker ]; }
wants_runtimes() { wants_tests && [ "$what" != basic ]; }
wants_all() { wants_runtimes && [ "$what" != npm ]; }

missing=0
miss() { # miss WHAT WHY HOW
    [ "$missing" -gt 0 ] || say "setup: missing on this machine:"
    missing=$((missing + 1))
    say "  - $1: $2"
    say "      $3"
}

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

# A password may be asked for only where somebody can answer.
can_install_packages() {
    has apt-get || return 1
    [ "$(id -u)" = 0 ] || { has sudo && { [ -t 0 ] || sudo -n true 2>/dev/null; }; }
}

# Where harness/src/live/node/clock.rs looks for it.
has_faketime() {
    local file
    for file in /usr/lib/faketime/ /usr/lib64/faketime/ /usr/local/lib/faketime/ /usr/lib/*/faketime/; do
        if [ -e "${file}libfaketime.so.1" ]; then return; fi
    done
    return 1
}

# Where examples/service/postgres.sh looks for it. Debian does not add it to the PATH.
has_postgres() { has postgres || compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null; }

has_python() { python3 -c 'import ensurepip, venv' >/dev/null 2>&1; }

# hint DEBIAN FEDORA HOMEBREW: the command that installs the package on this system
hint() {
    if has apt-get; then echo "sudo apt-get install $1"
    elif has dnf; then echo "sudo dnf install $2"
    elif has brew; then echo "brew install $3"
    else echo "install it with this system's package manager (Debian: $1; Fedora: $2)"; fi
}

# The tests start servers of their own. A service that came with a package would hold its port
# for nothing, so it is neither started now (policy) nor at the next boot (disable).
apt_install() {
    local policy=/usr/sbin/policy-rc.d guard=0 status=0 service
    say "setup: apt-get install $*"
    if [ ! -e "$policy" ]; then
        guard=1
        trap 'as_root rm -f /usr/sbin/policy-rc.d' EXIT
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
        as_root chmod 755 "$policy"
    fi
    as_root apt-get -qq -o DPkg::Lock::Timeout=120 update >/dev/null || status=$?
    [ "$status" != 0 ] || as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get -qq -y -o DPkg::Lock::Timeout=120 --no-install-recommends install "$@" >/dev/null || status=$?
    if [ "$guard" = 1 ]; then
        as_root rm -f "$policy"
        trap - EXIT
    fi
    for service in redis-server prometheus postgresql; do
        case "$*" in *"$service"*)
            as_root service "$service" stop >/dev/null 2>&1 || true
            as_root update-rc.d "$service" disable >/dev/null 2>&1 || true ;;
        esac
    done
    return "$status"
}

setup_rust() {
    if ! has_rust; then
        miss "Rust $(msrv) or newer" "to build anything" "see rust-lang.org/tools/install, or: rustup update stable"
        return
    fi
    wants_all || return 0
    cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt >&2 ||
        miss rustfmt "for the format check" "rustup component add rustfmt"
    cargo clippy --version >/dev/null 2>&1 || rustup component add clippy >&2 ||
        miss clippy "for the lints" "rustup component add clippy"
}

setup_packages() {
    local packages=""
    has redis-server || packages="$packages redis-server"
    has cc || packages="$packages gcc libc6-dev"
    if wants_tests; then
        has_python || packages="$packages python3 python3-venv"
        has_faketime || packages="$packages libfaketime"
        has openssl || packages="$packages openssl"
    fi
    if wants_runtimes; then
        has_chromium || packages="$packages chromium"
    fi
    if wants_all; then
        has chromedriver || packages="$packages chromium-driver"
        has systemd-analyze || packages="$packages systemd" # it only checks a unit
        PATH=$PATH:/usr/sbin:/sbin has ip || packages="$packages iproute2" # it cuts a network
        has lua5.4 || packages="$packages lua5.4"
        has prometheus || packages="$packages prometheus"
        has_postgres || packages="$packages postgresql"
        has c++ || packages="$packages g++" # only for `just fuzz`
        has musl-gcc || packages="$packages musl-tools" # only for `just test-release`
    fi
    if [ -n "$packages" ] && can_install_packages; then
        # shellcheck disable=SC2086 # a list of words
        apt_install $packages || say "setup: apt-get failed"
    fi
    has redis-server || miss redis-server "the tests start real servers; no service is needed" \
        "$(hint redis-server redis redis)"
    has cc || miss "a C compiler" "it links, and builds the TLS library" \
        "$(hint 'gcc libc6-dev' gcc gcc)"
    has_node || miss "Node.js $node_min or newer, with npm" "it builds and runs the npm package, and drives the browser" \
        "see nodejs.org (Debian 12 has an older one)"
    wants_tests || return 0
    has_python || miss "python3 with venv" "a lock of another language takes part in the tests" \
        "$(hint 'python3 python3-venv' python3 python)"
    has_faketime || miss libfaketime "the live harness gives each server a wall clock of its own" \
        "$(hint libfaketime libfaketime libfaketime)"
    wants_runtimes || return 0
    has_chromium || miss Chromium "the tests open the timeline, and lock from a page" \
        "$(hint chromium chromium '--cask chromium') (or set CHROMIUM to one that is there)"
    wants_all || return 0
    has chromedriver || miss ChromeDriver "it runs Rust's tests for wasm in Chromium" \
        "$(hint chromium-driver chromedriver '--cask chromedriver')"
    has prometheus || miss prometheus "the tests ask it what the dashboard asks; no service is needed" \
        "$(hint prometheus golang-github-prometheus prometheus)"
    has lua5.4 || miss "Lua 5.4, as lua5.4" "the scripts must also run in the Lua of Dragonfly" \
        "$(hint lua5.4 lua lua@5.4)"
    has_postgres || miss PostgreSQL "the example service stores its orders there; no service is needed" \
        "$(hint postgresql postgresql-server postgresql)"
}

setup_target() { # setup_target TARGET WHY
    if has_target "$1"; then return; fi
    say "setup: Rust's library for $1"
    rustup target add "$1" >&2 || miss "the target $1" "$2" "rustup target add $1"
}

has_wasm_runner() {
    [ "$("$tools/bin/wasm-bindgen-test-runner" --version 2>/dev/null)" = "wasm-bindgen-test-runner $(wasm_bindgen_version)" ]
}

setup_wasm_runner() {
    if has_wasm_runner; then return; fi
    say "setup: wasm-bindgen-test-runner $(wasm_bindgen_version) (two minutes, once)"
    CARGO_PROFILE_DEV_DEBUG=0 cargo install --quiet --debug --force \
        --no-default-features --version "=$(wasm_bindgen_version)" --root "$tools" --bin wasm-bindgen-test-runner \
        wasm-bindgen-cli >&2 || true
    has_wasm_runner || miss "wasm-bindgen-test-runner $(wasm_bindgen_version)" "it runs Rust's tests in JavaScript engines" \
        "the message of cargo above says why it could not be installed"
}

# has_packages NAME LIST MODULES: the Python packages of LIST are in target/tools/NAME, MODULES
# among them
has_packages() {
    cmp -s "$2" "$tools/$1/installed.txt" && "$tools/$1/bin/python" -c "import $3" 2>/dev/null
}

# setup_python NAME LIST MODULES WHY: puts them there
setup_python() {
    if has_packages "$1" "$2" "$3"; then return; fi
    say "setup: Python packages of $2"
    if python3 -m venv --clear "$tools/$1" >&2 &&
        "$tools/$1/bin/python" -m pip install --quiet --disable-pip-version-check --use-pep517 -r "$2" >&2; then
        cp "$2" "$tools/$1/installed.txt"
    fi
    has_packages "$1" "$2" "$3" || miss "the packages of $2" "$4" \
        "the message of pip above says why they could not be installed"
}

# The lock clients that the tests of the live harness put under test; `redlatch-harness adapter
# install` has the others.
setup_adapters() {
    wait
    { scripts/commands.sh && target/debug/redlatch-harness adapter install plain rslock toy; } >&2 ||
        miss "the adapters plain, rslock and toy" "the live harness tests them, and its tests need them" \
            "the message above says why they could not be installed"
}

# has_npm NAME FOLDER PACKAGE: the npm packages of FOLDER are in target/tools/NAME, PACKAGE among
# them
has_npm() {
    cmp -s "$2/package-lock.json" "$tools/$1/installed.json" && [ -d "$tools/$1/node_modules/$3" ]
}

# setup_npm NAME FOLDER PACKAGE WHY: puts them there
setup_npm() {
    if has_npm "$1" "$2" "$3"; then return; fi
    say "setup: npm packages of $2"
    mkdir -p "$tools/$1"
    cp "$2/package.json" "$2/package-lock.json" "$tools/$1/"
    if (cd "$tools/$1" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error >&2); then
        cp "$2/package-lock.json" "$tools/$1/installed.json"
    fi
    has_npm "$1" "$2" "$3" || miss "the npm packages of $2" "$4" \
        "the message of npm above says why they could not be installed"
}

npm_package=crates/redlatch-wasm/npm

# setup_npm_folder FOLDER [omit]: its node_modules are those of its lock file, with `omit` at least
# its `dependencies`, without their peers. No package runs a script of its own.
setup_npm_folder() {
    local folder=$1 dev=${2:-include} installed
    for installed in include "$dev"; do
        if cmp -s "$folder/package-lock.json" "$folder/node_modules/.$installed-dev.json"; then return; fi
    done
    say "setup: npm ci in $folder"
    local flags=("--$dev=dev")
    if [ "$dev" = omit ]; then flags+=(--legacy-peer-deps); fi
    if npm ci --prefix "$folder" "${flags[@]}" --ignore-scripts --no-audit --no-fund >&2; then
        cp "$folder/package-lock.json" "$folder/node_modules/.$dev-dev.json"
    else
        miss "the npm packages of $folder" "they build and test the npm package and the website" \
            "the message of npm above says why they could not be installed"
    fi
}

setup_newer_servers() {
    scripts/newer-servers.sh || miss "another version of Redis, Valkey or Webdis" \
        "the tests need what only that one does" "the message above says which, and where to put them"
    scripts/oldest-server.sh || miss "Redis 6.2" "the tests try the oldest supported server" \
        "the message above says why it could not be installed"
}

# The Webdis of Debian 12 is too old, so one on the PATH is the second choice.
setup_worker() {
    if has_node; then setup_npm_folder examples/worker; fi
    scripts/newer-servers.sh webdis || has webdis ||
        miss "Webdis 0.1.20 or newer" "it is the proxy before each server" "$(hint webdis webdis webdis)"
}

setup_rust
setup_packages
# The commands are built while the rest is downloaded. Those who need them report the errors.
if wants_runtimes && has cargo && has cc; then
    scripts/commands.sh >/dev/null 2>&1 &
fi
if has cargo; then setup_target "$wasm_target" "the edge driver is built for it"; fi
if wants_tests && has_python; then
    setup_python python scripts/python.txt redlock "a lock of another language takes part in the tests"
fi
if has_node; then setup_npm_folder "$npm_package"; fi
if ! wants_tests; then
    setup_worker
elif has_node; then
    setup_npm_folder "$npm_package/test" "$(if wants_runtimes; then echo include; else echo omit; fi)"
fi
if wants_all; then
    if has cargo; then
        setup_target "$bare_target" "the core must build without std"
        setup_target "$wasi_target" "the example for WASI is built for it"
    fi
    if has_python; then
        setup_python proof scripts/proof.txt z3 "a solver checks the proof"
        setup_python lint scripts/lint.txt check_jsonschema "they check shell scripts and workflows"
    fi
    if has_node; then
        setup_npm_folder docs/site
        setup_npm browser harness/simulator/tests/browser playwright-core "they drive the browser"
        setup_npm dashboard tests/dashboard @grafana/schema "they check the dashboard of docs/grafana.json"
    fi
    . scripts/setup-docker.sh
fi
if wants_runtimes; then
    setup_newer_servers # may need Docker
fi
if wants_all && has cargo && has cc; then
    if has_python; then setup_adapters; fi
    if [ "$what" != no-runner ]; then setup_wasm_runner; fi
fi
wait
if [ "$missing" -gt 0 ]; then
    say "setup: install the above and run it again"
    exit 1
fi
