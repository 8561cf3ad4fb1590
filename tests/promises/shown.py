"""Decides which Rust items are promised: those that the docs show.

The whole rustdoc of the two drivers counts. A type or function of another crate is shown if a page
or an example names it together with its crate and module, or if a shown item takes or returns it.
Its fields and methods count if the docs name them, and its variants always.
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


def only_shown(facts: list[str], tree: Path) -> list[str]:
    """Drops the facts about items that the docs of this tree do not show."""
    sources = [set(re.findall(r"\w+", code)) for code in shown_code(tree)]
    words = set().union(*sources)
    paths = {fact: path for fact in facts if (path := PATH.match(fact))}
    items = {
        path.group(1, 2)
        for path in paths.values()
        if any(source >= {*path[1].split("::"), path[2]} for source in sources)
    }

    def is_shown(path: re.Match[str]) -> bool:
        member = path[3]
        is_named = member is None or member in words or re.match("[A-Z][a-z]", member)
        return path.group(1, 2) in items and bool(is_named)

    # A signature has no modules, so look for its types beside the item, and in the crate's root.
    while True:
        reached = {
            (module, name)
            for fact, path in paths.items()
            if is_shown(path)
            for name in re.findall(r"\b[A-Z]\w+", fact[path.end() :])
            for module in (path[1], path[1].partition("::")[0])
        }
        if reached <= items:
            return [fact for fact in facts if fact not in paths or is_shown(paths[fact])]
        items |= reached


def shown_code(tree: Path) -> Iterator[str]:
    """Yields the code of each example and each page."""
    for file in files(tree, EXAMPLES):
        yield re.sub(r"//.*", "", file.read_text())
    for file in files(tree, PAGES):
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
