"""Runs the stages of stages.py side by side, and sums them up.

    run_stages.py JUST test | rest | nightly   the stages of `just test`, `test-rest`, `test-nightly`
    run_stages.py JUST job:NAME                the stages of one job of the workflows
    run_stages.py JUST STAGE [TEST]            one stage, or its tests whose names contain TEST

JUST is the command `just`.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from pathlib import Path

from stages import (
    BASE_SEED,
    GATE_JOBS,
    NIGHTLY,
    NIGHTLY_JOBS,
    REST,
    ROOT,
    SAMPLED,
    SELECTED,
    STAGES,
    TEST,
    TEST_PROGRAMS,
    Kind,
    can_select,
    commands,
    environment,
    with_needs,
)

LOGS = ROOT / "target/test-logs"
# None of their failures is a planted bug.
EXACT = {*TEST, "live"}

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
CORES = os.cpu_count() or 1
BEGUN = time.monotonic()
PRINTING = threading.Lock()


@dataclass
class Result:
    stage: str
    lines: list[str] = field(default_factory=list)
    has_failed: bool = False
    seconds: float = 0
    cpu_seconds: float = 0

    def passed(self) -> int:
        is_simulated = self.stage == "simulator" and not self.has_failed
        pattern = PROFILE if is_simulated else PASSED
        return sum(bool(pattern.search(line)) for line in self.lines)

    def unmatched(self) -> list[str]:
        """Returns the names by which the stage selects tests, and that no passed test has."""
        passed = "\n".join(filter(PASSED.search, self.lines))
        return [name for name in SELECTED.get(self.stage, []) if name not in passed]

    def failures(self) -> list[str]:
        # Other stages also show runs of planted bugs, which have to fail.
        is_exact = self.stage in EXACT or self.has_failed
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


class Runner:
    def __init__(self, just: str, wanted: list[str], test: str | None) -> None:
        self.just, self.wanted, self.test = just, wanted, test
        # Where cargo has put each test program, and the folder of its package.
        self.programs: dict[str, tuple[str, Path]] = {}

    def run(self, stage: str) -> Result:
        say(stage, f"begins: {STAGES[stage].about}")
        result, begun = Result(stage), time.monotonic()
        (LOGS / f"{stage}.log").write_text("")
        for command, folder in self.commands(stage):
            result.has_failed |= not self.execute(command, folder, result)
        result.seconds = time.monotonic() - begun
        result.has_failed |= bool(result.failures())
        # A run of nothing shows nothing.
        if STAGES[stage].has_tests and not (result.has_failed or result.passed()):
            chosen = f" whose name contains {self.test!r}" if self.test else ""
            result.lines = [f"the stage {stage} has no test{chosen}"]
            result.has_failed = True
        if not result.has_failed and (names := result.unmatched()):
            remedy = "if it was renamed, correct scripts/stages.py and the Justfile"
            result.lines = [f"no test whose name contains {it!r} has run; {remedy}" for it in names]
            result.has_failed = True
        say(stage, "FAILED" if result.has_failed else f"done after {result.seconds:.0f} s")
        return result

    def commands(self, stage: str) -> Iterable[tuple[list[str], Path]]:
        if stage in TEST_PROGRAMS:
            chosen = [self.test] if self.test else []
            for program, folder in map(self.programs.__getitem__, TEST_PROGRAMS[stage]):
                yield [program, *chosen], folder
        else:
            for command in commands(stage, self.test, self.wanted, self.just):
                yield command, ROOT

    def execute(self, command: list[str], folder: Path, result: Result) -> bool:
        stage, log = STAGES[result.stage], (LOGS / f"{result.stage}.log").open("a")
        if stage.kind == Kind.BACKGROUND:
            can_idle = subprocess.getstatusoutput("chrt --idle 0 true")[0] == 0
            command = [*(["chrt", "--idle", "0"] if can_idle else ["nice", "-n19"]), *command]
        with (
            log,
            subprocess.Popen(
                command,
                cwd=folder,
                env=environment(result.stage) | os.environ,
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

            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            result.cpu_seconds += usage.ru_utime + usage.ru_stime
        return process.returncode == 0

    def note_program(self, message: dict) -> None:
        if message.get("executable"):
            folder = Path(message["manifest_path"]).parent
            self.programs[message["target"]["name"]] = message["executable"], folder


def main() -> None:
    just, choice, test = [*sys.argv[1:], "", ""][:3]
    groups = {"test": " ".join(TEST), "rest": " ".join(REST), "nightly": " ".join(NIGHTLY)}
    groups["nightly"] += f" {SAMPLED}"
    groups |= {f"job:{name}": stages for name, stages in (GATE_JOBS | NIGHTLY_JOBS).items()}
    if choice.startswith("job:") and choice not in groups:
        sys.exit(f"there is no such job; choose from {', '.join(GATE_JOBS | NIGHTLY_JOBS)}")
    if choice not in {*groups, *STAGES}:
        sys.exit(f"there is no stage {choice!r}; choose from {', '.join(STAGES)}")
    if test and not can_select(choice, test):
        remedy = "give the number of a seed" if choice == "npm" else "run the whole stage"
        sys.exit(f"the stage {choice} cannot run {test!r} alone; {remedy}")
    needed = with_needs(groups.get(choice, choice))
    wanted = [stage for stage in STAGES if stage in needed]

    LOGS.mkdir(parents=True, exist_ok=True)
    # A whole run builds everything once, and a single stage runs again after each edit.
    if choice in groups:
        os.environ.setdefault("CARGO_INCREMENTAL", "0")
        os.environ.setdefault("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1")
    if choice == "rest" or choice.removeprefix("job:") in GATE_JOBS:
        os.environ["REDLATCH_SAMPLE"] = "1"
    threads = (2 if "prepare" in wanted else 4) * CORES
    os.environ.setdefault("RUST_TEST_THREADS", str(threads))

    # Ctrl-C reaches the running commands by itself, and no thread may start another.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

    results = run_all(Runner(just, wanted, test or None).run, wanted)
    report(results, "scripts/just" if Path(just).is_relative_to(ROOT) else "just", choice)
    sys.exit(any(result.has_failed for result in results))


def run_all(run: Callable[[str], Result], stages: list[str]) -> list[Result]:
    """Runs each stage as soon as it may, unless a stage that it needs has failed."""
    waiting = list(stages)
    running: dict[Future[Result], str] = {}
    results: dict[str, Result] = {}

    def may_begin(stage: str) -> bool:
        needs = STAGES[stage].needs.split()
        has_needs = all(it in results and not results[it].has_failed for it in needs)
        # With more tests of `test-rest` at a time, each would get too little of a processor.
        tests = [
            it for it in [stage, *running.values()] if it in REST and REST[it].kind == Kind.TEST
        ]
        has_room = len(tests) <= CORES + 2
        return (
            has_needs and has_room and all(may_overlap(stage, other) for other in running.values())
        )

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
    kinds = {STAGES[one].kind, STAGES[other].kind}
    return Kind.BACKGROUND in kinds or kinds in ({Kind.BUILD}, {Kind.TEST})


def report(results: list[Result], just: str, choice: str) -> None:
    failed = [result for result in results if result.has_failed]
    for result in failed:
        print(f"\n----- {result.stage} -----")
        print(*(line for line in result.lines if not PASSED.search(line)), sep="\n")

    print(f"\n{'stage':<18}{'tests':>6}{'time':>7}{'CPU':>7}")
    for it in results:
        count = it.passed() + len(it.failures()) if STAGES[it.stage].has_tests else ""
        times = f"{it.seconds:>5.0f} s{it.cpu_seconds:>5.0f} s"
        word = "FAILED" if it.has_failed else "ok"
        print(f"{it.stage:<18}{count:>6}{times}  {word:<7} {STAGES[it.stage].about}")
    cpu_seconds = sum(it.cpu_seconds for it in results)
    print(f"{'all':<24}{time.monotonic() - BEGUN:>5.0f} s{cpu_seconds:>5.0f} s")
    failures = sum(max(1, len(result.failures())) for result in failed)
    print(f"{sum(result.passed() for result in results)} passed, {failures} failed")

    for result in failed:
        log = (LOGS / f"{result.stage}.log").relative_to(ROOT)
        for test in result.failures() or [""]:
            print(f"\nFAILED {result.stage}: {test or STAGES[result.stage].about} (see {log})")
            for line in result.reason(test):
                print("   ", line)
            # What `build` compiles depends on the stages that were chosen.
            stage = choice if result.stage == "build" else result.stage
            chosen = [test] if test and can_select(stage, test) else []
            seed = [f"REDLATCH_BASE_SEED={BASE_SEED}"] if BASE_SEED else []
            print("   ", shlex.join([*seed, just, "test-stage", stage, *chosen]))


def say(stage: str, text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - BEGUN), 60)
    with PRINTING:
        print(f"{minutes:>2}:{seconds:02} {stage:<17} {text}", flush=True)


if __name__ == "__main__":
    main()
