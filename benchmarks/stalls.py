"""
How long one client's operation on a million keys delays the writes of another client.

The bystander writes until the node is idle again, so work that the node puts off until
after its response counts too.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from benchmarks.asking import Unanswered, ask, ask_bytes, ask_raw, fill, until
from benchmarks.measurements import Setting, Trial
from benchmarks.requests import TTL_SECONDS, Kind, key_name, value_of
from benchmarks.scenario import Scenario
from benchmarks.systems.etcd import FILLED_KEYS, Etcd, count_keys
from benchmarks.systems.hraftd import Hraftd

if TYPE_CHECKING:
    from collections.abc import Callable

    from benchmarks.requests import Request
    from benchmarks.systems.cluster import System

__all__ = ["PrefixDelete", "RangeDelete", "Restore", "Revocation", "longest_write"]

#: Seconds to wait for the operation, or for one write of the bystander.
_TIMEOUT = 120.0

#: Seconds between the bystander's writes, which leave the node almost idle.
_PAUSE = 0.02

#: The prefix of the operation's keys, and the number of a key without that prefix.
_PREFIX, _OTHER_KEY = "key0", 999_999_999

#: Keys per request; both systems fill more slowly with far fewer or far more.
_FILL_KEYS = 2000

_LEASE = 1
_VALUE = value_of(16)


def longest_write(write: Callable[[], object], during: Callable[[], object]) -> float:
    """
    Write repeatedly while ``during`` runs, and return the longest write in seconds.

    A write that raises :exc:`Unanswered` is retried, and all of its attempts count.
    """
    done = Event()

    def attempt() -> bool:
        write()
        return True

    def keep_writing() -> float:
        longest = 0.0
        while True:
            start = time.monotonic()
            until(attempt, "a write of the bystander", _TIMEOUT, _PAUSE)
            longest = max(longest, time.monotonic() - start)
            if done.wait(_PAUSE):
                return longest

    with ThreadPoolExecutor(1) as pool:
        bystander = pool.submit(keep_writing)
        try:
            during()
        finally:
            done.set()
        return bystander.result()


@frozen
class _Stall(Scenario):
    """Fill a single node, and run one large operation while a bystander writes."""

    LABELS = {"stall_s": "longest write meanwhile, s"}

    keys: int = 1_000_000

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        """Return the longest write, or raise if the operation has no effect."""
        options = system.LARGE_WRITE_OPTIONS
        with Setting(nodes=1, keys=1).cluster(system, trial, options) as cluster:
            port = cluster.until_led().http
            put = system.request(Kind.PUT, _VALUE).pattern().with_keys([_OTHER_KEY])
            write = partial(ask_raw, port, put, _TIMEOUT)
            operation = self.prepare(port)
            if self.has_taken_effect(port):
                raise ValueError("the node was not filled")
            cluster.until_at_rest()
            errors = []

            def operate() -> None:
                try:
                    operation()
                except Unanswered as error:
                    # A server may report a timeout, and complete the operation anyway.
                    errors.append(str(error))
                cluster.until_at_rest()

            longest = longest_write(write, operate)
            if not self.has_taken_effect(port):
                raise ValueError(": ".join(["the operation had no effect", *errors]))
        return {"stall_s": longest}

    def prepare(self, port: int) -> Callable[[], object]:
        """Fill the node, and return the operation."""
        raise NotImplementedError

    def has_taken_effect(self, port: int) -> bool:
        """Return whether the node's keys are as the operation should leave them."""
        return count_keys(port) == 0

    def _fill(self, port: int, request: Request) -> None:
        fill(port, request.pattern(min(self.keys, _FILL_KEYS)), self.keys)

    def _fill_lease(self, port: int) -> None:
        ask(port, "POST", "/v3/lease/grant", {"ID": _LEASE, "TTL": TTL_SECONDS})
        self._fill(port, Etcd().body_of_many(_VALUE, _LEASE))


@frozen
class PrefixDelete(_Stall):
    """Delete the keys with hraftd's ``DELETE /key``."""

    has_ttl: bool = False

    def prepare(self, port: int) -> Callable[[], object]:
        request = Hraftd().body_of_many(_VALUE)
        if self.has_ttl:
            request = evolve(request, path=f"/key?ttl={TTL_SECONDS}")
        self._fill(port, request)
        return partial(ask, port, "DELETE", f"/key?prefix={_PREFIX}", None, _TIMEOUT)

    def has_taken_effect(self, port: int) -> bool:
        return not ask(port, "GET", f"/key?prefix={_PREFIX}&limit=1")["keys"]


@frozen
class RangeDelete(_Stall):
    """Delete the keys with etcd's ``DeleteRange``."""

    def prepare(self, port: int) -> Callable[[], object]:
        self._fill(port, Etcd().body_of_many(_VALUE))
        return partial(ask, port, "POST", "/v3/kv/deleterange", FILLED_KEYS, _TIMEOUT)


@frozen
class Revocation(_Stall):
    """Revoke the lease that all of the keys share."""

    def prepare(self, port: int) -> Callable[[], object]:
        self._fill_lease(port)
        return partial(ask, port, "POST", "/v3/lease/revoke", {"ID": _LEASE}, _TIMEOUT)


@frozen
class Restore(_Stall):
    """Restore a backup of one key into hraftd, which keeps the keys of a live lease."""

    def prepare(self, port: int) -> Callable[[], object]:
        # A new cluster has one key, whose return will show that the restore happened.
        backup = ask_bytes(port, "GET", "/backup?level=linearizable")
        ask(port, "DELETE", f"/key/{key_name(0)}")
        self._fill_lease(port)
        return partial(ask_bytes, port, "POST", "/restore", backup, _TIMEOUT)

    def has_taken_effect(self, port: int) -> bool:
        restored = ask(port, "GET", f"/key?prefix={_PREFIX}")["keys"]
        return len(restored) == 1 and count_keys(port) == self.keys
