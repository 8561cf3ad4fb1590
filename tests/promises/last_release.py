"""The last release, and programs that are built with it or with today's code."""

import fcntl
import functools
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from libraries import ROOT, Libraries, today
from servers import Server

# The commit whose docs are promised. Each release changes this line.
COMMIT = "804073c4"

HERE = Path(__file__).resolve().parent
WORK = ROOT / "target/promises"
REDLATCH, HARNESS = ROOT / "target/debug/redlatch", ROOT / "target/debug/redlatch-harness"
# Where `just test-npm` has installed today's package.
NPM = ROOT / "target/npm/fresh"
# The gate takes only the CLI of the last release, which contains its Rust client and its scripts.
IS_SAMPLE = "REDLATCH_SAMPLE" in os.environ

# The gate builds beside the tests and writes the same files, so each process waits for the other.
WORK.mkdir(parents=True, exist_ok=True)
fcntl.flock(os.open(WORK, os.O_RDONLY), fcntl.LOCK_EX)


def run(*command: object, cwd: Path = ROOT, **options: Any) -> str:
    words = [str(word) for word in command]
    ended = subprocess.run(words, cwd=cwd, capture_output=True, text=True, timeout=1800, **options)
    assert ended.returncode == 0, f"{command}: {ended.stdout}{ended.stderr}"
    return str(ended.stdout)


def environment(servers: list[Server]) -> dict[str, str]:
    nodes = ",".join(server.url for server in servers)
    return os.environ | {"REDLATCH_NODES": nodes, "PATH": f"{REDLATCH.parent}:{os.environ['PATH']}"}


@functools.cache
def checkout() -> Path:
    """Returns a folder with the files of the last release."""
    if run("git", "rev-parse", "--is-shallow-repository").strip() == "true":
        run("git", "fetch", "--unshallow")

    folder = WORK / COMMIT
    folder.mkdir(exist_ok=True)
    run("git", "archive", "--output", WORK / "tree.tar", COMMIT)
    run("tar", "-xf", WORK / "tree.tar", "-C", folder)
    return folder


@functools.cache
def build_release() -> Libraries:
    """Builds the crates and the CLI of the last release, with today's third-party dependencies."""
    tree = checkout()
    shutil.copy(ROOT / "Cargo.lock", tree)
    # `libraries.BUILD` needs an example, and the real ones take time.
    example = tree / "crates/redlatch-types/examples/empty.rs"
    example.parent.mkdir(exist_ok=True)
    example.write_text("//! Empty.\nfn main() {}\n")

    # Only the build folder is shared, so the old CLI does not replace today's.
    folders = [f"--target-dir={WORK}/target", f"--config=build.build-dir='{ROOT}/target'"]
    # This also keeps the old crates apart from today's in that folder if both have one version.
    unoptimized = [
        f"--config=profile.dev.package.{it}.opt-level=0"
        for it in ("redlatch", "redlatch-core", "redlatch-node")
    ]
    as_today = '--config=profile.dev.package."*".codegen-units=1'
    return Libraries(tree, "--bin=redlatch", "--example=empty", as_today, *folders, *unoptimized)


def build_cli() -> Path:
    build_release()
    return WORK / "target/debug/redlatch"


@functools.cache
def build_worker(is_released: bool = False) -> Path:
    """Builds worker.rs with today's client, or with the client of the last release."""
    program = WORK / ("worker-released" if is_released else "worker-today")
    libraries = build_release() if is_released else today()
    libraries.compile(HERE / "worker.rs", f"-o{program}", packages=["redlatch-cli"])
    return program


@functools.cache
def build_package() -> Path:
    """Builds the npm package of the last release. Returns a project in which it is installed."""
    source = checkout() / "crates/redlatch-wasm/npm"
    # Beside today's project, so that it finds the same Redis libraries.
    project = NPM.with_name(f"release-{COMMIT}")
    installed = project / "node_modules/redlatch"
    if installed.exists():
        return project

    # Today's REDLATCH_GLUE would write today's constants.
    env = {name: value for name, value in os.environ.items() if name != "REDLATCH_GLUE"}
    env |= {"CARGO_TARGET_DIR": str(WORK / "target"), "REDLATCH_QUICK": "1"}
    run("node", "scripts/build.js", cwd=source, env=env)
    shutil.copytree(source, installed, ignore=shutil.ignore_patterns("node_modules", "test"))
    return project


if __name__ == "__main__":
    build_release()
