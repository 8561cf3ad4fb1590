"""The last release, and programs that are built with it or with today's code."""

import fcntl
import functools
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from servers import Server

# The commit whose docs are promised. Each release changes this line.
COMMIT = "804073c4"

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
WORK = ROOT / "target/promises"
REDLATCH, HARNESS = ROOT / "target/debug/redlatch", ROOT / "target/debug/redlatch-harness"
# Where `just test-npm` has installed today's package.
NPM = ROOT / "target/npm/fresh"
TOKIO_FEATURES = ["io-util", "macros", "net", "rt-multi-thread", "signal", "sync", "time"]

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
def build_worker(tree: Path) -> Path:
    """Builds worker.rs in a project of its own, with the client of this tree."""
    name = "worker-today" if tree == ROOT else "worker-released"
    project = WORK / name
    project.mkdir(exist_ok=True)
    shutil.copy(ROOT / "Cargo.lock", project)
    (project / "Cargo.toml").write_text(f"""
        package = {{ name = "{name}", edition = "2024" }}
        bin = [{{ name = "{name}", path = "{HERE}/worker.rs" }}]
        profile.dev.debug = false
        [workspace]
        [dependencies]
        tokio = {{ version = "1", features = {TOKIO_FEATURES} }}
        redlatch = {{ path = "{tree}/crates/redlatch", default-features = false }}
    """)
    run("cargo", "build", "--quiet", "--target-dir", WORK / "target", cwd=project)
    return WORK / "target/debug" / name


@functools.cache
def build_cli() -> Path:
    """Builds the CLI of the last release."""
    unoptimized = [
        f"--config=profile.dev.package.{it}.opt-level=0" for it in ("redlatch", "redlatch-core")
    ]
    flags = ["--quiet", "--package=redlatch-cli", "--target-dir", WORK / "target"]
    run("cargo", "build", *flags, *unoptimized, cwd=checkout())
    return WORK / "target/debug/redlatch"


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
    build_worker(ROOT)
    build_worker(checkout())
    build_cli()
    build_package()
