"""Runs the stages of the tests side by side, and sums them up.

    stages.py JUST test | rest     the stages of `just test`, or of `just test-rest`
    stages.py JUST STAGE [TEST]    one stage, or one test of a stage of `just test`

JUST is the command `just`.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LOGS = ROOT / "target/test-logs"
NPM = "crates/redlatch-wasm/npm/scripts/test.js"
REPORTER = ROOT / "crates/redlatch-wasm/npm/test/lib/reporter.js"
CARGO_TEST = ["cargo", "test", "--locked", "--workspace", "--all-features", "--no-fail-fast"]
BASE_SEED = int(os.environ.get("REDLATCH_BASE_SEED") or 0)
SIMULATED = [f"tests/simulation/{it}.test.js" for it in ("limits", "endings", "semaphore")]
# If setup has to install the C compiler, the builds wait for it.
HAS_COMPILERS = all(map(shutil.which, ["cargo", "cc"]))

# The test programs of each stage, by their packages. `just test-rest` runs all others.
CARGO_TESTS = {
    "core": {"redlatch-core": ["rules", "wire", "verdict", "transcripts", "properties", "embed"]},
    "native": {"redlatch-tests": ["native"], "redlatch": ["fake"]},
    "command": {"redlatch-cli": ["cli"]},
}


@dataclass
class Stage:
    about: str
    # It uses what these make, so it begins after them, and not at all if one has failed.
    needs: str = ""
    # It never runs at the same time as these. Whichever is ready first goes first.
    not_beside: str = ""
    # Others wait for it, so its output is shown.
    is_needed: bool = False
    # It only computes, so it yields the processors to servers and to tests that wait for them.
    is_background: bool = False
    has_tests: bool = True


def making(about: str, needs: str = "", is_background: bool = False) -> Stage:
    return Stage(about, needs, is_needed=True, is_background=is_background, has_tests=False)


def checking(about: str, needs: str, not_beside: str = "") -> Stage:
    return Stage(about, needs, not_beside, is_background=True, has_tests=False)


# Several stages run at once, because most tests wait for servers.
TEST = {
    "setup": making("servers and packages"),
    "build": making("the Rust programs", "" if HAS_COMPILERS else "setup"),
    "package": making("the npm package", "setup"),
    "core": Stage("the rules and properties of the protocol, and `embed`", "setup build"),
    "native": Stage("the native driver on real servers", "setup build"),
    "command": Stage("the command on real servers", "setup build"),
    "simulator": Stage(
        "the protocol in virtual time, 500 seeds of each profile", "build", not_beside="command"
    ),
    "edge": Stage("the edge driver in Node and workerd", "setup build package"),
    "npm": Stage("the npm package in virtual time, 3,000 seeds", "setup package"),
    # Its runs are in real time, which the busiest stages would disturb.
    "live": Stage(
        "the native driver on real servers that fail", "setup build", not_beside="native simulator"
    ),
}
# These have runs in real time, so only background stages run beside them.
REAL_TIME = "other-rust test-faults"
# Each is the recipe of its name, unless `commands` knows it. The stages in real time come first, so
# that the background stages can use the processors while those wait.
REST = {
    "prepare": making("downloads, adapters, the commands and the npm package"),
    "build-tests": making(
        "the other test programs", "" if HAS_COMPILERS else "prepare", is_background=True
    ),
    "other-rust": Stage("all other tests in Rust", "prepare build-tests", REAL_TIME),
    "test-faults": Stage("all drivers on real servers that fail", "prepare build-tests", REAL_TIME),
    "build-worker-rs": making("the example Worker in Rust", "prepare", is_background=True),
    # It holds the lock of the build folder, for which other calls of cargo would wait.
    "check-rust": checking("clippy, rustdoc, and the core without std", "prepare", "test-faults"),
    "build-promises": making("the programs of earlier releases", "prepare", is_background=True),
    "build-site": making("the website", "prepare", is_background=True),
    "build-runner": making("the test runner for wasm", "prepare", is_background=True),
    "simulate": checking("the simulator, the models and the planted bugs", "prepare"),
    "lint": checking("formats, and all languages but Rust", "prepare"),
    "prove": checking("the proof", "prepare"),
    "other-npm": Stage("the npm package in every runtime", "build-worker-rs", REAL_TIME),
    "test-conformance": Stage(
        "one table of behaviour with all clients", "prepare", f"{REAL_TIME} build-tests check-rust"
    ),
    # It starts dozens of processes at once, as the table does.
    "test-promises": Stage(
        "earlier releases against today's", "build-promises", f"{REAL_TIME} test-conformance"
    ),
    "test-edge": Stage("edge Rust in Node and Chromium", "build-runner", REAL_TIME),
    "test-site": Stage("every page in Chromium", "build-site", f"{REAL_TIME} test-edge"),
}
STAGES = TEST | REST

# How cargo, Node, Python and the harness report a test that has passed, and one that has failed.
PASSED = re.compile(r"^test.* \.\.\. ok$|^ok: |^passed  ")
FAILED = re.compile(
    r"^test (\S+) .*\.\.\. (?:FAILED|ignored)|^failed: (.*)|^FAILED seed (\d+)"
    r"|^(?:FAILED|unknown|skipped) +([a-z-]+) "
)
# Cargo prints the output of failed tests at the end, each below this heading.
CARGO_OUTPUT = re.compile(r"^---- (\S+) .*stdout ----$")
MAX_REASON_LINES = 12
# The simulator prints a row for each profile, whatever its verdict.
PROFILE = re.compile(r"^[a-z]+ +\d+ +\d+ ")
BEGUN = time.monotonic()
PRINTING = threading.Lock()


@dataclass
class Result:
    stage: str
    lines: list[str] = field(default_factory=list)
    has_failed: bool = False
    seconds: float = 0

    def passed(self) -> int:
        is_simulated = self.stage == "simulator" and not self.has_failed
        pattern = PROFILE if is_simulated else PASSED
        return sum(bool(pattern.search(line)) for line in self.lines)

    def failures(self) -> list[str]:
        # Other stages also show runs of planted bugs, which have to fail.
        is_exact = self.stage in TEST or self.has_failed
        lines = (line for line in self.lines if is_exact or line.startswith("test "))
        matches = filter(None, map(FAILED.search, lines))
        return list(dict.fromkeys("".join(filter(None, it.groups())) for it in matches))

    def reason(self, test: str) -> list[str]:
        """Returns the first lines of a test's error. CI may show no more than the summary."""
        if not test:
            # A build or a check has failed, and those end with their error.
            return self.lines[-MAX_REASON_LINES:]

        lines, is_reason = [], False
        for line in self.lines:
            if failure := FAILED.search(line):
                is_reason = test in failure.groups()
            elif heading := CARGO_OUTPUT.search(line):
                is_reason = heading[1] == test
            elif PASSED.search(line) or line == "failures:":
                is_reason = False
            elif is_reason and line:
                lines.append(line)
        return lines[:MAX_REASON_LINES]


class Stages:
    def __init__(self, just: str, test: str | None) -> None:
        self.just, self.test = just, test
        # Where cargo has put each program, and the folder of its package.
        self.programs: dict[str, tuple[str, Path]] = {}

    def run(self, stage: str) -> Result:
        say(stage, f"begins: {STAGES[stage].about}")
        result, begun = Result(stage), time.monotonic()
        (LOGS / f"{stage}.log").write_text("")
        for command, folder in self.commands(stage):
            result.has_failed |= not self.execute(command, folder, result)
        result.seconds = time.monotonic() - begun
        # A run of nothing shows nothing.
        result.has_failed |= STAGES[stage].has_tests and not result.passed()
        result.has_failed |= bool(result.failures())
        say(stage, "FAILED" if result.has_failed else f"done after {result.seconds:.0f} s")
        return result

    def commands(self, stage: str) -> Iterable[tuple[list[str], Path]]:
        test = self.test
        for tests in CARGO_TESTS.get(stage, {}).values():
            for program, folder in map(self.programs.__getitem__, tests):
                yield [program, *(["--exact", test] if test else [])], folder
        if stage == "setup":
            yield ["scripts/setup.sh", "basic"], ROOT
        elif stage == "build":
            yield build_command(), ROOT
        elif stage == "package":
            yield ["node", NPM, "--prepare"], ROOT
        elif stage == "edge":
            # A failure outside of all tests has the name of the file.
            is_test = test and not test.endswith(".js")
            chosen = [f"--test-name-pattern={re.escape(test or '')}"] if is_test else []
            reporter = f"--test-reporter={REPORTER}"
            yield ["node", NPM, "--prepared", reporter, *chosen, "edge.test.js"], ROOT
        elif stage == "npm":
            if not test or test.isdigit():
                yield ["scripts/sim-npm.sh", *(["--seed", test] if test else [])], ROOT
            if not test or not test.isdigit():
                for file in SIMULATED:
                    yield ["node", f"--test-reporter={REPORTER}", file], ROOT
        elif stage == "simulator":
            seeds = [f"--first={BASE_SEED * 1_000_000}", "--seeds=500", "--max-seeds=20000"]
            yield [self.programs["redlatch-harness"][0], "sim", *seeds], ROOT
        elif stage == "live":
            chosen = ["--scenario", test] if test else ["--smoke"]
            yield [self.programs["redlatch-harness"][0], "live", "--seed", "1", *chosen], ROOT
        elif stage == "build-tests":
            yield [*CARGO_TEST, "--quiet", "--no-run", *other_tests()], ROOT
        elif stage == "other-rust":
            # The example of a property leaves its seed to proptest, as users want it.
            seed = f"PROPTEST_RNG_SEED={BASE_SEED}"
            yield ["env", seed, *CARGO_TEST, *other_tests()], ROOT
            yield [*CARGO_TEST, "--doc"], ROOT
        elif stage == "other-npm":
            files = {it.name for it in REPORTER.parents[1].glob("*.test.js")} - {"edge.test.js"}
            yield ["node", NPM, "--prepared", f"--test-reporter={REPORTER}", *sorted(files)], ROOT
        elif stage in ("test-conformance", "test-promises"):
            # Packing again would replace the package that other stages are testing.
            yield [self.just, "--no-deps", stage], ROOT
        elif stage in REST:
            yield [self.just, stage], ROOT

    def execute(self, command: list[str], folder: Path, result: Result) -> bool:
        stage, log = STAGES[result.stage], (LOGS / f"{result.stage}.log").open("a")
        if stage.is_background:
            can_idle = subprocess.getstatusoutput("chrt --idle 0 true")[0] == 0
            command = [*(["chrt", "--idle", "0"] if can_idle else ["nice", "-n19"]), *command]
        with (
            log,
            subprocess.Popen(
                command,
                cwd=folder,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                errors="replace",
            ) as process,
        ):
            for line in process.stdout or []:
                if result.stage == "build" and line.startswith("{"):
                    self.note_program(json.loads(line))
                    continue
                result.lines.append(line.rstrip())
                print(line.rstrip(), file=log, flush=True)
                if line.strip() and (stage.is_needed or FAILED.search(line)):
                    say(result.stage, line.rstrip().removeprefix("setup: "))
        return process.returncode == 0

    def note_program(self, message: dict) -> None:
        if message.get("executable"):
            folder = Path(message["manifest_path"]).parent
            self.programs[message["target"]["name"]] = message["executable"], folder


def main() -> None:
    just, only, test = [*sys.argv[1:], "", ""][:3]
    groups = {"test": TEST, "rest": REST}
    if only not in {*groups, *STAGES}:
        sys.exit(f"there is no stage {only!r}; choose from {', '.join(STAGES)}")
    LOGS.mkdir(parents=True, exist_ok=True)
    # Everything is built once.
    os.environ.setdefault("CARGO_INCREMENTAL", "0")
    wanted = groups.get(only) or with_needs(only)
    threads = (3 if "prepare" in wanted else 4) * (os.cpu_count() or 1)
    os.environ.setdefault("RUST_TEST_THREADS", str(threads))
    results = run_all(Stages(just, test or None).run, [it for it in STAGES if it in wanted])
    report(results, os.path.relpath(just) if Path(just).is_relative_to(ROOT) else "just")
    sys.exit(any(result.has_failed for result in results))


def with_needs(stage: str) -> set[str]:
    return {stage}.union(*map(with_needs, STAGES[stage].needs.split()))


def build_command() -> list[str]:
    """One call for all programs, so that they share their dependencies."""
    command = ["cargo", "build", "--locked", "--message-format=json-render-diagnostics"]
    command += ["--bin=redlatch-harness", *(f"--test={name}" for name in sorted(tests()))]
    # If `just test-rest` follows, one build with its features serves both.
    if os.environ.get("REDLATCH_ALL_FEATURES"):
        return [*command, "--workspace", "--all-features"]

    # These few seeds and calls save less time than the optimizer takes.
    for name in "redlatch", "redlatch-simulator":
        command.append(f"--config=profile.dev.package.{name}.opt-level=0")
    packages = {name for packages in CARGO_TESTS.values() for name in packages}
    return command + [f"--package={name}" for name in sorted(packages | {"redlatch-harness"})]


def tests() -> set[str]:
    return {test for stage in CARGO_TESTS.values() for names in stage.values() for test in names}


def other_tests() -> Iterable[str]:
    """Yields the arguments with which cargo selects the tests that `just test` does not run."""
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    yield "--lib"
    for package in json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]:
        for it in package["targets"]:
            sources = (file.read_text() for file in Path(it["src_path"]).parent.rglob("*.rs"))
            # Building the programs that have no tests, and their dependencies, would take minutes.
            if it["kind"] == ["bin"] and any("#[cfg(test)]" in text for text in sources):
                yield f"--bin={it['name']}"
            elif it["kind"] == ["test"] and it["name"] not in tests():
                yield f"--test={it['name']}"


def run_all(run: Callable[[str], Result], stages: list[str]) -> list[Result]:
    """Runs each stage as soon as it may, unless a stage that it needs has failed."""
    waiting = list(stages)
    running: dict[Future[Result], str] = {}
    results: dict[str, Result] = {}

    def may_begin(stage: str) -> bool:
        needs = STAGES[stage].needs.split()
        has_needs = all(it in results and not results[it].has_failed for it in needs)
        return has_needs and all(may_overlap(stage, other) for other in running.values())

    with ThreadPoolExecutor(len(stages)) as pool:
        while True:
            while stage := next(filter(may_begin, waiting), None):
                waiting.remove(stage)
                running[pool.submit(run, stage)] = stage
            if not running:
                return [results[it] for it in stages if it in results]

            for future in wait(running, return_when=FIRST_COMPLETED).done:
                results[running.pop(future)] = future.result()


def may_overlap(one: str, other: str) -> bool:
    # Background stages take turns, so that those that others need end first.
    if STAGES[one].is_background and STAGES[other].is_background:
        return False
    is_excluded = other in STAGES[one].not_beside.split() or one in STAGES[other].not_beside.split()
    return not is_excluded


def report(results: list[Result], just: str) -> None:
    failed = [result for result in results if result.has_failed]
    for result in failed:
        print(f"\n----- {result.stage} -----")
        print(*(line for line in result.lines if not PASSED.search(line)), sep="\n")

    print(f"\n{'stage':<17}{'tests':>6}{'time':>7}")
    for it in results:
        count = it.passed() + len(it.failures()) if STAGES[it.stage].has_tests else ""
        word = "FAILED" if it.has_failed else "ok"
        print(f"{it.stage:<17}{count:>6}{it.seconds:>5.0f} s  {word:<7} {STAGES[it.stage].about}")
    print(f"{'all':<23}{time.monotonic() - BEGUN:>5.0f} s")
    failures = sum(max(1, len(result.failures())) for result in failed)
    print(f"{sum(result.passed() for result in results)} passed, {failures} failed")

    for result in failed:
        log = (LOGS / f"{result.stage}.log").relative_to(ROOT)
        for test in result.failures() or [""]:
            print(f"\nFAILED {result.stage}: {test or STAGES[result.stage].about} (see {log})")
            for line in result.reason(test):
                print("   ", line)
            chosen = [test] if test and result.stage in TEST else []
            seed = [f"REDLATCH_BASE_SEED={BASE_SEED}"] if BASE_SEED else []
            print("   ", shlex.join([*seed, just, "test-stage", result.stage, *chosen]))


def say(stage: str, text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - BEGUN), 60)
    with PRINTING:
        print(f"{minutes:>2}:{seconds:02} {stage:<16} {text}", flush=True)


if __name__ == "__main__":
    main()
