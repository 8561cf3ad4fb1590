"""The stages of `just test`, `just test-rest` and `just test-nightly`, and their commands.

run_stages.py runs them. The workflows get their jobs from this file:

    stages.py gate | nightly     prints the names of the jobs, as JSON
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
NPM = "crates/redlatch-wasm/npm/scripts/test.js"
REPORTER = ROOT / "tests/kit/reporter.js"
HARNESS = "target/debug/redlatch-harness"
CARGO_TEST = ["cargo", "test", "--locked", "--workspace", "--all-features", "--no-fail-fast"]
BASE_SEED = int(os.environ.get("REDLATCH_BASE_SEED") or 0)
# If setup has to install the C compiler, the builds wait for it.
HAS_COMPILERS = all(map(shutil.which, ["cargo", "cc"]))


class Kind(Enum):
    """Decides which stages run together: builds with builds, and tests with tests."""

    BUILD = auto()
    TEST = auto()
    # It has runs in real time, so only background stages run beside it.
    ALONE = auto()
    # It only computes, so it runs beside any stage, whenever a processor is idle.
    BACKGROUND = auto()


@dataclass(frozen=True)
class Stage:
    about: str
    # It uses what these make, so it begins after them, and not at all if one has failed.
    needs: str = ""
    kind: Kind = Kind.TEST
    # Others wait for it, so its output is shown.
    is_needed: bool = False
    has_tests: bool = True


def making(about: str, needs: str = "", kind: Kind = Kind.TEST) -> Stage:
    return Stage(about, needs, kind, is_needed=True, has_tests=False)


def checking(about: str, kind: Kind = Kind.BACKGROUND) -> Stage:
    return Stage(about, "prepare", kind, has_tests=False)


# Several stages run at once, because most tests wait for servers.
TEST = {
    "setup": making("servers and packages"),
    "build": making("the Rust programs", "" if HAS_COMPILERS else "setup"),
    "module": making("the wasm module", "setup"),
    "package": making("the npm package", "build module"),
    "core": Stage("the rules and properties of the protocol, and `embed`", "build"),
    "native": Stage("the native driver on real servers, also failing ones", "setup build"),
    "command": Stage("the command on real servers", "setup build"),
    "simulator": Stage("the protocol in virtual time, 100 seeds or more", "build"),
    "edge": Stage("the edge driver in Node and workerd", "package"),
    "npm": Stage("the npm package in virtual time, 500 seeds", "package"),
}
# The test programs that these stages run.
TEST_PROGRAMS = {
    "core": [
        "rules",
        "wire",
        "verdict",
        "transcripts",
        "allocations",
        "citations",
        "properties",
        "embed",
    ],
    "native": ["native", "fake"],
    "command": ["cli"],
}
# `just test-rest` runs these again, with the optimizer and all their cases.
SHORTENED = {"properties", "embed"}
# The other programs that the stages use.
COMMANDS = {"package": "redlatch-glue", "simulator": "redlatch-harness", "edge": "redlatch"}
# The packages of all these programs.
PACKAGES = "redlatch-cli redlatch-glue redlatch-harness redlatch-tests"
# Those that Cargo.toml optimizes for the other tests.
OPTIMIZED = "redlatch redlatch-core redlatch-node redlatch-simulator"
# The packages decide the features of the dependencies, so they are the same for any stage. These
# few seeds and calls save less time than the optimizer takes.
UNOPTIMIZED = [f"--package={it}" for it in f"{PACKAGES} {OPTIMIZED}".split()]
UNOPTIMIZED += [f"--config=profile.dev.package.{it}.opt-level=0" for it in OPTIMIZED.split()]

# Part of the name of each test in Rust that only the nightly runs.
NIGHTLY_MODULE = "nightly::"
# The test programs that run the live harness, and those that only compute.
LIVE_PROGRAMS = "faults live live_runs service"
SIMULATED_PROGRAMS = "client embed endings extensions properties sim virtual_time worlds"

# These stages filter tests, and test runners succeed if a filter matches nothing. So a stage fails
# unless each of these is part of the name of a test that has passed.
SELECTED = {
    "test-seeds": ["simulated::", "holders::"],
    "test-harness": [NIGHTLY_MODULE],
}

# Their recipes would build what earlier stages have built.
PREBUILT = ("test-edge", "test-sockets", "test-conformance", "test-promises", "test-services")

BUILT = "prepare build-tests"
# Each is the recipe of its name, unless `commands` knows it. Whichever comes first goes first.
REST = {
    "prepare": making("downloads, adapters, the commands and the npm package", "", Kind.BUILD),
    "build-tests": making(
        "the other test programs", "" if HAS_COMPILERS else "prepare", Kind.BUILD
    ),
    "build-edge": making("the test programs of edge Rust", "prepare", Kind.BUILD),
    "build-site": making("the website", "prepare", Kind.BUILD),
    "build-promises": making("the CLI of the last release", "prepare", Kind.BUILD),
    "check-rust": checking("clippy, and the core without std", Kind.BUILD),
    "units": Stage("the unit tests of the libraries", BUILT, Kind.BUILD),
    "other-rust": Stage("all other tests in Rust", BUILT),
    "other-npm": Stage("the npm package in every runtime", "prepare"),
    "test-promises": Stage("the last release, stored data, and rustdoc", "build-promises"),
    "test-edge": Stage("edge Rust in Node, also with Webdis", "build-edge"),
    "test-sockets": Stage("edge Rust over TCP in workerd", "build-edge"),
    "test-conformance": Stage("one table of behaviour with all clients", "build-edge"),
    "failovers": Stage("some failovers of each topology", "prepare"),
    "test-services": Stage("the command below a service manager", "prepare"),
    "test-plugin": Stage("a lock of the plug-in in wasmtime", "prepare"),
    "test-site": Stage("every page in Chromium", "build-site"),
    "live": Stage("the harness with the native driver", "prepare", Kind.ALONE),
    "live-rust": Stage("the tests of the harness, with its planted bugs", BUILT, Kind.ALONE),
    "test-faults": Stage("the harness with all other clients", BUILT, Kind.ALONE),
    "simulated-rust": Stage("the Rust clients in virtual time", BUILT, Kind.BACKGROUND),
    "other-seeds": Stage("the npm package in virtual time", "prepare", Kind.BACKGROUND),
    "simulate": checking("the simulator and the models"),
    "check-edge": checking("edge Rust in Workers and for WASI"),
    "lint": checking("formats, and all languages but Rust"),
    "prove": checking("the proof"),
}

# With `REDLATCH_SAMPLE`, these run a part of their cases. The nightly runs them whole.
SAMPLED = "live-rust test-faults other-npm test-conformance test-promises"

# These take long, and rarely break.
SLOW_STAGES = {
    "test-edge-browser": "edge Rust in Chromium",
    "test-worker-rs": "edge Rust as a Worker in workerd",
    "test-newest-workerd": "Workers in JavaScript and in Rust, in the newest workerd",
    "test-wasi": "edge Rust as a WASI component in wasmtime",
    "test-oldest": "the published crates with the oldest versions of their dependencies",
    "test-servers": "the native driver on each version of Redis, Valkey and Kvrocks",
    "test-failovers": "each failover of each topology, with each client",
    "test-seeds": "the simulated tests with the seeds of this night",
    "test-load-map": "each cell of the load map, and the oracle, with each client",
    "simulate-more": "a million seeds, larger models and more properties",
    "simulate-more-npm": "the npm package with 100,000 seeds",
    "test-more-faults": "all drivers in all scenarios, and in random plans",
    "test-containers": "the harness with servers in containers",
    "test-harness": "all planted bugs of the simulator, and Rust's tests of the night",
    "accuracy": "whether the harness finds planted bugs, and spares correct clients",
    "check-crates": "each crate with only its own features and dependencies",
    "check-platforms": "the libraries compile for Windows and macOS, and the programs for macOS",
    "fuzz": "random bytes for each parser",
    "test-release": "the crates, the image and the action as a release has them",
}
NIGHTLY = {
    name: Stage(about, "prepare", Kind.ALONE, has_tests=False)
    for name, about in SLOW_STAGES.items()
}

STAGES = TEST | REST | NIGHTLY

# Each job has a machine, on which it also runs the stages that its own need.
GATE_JOBS = {
    "test": " ".join(TEST),
    "rust": "units other-rust live-rust simulated-rust",
    "faults": "live test-faults failovers simulate",
    "checks": "check-rust check-edge lint prove test-site",
    "npm": "other-npm other-seeds",
    "edge": "test-edge test-sockets",
    "clients": "test-conformance test-promises test-services test-plugin",
}
NIGHTLY_JOBS = {"test": " ".join(TEST), "whole": SAMPLED} | {name: name for name in NIGHTLY}

Command = list[str]


def main() -> None:
    unassigned = (TEST | REST).keys() - with_needs(" ".join(GATE_JOBS.values()))
    if unassigned:
        sys.exit(f"no job runs {', '.join(sorted(unassigned))}; add it to GATE_JOBS")

    jobs = {"gate": GATE_JOBS, "nightly": NIGHTLY_JOBS}.get(sys.argv[-1])
    if jobs is None:
        sys.exit(__doc__)
    print(json.dumps(list(jobs)))


def with_needs(stages: str) -> set[str]:
    """Returns these stages, and all that they need."""
    names = stages.split()
    return set(names).union(*(with_needs(STAGES[name].needs) for name in names))


def environment(stage: str) -> dict[str, str]:
    # The stages `build` and `prepare` have made it.
    glue = {"REDLATCH_GLUE": str(ROOT / "target/debug/redlatch-glue")}
    if stage in TEST:
        return glue | {"REDLATCH_QUICK": "1", "PROPTEST_CASES": "8"}
    # The example of a property leaves its seed to proptest, as users want it.
    return glue | {"PROPTEST_RNG_SEED": str(BASE_SEED)}


def can_select(stage: str, test: str) -> bool:
    """Returns whether the stage can run this test alone."""
    if stage == "npm":
        return test.isdigit()
    if stage == "edge":
        # A failure outside of all tests has the name of the file.
        return not test.endswith(".js")
    return stage in (*TEST_PROGRAMS, "live")


def commands(stage: str, test: str | None, wanted: Iterable[str], just: str) -> Iterable[Command]:
    """Yields the commands of a stage, or of one of its tests. `wanted` are all stages that run."""
    reporter = f"--test-reporter={REPORTER}"
    if stage == "setup":
        yield ["scripts/setup.sh", "basic"]
    elif stage == "build":
        yield build_command(wanted)
    elif stage == "module":
        yield ["scripts/wasm.sh", "--compile-only"]
    elif stage == "package":
        yield ["node", NPM, "--prepare"]
    elif stage == "edge":
        chosen = [f"--test-name-pattern={re.escape(test)}"] if test else []
        yield ["node", NPM, "--prepared", reporter, *chosen, "edge.test.js"]
    elif stage == "npm":
        yield ["scripts/sim-npm.sh", f"--seed={test}" if test else "--seeds=500"]
    elif stage == "simulator":
        seeds = [f"--first={BASE_SEED * 1_000_000}", "--seeds=100", "--max-seeds=20000"]
        yield [HARNESS, "sim", "--profile=synchronous", *seeds]
    elif stage == "live":
        yield [HARNESS, "live", "--seed", "1", *(["--scenario", test] if test else ["--smoke"])]
    elif stage == "build-tests":
        yield [*CARGO_TEST, "--quiet", "--no-run", *other_tests()]
    elif stage == "units":
        yield ["cargo", "test", "--locked", "--no-fail-fast", "--lib", *UNOPTIMIZED]
        # Excluding more would change the features of dependencies, and compile them again.
        yield [*CARGO_TEST, "--lib", *(f"--exclude={it}" for it in OPTIMIZED.split())]
    elif stage in ("other-rust", "live-rust", "simulated-rust"):
        chosen = [flag for flag in other_tests() if stage_of(flag) == stage]
        yield [*CARGO_TEST, *chosen, "--", "--include-ignored", f"--skip={NIGHTLY_MODULE}"]
        if stage == "other-rust":
            yield [*CARGO_TEST, "--doc"]
    elif stage == "test-harness":
        yield [HARNESS, "bugs"]
        yield [*CARGO_TEST, "--tests", "--", "--ignored", NIGHTLY_MODULE]
    elif stage == "other-seeds":
        yield ["scripts/sim-npm.sh", "--seeds=1500"]
        for file in sorted(ROOT.glob("tests/simulation/*.test.js")):
            yield ["node", reporter, str(file)]
    elif stage == "other-npm":
        # With those of the stage `edge`, which had a module that was not optimized.
        yield ["node", NPM, "--prepared", reporter]
    elif stage == "failovers":
        yield [just, "--no-deps", "test-failovers", "in the gate"]
    elif stage in PREBUILT:
        # Building again would replace the files that other stages are testing.
        yield [just, "--no-deps", stage]
    else:
        yield [just, stage]


def build_command(stages: Iterable[str]) -> Command:
    """Returns one call of cargo for the programs of these stages."""
    command = ["cargo", "build", "--locked", "--message-format=json-render-diagnostics"]
    for stage in stages:
        command += [f"--test={name}" for name in TEST_PROGRAMS.get(stage, [])]
        command += [f"--bin={COMMANDS[stage]}"] if stage in COMMANDS else []
    # With an example, as with a test, the dependencies have the features that tests switch on.
    if not any(it.startswith("--test=") for it in command):
        command.append("--example=quick_start")
    return command + UNOPTIMIZED


def other_tests() -> Iterable[str]:
    """Yields the arguments with which cargo selects the tests that `just test` does not run."""
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    elsewhere = {name for names in TEST_PROGRAMS.values() for name in names} - SHORTENED
    packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    targets = [it for package in packages for it in package["targets"]]

    for it in targets:
        sources = (file.read_text() for file in Path(it["src_path"]).parent.rglob("*.rs"))
        # Building the programs that have no tests, and their dependencies, would take minutes.
        if it["kind"] == ["bin"] and any("#[cfg(test)]" in text for text in sources):
            yield f"--bin={it['name']}"

    tests = [it["name"] for it in targets if it["kind"] == ["test"]]
    for name in tests:
        if name not in elsewhere:
            yield f"--test={name}"
        elif tests.count(name) > 1:
            sys.exit(f"two test programs are named {name!r}, and only one would run; rename one")


def stage_of(flag: str) -> str:
    """Returns the stage that runs the tests of one of these arguments."""
    name = flag.removeprefix("--test=")
    if name in LIVE_PROGRAMS.split():
        return "live-rust"
    return "simulated-rust" if name in SIMULATED_PROGRAMS.split() else "other-rust"


if __name__ == "__main__":
    main()
