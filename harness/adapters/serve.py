"""What the adapters in Python share: the protocol of docs/adapters.md."""

import json
import os
import queue
import sys
import threading
import time
from typing import Any

STDOUT = threading.Lock()


class Failure(Exception):
    def __init__(self, kind, error):
        super().__init__(error)
        self.kind = kind


def write(line: dict[str, Any]) -> None:
    with STDOUT:
        print(json.dumps(line), flush=True)


def unknown(*_):
    raise Failure("other", "this adapter does not know that op")


def serve(name, caps, start, key="{resource}", **limits):
    """`start(nodes, options)` is a client with acquire(resource, ttl_ms, wait_ms) -> (lock, valid_ms), release(lock), and,
    where `caps` has them, extend(lock, ttl_ms) and check(lock) -> valid_ms.

    acquire may return a fence as a third value. If `caps` has "lost_event", it gets a fourth argument, to be called when
    the lock is lost. A library that renews locks also has acquire_renewed, which always gets that argument.
    A library that hashes its names also has key_of(lock) -> its Redis key.
    `limits` are `one_server`, `ttl_step_ms` and `reentrant`."""
    client: Any = None
    locks: dict[str, Any] = {}
    count = 0

    def held(request):
        if request["handle"] not in locks:
            raise Failure("lost", "no lock is held under this handle")
        return locks[request["handle"]]

    def answer(request):
        nonlocal client, count
        op = request["op"]
        if op == "init":
            client = start(request["nodes"], request["options"])
            return {"name": name, "caps": caps, "key": key, **limits}
        if op in ("acquire", "acquire_renewed") and hasattr(client, op):
            count += 1
            handle = f"h{count}"
            args = [request["resource"], request["ttl_ms"], request["wait_ms"]]
            if op == "acquire_renewed" or "lost_event" in caps:
                args.append(lambda: write({"event": "lost", "handle": handle}))
            locks[handle], valid_ms, *more = getattr(client, op)(*args)
            fence = more[0] if more else None
            named = client.key_of(locks[handle]) if hasattr(client, "key_of") else None
            return {"handle": handle, "valid_ms": max(0, valid_ms), "fence": fence, "key": named}
        if op == "extend" and op in caps:
            return {"valid_ms": max(0, client.extend(held(request), request["ttl_ms"]))}
        if op == "check" and op in caps:
            return {"valid_ms": max(0, client.check(held(request)))}
        if op == "release":
            lock = held(request)
            del locks[request["handle"]]
            client.release(lock)
            return {}
        return {} if op == "quit" else unknown()

    for request in requests():
        try:
            reply = {"ok": True, **answer(request)}
        except Failure as failure:
            reply = {"ok": False, "error": str(failure), "kind": failure.kind}
        except Exception as error:
            text = f"{type(error).__name__}: {error}"
            reply = {"ok": False, "error": text, "kind": "other"}
        write({"id": request["id"], **reply})
        if request["op"] == "quit":
            os._exit(0)


def requests():
    """Reads on a thread, so that the end of stdin ends the process whatever the library is doing."""
    lines: queue.Queue[str] = queue.Queue()

    def read():
        for line in sys.stdin:
            lines.put(json.loads(line))
        os._exit(0)

    threading.Thread(target=read, daemon=True).start()
    while True:
        yield lines.get()


def validity_ms(ttl_ms: int, sent: float) -> float:
    """For a library that reports none: the ttl, less a margin for drift and the time since `sent`."""
    return ttl_ms * 0.99 - 2 - (time.monotonic() - sent) * 1000
