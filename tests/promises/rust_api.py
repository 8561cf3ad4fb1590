"""The public API of the crates, from the JSON of rustdoc.

cargo-public-api and cargo-semver-checks do not follow a `pub use` into another crate, so to them
each type that `redlatch` has from `redlatch-types` would be gone.
"""

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import libraries

CRATES = ["redlatch", "redlatch_core", "redlatch_node", "redlatch_simulator", "redlatch_harness"]
CRATES += ["redlatch_wasm"]
# Programs cannot name these traits, or hardly rely on them.
UNSTABLE = {"Freeze", "StructuralPartialEq", "UnsafeUnpin", "UnwindSafe", "RefUnwindSafe", "Unpin"}


def facts() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as folder:
        crates = {
            name: libraries.today().document(name.replace("_", "-"), Path(folder))
            for name in [*CRATES, "redlatch_types"]
        }
    api = Api(crates)
    for name in CRATES:
        yield from api.describe(name, crates[name]["root"], name)


def words(value: Any) -> Iterator[str]:
    """The names in a type or a bound, without the modules that they come from."""
    if isinstance(value, str) and value not in ("", "none", "Rust"):
        yield value.rpartition("::")[2]
    elif isinstance(value, list):
        for part in value:
            yield from words(part)
    elif isinstance(value, dict) and not str(value.get("name")).startswith("impl "):
        for key, part in value.items():
            if part is True or key in ("borrowed_ref", "slice", "tuple", "impl_trait"):
                yield {"borrowed_ref": "&", "impl_trait": "impl"}.get(key, key.removeprefix("is_"))
            yield from words(part)


def text(*values: Any) -> str:
    return " ".join(words(list(values)))


class Api:
    def __init__(self, crates: dict[str, Any]) -> None:
        self.crates = crates
        self.definitions = {
            (tuple(entry["path"]), entry["kind"]): (name, number)
            for name, crate in crates.items()
            for number, entry in crate["paths"].items()
            if entry["crate_id"] == 0
        }

    def item(self, crate: str, number: object) -> Any:
        return self.crates[crate]["index"].get(str(number))

    def describe(self, crate: str, number: object, path: str) -> Iterator[str]:
        item = self.item(crate, number)
        if item is None:
            entry = self.crates[crate]["paths"].get(str(number), {"path": [""], "kind": ""})
            definition = self.definitions.get((tuple(entry["path"]), entry["kind"]))
            if definition:
                yield from self.describe(*definition, path)
            if not definition or definition[0] in CRATES:
                yield f"{path} is that of {entry['path'][0]}"
            return
        [(kind, inner)] = item["inner"].items()
        if kind == "module":
            yield from self.members(crate, inner["items"], path)
        elif kind == "function":
            inputs = ", ".join(text(type_) for _, type_ in inner["sig"]["inputs"])
            rest = text(inner["sig"]["output"], inner["generics"], inner["header"])
            yield f"{path}({inputs}) {rest}".rstrip()
        elif kind in ("struct", "enum", "variant"):
            yield from self.data(crate, item, path)
        elif kind == "trait":
            items = [self.item(crate, member) for member in inner["items"]]
            owed = [it for it in items if not it["inner"].get("function", {}).get("has_body")]
            yield f"{path} requires {text(inner['bounds'], sorted(it['name'] for it in owed))}"
            yield from self.members(crate, inner["items"], path)
        else:
            yield f"{path}: {text(inner.get('type', inner) if kind != 'macro' else kind)}".rstrip()

    def members(self, crate: str, numbers: list[int], path: str) -> Iterator[str]:
        for item in filter(None, (self.item(crate, number) for number in numbers)):
            member = item["inner"].get("use", item)
            inside = path if member.get("is_glob") else f"{path}::{member['name']}"
            yield from self.describe(crate, member["id"], inside)

    def data(self, crate: str, item: Any, path: str) -> Iterator[str]:
        """Describes a struct, an enum or a variant. One that is exhaustive is a single fact."""
        [inner] = item["inner"].values()
        shape = inner.get("kind", inner)
        if isinstance(shape, str):
            shape = {}
        shape = shape.get("plain") or shape.get("struct") or shape
        numbers = shape.get("variants") or shape.get("fields") or shape.get("tuple") or []
        is_open = "non_exhaustive" in str(item["attrs"]) or shape.get("has_stripped_fields")
        if is_open or None in numbers:
            yield from self.members(crate, numbers, path)
        else:
            parts = sorted(fact.removeprefix("::") for fact in self.members(crate, numbers, ""))
            yield f"{path} {{ {'; '.join(parts)} }}" if parts else path
        traits = set()
        for number in inner.get("impls", []):
            block = self.item(crate, number)["inner"]["impl"]
            if block["trait"] is None:
                yield from self.members(crate, block["items"], path)
            elif not block["blanket_impl"] and not block["is_negative"]:
                items = [self.item(crate, member)["inner"] for member in block["items"]]
                types = [it["assoc_type"]["type"] for it in items if "assoc_type" in it]
                traits.add("/".join(words([block["trait"], types])))
        if "impls" in inner:
            yield f"{path} has {' '.join(sorted(traits - UNSTABLE))}"
