"""Clients of the last release and of today exclude each other, and all get their turns."""

import os
import shutil
import signal
import subprocess
import unittest
from collections import Counter

from last_release import (
    HERE,
    NPM,
    REDLATCH,
    ROOT,
    WORK,
    build_cli,
    build_package,
    build_worker,
    checkout,
    environment,
)
from servers import start_servers, until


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


def shell_worker(name, redlatch=REDLATCH):
    work = f'echo "in {name} $REDLATCH_FENCE"; sleep 0.1; echo out {name} 0'
    flags = "-qs" if name.startswith("reader") else "-q"
    return [
        "sh",
        "-c",
        f"while :; do '{redlatch}' run {flags} --ttl 5s turn -- sh -c '{work}'; done",
        name,
    ]


def node_worker(project, *names):
    return ["node", shutil.copy(HERE / "worker.mjs", project), *names]


def failures(servers):
    """Lets two servers hang and restart, one step at a time."""
    for server in servers[:2]:
        yield server.process.send_signal(signal.SIGSTOP)
        yield server.process.send_signal(signal.SIGCONT)
        yield server.kill()
        yield server.start()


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
        workers = [[build_worker(checkout()), "old"], [build_worker(ROOT), "new"]]
        servers, more = self.compete(workers * 2)
        turns = more(150)
        for _ in failures(servers):
            turns += more(40)
        print(dict(turns))
        fair_share = turns.total() / 2
        self.assertGreater(min(turns["old"], turns["new"]), fair_share / 2, turns)

    def test_node_rust_and_the_command_get_equal_turns(self):
        workers = [node_worker(NPM, "node"), [build_worker(ROOT), "rust"], shell_worker("sh")]
        _, more = self.compete(workers, hold_ms=100)
        turns = more(int(os.environ.get("TURNS", 150)))
        print(dict(turns))
        # The command starts anew for each turn, which a busy machine can make it miss.
        for name, share in ("node", 0.9), ("rust", 0.9), ("sh", 0.5):
            self.assertGreater(turns[name], share * max(turns.values()))

    def test_50_readers_and_7_writers_of_both_versions_all_get_turns_while_servers_fail(self):
        readers = [f"reader{number}" for number in range(50)]
        commands = [
            node_worker(NPM, *readers[:8], "node"),
            node_worker(NPM, "connect", *readers[8:15]),
            node_worker(build_package(), "connect-old", *readers[15:22]),
            [build_worker(ROOT), *readers[22:34], "rust"],
            [build_worker(checkout()), *readers[34:45], "old-rust"],
            *map(shell_worker, [*readers[45:48], "sh"]),
            *(shell_worker(name, build_cli()) for name in [*readers[48:], "old-sh"]),
        ]
        servers, more = self.compete(commands, hold_ms=100)
        turns = sum((more(100, workers=57) for _ in failures(servers)), Counter())
        print(dict(turns))
        self.assertEqual(len(turns), 57)

    def test_the_judge_finds_two_holders_and_a_fence_that_falls(self):
        for log in (
            ["in a 1", "in b 2"],
            ["in reader 1", "in b 2"],
            ["in a 2", "out a 0", "in b 1"],
        ):
            self.assertRaises(AssertionError, judge, log)
