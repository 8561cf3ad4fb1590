"""Runs `just test`: builds what its stages need, runs them, and sums them up.

    stages.py JUST                 all stages
    stages.py JUST STAGE [TEST]    one stage, or one of its tests

JUST is the command `just`, for the line that repeats a failure.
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
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LOGS = ROOT / "target/test-logs"
NPM = "crates/redlatch-wasm/npm/scripts/test.js"
REPORTER = ROOT / "crates/redlatch-wasm/npm/test/lib/reporter.js"
LIMITS = "tests/simulation/limits.test.js"

# The test programs of each stage, by their packages. `just test-rest` runs all others.
CARGO_TESTS = {
    "core": {"redlatch-core": ["rules", "wire", "verdict", "transcripts"]},
    "native": {"redlatch-tests": ["native"], "redlatch": ["fake"]},
    "command": {"redlatch-cli": ["cli"]},
}
ABOUT = {
    "setup": "servers and packages",
    "build": "the Rust programs",
    "package": "the npm package",
    "core": "the rules of the protocol",
    "native": "the native driver on real servers",
    "command": "the command on real servers",
    "simulator": "the protocol in virtual time, 500 seeds of each profile",
    "edge": "the edge driver in Node and workerd",
    "npm": "the npm package in virtual time, 3,000 seeds",
    "live": "the native driver on real servers that fail",
}
# Each stage begins when these have ended. Several run at once, because most tests wait for servers.
BUILT = ["setup", "build"]
AFTER = {
    "setup": [],
    # Setup may have to install the C compiler.
    "build": [] if shutil.which("cargo") and shutil.which("cc") else ["setup"],
    "package": ["setup"],
    "core": BUILT,
    "native": BUILT,
    "command": BUILT,
    "simulator": [*BUILT, "command"],
    "edge": [*BUILT, "package"],
    "npm": ["setup", "package"],
    # Its runs are in real time, so it lets the busiest stages end first.
    "live": [*BUILT, "native", "simulator"],
}
# These stages make what others need. Their output is shown as it comes, and that of the others if
# they fail.
SHOWN = {"setup", "build", "package"}

# How cargo, Node and the harness report a test that has passed, and one that has failed.
PASSED = re.compile(r"^test \S+ .*\.\.\. ok$|^ok: |^passed  ")
FAILED = re.compile(
    r"^test (\S+) .*\.\.\. (?:FAILED|ignored)|^failed: (.*)|^FAILED seed (\d+)"
    r"|^(?:FAILED|unknown|skipped) +([a-z-]+) "
)
# The simulator prints a row for each profile, whatever its verdict.
PROFILE = re.compile(r"^[a-z]+ +500 ")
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
        matches = filter(None, map(FAILED.search, self.lines))
        return list(dict.fromkeys("".join(filter(None, it.groups())) for it in matches))


class Stages:
    def __init__(self, test: str | None) -> None:
        self.test = test
        # Where cargo has put each program, and the folder of its package.
        self.programs: dict[str, tuple[str, Path]] = {}

    def run(self, stage: str) -> Result:
        say(stage, f"begins: {ABOUT[stage]}")
        result, begun = Result(stage), time.monotonic()
        for command, folder in self.commands(stage):
            result.has_failed |= not self.execute(command, folder, result)
        result.seconds = time.monotonic() - begun
        # A run of nothing shows nothing.
        result.has_failed |= bool(result.failures()) or stage not in SHOWN and not result.passed()
        (LOGS / f"{stage}.log").write_text("".join(f"{line}\n" for line in result.lines))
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
                yield ["node", f"--test-reporter={REPORTER}", LIMITS], ROOT
        elif stage == "simulator":
            yield [self.programs["redlatch-harness"][0], "sim", "--seeds", "500"], ROOT
        elif stage == "live":
            chosen = ["--scenario", test] if test else ["--smoke"]
            yield [self.programs["redlatch-harness"][0], "live", "--seed", "1", *chosen], ROOT

    def execute(self, command: list[str], folder: Path, result: Result) -> bool:
        with subprocess.Popen(
            command,
            cwd=folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        ) as process:
            for line in process.stdout or []:
                if result.stage == "build" and line.startswith("{"):
                    self.note_program(json.loads(line))
                    continue
                result.lines.append(line.rstrip())
                if line.strip() and (result.stage in SHOWN or FAILED.search(line)):
                    say(result.stage, line.rstrip().removeprefix("setup: "))
        return process.returncode == 0

    def note_program(self, message: dict) -> None:
        if message.get("executable"):
            folder = Path(message["manifest_path"]).parent
            self.programs[message["target"]["name"]] = message["executable"], folder


def main() -> None:
    just, only, test = [*sys.argv[1:], "", ""][:3]
    if only and only not in ABOUT:
        sys.exit(f"there is no stage {only!r}; choose from {', '.join(ABOUT)}")
    LOGS.mkdir(parents=True, exist_ok=True)
    # Everything is built once.
    os.environ.setdefault("CARGO_INCREMENTAL", "0")
    os.environ.setdefault("RUST_TEST_THREADS", str(4 * (os.cpu_count() or 1)))
    wanted = {only} | SHOWN.intersection(AFTER[only]) if only else set(ABOUT)
    results = run_all(Stages(test or None).run, [stage for stage in ABOUT if stage in wanted])
    report(results, os.path.relpath(just) if Path(just).is_relative_to(ROOT) else "just")
    sys.exit(any(result.has_failed for result in results))


def build_command() -> list[str]:
    """One call for all programs, so that they share their dependencies."""
    command = ["cargo", "build", "--locked", "--message-format=json-render-diagnostics"]
    # These few seeds and calls save less time than the optimizer takes.
    for name in "redlatch", "redlatch-simulator":
        command.append(f"--config=profile.dev.package.{name}.opt-level=0")
    packages = {name for packages in CARGO_TESTS.values() for name in packages}
    command += [f"--package={name}" for name in sorted(packages | {"redlatch-harness"})]
    return [*command, "--bin=redlatch-harness", *(f"--test={name}" for name in sorted(tests()))]


def tests() -> set[str]:
    return {test for stage in CARGO_TESTS.values() for names in stage.values() for test in names}


def run_all(run: Callable[[str], Result], stages: list[str]) -> list[Result]:
    """Runs each stage as soon as it may, unless a stage that it needs has failed."""
    futures: dict[str, Future[Result | None]] = {}

    def run_in_turn(stage: str) -> Result | None:
        earlier = [futures[name].result() for name in AFTER[stage] if name in stages]
        if any(it is None or it.has_failed and it.stage in SHOWN for it in earlier):
            return None
        return run(stage)

    with ThreadPoolExecutor(len(stages)) as pool:
        for stage in stages:
            futures[stage] = pool.submit(run_in_turn, stage)
    return [result for future in futures.values() if (result := future.result())]


def report(results: list[Result], just: str) -> None:
    failed = [result for result in results if result.has_failed]
    for result in failed:
        print(f"\n----- {result.stage} -----")
        print(*(line for line in result.lines if not PASSED.search(line)), sep="\n")

    print(f"\n{'stage':<10}{'tests':>6}{'time':>7}")
    for it in results:
        count = "" if it.stage in SHOWN else it.passed() + len(it.failures())
        word = "FAILED" if it.has_failed else "ok"
        print(f"{it.stage:<10}{count:>6}{it.seconds:>5.0f} s  {word:<7} {ABOUT[it.stage]}")
    print(f"{'all':<16}{time.monotonic() - BEGUN:>5.0f} s")
    failures = sum(max(1, len(result.failures())) for result in failed)
    print(f"{sum(result.passed() for result in results)} passed, {failures} failed")

    for result in failed:
        log = (LOGS / f"{result.stage}.log").relative_to(ROOT)
        for test in result.failures() or [""]:
            print(f"\nFAILED {result.stage}: {test or ABOUT[result.stage]} (see {log})")
            print(f"    {just} stage {result.stage} {shlex.quote(test) if test else ''}".rstrip())


def say(stage: str, text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - BEGUN), 60)
    with PRINTING:
        print(f"{minutes:>2}:{seconds:02} {stage:<9} {text}", flush=True)


if __name__ == "__main__":
    main()
