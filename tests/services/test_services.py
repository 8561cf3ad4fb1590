"""Runs the command lines of examples/deploy, and each cell of the help's table of signals."""

import itertools
import json
import os
import re
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import unittest
from contextlib import contextmanager, suppress
from pathlib import Path

from servers import start_servers, until

ROOT = Path(__file__).resolve().parents[2]
PAGE = "".join((ROOT / it).read_text() for it in ["docs/services.md", "examples/deploy/README.md"])
REDLATCH = str(ROOT / "target/debug/redlatch")
PYTHON = [sys.executable, "-S", "-u", "-c"]
AS_INIT = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]
# Prints the number of each signal. Those that are pending together come in the order of these.
PRINT_SIGNALS = """
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
print("started")
while True: print(signal.sigwaitinfo(signal.valid_signals()).si_signo)
"""
# Runs a job in the foreground, as a shell does. Without such a parent, no signal would suspend it.
AT_TERMINAL = """
import fcntl, os, subprocess, sys, termios
_, terminal = os.openpty()
fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)
job = subprocess.Popen(sys.argv[1:], process_group=0)
os.tcsetpgrp(terminal, job.pid)
code = job.wait()
sys.exit(code if code >= 0 else 128 - code)
"""


def cells(column, has_terminal):
    """Yields each signal of the table, and what this column says of it."""
    rows = re.findall(r"^  ([A-Z]{2}.*)", subprocess.getoutput(f"'{REDLATCH}' run --help"), re.M)
    assert len(rows) >= 10, "the help has no table of signals"
    for row in rows:
        names, *effects = re.split("  +", row)
        effect = effects[column].split("/")[-1 if has_terminal else 0]
        for name in re.findall(r"[A-Z]\w+", names):
            yield signal.Signals[f"SIG{name}"], effect


def reset_signals():
    """Redlatch would go on ignoring those that the runner of the tests ignores."""
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(number, signal.SIG_DFL)


def status(pid, field):
    return re.search(rf"^{field}:\s+(\w+)", Path(f"/proc/{pid}/status").read_text(), re.M)[1]


class Service(unittest.TestCase):
    def setUp(self):
        [self.server] = self.enterContext(start_servers(1))
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.config = self.folder / "redlatch.toml"
        settings = re.search(r"```toml\n(.*?)```", PAGE, re.S)[1] + 'node_timeout = "9s"'
        self.config.write_text(re.sub(r'redis://[^"]+', self.server.url, settings))

    @contextmanager
    def start(self, command, **options):
        options |= {"stdout": subprocess.PIPE, "stdin": subprocess.PIPE, "bufsize": 0}
        process = subprocess.Popen(
            command, start_new_session=True, preexec_fn=reset_signals, **options
        )
        with process:
            try:
                yield process
            finally:
                process.kill()

    def expect(self, process, line):
        self.assertTrue(select.select([process.stdout], [], [], 60)[0], f"no {line}")
        self.assertEqual(process.stdout.readline().decode().strip(), line)


class Signals(Service):
    names = itertools.count()

    @contextmanager
    def waiting(self, verb, wrappers):
        """Yields the outermost process, Redlatch's pid, and the key that keeps it waiting."""
        name = f"job{next(self.names)}"
        self.server.ask("SET", f"lock:{name}", "a" * 40, "EX", "3600")
        flags = ["--quiet", "--ttl=1h", *(["--wait=1h"] if verb == "run" else [])]
        command = [REDLATCH, verb, "--config", self.config, *flags, name, "--"]

        with self.start([*itertools.chain(*wrappers), *command, *PYTHON, PRINT_SIGNALS]) as process:
            queue = f"redlatch:queue:{{lock:{name}}}"
            until("it waits", lambda: self.server.ask("EXISTS", queue) == ["1"])
            pid = process.pid
            for _ in wrappers:
                pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
            try:
                yield process, pid, f"lock:{name}"
            finally:
                # Once it has been reaped, another process may have its pid.
                if process.poll() is None:
                    with suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)

    def send(self, pid, number, suspends):
        os.kill(pid, number)
        until("it has the signal", lambda: int(status(pid, "ShdPnd"), 16) == 0)
        if suspends:
            until("it is suspended", lambda: status(pid, "State") == "T")
            os.kill(pid, signal.SIGCONT)
        until("it sleeps again", lambda: status(pid, "State") == "S")

    def check(self, verb, has_terminal, is_init):
        wrappers = [[*PYTHON, AT_TERMINAL]] * has_terminal + [AS_INIT] * is_init
        while_waiting = list(cells(["run", "lead"].index(verb), has_terminal))

        for number in (number for number, effect in while_waiting if effect == "exits"):
            with self.waiting(verb, wrappers) as (process, pid, _):
                os.kill(pid, number)
                self.assertIn(process.wait(60), [-number, 128 + number], number.name)

        with self.waiting(verb, wrappers) as (process, pid, key):
            for number, effect in while_waiting:
                if effect != "exits":
                    self.send(pid, number, effect == "suspends" and not is_init)
            self.server.ask("DEL", key)
            self.expect(process, "started")

            # A signal that comes twice, or should not come, stands before the next expected one.
            for number, effect in [*cells(2, has_terminal), (signal.SIGRTMAX, "passed on")]:
                self.send(pid, number, effect == "suspends" and not is_init)
                if effect == "passed on":
                    self.expect(process, f"{number:d}")

    def test_each_cell_of_the_table_is_true(self):
        for case in itertools.product(["run", "lead"], [False, True], [False, True]):
            with self.subTest(case):
                self.check(*case)

    def test_the_table_lacks_only_faults_and_what_cannot_be_caught(self):
        missing = set(signal.Signals) - {number for number, _ in cells(0, False)}
        names = " ".join(number.name[3:] for number in sorted(missing))
        self.assertEqual(names, "ILL TRAP BUS FPE KILL SEGV STKFLT CHLD STOP SYS")


class Page(Service):
    def setUp(self):
        super().setUp()
        (self.folder / "redlatch").symlink_to(REDLATCH)
        (self.folder / "app").write_text('#!/bin/sh\necho app "$@"; exec cat\n')
        (self.folder / "app").chmod(0o755)
        folders = r"/etc/redlatch|/usr/local/bin|\${CREDENTIALS_DIRECTORY}"
        self.page = re.sub(folders, str(self.folder), PAGE)
        self.env = {"PATH": f"{self.folder}:{os.environ['PATH']}"}

    def commands(self, word):
        lines = re.findall(r"^(?:ExecStart|command)=(.*)|`(redlatch status .*?)`", self.page, re.M)
        arrays = map(json.loads, re.findall(r'\["redlatch", .*', self.page))
        return [it for it in [*(shlex.split("".join(it)) for it in lines), *arrays] if word in it]

    def hand_over(self, command, line, end):
        """Runs the command on two hosts. The second has to begin after the `end` of the first."""
        log = self.folder / "second.log"
        with self.start(command, env=self.env) as first, log.open("w") as stderr:
            self.expect(first, line)
            with self.start(command, env=self.env, stderr=stderr) as second:
                until("the second host waits", lambda: "waiting for" in log.read_text())
                self.assertFalse(select.select([second.stdout], [], [], 0)[0], "both run")

                end(first)
                self.expect(second, line)
                second.stdin.close()
                self.assertEqual(second.wait(60), 0)

    def test_systemd_accepts_the_unit(self):
        unit = self.folder / "scheduler.service"
        text = re.search(r"\[Unit\][^`]*", PAGE)[0]
        unit.write_text(text.replace("/usr/local/bin", str(self.folder)))
        command = ["systemd-analyze", "verify", "--recursive-errors=no", unit]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertNotIn(unit.name, ended.stderr)

    def test_a_standby_takes_over_from_the_leader_that_status_names(self):
        def stop(leader):
            [command] = self.commands("status")
            holder = json.loads(subprocess.check_output(command, env=self.env))["holder"]
            self.assertTrue(holder["name"].startswith(socket.gethostname()), holder)
            leader.terminate()

        self.assertEqual(len(self.commands("lead")), 3)
        for command in self.commands("lead"):
            self.hand_over(command, "app", stop)

    def test_each_pod_runs_the_migration(self):
        [command] = self.commands("migration")
        self.hand_over(command, "app migrate", lambda pod: pod.stdin.close())

    def test_the_retry_of_a_killed_pod_runs_the_job_and_a_later_one_does_not(self):
        [command] = self.commands("report")
        self.hand_over(command, "app report", lambda pod: pod.kill())
        self.assertEqual(subprocess.check_output(command, env=self.env, input=b""), b"")


class Installer(unittest.TestCase):
    def install_without_home(self, folder, account):
        """Installs a release whose program is empty. `getent` prints this `account`."""
        script = f"""
            touch redlatch
            for machine in amd64 arm64; do
                archive=redlatch-linux-$machine.tar.gz
                tar -czf $archive redlatch && sha256sum $archive >$archive.sha256
            done
            echo 'echo {account}' >getent && chmod +x getent
            sh "$0"
        """
        path = f"{folder}:{os.environ['PATH']}"
        env = {"PATH": path, "REDLATCH_DOWNLOAD_URL": f"file://{folder}"}
        command = ["sh", "-ec", script, ROOT / "scripts/install.sh"]
        return subprocess.run(command, cwd=folder, env=env, capture_output=True, check=False)

    def test_without_home_it_takes_the_folder_of_the_account_or_asks_for_one(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

        ended = self.install_without_home(folder, f"app:x:1:1::{folder}:/bin/sh")
        self.assertTrue((folder / ".local/bin/redlatch").exists(), ended)

        ended = self.install_without_home(folder, "")
        self.assertEqual(ended.returncode, 1)
        self.assertIn(b"REDLATCH_INSTALL_DIR", ended.stderr)
