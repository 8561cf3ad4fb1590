"""Records what a release's CLI leaves on a node: `record.py REDLATCH > released/COMMIT/node.json`.

The record has the commands that restore the node, the node's time and `run_id`, and what the
release printed: its leases, and its `status` of each lock. test_stored.py reads it.
"""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from typing import Any

from servers import Server, start_servers, until

# One script reads all keys, so that they are from one instant.
DUMP = """
local commands = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
  if redis.call('TYPE', key).ok == 'zset' then
    local members = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
    for i = 1, #members, 2 do table.insert(commands, {'ZADD', key, members[i + 1], members[i]}) end
  else
    table.insert(commands, {'SET', key, redis.call('GET', key)})
  end
  local expiry = redis.call('PEXPIRETIME', key)
  if expiry > 0 then table.insert(commands, {'PEXPIREAT', key, string.format('%.0f', expiry)}) end
end
local run_id = string.match(redis.call('INFO', 'server'), 'run_id:(%x+)')
return cjson.encode({time = redis.call('TIME'), run_id = run_id, commands = commands})
"""


class Recorder:
    def __init__(self, program: str, server: Server, stack: ExitStack) -> None:
        self.program, self.server, self.stack = program, server, stack
        self.env = os.environ | {"REDLATCH_CONFIG": os.devnull, "REDLATCH_NODES": server.url}
        self.leases: dict[str, str] = {}
        self.has_readers = "--shared" in self.run("acquire --help")

    def command(self, line: str) -> list[str]:
        name, *args = line.split()
        prefix = [] if "--key-prefix" in line else ["--key-prefix=lock:"]
        return [self.program, name, *prefix, "--node-timeout=9s", *args]

    def run(self, line: str, stdin: str = "") -> str:
        ended = subprocess.run(
            self.command(line), env=self.env, input=stdin, text=True, capture_output=True
        )
        return ended.stdout

    def acquire(self, name: str, flags: str = "") -> None:
        self.leases[name] = self.run(f"acquire --ttl=10m {flags} {name}").strip()

    def start(self, line: str, user: str = "") -> subprocess.Popen[bytes]:
        env = self.env | {"REDLATCH_NODES": self.server.url.replace("//", f"//{user}")}
        process = subprocess.Popen(self.command(line), env=env, process_group=0)
        self.stack.callback(os.killpg, process.pid, signal.SIGKILL)
        return process

    def wait_for(self, key: str) -> None:
        until(key, lambda: self.server.ask("EXISTS", key) == ["1"])

    def take_locks(self) -> None:
        for name in "deploy", "import", "reserved", "released", "revoked":
            self.acquire(name)
        self.acquire("{order:7}:stock {order:7}:invoice")
        self.acquire("plain", "--plain")
        self.run("release", stdin=self.leases["released"])
        self.run("revoke revoked")
        if self.has_readers:
            self.acquire("catalog", "--shared")
            self.acquire("database", "--shared")

    def run_recipes(self) -> None:
        self.run("run --once=10m report@done -- true")
        self.start("run --once=10m report@running -- sleep 20")
        for _ in range(2):
            self.start("run --ttl=10m --limit=2 exports -- sleep 20")
        self.wait_for("lock:exports#1")
        self.wait_for("lock:exports#2")
        until("it runs", lambda: int(self.server.ask("TTL", "lock:report@running")[0]) > 500)

    def guard(self) -> None:
        self.run("declare-fresh --key-prefix=fresh:")
        self.run("run --key-prefix=fresh: --restart-guard=10m job -- true")
        self.run("run --key-prefix=restarted: --restart-guard=10m --wait=0 job -- true")

    def queue(self) -> None:
        self.start("acquire --wait=1m deploy")
        self.wait_for("redlatch:queue:{lock:deploy}")

        # A waiter without channels polls. The first releases gave it no position in the queue.
        self.server.ask("ACL", "SETUSER", "poller", "on", ">x", "~*", "resetchannels", "+@all")
        self.start("acquire --wait=1m import", user="poller:x@")
        if self.has_readers:
            self.start("acquire --wait=1m database")
            self.wait_for("redlatch:queue:{lock:database}")

        self.stopped_waiter = self.start("acquire --wait=1m reserved")
        self.wait_for("redlatch:queue:{lock:reserved}")
        self.stopped_waiter.send_signal(signal.SIGSTOP)

    def record(self) -> dict[str, Any]:
        self.take_locks()
        self.run_recipes()
        self.guard()
        self.queue()

        names = {*self.leases, "report@done", "report@running", "exports#1"} - {"reserved"}
        status = {name: json.loads(self.run(f"status --json {name}")) for name in sorted(names)}

        # The reservation lasts for only 500 ms, so it comes last.
        self.run("release", stdin=self.leases.pop("reserved"))
        [text] = self.server.ask("EVAL", DUMP, "0")
        dump = json.loads(text)
        seconds, micros = map(int, dump["time"])
        return {
            "time_ms": seconds * 1000 + micros // 1000,
            "run_id": dump["run_id"],
            "commands": sorted(dump["commands"], key=lambda command: command[1]),
            "leases": self.leases,
            "status": status,
        }


def one_item_a_line(value: Any) -> str:
    if isinstance(value, list):
        return "[\n" + ",\n".join(f"  {json.dumps(it)}" for it in value) + "\n]"
    if isinstance(value, dict):
        items = (f"  {json.dumps(key)}: {json.dumps(it)}" for key, it in value.items())
        return "{\n" + ",\n".join(items) + "\n}"
    return json.dumps(value)


def main() -> None:
    with start_servers(1) as [server], ExitStack() as stack:
        record = Recorder(sys.argv[1], server, stack).record()
    parts = (f'"{name}": {one_item_a_line(part)}' for name, part in record.items())
    print("{\n" + ",\n".join(parts) + "\n}")


if __name__ == "__main__":
    main()
