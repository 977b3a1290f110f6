"""
Prints the median time of one operation of hraftd's blocking client.

Run it as ``python one_client.py OPERATION LEADER FOLLOWER``. ``one_client.go`` does the
same with etcd's client.
"""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from itertools import pairwise
from statistics import median

from hraftd import Client

__all__ = ["main"]

_VALUE = "x" * 100
_REQUESTS = 200

#: The programs that compete for a lock, how often each takes it, and for how long.
_CONTENDERS, _TURNS, _HOLD_SECONDS = 4, 10, 0.02


def _time_requests(operation: str, address: str) -> list[float]:
    times = []
    with Client(address) as client:
        client.set("one", _VALUE)
        for _ in range(_REQUESTS):
            began = time.perf_counter()
            match operation:
                case "write":
                    client.set("one", _VALUE)
                case "read":
                    assert client.get("one")
                case "lock":
                    with client.lock("lock", ttl=30):
                        pass
                case _:
                    raise ValueError(f"unknown operation {operation!r}")
            times.append(time.perf_counter() - began)
    return times


def _contend(address: str) -> list[tuple[float, float]]:
    """Return when this process was granted the lock, and began to release it."""
    turns = []
    with Client(address) as client:
        for _ in range(_TURNS):
            with client.lock("contended", ttl=30):
                granted = time.monotonic()
                time.sleep(_HOLD_SECONDS)
                turns.append((granted, time.monotonic()))
    return turns


def _time_handovers(address: str) -> list[float]:
    with ProcessPoolExecutor(_CONTENDERS) as pool:
        of_each = pool.map(_contend, [address] * _CONTENDERS)
        turns = sorted(turn for turns in of_each for turn in turns)
    gaps = [granted - released for (_, released), (granted, _) in pairwise(turns)]
    assert min(gaps) > 0, "two programs held the lock at once"
    return gaps


def main() -> None:
    operation, leader, follower = sys.argv[1:]
    if operation == "handover":
        times = _time_handovers(follower)
    else:
        times = _time_requests(operation, leader)
    print("figures", json.dumps({"seconds": median(times)}))


if __name__ == "__main__":
    main()
