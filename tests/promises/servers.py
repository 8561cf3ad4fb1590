"""Redis servers that can hang and restart."""

import atexit
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager


def until(what: str, condition: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {seconds} s: {what}")
        time.sleep(0.02)


def reserve_port() -> str:
    """Keeps a port also while its server is down. See harness/src/port.rs for how that works."""
    keeper = socket.socket()
    keeper.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    keeper.bind(("127.0.0.1", 0))
    port = str(keeper.getsockname()[1])
    if sys.platform == "linux":
        atexit.register(keeper.close)
    else:
        keeper.close()
    return port


class Server:
    """A server that keeps its data when it is killed."""

    def __init__(
        self, folder: str, *options: str, port: str = "", env: dict[str, str] | None = None
    ) -> None:
        self.port, self.options, self.env = port or reserve_port(), options, env
        self.folder, self.url = folder, f"redis://127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        place = ["--bind", "127.0.0.1", "--port", self.port, "--dir", self.folder]
        data = ["--save", "", "--appendonly", "yes", "--appendfsync", "no"]
        command = ["redis-server", *self.options, *place, *data]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, env=self.env)
        until("the server answers", lambda: self.ask("PING") == ["PONG"])

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def ask(self, *command: str) -> list[str]:
        """Returns the lines of the answer."""
        client = ["redis-cli", "-p", self.port, *command]
        answer = subprocess.run(client, capture_output=True, text=True, timeout=60, check=False)
        return answer.stdout.strip().splitlines()


@contextmanager
def start_servers(count: int) -> Iterator[list[Server]]:
    with ExitStack() as stack:
        servers = []
        for _ in range(count):
            servers.append(Server(stack.enter_context(tempfile.TemporaryDirectory())))
            stack.callback(servers[-1].kill)
        yield servers
