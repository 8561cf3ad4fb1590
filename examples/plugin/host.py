"""Hosts the plug-in with wasmtime and redis-py. See README.md."""

import asyncio
import os
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import redis.asyncio as redis
from wasmtime import Func, Instance, Module, Store

# Both count suspended time: the first on Linux, the second on macOS.
steady_nanos = partial(time.clock_gettime_ns, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Plugin:
    def __init__(self, path: str, urls: list[str], prefix: str = "lock:", guard_ms: int = 0):
        pool = partial(redis.BlockingConnectionPool.from_url, protocol=2, driver_info=None)
        self.nodes = [redis.Redis.from_pool(pool(url, max_connections=16)) for url in urls]
        self.may_reconnect_at = [0.0] * len(urls)
        self.timer = asyncio.get_running_loop().call_later(0, lambda: None)
        self.store = Store()
        # The arguments of the next request, and the error of the current call.
        self.args: list[bytes] = []
        self.errors: list[bytes] = []
        self.tasks: dict[int, asyncio.Task[None]] = {}
        self.changes: dict[int, asyncio.Event] = {}

        host: dict[Any, Callable[..., Any]] = {
            "steady_nanos": steady_nanos,
            "unix_nanos": time.time_ns,
            "random": lambda at: self.write(at, os.urandom(16)),
            "argument": lambda at, length: self.args.append(self.read(at, length)),
            "request": self.request,
            "set_timer": self.set_timer,
            "fail": lambda at, length: self.errors.append(self.read(at, length)),
        }
        module: Any = Module.from_file(self.store.engine, path)
        imports = [Func(self.store, it.type, host[it.name]) for it in module.imports]
        self.exports: Any = Instance(self.store, module, imports).exports(self.store)
        self.call("start", guard_ms, text="\n".join([prefix, *urls]))

    def call(self, name: str, *args: int, text: str = "") -> int:
        if text:
            self.write(self.exports["inbox"](self.store, len(text.encode())), text.encode())
        output = self.exports[name](self.store, *args)

        while self.changes and (lock := self.exports["changed_lock"](self.store)):
            if change := self.changes.pop(lock, None):
                change.set()

        if self.errors:
            raise RuntimeError(self.errors.pop().decode())
        return output

    async def wait_for(self, name: str, *args: int) -> int:
        """Waits for the `fence` or the `release` of a lock, or until the plug-in `is_quiet`."""
        while not (output := self.call(name, *args)):
            if not args:
                await asyncio.sleep(0.002)
                continue

            try:
                await self.changes.setdefault(args[0], asyncio.Event()).wait()
            except asyncio.CancelledError:
                self.changes.pop(args[0], None)
                raise
        return output

    def request(self, id: int, node: int, deadline: int) -> None:
        self.tasks[id] = asyncio.create_task(self.ask(id, node, self.args, deadline))
        self.args = []

    async def ask(self, id: int, node: int, args: list[bytes], deadline: int) -> None:
        try:
            async with asyncio.timeout((deadline - steady_nanos()) / 1e9):
                text = " ".join(map(str, await self.nodes[node].execute_command(*args)))
        except (redis.RedisError, OSError) as error:
            text = f"{getattr(error, 'status_code', None) or type(error).__name__} {error}"

        # After a failover, a new connection to the same address can reach the new primary.
        is_replica = "READONLY" in text.upper() or "MASTERDOWN" in text.upper()
        if is_replica and time.monotonic() >= self.may_reconnect_at[node]:
            self.may_reconnect_at[node] = time.monotonic() + 1
            await self.nodes[node].connection_pool.disconnect(inuse_connections=False)

        del self.tasks[id]
        self.call("reply", id, text=text)

    def set_timer(self, at: int) -> None:
        loop = asyncio.get_running_loop()
        # A timer that is due must run, or frequent calls would put off renewals for ever.
        if self.timer.when() > loop.time():
            self.timer.cancel()
        self.timer = loop.call_later((at - steady_nanos()) / 1e9, self.call, "timeout")

    def read(self, at: int, length: int) -> bytes:
        return bytes(self.exports["memory"].read(self.store, at, at + length))

    def write(self, at: int, data: bytes) -> None:
        self.exports["memory"].write(self.store, data, at)
