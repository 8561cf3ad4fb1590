"""Today's API, flags, exit codes, JSON and metrics contain what the last release showed."""

import re
import unittest

import surface
from last_release import HERE, NPM, ROOT, checkout, run
from shown import only_shown

CHANGELOG = (ROOT / "CHANGELOG.md").read_text()
# test_stored.py checks keys and channels. No script is promised.
NO_API = ("channel ", "key ", "script ")


class Surface(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.today = surface.facts(ROOT)
        cls.record = checkout() / HERE.relative_to(ROOT)
        lines = (cls.record / "surface.txt").read_text().splitlines()
        cls.released = only_shown([it for it in lines if not it.startswith(NO_API)], checkout())

    def test_the_files_show_the_surface_of_today(self):
        recorded = (HERE / "surface.txt").read_text().splitlines()
        differences = set(only_shown(self.today, ROOT)) ^ set(recorded)
        types = surface.types(ROOT).items() ^ surface.read_types(HERE / "types").items()
        differences |= {f"types/{name}" for name, _ in types}
        self.assertFalse(
            len(differences), "\n".join(["run `just record-surface`:", *sorted(differences)])
        )

    def test_each_break_has_its_upgrade_step(self):
        breaks = surface.breaks(self.released, self.today, CHANGELOG)
        self.assertFalse(len(breaks), "\n".join(["the changelog has no step for:", *breaks]))

    def test_a_rename_is_a_break_until_an_upgrade_step_names_it(self):
        names = "try_acquire poll_action LeaseView --keep-nodes renewUpTo valid_until_ms"
        for name in names.split():
            # Other items keep the name in their signatures.
            is_subject = re.compile(rf"^([\w:]+::|.* has .*){name}\b")
            changed = [is_subject.sub(r"\1other", fact) for fact in self.released]
            step = f"- `{name}` is gone.\n"
            for changelog, is_break in [
                (f"\n## 2\n### Changed\n{step}", True),
                (f"\n## 2\n## 1\n### Upgrade from 0\n{step}", True),
                ("\n## 2\n### Upgrade from 1\n- `Redlatch` and `Endpoint` differ.\n", True),
                (f"\n## 2\n### Upgrade from 1\n{step}", False),
            ]:
                found = surface.breaks(self.released, changed, changelog)
                self.assertEqual(bool(found), is_break, (name, changelog, found))

    def test_a_type_may_gain_its_first_trait_but_not_lose_its_last(self):
        self.assertEqual(surface.missing(["X has"], ["X has Debug"]), [])
        self.assertEqual(surface.missing(["X has Debug"], ["X has"]), ["X has Debug"])
        self.assertEqual(surface.missing(["X has"], []), ["X"])

    def test_the_npm_package_fits_the_old_declarations(self):
        gone = surface.missing(self.released, self.today)
        removed = [it.split()[-1] for it in gone if it.startswith("npm exports has ")]
        check_types(surface.types(ROOT), self.record / "types", removed)

    def test_a_changed_type_would_not_fit(self):
        changed = {
            name: text.replace("remaining(): number", "remaining(): bigint")
            for name, text in surface.types(ROOT).items()
        }
        self.assertRaisesRegex(AssertionError, "bigint", check_types, changed, HERE / "types")


def check_types(today, old, removed=()):
    """Checks each entry point of the package, without the exports that were removed."""
    surface.write_types(NPM / "today", today)
    surface.write_types(NPM / "released", surface.read_types(old))
    omitted = " | ".join(["never", *map(repr, removed)])
    lines = [
        f'import * as {it} from "./today/{it}.js";\n'
        f'{it} satisfies Omit<typeof import("./released/{it}.js"), {omitted}>;\n'
        for it in ["index", "web", "redlock", "testing", "connect"]
    ]
    (NPM / "fits.ts").write_text("".join(lines))

    options = "--strict --noEmit --target es2022 --module nodenext --types node fits.ts"
    run("../node_modules/.bin/tsc", *options.split(), cwd=NPM)
