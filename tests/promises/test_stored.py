"""What any release has stored, on the nodes or in files, is read with the right values.

Each folder of `released` is named after the commit whose programs wrote its files. Never edit them.
"""

import itertools
import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
import time
import unittest
from datetime import UTC, datetime
from pathlib import Path

from last_release import HARNESS, HERE, NPM, REDLATCH, WORK, environment, run
from servers import Server, start_servers, until


def released(pattern):
    files = sorted(HERE.glob(f"released/*/{pattern}"))
    assert files, pattern
    return files


def unexpired(lease):
    return re.sub(r"\b\d{13}\b", str(int(time.time() + 590) * 1000), lease)


def field(lease, name):
    return re.search(rf" {name}=(\w+)", lease)[1]


def token(lease):
    return re.search("[0-9a-f]{40}", lease)[0]


def stopped_clock(millis):
    """Returns an environment in which the wall clock stands still, so that no key expires."""
    [library] = Path("/usr/lib").glob("**/faketime/libfaketime.so.1")
    # Half a millisecond more, because libfaketime reads the fraction as a float.
    now = datetime.fromtimestamp((millis + 0.5) / 1000, UTC)
    return os.environ | {
        # `preload` in harness/src/live/node/clock.rs says why libc follows.
        "LD_PRELOAD": f"{library}:libc.so.6",
        "FAKETIME": f"{now:%Y-%m-%d %H:%M:%S.%f}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "TZ": "UTC",
    }


def start_server(test, *options, env=None):
    server = Server(test.enterContext(tempfile.TemporaryDirectory()), *options, env=env)
    test.addCleanup(server.process.wait)
    test.addCleanup(server.process.terminate)
    return server


class Node:
    """The tests of one record of record.py, on a server that is restored from it."""

    def setUp(self):
        self.record = json.loads(self.file.read_text())
        self.leases = self.record["leases"]
        self.server = self.restore(self.record["time_ms"])

    def restore(self, millis):
        server = start_server(self, env=stopped_clock(millis))

        # For the restart guard, this is still the same process.
        run_id = re.search(r"run_id:(\w+)", " ".join(server.ask("INFO", "server")))[1]
        lines = "\n".join(map(shlex.join, self.record["commands"]))
        run("redis-cli", "-p", server.port, input=lines.replace(self.record["run_id"], run_id))
        return server

    def cli(self, line, lease=""):
        name, *args = line.split()
        flags = ["--config", os.devnull, "--node-timeout=9s"]
        flags += [] if "--key-prefix" in line else ["--key-prefix=lock:"]
        return subprocess.run(
            [REDLATCH, name, *flags, *args],
            env=environment([self.server]),
            input=unexpired(lease),
            capture_output=True,
            text=True,
            timeout=120,
        )

    def assert_exits(self, code, line, lease=""):
        ended = self.cli(line, lease)
        self.assertEqual(ended.returncode, code, f"{line}: {ended.stderr}")
        return ended.stdout + ended.stderr

    def stored(self, command, key):
        """Returns the last argument of each recorded command of this kind."""
        return [it[-1] for it in self.record["commands"] if it[:2] == [command, key]]

    def remaining_ms(self, key):
        expiries = self.stored("PEXPIREAT", key)
        return int(expiries[0]) - self.record["time_ms"] if expiries else None

    def test_the_status_of_each_lock_is_what_the_release_saw(self):
        for name, old in self.record["status"].items():
            new = json.loads(self.cli(f"status --json {name}").stdout)
            with self.subTest(name):
                for key in old.keys() - {"remaining_ms", "nodes"}:
                    self.assertEqual(new[key], old[key], key)
                self.assertEqual(new["nodes"][0]["fence"], old["nodes"][0]["fence"])
                self.assertEqual(new["remaining_ms"], self.remaining_ms(f"lock:{name.split()[0]}"))

    def test_javascript_sees_the_same(self):
        program = shutil.copy(HERE / "inspect.mjs", NPM)
        env = environment([self.server])
        seen = json.loads(run("node", program, *self.record["status"], env=env))
        for name, old in self.record["status"].items():
            expected = {
                "state": old["state"],
                "done": old.get("done", False),
                "shared": old.get("shared", False),
                "fence": old["nodes"][0]["fence"],
                "holder": old["holder"] and old["holder"]["name"],
            }
            self.assertEqual(seen[name], expected, name)

    def test_a_held_lock_excludes_others_until_its_lease_releases_it(self):
        for name in "plain", "{order:7}:stock {order:7}:invoice":
            self.assert_exits(75, f"acquire --wait=0 {name.split()[-1]}")
            self.assert_exits(0, "release", self.leases[name])
            self.assert_exits(0, f"acquire --wait=0 {name}")

    def test_a_lease_extends_its_lock_unless_that_is_revoked(self):
        self.assert_exits(0, "extend", self.leases["deploy"])
        self.assert_exits(76, "extend", self.leases["revoked"])
        self.assert_exits(75, "acquire --wait=0 revoked")

    def test_the_next_fence_follows_the_stored_one(self):
        # With a clock that is behind, the fence can only come from the stored number.
        self.server = self.restore(self.record["time_ms"] - 60_000)
        lease = self.assert_exits(0, "acquire released")
        self.assertEqual(
            int(field(lease, "fence")), int(field(self.leases["released"], "fence")) + 1
        )

    def test_a_release_hands_the_lock_to_the_waiter(self):
        [listener] = self.stored("ZADD", "redlatch:queue:{lock:deploy}")
        channel = f"redlatch:notify:{listener[:16]}"
        command = ["redis-cli", "-p", self.server.port, "SUBSCRIBE", channel]
        self.addCleanup(self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE)).kill)
        until("it listens", lambda: self.server.ask("PUBSUB", "NUMSUB", channel)[1] == "1")

        queued = self.stored("ZADD", "redlatch:queue:{lock:import}")
        pollers = [("import", it[1:]) for it in queued if it.startswith(".")]
        for name, nonce in [("deploy", listener), *pollers]:
            self.assert_exits(0, "release", self.leases[name])
            self.assertEqual(self.server.ask("GET", f"lock:{name}"), [f"{nonce}00000000"])

    def test_a_reservation_keeps_others_out(self):
        self.assert_exits(75, "acquire --wait=0 reserved")

    def test_readers_admit_a_reader_unless_a_writer_waits(self):
        if "catalog" not in self.leases:
            return
        self.assert_exits(75, "acquire --wait=0 --shared database")
        second = self.assert_exits(0, "acquire --wait=0 --shared catalog")
        [fence] = self.stored("SET", "redlatch:fence:{lock:catalog}")
        # The first readers did not mark their fence as shared, so it counts as a writer's.
        compare = self.assertEqual if fence.startswith("0") else self.assertGreater
        compare(int(field(second, "fence")), int(fence))

        self.assert_exits(0, "release", second)
        self.assert_exits(75, "acquire --wait=0 catalog")
        self.assert_exits(0, "release", self.leases["catalog"])
        self.assert_exits(0, "acquire --wait=0 catalog")

    def test_no_job_runs_again(self):
        once = "run --once=10m --exit-if-done=3 --exit-if-running=4"
        # The first releases wrote no mark.
        has_mark = self.record["status"]["report@done"].get("done")
        self.assert_exits(3 if has_mark else 4, f"{once} report@done -- true")
        self.assert_exits(4, f"{once} report@running -- true")

    def test_permits_are_taken_and_counted(self):
        self.assert_exits(75, "run --wait=0 --limit=2 exports -- true")
        output = self.assert_exits(0, "run --limit=3 exports -- true")
        self.assertIn("with 2 permits", output)

    def test_the_restart_guard_knows_the_node_and_its_quarantine(self):
        guarded = "run --restart-guard=10m --wait=0 --key-prefix"
        self.assert_exits(0, f"{guarded}=fresh: job -- true")
        self.assertIn("quarantine", self.assert_exits(69, f"{guarded}=restarted: job -- true"))

    def test_the_doctor_finds_other_settings(self):
        def kinds(flags):
            report = json.loads(self.cli(f"doctor --json --key-prefix=fresh: {flags}").stdout)
            return {it["kind"] for it in report["diagnostics"]} & {
                "other_nodes",
                "other_restart_guard",
            }

        self.assertEqual(kinds("--restart-guard=10m"), set())
        self.assertEqual(kinds("--restart-guard=1m"), {"other_restart_guard"})
        with start_servers(2) as others:
            nodes = " ".join(f"-n {it.url}" for it in [self.server, *others])
            self.assertEqual(kinds(f"--restart-guard=10m {nodes}"), {"other_nodes"})


for file in released("node.json"):
    name = f"NodeOf{file.parent.name}"
    globals()[name] = type(name, (Node, unittest.TestCase), {"file": file})


class Files(unittest.TestCase):
    def test_no_record_has_been_edited(self):
        self.assertEqual(run("git", "diff", "--diff-filter=MD", "HEAD", HERE / "released"), "")
        edits = run("git", "log", "--diff-filter=M", "--oneline", "--", *released("*"))
        self.assertEqual(edits, "")

    def test_plans_are_replayed(self):
        for plan in released("plan.json"):
            run(HARNESS, "replay", "--out", WORK / "replay", plan.parent)

    def test_a_plan_keeps_the_restart_guard_off(self):
        # The simulator shows this without a run in real time.
        for plan in released("unguarded-plan.json"):
            command = [HARNESS, "live", "--simulated", "--plan", plan, "--out", WORK / "replay"]
            ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
            self.assertIn("an unguarded plan needs real servers", ended.stdout, ended.stderr)

    def test_the_commands_of_reports_replay_their_runs(self):
        for file in released("replay.txt"):
            run(HARNESS, *file.read_text().split()[1:], "--out", WORK / "replay")

    def test_histories_are_drawn(self):
        for history in released("history.json"):
            self.assertIn("<svg", run("node", "harness/simulator/src/report/page/svg.mjs", history))

    def test_leases_are_released_with_the_old_configuration(self):
        [server] = self.enterContext(start_servers(1))
        for file, config in itertools.product(released("lease.*"), released("redlatch.toml")):
            lease = unexpired(file.read_text())
            server.ask("FLUSHALL")
            server.ask("SET", "lock:deploy", token(lease), "EX", "600")
            flags = ["--json", "--config", config, "-n", server.url]
            self.assertTrue(json.loads(run(REDLATCH, "release", *flags, input=lease))["released"])
            self.assertEqual(server.ask("EXISTS", "lock:deploy"), ["0"])

    def test_a_configuration_sets_the_fence_retention(self):
        server = start_server(self, env=stopped_clock(int(time.time() * 1000)))
        flags = ["--config", HERE / "released/804073c4/redlatch.toml", "-n", server.url]
        run(REDLATCH, "declare-fresh", *flags, "--node-timeout=9s")
        run(REDLATCH, "acquire", *flags, "--node-timeout=9s", "deploy")
        self.assertEqual(server.ask("TTL", "redlatch:fence:{lock:deploy}"), ["3600"])

    def test_a_lease_names_the_node_that_is_on_probation(self):
        # A lease has a hash of its addresses. These are the same in each run, unlike ports.
        folder = self.enterContext(tempfile.TemporaryDirectory())
        servers = {it: start_server(self, "--unixsocket", f"{folder}/{it}.sock") for it in "abc"}
        nodes = [f"--node=redis+unix:///proc/self/cwd/{it}.sock" for it in "cab"]
        flags = ["--config", os.devnull, "--key-prefix=lock:", "--node-timeout=3s", *nodes]

        for file, emptied in itertools.product(HERE.glob("released/804073c4/lease.*"), "abc"):
            lease = unexpired(file.read_text())
            for server in servers.values():
                server.ask("SET", "lock:deploy", token(lease), "EX", "600")
            servers[emptied].ask("DEL", "lock:deploy")

            ended = subprocess.run(
                [REDLATCH, "extend", *flags],
                cwd=folder,
                input=lease,
                capture_output=True,
                text=True,
                timeout=120,
            )
            # Node c is on probation, so the only majority is a and b.
            with self.subTest(file.name, emptied=emptied):
                self.assertEqual(ended.returncode, 0 if emptied == "c" else 76, ended.stderr)
