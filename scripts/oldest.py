"""Tests the crates in crates/ with the oldest version of each dependency that they allow.

It works on a copy of the tree, in which each of those requirements is exact.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
COPY = ROOT / "target/oldest"
PACKAGES = "-p redlatch -p redlatch-cli -p redlatch-wasm -p redlatch-tests"
FEATURES = "--features redlatch-tests/rest,redlatch/test-util"
TESTS = "--test native --test native_slow --test cli --test fake --test client"
WASM = "-p redlatch-wasm --target wasm32-unknown-unknown"
COMMANDS = [
    f"test --no-fail-fast {PACKAGES} {FEATURES} {TESTS} -- --include-ignored",
    f"test {WASM} --test edge -- --skip real_webdis",
    f"check {WASM} --no-default-features --features npm",
]


def published_dependencies() -> set[str]:
    names: set[str] = set()
    for path in ROOT.glob("crates/*/Cargo.toml"):
        manifest = tomllib.loads(path.read_text())
        for table in [manifest, *manifest.get("target", {}).values()]:
            names |= table.get("dependencies", {}).keys()
    return {name for name in names if not name.startswith("redlatch")}


def pinned(manifest: str) -> str:
    for name in published_dependencies():
        start = rf'^({name} = (?:{{ version = )?")(?=\d+\.\d+\.\d+")'
        manifest, count = re.subn(start, r"\1=", manifest, flags=re.M)
        if count != 1:
            sys.exit(f"Cargo.toml has to name the oldest version of {name} with all three numbers")

    # What only the tests need may be as old as these versions demand.
    manifest = re.sub(r'= "(0\.\d+|[1-9]\d*)[\d.]*"(?=.* # )', r'= "<=\1"', manifest)
    members = 'members = ["crates/*", "tests"]'
    manifest = re.sub(r"^members = [^]]*]", members, manifest, flags=re.M)
    # The optimizer would take longer than these tests.
    return re.sub(r"opt-level = [12] }", "opt-level = 0 }", manifest)


def copy_tree() -> None:
    for name in "crates", "docs", "examples", "harness", "tests":
        shutil.rmtree(COPY / name, ignore_errors=True)
        unused = shutil.ignore_patterns("node_modules", "target")
        shutil.copytree(ROOT / name, COPY / name, ignore=unused)
    shutil.copy2(ROOT / "README.md", COPY)
    shutil.copy2(ROOT / "compose.yaml", COPY)
    (COPY / "Cargo.toml").write_text(pinned((ROOT / "Cargo.toml").read_text()))
    (COPY / "Cargo.lock").unlink(missing_ok=True)

    # The tests look for their servers and tools there.
    (COPY / "target").mkdir(exist_ok=True)
    for name in "servers", "tools":
        if not os.path.lexists(COPY / "target" / name):
            (COPY / "target" / name).symlink_to(ROOT / "target" / name)


def install_runner() -> Path:
    """Returns the program that runs tests in Node. It needs the version of wasm-bindgen."""
    dependencies = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["dependencies"]
    version = dependencies["wasm-bindgen"]["version"]
    name, folder = "wasm-bindgen-test-runner", COPY / "runner"

    command = ["cargo", "install", "--quiet", "--debug", f"--root={folder}", f"--bin={name}"]
    environment = os.environ | {"CARGO_PROFILE_DEV_DEBUG": "0"}
    subprocess.run([*command, f"wasm-bindgen-cli@={version}"], env=environment, check=True)
    return folder / "bin" / name


def main() -> None:
    copy_tree()
    environment = os.environ | {
        "CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_RUNNER": str(install_runner()),
        "RUST_TEST_THREADS": str(4 * (os.cpu_count() or 1)),  # most tests wait for servers
    }

    for command in COMMANDS:
        if subprocess.call(["cargo", *command.split()], cwd=COPY, env=environment) != 0:
            sys.exit("if a dependency is too old, raise its version in Cargo.toml")


if __name__ == "__main__":
    main()
