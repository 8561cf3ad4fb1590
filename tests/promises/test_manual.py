"""The reference and the page of errors agree with `surface.txt`, which is made from the code."""

import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SURFACE = (ROOT / "tests/promises/surface.txt").read_text()
REFERENCE = (ROOT / "docs/reference.md").read_text()
ERRORS = (ROOT / "docs/errors.md").read_text()


def words(pattern, text=SURFACE):
    found = set(re.findall(r"[\w-]+", " ".join(re.findall(pattern, text, re.M))))
    assert found, pattern
    return found


def rust(types):
    return words(rf"^{types}::([a-z_]+)\b")


# The names that the reference must have. It leaves out constructors and plain accessors.
REQUIRED = {
    "JavaScript": words(
        r"^npm (?:Client|ConnectedRedlatch|(?:Client|Connect|Job|Lock)Options) has (.*)"
    )
    | words(r"^npm Lock has (.* fence .*)"),
    "Rust": rust("redlatch::(?:Redlatch|Guard|Options)"),
    "edge Rust": rust("redlatch_wasm::(?:Redlatch|Guard|Options)"),
    "shell": words(r"^redlatch ([\w-]+) has"),
    "`Endpoint`": words(r"^redlatch_core::Config::(with_\w+)"),
}
LEFT_OUT = {"new", "builder", "fake", "clock", "view", "resources", "completions", "man"}
# Other names that it may have.
ALLOWED = {
    "JavaScript": words(r"^npm exports has (.*)"),
    "Rust": rust("redlatch::Builder"),
    "edge Rust": rust("redlatch_wasm::Builder"),
    "shell": words(r"^redlatch [\w-]+ has (.*)"),
    "`Endpoint`": rust("redlatch_core::(?:Config|Retry|embed::Endpoint)"),
}


def names_in(page, client):
    """Returns the names in a client's columns."""
    names = set()
    for table in re.findall(r"(?:^\|.*\n)+", page, re.M):
        rows = [line.split("|") for line in table.splitlines()]
        for head, *cells in zip(*rows, strict=True):
            if client in head.strip().split(", "):
                names |= words(r"`([\w-]+)`", " ".join(cells))
    return names


def wrong_names(page):
    wrong = []
    for client, required in REQUIRED.items():
        names = names_in(page, client)
        wrong += [f"{client} lacks {it}" for it in names - required - ALLOWED[client]]
        wrong += [f"the page lacks {it} of {client}" for it in required - names - LEFT_OUT]
    return wrong


def missing_errors(page):
    exits = (ROOT / "crates/redlatch-cli/src/exit.rs").read_text()
    codes = words(r"^ +(\d\d+)\S*  ", exits) | words(r"=> (\d\d+),", exits)
    variants = words(r"^redlatch::Error::([A-Z]\w+)")
    classes = {it.removesuffix("Error") for it in ALLOWED["JavaScript"] if it.endswith("Error")}
    named = words(r"`(\w+?)(?:Error)?`", page) | words(r"\b\d+\b", page)
    return (codes | variants | classes) - named


class Manual(unittest.TestCase):
    def test_the_reference_has_the_names_of_each_client(self):
        self.assertEqual(wrong_names(REFERENCE), [])
        self.assertEqual(
            wrong_names(REFERENCE.replace("`acquire_by`", "`check`")),
            ["Rust lacks check", "the page lacks acquire_by of Rust"],
        )

    def test_each_error_and_exit_code_is_explained(self):
        self.assertEqual(missing_errors(ERRORS), set())
        self.assertEqual(missing_errors(re.sub("Closed|74", "", ERRORS)), {"Closed", "74"})
