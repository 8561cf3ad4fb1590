"""Decides which Rust items are promised: those that the docs show.

The whole rustdoc of the two drivers counts. A type or function of another crate is shown if a page
or an example imports it or names its path, or if a shown item takes or returns it. Its fields and
methods count if a page or an example about that crate names them, and its variants always.
"""

import re
from collections.abc import Iterator
from pathlib import Path

# The crate and its modules, the item, and perhaps a member of that item.
PATH = re.compile(
    r"(redlatch_(?:core|node|simulator|harness)(?:::[a-z_]+)*)::(\w+)(?:::(\w+))?(?![\w:]*::)"
)
EXAMPLES = ["examples/**/*.rs", "crates/*/examples/**/*.rs", "harness/*/examples/*.rs"]
PAGES = ["README.md", "docs/*.md", "crates/**/README.md", "examples/*/README.md", "harness/*.md"]
FIRST_PAGES = ["crates/*/src/lib.rs", "harness/*/src/lib.rs", "harness/src/embedded/mod.rs"]
SESSION = "crates/redlatch-core/src/session.rs"
GUIDES = ["crates/redlatch-core/src/session/guide.md"]


def only_shown(facts: list[str], tree: Path) -> list[str]:
    """Drops the facts about items that the docs of this tree do not show."""
    sources = list(shown_code(tree))
    named = {pair for code in sources for pair in parents_and_names(code)}
    # The manual calls the core `Endpoint`.
    members = {
        (crate, member)
        for code in sources
        for crate in set(re.findall(r"redlatch_\w+", code.replace("`Endpoint`", "redlatch_core")))
        for member in re.findall(r"(?:\.|::|`|fn |const |type )(\w+)", code)
    }

    paths = {fact: path for fact in facts if (path := PATH.match(fact))}
    items = {it.group(1, 2) for it in paths.values() if (it[1].split("::")[-1], it[2]) in named}

    def is_shown(path: re.Match[str]) -> bool:
        crate, member = path[1].partition("::")[0], path[3]
        is_named = member is None or (crate, member) in members or re.match("[A-Z][a-z]", member)
        return path.group(1, 2) in items and bool(is_named)

    # A signature has no modules, so look for its types beside the item, and in the crate's root.
    while True:
        reached = {
            (module, name)
            for fact, path in paths.items()
            if is_shown(path) and " has " not in fact
            for name in re.findall(r"\b[A-Z]\w+", fact[path.end() :])
            for module in (path[1], path[1].partition("::")[0])
        }
        if reached <= items:
            return [fact for fact in facts if fact not in paths or is_shown(paths[fact])]
        items |= reached


def parents_and_names(code: str) -> Iterator[tuple[str, str]]:
    """Yields `(a, b)` for each `a::b`, and for each name in `a::{b, c}`."""
    yield from re.findall(r"(?=\b(\w+)::(\w+))", code)
    for parent, names in re.findall(r"(\w+)::\{(.*?)\}", code, re.DOTALL):
        yield from ((parent, name) for name in re.findall(r"\w+", names))


def shown_code(tree: Path) -> Iterator[str]:
    """Yields the code of each example and each page."""
    for file in files(tree, EXAMPLES):
        yield re.sub(r"//.*", "", file.read_text())
    for file in files(tree, PAGES + GUIDES):
        yield code_in(file.read_text())
    for file in files(tree, FIRST_PAGES):
        yield code_in(comments(file, "//!"))
    yield " ".join(re.findall(r"(?s)```.*?```", comments(tree / SESSION, "///")))


def files(tree: Path, patterns: list[str]) -> list[Path]:
    found = (file for pattern in patterns for file in tree.glob(pattern))
    return [it for it in found if not {"node_modules", "target"} & {*it.relative_to(tree).parts}]


def code_in(markdown: str) -> str:
    return " ".join(re.findall(r"(?s)```.*?```|`.*?`", markdown))


def comments(file: Path, mark: str) -> str:
    return "".join(re.findall(rf"^{mark}(.*\n)", file.read_text(), re.MULTILINE))
