"""Prints the arguments with which `cargo test` selects the `basic` tests, or the `rest`.

Both parts are built for the whole workspace with all features, so they share their dependencies.
The rest is whatever is not basic, so that no new test can be forgotten.
"""

import json
import subprocess
import sys

# The core and the model of a node, the native driver, the command, and the clients in the
# simulator.
BASIC = {"rules", "wire", "verdict", "transcripts", "node", "native", "fake", "cli", "client"}


def all_tests() -> set[str]:
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command))["packages"]
    targets = (target for package in packages for target in package["targets"])
    return {target["name"] for target in targets if target["kind"] == ["test"]}


def main() -> None:
    if sys.argv[1] == "basic":
        print(*(f"--test={name}" for name in sorted(BASIC)))
    else:
        print("--lib --bins", *(f"--test={name}" for name in sorted(all_tests() - BASIC)))


main()
