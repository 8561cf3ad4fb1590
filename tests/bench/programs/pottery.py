"""Redlock of pottery, as its README uses it: a new object for each lock."""

import sys
from pathlib import Path

# This file has the library's name, and its folder goes before the library's.
here = str(Path(__file__).resolve().parent)
sys.path = [place for place in sys.path if place != here] + [here]

from measure import TTL, run  # noqa: E402
from pottery import Redlock  # type: ignore[attr-defined]  # noqa: E402


class Client:
    def __init__(self, nodes):
        self.masters = set(nodes)

    def acquire(self, resource):
        lock = Redlock(key=resource, masters=self.masters, auto_release_time=TTL)
        if not lock.acquire():
            raise TimeoutError("acquire() returned False")
        return lock

    def release(self, lock):
        lock.release()


run(Client)
