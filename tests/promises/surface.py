"""Everything that programs can rely on, as one fact a line.

`just record-surface` writes them to `surface.txt`, and the declarations of the npm package to
`types`. The next release is compared with these files. In a line `X has A B`, each word is a fact.
`X is that of CRATE` also stands for the facts of that crate's item with the same name.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import rust_api
from servers import Server, start_servers
from shown import only_shown


def facts(root: Path) -> list[str]:
    programs = root / "target/debug"
    found = [*rust_api.facts(), *declarations(root), *metrics(root)]
    found += [*flags(programs / "redlatch"), *flags(programs / "redlatch-harness")]
    found += histories(programs / "redlatch-harness")
    with start_servers(1) as [server]:
        found += outputs(programs / "redlatch", server)
    copies = set(reexported(found))
    if not copies.issubset(found):
        raise ValueError(f"a re-export differs from its original: {copies.difference(found)}")
    return sorted(set(found) - copies)


def reexported(lines: list[str]) -> Iterator[str]:
    for path, crate in re.findall(r"^(\S+) is that of (\w+)$", "\n".join(lines), re.MULTILINE):
        original = re.compile(rf"{crate}::{path.rpartition('::')[2]}\b")
        own = (line for line in lines if original.match(line) and " is that of " not in line)
        yield from (original.sub(path, line, count=1) for line in own)


def types(root: Path) -> dict[str, str]:
    """The declarations of the npm package, by file."""
    dist = root / "crates/redlatch-wasm/npm/dist"
    # Private members would make each class differ from its copy.
    noise = re.compile(r"^ *(/\*\*.*?\*/|#private;|export \{\};)\n", re.MULTILINE | re.DOTALL)
    return {name: noise.sub("", text) for name, text in read_types(dist).items()}


def read_types(folder: Path) -> dict[str, str]:
    return {str(it.relative_to(folder)): it.read_text() for it in folder.rglob("*.d.ts")}


def write_types(folder: Path, files: dict[str, str]) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def missing(released: list[str], today: list[str]) -> list[str]:
    def single(lines: list[str]) -> Iterator[str]:
        # A function that becomes `const` still is what it was.
        lines = [*lines, *(line.removesuffix(" const") for line in lines)]
        for line in [*lines, *reexported(lines)]:
            # A type may move from one crate to another.
            fact = line.partition(" is that of ")[0]
            # A type without traits may gain its first.
            subject, has, parts = fact.rstrip().removesuffix(" has").partition(" has ")
            yield subject
            yield from (f"{subject}{has}{part}" for part in parts.split())

    return sorted(set(single(released)) - set(single(today)))


def breaks(released: list[str], today: list[str], changelog: str) -> list[str]:
    """Returns the missing facts for which the newest version of the changelog has no upgrade step.

    A step has to name, in backticks, the item that has changed, or a removed item that contains it.
    """
    newest = changelog.split("\n## ")[1]
    steps = "".join(re.findall(r"^### Upgrade from .*\n((?:(?!#).*\n)*)", newest, re.MULTILINE))
    named = set(re.findall(r"[\w-]+", " ".join(re.findall(r"`(.*?)`", steps))))
    existing = {path for fact in today for path in paths_of(fact)}

    def has_step(fact: str) -> bool:
        removed = [path for path in paths_of(fact) if path not in existing]
        return any(name_of(it) in named for it in [fact, *removed])

    return [fact for fact in missing(released, today) if not has_step(fact)]


def paths_of(fact: str) -> list[str]:
    """Returns the path of the item that a fact is about, after those of its parents."""
    path = re.match(r"\w+(::\w+)+|npm \w+", fact)
    return list(itertools.accumulate(path[0].split("::"), "{}::{}".format)) if path else []


def name_of(fact: str) -> str:
    """Returns the name that users know: of an item, a trait, a flag, a field or an exit code."""
    subject, _, part = fact.partition(" has ")
    if part.startswith("."):
        return str(re.findall(r"\w+", part)[0])
    return str(re.findall(r"[\w-]+", part or [subject, *paths_of(subject)][-1])[-1])


def run(*command: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    words, env = [str(word) for word in command], os.environ | {"REDLATCH_CONFIG": os.devnull}
    return subprocess.run(
        words, input=stdin, env=env, capture_output=True, text=True, timeout=300, check=False
    )


def has(subject: str, parts: Iterable[str]) -> str:
    return f"{subject} has {' '.join(sorted(set(parts)))}"


def flags(program: Path, *words: str) -> Iterator[str]:
    text = run(program, *words, "--help").stdout
    found = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)( <)?", text, re.MULTILINE)
    names = [name + "=" * bool(value) for *both, value in found for name in both if name]
    yield has(" ".join([program.name, *words]), names)
    commands = "".join(re.findall(r"^Commands\b.*:\n((?:.+\n)+)", text, re.MULTILINE))
    for command in re.findall(r"^  (?!help)([\w-]+)", commands, re.MULTILINE):
        yield from flags(program, *words, command)


def fields(value: object, path: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for key, part in value.items():
            yield from fields(part, f"{path}.{key}")
    elif isinstance(value, list):
        for part in value:
            yield from fields(part, f"{path}[]")
    elif path.endswith((".state", ".kind", ".severity", ".version", ".released")):
        yield f"{path}={value}"
    else:
        yield f"{path}:{type(value).__name__}"


def outputs(redlatch: Path, server: Server) -> Iterator[str]:
    """Exit codes and JSON, of commands that build on one another."""
    steps = """declare-fresh --json; status --json a; acquire --json --ttl 1h a; extend --json;
        status --json a; run --wait 0 a -- true; release --json; extend; revoke a; doctor --json;
        run b -- false; run b -- /nonexistent; run b -- /; run --ttl 0 b -- true; load-scripts;
        run --max-hold 2s b -- sleep 60; release --lease-file /nonexistent; declare-fresh"""
    lease = ""
    for number, step in enumerate(steps.split(";"), 1):
        command, *args = step.split()
        ended = run(redlatch, command, "-n", server.url, "--node-timeout=9s", *args, stdin=lease)
        lease = ended.stdout if command == "acquire" else lease
        found = fields(json.loads(ended.stdout)) if "--json" in args else []
        yield has(f"step {number:02}: {step.strip()}", [f"exit={ended.returncode}", *found])
    ended = run(redlatch, "release", "-n", server.url, stdin="no lease")
    yield f"release of what is no lease has exit={ended.returncode}"


def histories(harness: Path) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as folder:
        run(harness, "bugs", "--stories", "--out", folder, "M01", "M02", "M03", "M05")
        events = [
            json.loads(line)
            for file in Path(folder).rglob("history.jsonl")
            for line in file.read_text().splitlines()
        ]
    for kind in ("acquire", "sent", "granted"):
        yield has(f"history {kind}", (key for it in events if it["f"] == kind for key in it))


def metrics(root: Path) -> Iterator[str]:
    """From the table in the manual, which a test compares with what clients report."""
    pages = "".join(page.read_text() for page in root.glob("docs/*.md"))
    for name, kind, labels in re.findall(r"\n\| `(redlatch_\w+)` \| (.*?) \| (.*?) \|", pages):
        names = "".join(re.findall(r"`\w+`", labels))
        yield has(f"metric {name}{names} ({kind})", ["values", *re.findall(r"\w+", labels)])


def declarations(root: Path) -> Iterator[str]:
    """The names in the npm package. Its compiler compares their types: see `test_surface.py`."""
    package = root / "crates/redlatch-wasm/npm"
    yield has("npm", json.loads((package / "package.json").read_text())["exports"])
    yield has(
        "npm exports", re.findall(r"\b\w+(?=,|\s+})", (package / "dist/exports.d.ts").read_text())
    )
    for file in package.glob("dist/**/*.d.ts"):
        block = r"^export [\w ]*(?:class|interface|type) (\w+)\b(?! = typeof).*\{\n((?:    .*\n)+)"
        for name, body in re.findall(block, file.read_text(), re.MULTILINE):
            members = re.findall(r"^    (?:readonly |get )?(\w+\??)", body, re.MULTILINE)
            yield has(f"npm {name}", members)


if __name__ == "__main__":
    here = Path(__file__).resolve().parent
    promised = only_shown(facts(here.parents[1]), here.parents[1])
    (here / "surface.txt").write_text("".join(f"{fact}\n" for fact in promised))
    write_types(here / "types", types(here.parents[1]))
