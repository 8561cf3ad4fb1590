"""Prints the arguments with which `cargo test` selects the tests that `just test` does not run."""

import json
import subprocess

import stages


def all_tests() -> set[str]:
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command))["packages"]
    targets = (target for package in packages for target in package["targets"])
    return {target["name"] for target in targets if target["kind"] == ["test"]}


print("--lib --bins", *(f"--test={name}" for name in sorted(all_tests() - stages.tests())))
