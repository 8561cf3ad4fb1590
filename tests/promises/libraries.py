"""Compiles and documents Rust code with the libraries that cargo has already built.

A cargo project of its own would select other features, and so compile most dependencies again.
"""

import functools
import json
import os
import subprocess
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# With an example among the targets, dependencies get the features of scripts/commands.sh.
BUILD = "build --workspace --all-features --message-format=json-render-diagnostics"


@functools.cache
def today() -> "Libraries":
    return Libraries(ROOT, "--locked", "--lib", "--example=quick_start")


def cargo(tree: Path, *arguments: str) -> list[Any]:
    """Returns the JSON messages of a command."""
    output = subprocess.check_output(["cargo", "--quiet", *arguments], cwd=tree, text=True)
    return [json.loads(line) for line in output.splitlines()]


class Libraries:
    """The libraries that one build of a workspace needs."""

    def __init__(self, tree: Path, *arguments: str) -> None:
        messages = cargo(tree, *BUILD.split(), *arguments)
        artifacts = [it for it in messages if it["reason"] == "compiler-artifact"]
        artifacts = [it for it in artifacts if it["target"]["crate_types"] != ["bin"]]
        self.folders = {Path(file).parent for it in artifacts for file in it["filenames"]}
        # A library that macros use too can have a second build, with fewer features.
        artifacts.sort(key=lambda it: len(it["features"]))
        self.artifacts = {it["package_id"]: it for it in artifacts}

        flags = "--format-version=1 --all-features --filter-platform=host-tuple"
        [metadata] = cargo(tree, "metadata", *flags.split())
        members = [it for it in metadata["packages"] if it["id"] in metadata["workspace_members"]]
        self.packages = {it["name"]: it for it in members}
        self.dependencies = {it["id"]: it["deps"] for it in metadata["resolve"]["nodes"]}

    def flags(self, *packages: str) -> list[str]:
        """Returns the flags with which code can use the dependencies of these packages."""
        ids = [self.packages[name]["id"] for name in packages]
        # The dependencies of a package's tests may not have been built.
        externs = {
            f"--extern={it['name']}={file}"
            for package in ids
            for it in self.dependencies[package]
            for file in self.artifacts.get(it["pkg"], {}).get("filenames", [])
        }
        return [*sorted(externs), *(f"-Ldependency={it}" for it in sorted(self.folders))]

    def compile(self, source: Path, *flags: str, packages: list[str], **variables: str) -> None:
        command = ["rustc", "--edition=2024", str(source), *flags, *self.flags(*packages)]
        check(command, variables)

    def document(self, package: str, folder: Path) -> Any:
        """Returns rustdoc's JSON. Fails if rustdoc warns, such as of a broken link."""
        manifest = self.packages[package]
        artifact = self.artifacts[manifest["id"]]
        crate = artifact["target"]["name"]

        command = ["rustdoc", artifact["target"]["src_path"], f"--crate-name={crate}"]
        command += [f"--edition={manifest['edition']}", f"--out-dir={folder}", "-Dwarnings"]
        command += ["--crate-type=lib", "-Zunstable-options", "--output-format=json"]
        command += [f'--cfg=feature="{it}"' for it in artifact["features"]]
        command += [it for it in self.flags(package) if not it.startswith(f"--extern={crate}=")]

        # The macros of clap and wasm-bindgen read these.
        keys = "name", "version", "description"
        variables = {f"CARGO_PKG_{it.upper()}": manifest[it] for it in keys}
        variables["CARGO_MANIFEST_DIR"] = str(Path(manifest["manifest_path"]).parent)
        check(command, variables | {"RUSTC_BOOTSTRAP": "1"})
        return json.loads((folder / f"{crate}.json").read_text())


def check(command: list[str], variables: dict[str, str]) -> None:
    env = os.environ | variables
    ended = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, f"{command[:3]}: {ended.stderr}"
