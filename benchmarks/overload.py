"""
What a cluster still does while it is offered several times its capacity.

The capacity is what callers get that wait for their responses. Then a flood
(:mod:`benchmarks.flood`) goes to all three nodes, while bystanders at each node keep a
lease, probe it, and write and read a key.
"""

from __future__ import annotations

import json
import math
import time
from base64 import b64encode
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from multiprocessing import get_context
from threading import Event
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from attrs import define, field, frozen

from benchmarks.asking import PASSWORD, USER, TlsPort, Unanswered, ask, ask_bytes
from benchmarks.flood import DEADLINE, Calls, flood, measure_capacity
from benchmarks.scenario import Scenario, three_nodes
from benchmarks.systems.hraftd import Hraftd
from hraftd import LockLost
from hraftd.client.blocking import Client

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from benchmarks.measurements import Trial
    from benchmarks.systems.cluster import Cluster, System

__all__ = ["Overload", "listings", "pages", "posts", "puts", "transactions"]

_CAPACITY_SECONDS = 4.0

#: The TTL of the bystanders' leases, and their timeouts for a probe and for a key.
_TTL, _PROBE_SECONDS, _CALL_SECONDS = 10, 1.0, 5.0

#: Seconds between a bystander's calls, and the longest wait for a cluster to recover.
_PAUSE, _RECOVERY_SECONDS = 0.25, 60.0

#: Probes come from this address, and everything else from 127.0.0.1.
_SUPERVISOR = "127.0.0.2"

_VALUE = b"v" * 20
_LISTED_KEYS = 1000

#: The value of a ``present`` key, which is as long as one with a certificate.
_DESCRIPTION = "v" * 3000


def _field(number: int, data: bytes) -> bytes:
    """Encode a field of a protocol buffer, of less than 128 bytes."""
    return bytes([number << 3 | 2, len(data)]) + data


def _put(key: bytes) -> bytes:
    return _field(1, key) + _field(2, _VALUE)


def _encoded(data: bytes) -> str:
    return b64encode(data).decode()


def _http(port: int, line: bytes, bodies: list[bytes]) -> Calls:
    head = line + b" HTTP/1.1\r\nHost: localhost\r\n"
    if uses_tls := isinstance(port, TlsPort):
        head += b"Authorization: %b\r\n" % port.authorization.encode()
    requests = [
        b"%bContent-Length: %d\r\n\r\n%b" % (head, len(it), it) for it in bodies
    ]
    return Calls(requests, uses_tls=uses_tls)


# Each load fills the cluster if necessary, and returns its calls.


def puts(port: int) -> Calls:
    return Calls([_put(b"job/%04d" % it) for it in range(5000)], "/etcdserverpb.KV/Put")


def transactions(port: int) -> Calls:
    def transaction(number: int) -> bytes:
        keys = (b"job/%03d/%02d" % (number, it) for it in range(100))
        return b"".join(_field(2, _field(2, _put(key))) for key in keys)

    return Calls([*map(transaction, range(200))], "/etcdserverpb.KV/Txn")


def posts(port: int) -> Calls:
    def post(number: int) -> bytes:
        pairs = {f"job/{number:02}/{it:03}": _VALUE.decode() for it in range(1000)}
        return json.dumps(pairs).encode()

    return _http(port, b"POST /key", [*map(post, range(50))])


def pages(port: int) -> Calls:
    for start in range(0, _LISTED_KEYS, 100):
        keys = (_encoded(b"flags/%04d" % it) for it in range(start, start + 100))
        success = [
            {"request_put": {"key": it, "value": _encoded(_VALUE)}} for it in keys
        ]
        ask(port, "POST", "/v3/kv/txn", {"success": success})
    return Calls(
        [_field(1, b"flags/") + _field(2, b"flags0")], "/etcdserverpb.KV/Range"
    )


def listings(port: int) -> Calls:
    pairs = {f"flags/{it:04}": _VALUE.decode() for it in range(_LISTED_KEYS)}
    ask(port, "POST", "/key?ttl=600s", pairs)
    return _http(port, b"GET /key?prefix=flags/&limit=1000", [b""])


def _call(port: int, path: str, fields: dict[str, Any], timeout: float) -> Any:
    """Return the response of etcd's JSON API, or ``None`` if the call has failed."""
    with suppress(Unanswered):
        return ask(port, "POST", f"/v3/{path}", fields, timeout)
    return None


def _write(port: int, timeout: float) -> bool:
    return bool(_call(port, "kv/put", {"key": _encoded(b"bystander")}, timeout))


@define(eq=False)
class _Bystanders:
    """The other clients of a cluster. Each method is one client, and blocks."""

    #: The authority of the nodes, if they use TLS.
    ca: Path
    is_over: Event = field(factory=Event)
    lost_leases: int = 0
    probes: list[bool] = field(factory=list)
    calls: list[bool] = field(factory=list)

    def keep_lease(self, port: int) -> None:
        lease = {"ID": ask(port, "POST", "/v3/lease/grant", {"TTL": _TTL})["ID"]}
        renewed_at, pause = time.monotonic(), _TTL / 3
        while not self.is_over.wait(pause):
            if (left := renewed_at + _TTL - (began := time.monotonic())) <= 0:
                break
            response = _call(port, "lease/keepalive", lease, left) or {}
            pause = _PAUSE
            if "TTL" in response.get("result", ()):
                renewed_at, pause = began, began + _TTL / 3 - time.monotonic()
        self.lost_leases += time.monotonic() >= renewed_at + _TTL

    def keep_lock_and_key(self, port: int) -> None:
        """Hold a lock and a ``present`` key of hraftd's own API."""
        key = f"server{uuid4()}"
        options = {}
        if isinstance(port, TlsPort):
            options = {"ca": self.ca, "user": f"{USER}:{PASSWORD}"}
        with (
            suppress(LockLost),
            Client(f"localhost:{port}", **options) as client,
            client.present(key, _DESCRIPTION, ttl=_TTL),
            client.lock(f"lock-{key}", ttl=_TTL) as lock,
        ):
            client.get(key, level="linearizable")
            has_expired = False
            while not self.is_over.wait(_PAUSE):
                with suppress(Unanswered):
                    has_expired |= not ask(port, "GET", f"/key/{key}")[key]
            self.lost_leases += has_expired + (not lock.is_held)

    def probe(self, port: int) -> None:
        while not self.is_over.wait(_PAUSE):
            try:
                ask_bytes(port, "GET", "/livez", None, _PROBE_SECONDS, _SUPERVISOR)
            except Unanswered as error:
                # An older etcd lacks this probe, but its 404 is an answer too.
                self.probes.append(str(error).startswith("404"))
            else:
                self.probes.append(True)

    def use_key(self, port: int) -> None:
        read = {"key": _encoded(b"bystander")}
        while not self.is_over.wait(_PAUSE):
            self.calls.append(_write(port, _CALL_SECONDS))
            self.calls.append(bool(_call(port, "kv/range", read, _CALL_SECONDS)))


@frozen
class Overload(Scenario):
    """Offer three nodes a multiple of their capacity for one kind of request."""

    LABELS = {
        "capacity": "capacity, requests/s",
        "goodput": "answered in time, % of the capacity",
        "lost_leases": "leases and locks lost in all runs",
        "failed_probes": "probes that failed, %",
        "failed_calls": "small calls that failed, %",
        "elections": "elections",
        "recovery_s": "next write after the flood, s",
    }

    load: Callable[[int], Calls] = puts
    #: How many callers it takes to keep a cluster busy.
    callers: int = 24
    factor: int = 2
    seconds: float = 15.0

    @contextmanager
    def entrances(
        self, cluster: Cluster, figures: dict[str, float]
    ) -> Iterator[list[int]]:
        """Yield a port for each node's clients, and add any figures about those."""
        yield [node.http for node in cluster.nodes]

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        figures: dict[str, float] = {}
        with (
            three_nodes(system, trial) as cluster,
            self.entrances(cluster, figures) as ports,
            ProcessPoolExecutor(1, get_context("spawn")) as process,
            ThreadPoolExecutor(4 * len(cluster.nodes)) as threads,
        ):
            others = _Bystanders(cluster.folder / "secure" / "public.pem")
            clients = [others.keep_lease, others.use_key]
            if isinstance(system, Hraftd):
                clients.append(others.keep_lock_and_key)
            calls, term = self.load(cluster.until_led().http), cluster.term()
            running = [threads.submit(it, port) for it in clients for port in ports]
            running += [threads.submit(others.probe, it.http) for it in cluster.nodes]
            # The subclasses of int cannot be sent to another process.
            numbers = [*map(int, ports)]
            try:
                capacity = process.submit(
                    measure_capacity, numbers, calls, self.callers, _CAPACITY_SECONDS
                ).result()
                others.probes.clear()
                others.calls.clear()
                goodput, offered = process.submit(
                    flood, numbers, calls, self.factor * capacity, self.seconds
                ).result()
                recovery = _seconds_until_write(ports[0])
            finally:
                others.is_over.set()
            for client in running:
                client.result()
            elections = cluster.term() - term
        return figures | {
            "capacity": capacity,
            "offered": offered / capacity,
            "goodput": 100 * goodput / capacity,
            "lost_leases": others.lost_leases,
            "failed_probes": 100 * others.probes.count(False) / len(others.probes),
            "failed_calls": 100 * others.calls.count(False) / len(others.calls),
            "elections": elections,
            "recovery_s": recovery,
        }


def _seconds_until_write(port: int) -> float:
    began = time.monotonic()
    while not _write(port, DEADLINE):
        if time.monotonic() > began + _RECOVERY_SECONDS:
            return math.inf
        time.sleep(_PAUSE)
    return time.monotonic() - began
