"""
One replica of a counter, which increments it from several threads on request.

Run it as ``python -P library_node.py LIBRARY NUMBER PORTS``. ``PORTS`` is JSON with the
control port, HTTP port and Raft port of each process; PySyncObj has no use for an HTTP
port. The control port answers ``GET /status``, ``GET /total`` and ``POST /calls``, and
is not involved in the calls that are timed.

This file imports nothing from the benchmarks, so that it can run with the hraftd of
another checkout. Each library is only imported when it is used.
"""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from statistics import median
from typing import TYPE_CHECKING, Any

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["main", "time_calls"]

_HOST = "127.0.0.1"

#: By default, PySyncObj sends a batch every 100 ms and ticks every 50 ms.
_PYSYNCOBJ_OPTIONS: dict[str, dict[str, object]] = {
    "pysyncobj": {},
    "pysyncobj tuned": {"appendEntriesUseBatch": False, "autoTickPeriod": 0.005},
}


@frozen
class Ports:
    control: int
    http: int
    raft: int


@frozen
class Replica:
    """The local copy of the counter, in either library."""

    increment: Callable[[], object]
    #: What ``increment`` raises if the cluster does not acknowledge the call.
    failures: tuple[type[Exception], ...]
    total: Callable[[], int]
    leads: Callable[[], bool]
    term: Callable[[], int]


def time_calls(
    call: Callable[[], object],
    failures: tuple[type[Exception], ...],
    callers: int,
    seconds: float,
) -> dict[str, float]:
    """
    Call a function in a loop from several threads, and return the figures.

    Calls that are still in flight after ``seconds`` are awaited and included. If every
    call fails, the figures contain no latency.
    """
    latencies: list[float] = []
    errors: list[Exception] = []
    start = time.perf_counter()

    def keep_calling() -> None:
        while (sent := time.perf_counter()) < start + seconds:
            try:
                call()
            except failures as error:
                errors.append(error)
            else:
                latencies.append(time.perf_counter() - sent)

    with ThreadPoolExecutor(callers) as pool:
        for caller in [pool.submit(keep_calling) for _ in range(callers)]:
            caller.result()
    figures = {
        "rate": len(latencies) / (time.perf_counter() - start),
        "calls": len(latencies),
        "errors": len(errors),
    }
    if latencies:
        figures["p50_ms"] = median(latencies) * 1000
    return figures


def _serve(replica: Replica, port: int) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/total":
                self._respond(replica.total())
            else:
                self._respond({"leads": replica.leads(), "term": replica.term()})

        def do_POST(self) -> None:
            job = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            self._respond(time_calls(replica.increment, replica.failures, **job))

        def _respond(self, content: object) -> None:
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps(content).encode())

    HTTPServer((_HOST, port), Handler).serve_forever()


def _hraftd(me: Ports, everyone: Sequence[Ports]) -> None:
    from hraftd.replicated import Failed, Member, OutcomeUnknown, command

    @dataclass
    class Counter:
        total: int = 0

        @command
        def add(self, amount: int) -> int:
            self.total += amount
            return self.total

    def term() -> int:
        with closing(HTTPConnection(_HOST, me.http)) as connection:
            connection.request("GET", "/status")
            return int(json.load(connection.getresponse())["term"])

    with Member(
        Counter,
        id=f"node{everyone.index(me)}",
        data="data",
        haddr=f"{_HOST}:{me.http}",
        raddr=f"{_HOST}:{me.raft}",
        join=[f"{_HOST}:{each.http}" for each in everyone],
        expect=len(everyone),
    ) as member:
        member.wait(lambda _: True)
        replica = Replica(
            increment=lambda: member.call(Counter.add, 1),
            failures=(Failed, OutcomeUnknown),
            total=lambda: member.peek(lambda counter: counter.total),
            leads=lambda: member.leads,
            term=term,
        )
        _serve(replica, me.control)


def _pysyncobj(me: Ports, everyone: Sequence[Ports], options: dict[str, Any]) -> None:
    from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated_sync

    class Counter(SyncObj):
        def __init__(self) -> None:
            super().__init__(
                f"{_HOST}:{me.raft}",
                [f"{_HOST}:{each.raft}" for each in everyone if each != me],
                SyncObjConf(journalFile="journal", fullDumpFile="dump", **options),
            )
            self.total = 0

        @replicated_sync(timeout=10)
        def add(self, amount: int) -> int:
            self.total += amount
            return self.total

    counter = Counter()
    replica = Replica(
        increment=lambda: counter.add(1),
        failures=(SyncObjException,),
        total=lambda: counter.total,
        leads=lambda: counter.getStatus()["leader"] == counter.selfNode,
        term=lambda: counter.getStatus()["raft_term"],
    )
    _serve(replica, me.control)


def main() -> None:
    """Run one process until it is killed."""
    library, number, ports = sys.argv[1:]
    everyone = [Ports(*each) for each in json.loads(ports)]
    me = everyone[int(number)]
    if library == "hraftd":
        _hraftd(me, everyone)
    else:
        _pysyncobj(me, everyone, _PYSYNCOBJ_OPTIONS[library])


if __name__ == "__main__":
    main()
