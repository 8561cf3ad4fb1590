"""Programs that were written against a release keep working, and so does what they stored."""

import fcntl
import functools
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import time
import unittest
from collections import Counter
from pathlib import Path

import surface
from servers import start_servers, until

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
WORK = ROOT / "target/promises"
REDLATCH, HARNESS = ROOT / "target/debug/redlatch", ROOT / "target/debug/redlatch-harness"
# Where `just test-npm` has installed the package.
NPM = ROOT / "target/npm/fresh"
# Each folder is named after a commit, and has the files that no earlier release had.
RELEASES = sorted((HERE / "released").iterdir())
# It came before the first release, so only a part of the promises holds for it.
PRERELEASE = HERE / "released/c9ff9eb"
TOKIO_FEATURES = ["io-util", "macros", "net", "rt-multi-thread", "signal", "sync", "time"]

# `prebuild` runs beside the tests and writes the same files, so each process waits for the other.
WORK.mkdir(parents=True, exist_ok=True)
fcntl.flock(os.open(WORK, os.O_RDONLY), fcntl.LOCK_EX)


def released(pattern):
    files = [file for release in RELEASES for file in release.glob(pattern)]
    assert files, pattern
    return files


def run(*command, cwd=ROOT, **options):
    ended = subprocess.run(
        command, cwd=cwd, capture_output=True, text=True, timeout=1800, check=False, **options
    )
    assert ended.returncode == 0, f"{command}: {ended.stdout}{ended.stderr}"
    return ended.stdout


def history(*options):
    if run("git", "rev-parse", "--is-shallow-repository").strip() == "true":
        run("git", "fetch", "--unshallow")
    return run("git", "log", "--no-renames", *options).splitlines()


@functools.cache
def checkout(commit):
    folder = WORK / commit
    folder.mkdir(parents=True, exist_ok=True)
    [commit] = history("-1", "--format=%H", commit)
    run("git", "archive", "--output", WORK / "tree.tar", commit)
    run("tar", "-xf", WORK / "tree.tar", "-C", folder)
    return folder


def records():
    """Yields, for each release, a folder from git with its `surface.txt` and `types`."""
    for release in sorted(set(RELEASES) - {PRERELEASE}):
        # Up to this commit, each release had its own copy.
        copy = checkout("04acbc6") / release.relative_to(ROOT)
        # The commit that adds a release's folder changes nothing else of the surface.
        added = history("--diff-filter=A", "--format=%h", "--", release)
        tree = ROOT if copy.exists() or not added else checkout(added[-1])
        yield copy if copy.exists() else tree / HERE.relative_to(ROOT)


@functools.cache
def build(source, tree):
    """Builds a program in a project of its own, with the client of this tree."""
    name = re.sub(r"\W", "-", f"{source.stem}-{source.parent.name}-{tree.name}")
    project = WORK / name
    project.mkdir(parents=True, exist_ok=True)
    shutil.copy(ROOT / "Cargo.lock", project)
    others = sorted(set(re.findall(r"^use redlatch_(\w+)", source.read_text(), re.MULTILINE)))
    paths = "\n".join(f'redlatch-{it}.path = "{tree}/crates/redlatch-{it}"' for it in others)
    client = f'redlatch = {{ path = "{tree}/crates/redlatch", default-features = false }}'
    (project / "Cargo.toml").write_text(f"""
        package = {{ name = "{name}", edition = "2024" }}
        bin = [{{ name = "{name}", path = "{source}" }}]
        profile.dev.debug = false
        # Old programs may use deprecated names, also where RUSTFLAGS makes warnings errors.
        lints.rust.deprecated = "allow"
        [workspace]
        [dependencies]
        tokio = {{ version = "1", features = {TOKIO_FEATURES} }}
        {client if "redlatch::" in source.read_text() else ""}
        {paths}
    """)
    run("cargo", "build", "--quiet", "--target-dir", WORK / "target", cwd=project)
    return WORK / "target/debug" / name


def competing_releases():
    """The first release, the first with shared locks, and the newest. At night, all of them."""
    if os.environ.get("REDLATCH_ALL_RELEASES"):
        return RELEASES
    newest = max(RELEASES, key=lambda it: len(history("--format=%h", it.name)))
    return [HERE / "released/45a02a2", HERE / "released/7a7df3d", newest]


def prebuild():
    """Builds most programs ahead of their tests, which the gate does while other tests wait."""
    for tree in [ROOT, *(checkout(release.name) for release in competing_releases())]:
        build(HERE / "worker.rs", tree)
    for program in released("*.rs"):
        build(program, ROOT)


def environment(servers):
    nodes = ",".join(server.url for server in servers)
    return os.environ | {"REDLATCH_NODES": nodes, "PATH": f"{REDLATCH.parent}:{os.environ['PATH']}"}


def judge(lines):
    """Counts turns. Fails if a writer is beside anybody, or a fence is out of order."""
    turns, inside, highest, written = Counter(), set(), 0, 0
    for step, name, number in map(str.split, lines):
        if step == "out":
            inside.remove(name)
            continue
        fence, is_reader = int(number), name.startswith("reader")
        rivals = [it for it in inside if not (is_reader and it.startswith("reader"))]
        assert not rivals, f"{name} holds the lock beside {rivals}"
        assert fence >= written if is_reader else fence > highest, f"the fence of {name} fell"
        highest, written = max(highest, fence), written if is_reader else fence
        inside.add(name)
        turns[name] += 1
    return turns


def shell_worker(name):
    work = f'echo "in {name} $REDLATCH_FENCE"; sleep 0.1; echo out {name} 0'
    flags = "-qs" if name.startswith("reader") else "-q"
    return [
        "sh",
        "-c",
        f"while :; do redlatch run {flags} --ttl 5s turn -- sh -c '{work}'; done",
        name,
    ]


def failures(servers):
    """Lets two servers hang and restart, one step at a time."""
    for server in servers[:2]:
        yield server.process.send_signal(signal.SIGSTOP)
        yield server.process.send_signal(signal.SIGCONT)
        yield server.kill()
        yield server.start()


class Surface(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.today = surface.facts(ROOT)
        cls.released = "".join((it / "surface.txt").read_text() for it in records()).splitlines()

    def test_the_files_show_the_surface_of_today(self):
        differences = set(self.today) ^ set((HERE / "surface.txt").read_text().splitlines())
        types = surface.types(ROOT).items() ^ surface.read_types(HERE / "types").items()
        differences |= {f"types/{name}" for name, _ in types}
        self.assertFalse(
            len(differences), "\n".join(["run `just record-surface`:", *sorted(differences)])
        )

    def test_nothing_of_a_release_is_missing(self):
        missing = surface.missing(self.released, self.today)
        self.assertFalse(len(missing), "\n".join(["add, deprecate, keep. Gone are:", *missing]))

    def test_a_rename_a_dropped_flag_and_a_changed_key_or_channel_would_be_missed(self):
        for name in [
            "::try_acquire",
            "--max-hold",
            "redlatch:fence:",
            "redlatch:notify:",
            "renewUpTo",
        ]:
            changed = [fact.replace(name, "other") for fact in self.today]
            self.assertIn(name, " ".join(surface.missing(self.released, changed)))

    def test_a_type_may_gain_its_first_trait_but_not_lose_its_last(self):
        self.assertEqual(surface.missing(["X has"], ["X has Debug"]), [])
        self.assertEqual(surface.missing(["X has Debug"], ["X has"]), ["X has Debug"])
        self.assertEqual(surface.missing(["X has"], []), ["X"])

    def test_the_npm_package_fits_the_old_declarations(self):
        check_types(surface.types(ROOT), *(record / "types" for record in records()))

    def test_a_changed_type_would_not_fit(self):
        changed = {
            name: text.replace("remaining(): number", "remaining(): bigint")
            for name, text in surface.types(ROOT).items()
        }
        self.assertRaisesRegex(AssertionError, "bigint", check_types, changed, HERE / "types")


def check_types(today, *old_folders):
    """Checks all in one run of tsc, which takes seconds to start."""
    entries = ["index", "web", "redlock", "testing", "connect"]
    surface.write_types(NPM / "today", today)
    lines = [f'import * as {it} from "./today/{it}.js";' for it in entries]
    for number, old in enumerate(old_folders):
        surface.write_types(NPM / f"released-{number}", surface.read_types(old))
        lines += [
            f'{it} satisfies typeof import("./released-{number}/{it}.js");'
            for it in entries
            if (old / f"{it}.d.ts").exists()
        ]
    (NPM / "fits.ts").write_text("\n".join(lines))

    options = "--strict --noEmit --target es2022 --module nodenext --types node fits.ts"
    run("../node_modules/.bin/tsc", *options.split(), cwd=NPM)


def lost_fixtures(files):
    """The fixtures that git has ever had, and of which none of these files is a copy."""
    kept = set(run("git", "hash-object", *files).split())
    changes = history("--raw", "--no-abbrev", "--diff-filter=A", "--format=", HERE / "released")
    added = {path: blob for *_, blob, _, path in map(str.split, filter(None, changes))}
    # `records` reads these from git.
    is_record = re.compile(r"/(surface\.txt|types/)").search
    return [path for path, blob in added.items() if blob not in kept and not is_record(path)]


class Fixtures(unittest.TestCase):
    def test_each_file_of_a_release_is_here_as_git_has_it_and_only_once(self):
        files = released("*")
        self.assertEqual(lost_fixtures(files), [])
        self.assertEqual(len({file.read_text() for file in files}), len(files))
        self.assertEqual(len(lost_fixtures(set(files) - {PRERELEASE / "plan.json"})), 1)

    def test_each_release_has_programs_and_leases(self):
        for release in set(RELEASES) - {PRERELEASE}:
            names = {"program.rs", "program.mjs", "program.sh", "lease.json", "lease.txt"}
            self.assertLessEqual(names, {file.name for file in release.iterdir()}, release)

    def test_programs_take_their_locks(self):
        for pattern, command in [
            ("*.rs", lambda file: [build(file, ROOT)]),
            ("*.mjs", lambda file: ["node", shutil.copy(file, NPM / "released.mjs")]),
            ("*.sh", lambda file: ["sh", "-e", file]),
        ]:
            for file in released(pattern):
                # New servers, because a job that one program has run once stays done.
                with self.subTest(file), start_servers(3) as servers:
                    self.assertIn("fence", run(*command(file), env=environment(servers)))

    def test_adapters_follow_the_protocol(self):
        [python] = ROOT.glob("target/adapters/plain/**/bin/python")
        for adapter in released("adapter.py"):
            run(HARNESS, "adapter", "check", "--", python, adapter)

    def test_plans_are_replayed(self):
        for plan in released("plan.json"):
            run(HARNESS, "replay", "--out", WORK / "replay", plan.parent)

    def test_histories_are_drawn(self):
        for history in released("history.json"):
            self.assertIn("<svg", run("node", "harness/simulator/src/report/page/svg.mjs", history))

    def test_leases_are_released_with_the_old_configuration(self):
        for file, config in itertools.product(released("lease.*"), released("redlatch.toml")):
            # The fixtures have expired.
            lease = re.sub(r"\b\d{13}\b", str(int(time.time() + 600) * 1000), file.read_text())
            with start_servers(1) as [server]:
                server.ask("SET", "lock:deploy", re.search("[0-9a-f]{40}", lease)[0], "EX", "600")
                flags = ["--json", "--config", config, "-n", server.url]
                self.assertTrue(
                    json.loads(run(REDLATCH, "release", *flags, input=lease))["released"]
                )
                self.assertEqual(server.ask("EXISTS", "lock:deploy"), ["0"])


class Together(unittest.TestCase):
    def compete(self, commands, hold_ms=5):
        """Starts workers on five servers. Returns these, and a function that awaits more turns."""
        servers = self.enterContext(start_servers(5))
        log = WORK / "turns.log"
        log.unlink(missing_ok=True)
        env = environment(servers) | {"HOLD_MS": str(hold_ms)}
        for command in commands:
            with log.open("a") as out:
                worker = subprocess.Popen(command, env=env, stdout=out, process_group=0)
            self.enterContext(worker)
            self.addCleanup(os.killpg, worker.pid, signal.SIGKILL)

        def so_far():
            return judge(log.read_text().split("\n")[:-1])

        def more(count, workers=0):
            before = so_far()
            until(f"{workers} have had a turn", lambda: len(so_far() - before) >= workers, 300)
            until(f"{count} more turns", lambda: (so_far() - before).total() >= count, 300)
            return so_far() - before

        until("each has had a turn", lambda: so_far().keys() >= {it[-1] for it in commands})
        return servers, more

    def test_old_and_new_clients_take_turns_while_servers_hang_and_restart(self):
        chosen = set(competing_releases())
        for releases in filter(None, [chosen & {PRERELEASE}, chosen - {PRERELEASE}]):
            trees = {it.name: checkout(it.name) for it in releases} | {"today": ROOT}
            workers = [[build(HERE / "worker.rs", tree), name] for name, tree in trees.items()]
            servers, more = self.compete(workers * 2)
            turns = more(150)
            for _ in failures(servers):
                turns += more(40)
            self.doCleanups()
            print(dict(turns))
            fair_share = turns.total() / len(trees)
            self.assertGreater(min(turns[name] for name in trees), fair_share / 2, turns)

    def test_node_rust_and_the_command_get_equal_turns(self):
        _, more = self.compete(
            [
                ["node", shutil.copy(HERE / "worker.mjs", NPM), "node"],
                [build(HERE / "worker.rs", ROOT), "rust"],
                shell_worker("sh"),
            ],
            hold_ms=100,
        )
        turns = more(int(os.environ.get("TURNS", 150)))
        print(dict(turns))
        # The command starts anew for each turn, which a busy machine can make it miss.
        for name, share in ("node", 0.9), ("rust", 0.9), ("sh", 0.5):
            self.assertGreater(turns[name], share * max(turns.values()))

    def test_50_readers_and_5_writers_in_three_languages_all_get_turns_while_servers_fail(self):
        readers = [f"reader{number}" for number in range(50)]
        # The first release with shared locks. Readers starve the writers of older ones.
        old = checkout("7a7df3d")
        commands = [
            ["node", shutil.copy(HERE / "worker.mjs", NPM), *readers[:11], "node"],
            ["node", shutil.copy(HERE / "worker.mjs", NPM), "connect", *readers[11:22]],
            [build(HERE / "reader.rs", ROOT), *readers[22:34]],
            [build(HERE / "reader.rs", old), *readers[34:45]],
            [build(HERE / "worker.rs", ROOT), "rust"],
            [build(HERE / "worker.rs", old), "old-rust"],
            *map(shell_worker, [*readers[45:], "sh"]),
        ]
        servers, more = self.compete(commands, hold_ms=100)
        turns = sum((more(100, workers=55) for _ in failures(servers)), Counter())
        print(dict(turns))
        self.assertEqual(len(turns), 55)

    def test_the_judge_finds_two_holders_and_a_fence_that_falls(self):
        for log in (
            ["in a 1", "in b 2"],
            ["in reader 1", "in b 2"],
            ["in a 2", "out a 0", "in b 1"],
        ):
            self.assertRaises(AssertionError, judge, log)
