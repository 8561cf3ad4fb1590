# The one entry point, for people and for CI. `just` alone lists the recipes.
# Each line can use the variables and functions of scripts/env.sh.

set shell := ["bash", "-euo", "pipefail", "-c", '. scripts/env.sh && eval "$0"']

stages := "python3 -B scripts/run_stages.py " + quote(just_executable())
# After `build-commands`, the scripts need not build this program again.
with_glue := "export REDLATCH_GLUE=" + quote(justfile_directory() / "target/debug/redlatch-glue") + ";"
with_newest_workerd := 'REDLATCH_WORKERD="$tools/workerd/node_modules/workerd"'
npm := "crates/redlatch-wasm/npm"
node_test := "node --test --test-reporter=./tests/kit/reporter.js"
wasi_example := "--locked --target $wasi_target --manifest-path examples/wasi/Cargo.toml --target-dir target/wasi"

unguarded_restart := "--no-restart-guard --scenario restart-without-data --nodes 3"
transport_faults := "calm late-reply node-hung scripts-flushed reset-after-request"
connect_adapter := "env NODE_PATH=target/npm/fresh/node_modules:target/npm/node_modules node harness/adapters/wasm/adapter.cjs --connect"
fred_adapter := "target/debug/examples/fred_adapter"
blocking_adapter := "target/debug/examples/blocking_adapter"
tokio_adapter := "target/debug/examples/tokio_adapter"
plugin_adapter := "target/tools/python/bin/python -B examples/plugin/adapter.py target/wasm32-unknown-unknown/wasm/redlatch_plugin.wasm"

[private]
default:
    @"{{ just_executable() }}" --list --unsorted

# Install what the tests need, or say exactly what is missing
setup *WHAT:
    @scripts/setup.sh {{ WHAT }}

# Test the core, both drivers, the command and the simulator; sets the machine up first
[no-exit-message]
test:
    @{{ stages }} test

# Run all other checks and tests. CI runs `test` and this
[no-exit-message]
test-rest:
    @{{ stages }} rest

# Run one stage, and build only what it needs, e.g. `just test-stage core` or `live node-hung`
[no-exit-message]
test-stage STAGE TEST="":
    @{{ stages }} {{ quote(STAGE) }} {{ quote(TEST) }}

# Run the stages of one job of the workflows, e.g. `just test-job faults`
[no-exit-message]
test-job JOB:
    @{{ stages }} {{ quote("job:" + JOB) }}

# Test the packed npm package in every runtime, e.g. `just test-npm redlock.test.js`
test-npm *ARGS: prepare-npm
    node {{ npm }}/scripts/test.js --prepared {{ ARGS }}

# Test one table of behaviour with all five clients, e.g. `just test-conformance --test-name-pattern=revoke`
test-conformance *ARGS: build-edge pack
    {{ node_test }} --test-force-exit --test-timeout=900000 {{ ARGS }} tests/conformance/conformance.test.js

# Test failovers of Sentinel, a cluster and a moving address, e.g. `just test-failovers cluster`
test-failovers ROWS="": build-commands pack
    unshare --map-root-user --net {{ node_test }} --test-force-exit --test-name-pattern={{ quote(ROWS + ".*") }} tests/failovers/failovers.test.js

# Test the command lines of examples/deploy, and the help's table of signals
test-services *ARGS: build-commands
    PYTHONPATH=tests/promises python3 -B -m unittest discover --verbose --start-directory tests/services {{ ARGS }}

# Test the last release's examples and clients, and stored data, e.g. `just test-promises -k Surface`
test-promises *ARGS: build-commands pack
    python3 -B -m unittest discover --verbose --start-directory tests/promises {{ ARGS }}

# Test the native driver on each version of Redis, Valkey and Kvrocks that can be installed
test-servers:
    @scripts/compat.sh

# Test the published crates with the oldest version of each dependency that they allow
test-oldest:
    python3 -B scripts/oldest.py

# Test edge Rust in Node, also with a real Webdis, e.g. `just test-edge --test-name-pattern=webdis`
test-edge *ARGS: build-edge
    {{ node_test }} --test-force-exit --test-timeout=900000 {{ ARGS }} crates/redlatch-wasm/tests/edge.test.mjs

# Test the example Worker in Rust, and those of the manual, in workerd
test-worker-rs: build-worker-rs run-worker-build (test-npm "nightly/worker-rs.test.js")
    @# With the flag of `worker-build --panic-unwind`, for which wasm-bindgen has stricter types.
    @# The Worker's own crate aborts, because it could not be linked with this std.
    RUSTFLAGS=-Cpanic=unwind build_for_wasm clippy --manifest-path examples/worker-rs/Cargo.toml \
        --lib --examples --target-dir target/worker-rs -- -D warnings -Cpanic=abort

# Test the example for WASI in wasmtime
test-wasi: (setup "no-runner")
    cargo clippy --release {{ wasi_example }} -- -D warnings
    cargo build --release {{ wasi_example }}
    {{ node_test }} --test-force-exit --test-timeout=900000 examples/wasi/test.mjs

# Run the simulated tests with other seeds, e.g. `REDLATCH_BASE_SEED=7 just test-seeds`
test-seeds: simulate-npm
    {{ node_test }} tests/simulation/*.test.js
    cargo test --locked --quiet --workspace --all-features --test worlds --test sim --test client --test extensions --test endings
    cargo test --locked --workspace --all-features --test live --test report -- simulated:: holders::

# Run cells of the load map, and the oracle, with each client, e.g. `just test-load-map "300ms restart" 0`
test-load-map $REDLATCH_LOAD_MAP="all" $REDLATCH_LOAD_ORACLE="400": (simulate-npm "--seeds=1")
    cargo test --locked --profile quick --no-fail-fast \
        -p redlatch -p redlatch-simulator -p redlatch-wasm --features redlatch/clock-faults,redlatch-simulator/client \
        --test virtual_time --test worlds --test client -- load_map oracles_reference --nocapture
    node tests/simulation/load.test.js

# Run what is too slow for every commit: larger models, a million seeds, containers, a release
[no-exit-message]
test-nightly:
    @{{ stages }} nightly

# Run the npm package in virtual time, e.g. `just simulate-npm --seed 7`
simulate-npm *ARGS: pack
    @scripts/sim-npm.sh {{ ARGS }}

# Feed random bytes to each parser, for SECONDS each
fuzz SECONDS="60":
    scripts/fuzz.sh {{ SECONDS }}

# Look for security advisories about the dependencies, in RustSec and in npm's registry
audit:
    scripts/audit.sh

# List the changes to the core that no test notices: an hour or two
mutate *ARGS:
    scripts/mutate.sh {{ ARGS }}

# Check formats and lints; no test is run
check: lint check-rust

# Format the Rust code
fmt *ARGS:
    cargo fmt --all {{ ARGS }}
    cargo fmt --manifest-path examples/worker-rs/Cargo.toml {{ ARGS }}
    cargo fmt --manifest-path examples/wasi/Cargo.toml {{ ARGS }}

# Record today's API, flags, JSON and metrics in tests/promises; commit the result with the change
record-surface: build-commands
    {{ with_glue }} node {{ npm }}/scripts/build.js
    python3 -B tests/promises/surface.py

# Run the harness, e.g. `just harness live --adapter rslock` or `just harness soak --for 2h`
harness +ARGS: build-commands
    target/debug/redlatch-harness {{ ARGS }}

# Measure whether the harness finds planted bugs and spares correct clients: 25 minutes a seed
accuracy *ARGS: build-commands
    python3 harness/accuracy.py {{ ARGS }}

# Write the scorecard: 40 minutes on an idle machine
scorecard: (harness "scorecard --no-restart-guard --runs 3 \
    --more-servers target/servers/redis/redis-server target/servers/valkey/valkey-server \
    --adapter native connect node-redlock pottery redlock redlock-py redlock-universal rslock \
    --out target/scorecard.html --out target/scorecard.json") \
    (harness "scorecard --no-restart-guard --nodes 1 --adapter native connect redis-py-lock python-redis-lock \
    --out target/one-server.json --artefacts target/redlatch-harness/scorecard-one-server") \
    (harness "scorecard --from target/scorecard.json --one-server target/one-server.json --out harness/SCORECARD.md")

# Measure the driver beside other clients: 20 minutes, or less with `--quick`; see docs/bench.md
bench *ARGS:
    cargo run --locked --quiet --release -p redlatch-bench -- {{ ARGS }}

# Measure the npm package: its size and speed, or else `rate`, `burst`, `edge` or `cpu`
bench-npm WHAT="": build-worker-rs pack
    node {{ npm }}/test/{{ trim_end_match("bench-" + WHAT, "-") }}.js

# Start COUNT Redis servers until Ctrl-C
start-nodes COUNT="5":
    @scripts/nodes.sh {{ COUNT }}

# Start the example Worker in workerd, with three Redis servers, until Ctrl-C
start-worker: (setup "worker")
    REDLATCH_QUICK=1 node {{ npm }}/scripts/build.js
    PATH="$PWD/target/servers/webdis:$PATH" node examples/worker/start.js

# Start the example Worker in Rust in the same way
start-worker-rs: build-worker-rs
    node examples/worker-rs/start.js target/worker-rs/module

# Build the website in target/site/html; set SITE_BASE=/path/ unless it is served from the root
build-site:
    @[ -d docs/site/node_modules ] || npm ci --prefix docs/site --ignore-scripts --no-audit --no-fund --silent
    use_package_flags && build_for_wasm rustc --quiet -p redlatch-playground --profile wasm -- -Cstrip=symbols
    mkdir -p target/site
    cp "${CARGO_TARGET_DIR:-target}/$wasm_target/wasm/redlatch_playground.wasm" target/site/playground.wasm
    node docs/site/build.js

# The stages of `test-rest` and `test-nightly`, which scripts/stages.py describes, and the steps of the
# recipes above.

[private]
prepare: (setup "no-runner") build-commands pack

[private]
prepare-npm: (setup "npm") pack

[private]
build-commands:
    @scripts/commands.sh

[private]
pack: build-commands
    {{ with_glue }} node {{ npm }}/scripts/test.js --prepare

[private]
build-edge: build-commands
    {{ with_glue }} scripts/edge-build.sh

# This needs none of the programs that worker-build would download.
[private]
build-worker-rs:
    cd examples/worker-rs && build_for_wasm build --quiet --release --lib --examples --target-dir "$root/target/worker-rs"
    make_glue "target/worker-rs/$wasm_target/release/worker_rs.wasm" target/worker-rs/module
    for name in quick_start guide; do \
        make_glue "target/worker-rs/$wasm_target/release/examples/$name.wasm" "target/worker-rs/$name"; \
    done

[private]
run-worker-build: (setup "npm")
    scripts/worker-build.sh

[private]
build-plugin:
    use_package_flags && build_for_wasm rustc -p redlatch-plugin --crate-type cdylib --profile wasm -- -Cstrip=symbols

[private]
build-promises:
    python3 -B tests/promises/last_release.py

[private]
lint: (fmt "--check")
    scripts/lint.sh

[private]
check-rust:
    cargo clippy --locked --workspace --all-targets --all-features -- -D warnings
    @# wasm-bindgen has stricter types if panics unwind.
    RUSTFLAGS=-Cpanic=unwind build_for_wasm clippy -p redlatch-wasm --tests -- -D warnings
    scripts/check-no-std.sh

# The two share a folder, and so some dependencies of their macros.
[private]
check-edge:
    cargo check {{ wasi_example }}
    build_for_wasm check --manifest-path examples/worker-rs/Cargo.toml --target-dir target/wasi --lib --examples

# No crate may rely on features that another one enables, or have a dependency that it does not use.
[private]
check-crates:
    for crate in crates/*/; do \
        cargo clippy --manifest-path "$crate/Cargo.toml" -- -D warnings; \
        cargo clippy --manifest-path "$crate/Cargo.toml" --no-default-features -- -D warnings; \
    done
    cargo clippy -p redlatch --no-default-features --features tls-no-provider -- -D warnings
    for feature in metrics metrics-0_25; do \
        cargo clippy -p redlatch --no-default-features --features "$feature" -- -D warnings; \
        cargo test --locked -p redlatch --no-default-features --features "$feature" --test recorders; \
    done
    cargo test --locked -p redlatch --lib --no-default-features --features redis/tokio-rustls-comp,cluster tls_is
    cargo install --quiet --debug --locked --version "$machete_version" --root "$tools" cargo-machete
    "$tools/bin/cargo-machete"

# The libraries have no TLS here, because the C code of ring needs a compiler for the other system.
[private]
check-platforms:
    rustup target add $other_platforms
    for target in $other_platforms; do \
        cargo clippy --locked --target "$target" --no-default-features --lib \
            -p redlatch-core -p redlatch-node -p redlatch-types -p redlatch -p redlatch-simulator \
            --features redlatch-core/alloc,redlatch/cluster,redlatch/metrics-0_25,redlatch/serde,redlatch/test-util,redlatch/tracing \
            -- -D warnings; \
        cargo clippy --locked --target "$target" --no-default-features --lib -p redlatch -- -D warnings; \
        cargo clippy --locked --target "$target" --lib -p redlatch-wasm -- -D warnings; \
        cargo clippy --locked --target "$target" --no-default-features --lib -p redlatch-harness -- -D warnings; \
    done
    @# A release has these programs for macOS, and they always have TLS. Clippy links nothing, so
    @# `true` can stand in for the C compiler.
    TARGET_CC=true TARGET_AR=true cargo clippy --locked --target "$macos_target" -p redlatch-cli -p redlatch-harness -- -D warnings

[private]
prove:
    target/tools/proof/bin/python harness/proof.py

# Some base seeds need more seeds than others until each rare situation has happened.
[private]
sim ARGS: (harness "sim --max-seeds 20000" ARGS)

# `simulate-more` has many more seeds of each kind.
[private]
simulate: (sim "--first $(first_seed) --seeds 1500") (sim "--shared --first $(first_seed) --seeds 750") \
    (sim "--native --profile synchronous --first $(first_seed) --seeds 50") (harness "model") (harness "model --shared")

# The drivers to copy stand on one `Endpoint`, fred on the native driver, and ioredis on the client of
# `connect`. So they get the faults of a transport here, and the smoke run at night, with the plug-in.
[private]
test-faults: (harness "stress --for 10s --seed 1 --clients 40") \
    (harness "live --smoke --scenario calm $(sample 3 0 $(target/debug/redlatch-harness live --list | grep -oP '^(?!calm)\\S+')) --seed 1 --" connect_adapter) \
    (harness "live" unguarded_restart "--seed 1 --" connect_adapter) \
    (harness "live" unguarded_restart "--seed 1 --" blocking_adapter) \
    (harness "live" unguarded_restart "--seed 1 --" tokio_adapter) \
    (test-transport "0" "--adapter wasm") (test-transport "1" "--" fred_adapter) \
    (test-transport "0" "--" blocking_adapter) (test-transport "1" "--" tokio_adapter) \
    (harness "live --scenario calm,late-reply,scripts-flushed --seed 1 -- target/debug/examples/request_adapter") \
    (harness "rehearse --scenario clock-jump --seed 1 -- cargo test --quiet --locked --workspace --all-features --test service -- --ignored no_item") \
    test-scripted (accuracy "--sample")

[private]
test-transport TURN +ADAPTER: (harness "live --scenario $(sample 2" TURN transport_faults ") --seed 1" ADAPTER)

# These mostly wait.
[parallel]
[private]
test-scripted: (test-renewal "--" blocking_adapter) (test-renewal "--" tokio_adapter) (test-renewal "--adapter wasm") \
    (harness "scripted idle-connection-dropped --" connect_adapter) (harness "scripted idle-connection-dropped --adapter wasm") \
    (harness "scripted mixed-answers --adapter wasm") (harness "scripted different-lists --adapter wasm") \
    (harness "scripted readers -- target/debug/redlatch run --quiet --shared job --") \
    (harness "scripted orphans -- target/debug/redlatch run --quiet job --")

[private]
test-renewal +ADAPTER: (harness "scripted renewal-silent" ADAPTER) (harness "scripted renewal-taken" ADAPTER)

[private]
test-edge-browser *FILTER: setup
    scripts/edge-test.sh {{ FILTER }}

# One lock needs no optimizer. `test-more-faults` runs the module that users build.
[private]
test-plugin:
    build_for_wasm rustc -p redlatch-plugin --crate-type cdylib --target-dir target/plugin \
        --config profile.dev.package.redlatch-core.opt-level=0
    PYTHONPATH=examples/plugin:tests/promises "$tools/python/bin/python" -B scripts/plugin_test.py \
        "target/plugin/$wasm_target/debug/redlatch_plugin.wasm"

[private]
test-site:
    {{ node_test }} docs/site/test.js docs/site/playground.test.js

[private]
simulate-more: (sim "--first $(first_seed) --seeds 1000000") \
    (sim "--shared --first $(first_seed) --seeds 100000") \
    (sim "--native --first $(first_seed) --seeds 2000") (harness "model --nightly")
    PROPTEST_RNG_SEED=$(first_seed) PROPTEST_CASES=25600 cargo test --locked --quiet --workspace --all-features --test properties

[private]
simulate-more-npm: (simulate-npm "--seeds 100000")

[private]
test-more-faults: pack build-plugin (harness "stress --for 1m --seed $(first_seed) --clients 40") \
    (harness "live --smoke --" fred_adapter) (harness "live --smoke --" tokio_adapter) \
    (harness "live --smoke --" blocking_adapter) (harness "live --smoke --adapter wasm") \
    (harness "live --smoke --seed 1 --" plugin_adapter) (test-renewal "--" plugin_adapter) \
    (harness "live --random 200 --seed $(first_seed)") \
    (harness "live --random 200 --seed $(first_seed) --" connect_adapter) \
    (harness "live --random 200 --seed $(first_seed) --adapter wasm")

[private]
test-containers: (harness "live --random 10 --backend containers") (harness "live --smoke --backend containers") \
    (harness "live --smoke --backend containers --adapter wasm")

# Builds each package as its users get it, and runs a release for this machine in an empty container.
[private]
test-release:
    cargo publish --workspace --dry-run --locked --allow-dirty
    env -u REDLATCH_GLUE npm pack --dry-run --silent ./{{ npm }}
    scripts/dist-test.sh quick

# `Tcp` of edge Rust in workerd, with the tests of a Worker's `connect`.
[private]
test-sockets: build-edge
    target/debug/redlatch-glue "target/$wasm_target/debug/examples/tcp_worker.wasm" target/tcp-worker
    cp {{ npm }}/test/programs/tcp-worker.js target/tcp-worker
    REDLATCH_RUST_WORKER="$root/target/tcp-worker/tcp-worker.js" node {{ npm }}/scripts/test.js --prepared \
        "--test-reporter=$root/tests/kit/reporter.js" worker.test.js deployed.test.js

# Cloudflare updates its runtime almost daily. `test-sockets` has the same tests for edge Rust.
[private]
test-newest-workerd: pack
    npm install --prefix "$tools/workerd" --ignore-scripts --no-audit --no-fund workerd@latest
    npm ls --prefix "$tools/workerd"
    {{ with_newest_workerd }} node {{ npm }}/scripts/test.js --prepared worker.test.js edge.test.js events.test.js
    {{ with_newest_workerd }} "{{ just_executable() }}" test-sockets
