"""python-redis-lock, which uses one server and knows only whole seconds."""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager

from redis import Redis, RedisError
from redis_lock import Lock, NotAcquired
from serve import Failure, serve, validity_ms

# It warns of each attempt that finds the lock taken.
logging.getLogger("redis_lock").setLevel(logging.ERROR)


@contextmanager
def failures() -> Iterator[None]:
    try:
        yield
    except NotAcquired as error:
        raise Failure("lost", str(error)) from None
    except RedisError as error:
        raise Failure("unavailable", str(error)) from None


class Client:
    def __init__(self, nodes: list[str], _options: object) -> None:
        self.redis = Redis.from_url(nodes[0])

    @failures()
    def acquire(self, resource: str, ttl_ms: int, wait_ms: int) -> tuple[Lock, float]:
        lock = Lock(self.redis, resource, expire=ttl_ms // 1000)
        until = time.monotonic() + wait_ms / 1000
        # The library's own wait is whole seconds too, and hides when the key was set.
        while True:
            begin = time.monotonic()
            if lock.acquire(blocking=False):
                return lock, validity_ms(ttl_ms, begin)
            if time.monotonic() >= until:
                raise Failure("contended", "acquire() returned False")
            time.sleep(0.05)

    @failures()
    def extend(self, lock: Lock, ttl_ms: int) -> float:
        begin = time.monotonic()
        lock.extend(ttl_ms // 1000)
        return validity_ms(ttl_ms, begin)

    @failures()
    def release(self, lock: Lock) -> None:
        lock.release()


NAME = "python-redis-lock 4.0.1"
serve(NAME, ["extend"], Client, "lock:{resource}", one_server=True, ttl_step_ms=1000)
