"""Prints the arguments with which `cargo test` selects the tests that `just test` does not run."""

import json
import subprocess
from pathlib import Path

import stages


def sources(kind: str) -> dict[str, Path]:
    """Returns the main file of each target of this kind."""
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command))["packages"]
    targets = (target for package in packages for target in package["targets"])
    return {it["name"]: Path(it["src_path"]) for it in targets if it["kind"] == [kind]}


def has_tests(main: Path) -> bool:
    return any("#[cfg(test)]" in file.read_text() for file in main.parent.rglob("*.rs"))


# Building the programs that have no tests, and their dependencies, would take minutes.
programs = (f"--bin={name}" for name, main in sources("bin").items() if has_tests(main))
tests = (f"--test={name}" for name in sorted(sources("test").keys() - stages.tests()))
print("--lib", *programs, *tests)
