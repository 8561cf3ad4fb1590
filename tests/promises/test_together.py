"""Clients of the last release and of today exclude each other, and all get their turns."""

import os
import shutil
import signal
import statistics
import subprocess
import unittest
from collections import Counter

from last_release import (
    HERE,
    IS_SAMPLE,
    NPM,
    REDLATCH,
    WORK,
    build_cli,
    build_package,
    build_worker,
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
    hold = 'if [ "$HOLD_MS" ]; then sleep 0.1; else read line; fi'
    work = f'echo "in {name} $REDLATCH_FENCE"; {hold}; echo out {name} 0'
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
    def setUp(self):
        self.servers = self.enterContext(start_servers(5))
        self.log = WORK / "turns.log"
        self.log.write_text("")

    def start(self, command, hold_ms=""):
        """Starts a worker. Without `hold_ms`, it holds the lock until it reads a line."""
        env = environment(self.servers) | {"HOLD_MS": str(hold_ms)}
        with self.log.open("a") as out:
            worker = subprocess.Popen(
                command, env=env, stdin=subprocess.PIPE, stdout=out, bufsize=0, process_group=0
            )
        self.enterContext(worker)
        self.addCleanup(os.killpg, worker.pid, signal.SIGKILL)
        return worker

    def compete(self, commands, hold_ms):
        for command in commands:
            self.start(command, hold_ms)
        until("each has had a turn", lambda: self.turns().keys() >= {it[-1] for it in commands})

    def lines(self):
        return self.log.read_text().split("\n")[:-1]

    def turns(self):
        return judge(self.lines())

    def more_turns(self, count, workers=0):
        before = self.turns()
        until(f"{workers} have had a turn", lambda: len(self.turns() - before) >= workers, 300)
        until(f"{count} more turns", lambda: (self.turns() - before).total() >= count, 300)
        return self.turns() - before

    def has_waiters(self, count):
        """Whether a majority of the servers has at least this many in its queue."""
        lengths = [int(it.ask("ZCARD", "redlatch:queue:{turn}")[0]) for it in self.servers]
        return statistics.median(lengths) >= count

    @unittest.skipIf(IS_SAMPLE, "needs the Rust worker of the last release")
    def test_old_and_new_clients_take_turns_while_servers_hang_and_restart(self):
        self.compete([[build_worker(is_released=True), "old"], [build_worker(), "new"]] * 2, 5)
        turns = self.more_turns(150)
        for _ in failures(self.servers):
            turns += self.more_turns(40)
        print(dict(turns))
        fair_share = turns.total() / 2
        self.assertGreater(min(turns["old"], turns["new"]), fair_share / 2, turns)

    def test_node_rust_and_the_command_get_equal_turns(self):
        commands = [node_worker(NPM, "node"), [build_worker(), "rust"], shell_worker("sh")]
        workers = {it[-1]: self.start(it) for it in commands}
        for turn in range(int(os.environ.get("TURNS", 150))):
            until("a worker has the lock", lambda turn=turn: self.turns().total() > turn)
            # The command starts anew for each turn, which takes longer on a busy machine.
            until("both others wait", lambda: self.has_waiters(2))
            _, holder, _ = self.lines()[-1].split()
            workers[holder].stdin.write(b"\n")

        turns = self.turns()
        print(dict(turns))
        for name in workers:
            self.assertGreater(turns[name], 0.9 * max(turns.values()))

    def test_readers_and_writers_of_both_versions_all_get_turns_while_servers_fail(self):
        readers = [f"reader{number}" for number in range(50)]
        commands = [
            node_worker(NPM, *readers[:8], "node"),
            node_worker(NPM, "connect", *readers[8:15]),
            [build_worker(), *readers[15:27], "rust"],
            *map(shell_worker, [*readers[27:30], "sh"]),
            *(shell_worker(name, build_cli()) for name in [*readers[30:32], "old-sh"]),
        ]
        count = 32 + 5
        if not IS_SAMPLE:
            commands.append(node_worker(build_package(), "connect-old", *readers[32:39]))
            commands.append([build_worker(is_released=True), *readers[39:], "old-rust"])
            count = 50 + 7

        self.compete(commands, hold_ms=100)
        turns = sum((self.more_turns(100, count) for _ in failures(self.servers)), Counter())
        print(dict(turns))
        self.assertEqual(len(turns), count)


class Judge(unittest.TestCase):
    def test_the_judge_finds_two_holders_and_a_fence_that_falls(self):
        for log in (
            ["in a 1", "in b 2"],
            ["in reader 1", "in b 2"],
            ["in a 2", "out a 0", "in b 1"],
        ):
            self.assertRaises(AssertionError, judge, log)
