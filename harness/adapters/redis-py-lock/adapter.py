"""The lock of redis-py, as its documentation uses it: on one server, which is the first node."""

import time

from redis import Redis
from redis.exceptions import ConnectionError, LockError, TimeoutError
from serve import Failure, serve, validity_ms


class Client:
    def __init__(self, nodes, _options):
        self.redis = Redis.from_url(nodes[0])

    def acquire(self, resource, ttl_ms, wait_ms):
        lock = self.redis.lock(resource, timeout=ttl_ms / 1000)
        until = time.monotonic() + wait_ms / 1000
        while True:
            begin = time.monotonic()
            try:
                if lock.acquire(blocking=False):
                    return lock, validity_ms(ttl_ms, begin)
            except (ConnectionError, TimeoutError) as error:
                raise Failure("unavailable", str(error)) from None
            if time.monotonic() + lock.sleep > until:
                raise Failure("contended", "acquire() returned False")
            time.sleep(lock.sleep)

    def extend(self, lock, ttl_ms):
        begin = time.monotonic()
        try:
            lock.extend(ttl_ms / 1000, replace_ttl=True)
        except LockError as error:
            raise Failure("lost", str(error)) from None
        except (ConnectionError, TimeoutError) as error:
            raise Failure("unavailable", str(error)) from None
        return validity_ms(ttl_ms, begin)

    def release(self, lock):
        try:
            lock.release()
        except LockError as error:
            raise Failure("lost", str(error)) from None
        except (ConnectionError, TimeoutError) as error:
            raise Failure("unavailable", str(error)) from None


serve("Lock of redis-py 8.1.0", ["extend"], Client, one_server=True)
