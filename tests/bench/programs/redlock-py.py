"""redlock-py, as its README uses it."""

from measure import TTL, run
from redlock import Redlock


class Client:
    def __init__(self, nodes):
        self.manager = Redlock(nodes)

    def acquire(self, resource):
        lock = self.manager.lock(resource, int(TTL * 1000))
        if not lock:
            raise TimeoutError("lock() returned False")
        return lock

    def release(self, lock):
        self.manager.unlock(lock)


run(Client)
