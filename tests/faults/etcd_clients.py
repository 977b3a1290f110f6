"""
Concurrent clients of etcd's API, which record a history.

They keep to the rules in :mod:`tests.faults.etcd_model`, which checks that history.
"""

import json
import time
from contextlib import closing
from http.client import HTTPConnection
from itertools import count
from random import Random
from threading import Event, Thread
from traceback import format_exc
from typing import TYPE_CHECKING, Any, Self

from tests.tools.etcd_json import decoded, encoded, prefix
from tests.tools.nodes import Connection
from tests.tools.processes import DEADLINE, until

from .etcd_model import ANCHORS, NO_LEASE, Call

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.tools.etcd_json import Message
    from tests.tools.nodes import NodeProcess

#: Seconds that clients wait for a response. The impatient ones leave many outcomes
#: unknown, and soon move on from a paused node.
_TIMEOUTS = (0.2, 0.5, 3.0)

#: Mean seconds between two requests of a client.
_THINK_SECONDS = 0.01

#: Clients use only the latest leases, and so leave the others to expire.
_LEASES_IN_USE = 3

_READS = ("kv/range", "lease/timetolive")


class EtcdClients:
    """A context manager that runs several clients in threads."""

    def __init__(
        self, nodes: Sequence[NodeProcess], seed: int, number: int = 9
    ) -> None:
        self.history: list[Call] = []
        #: Responses that no client may get, and exceptions in the threads.
        self.impossible: list[str] = []
        self._stopping = Event()
        self._failed = Event()
        leases: list[int] = []
        self._threads = [
            Thread(
                target=self._run,
                args=(_Client(each, nodes, seed, self.history, leases),),
            )
            for each in range(number)
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        assert not self.impossible, self.impossible[0]

    def run_for(self, seconds: float) -> None:
        """Let the clients work for some time, unless one of them has failed."""
        self._failed.wait(seconds)

    def wait_for_more(self, responses: int) -> None:
        """Wait for this many more responses with a revision."""

        def answered() -> int:
            return sum(call.revision is not None for call in self.history)

        enough = answered() + responses
        until(lambda: self.impossible or answered() >= enough, "clients are served")

    def _run(self, client: _Client) -> None:
        with closing(client):
            try:
                while not self._stopping.wait(client.think_time()):
                    client.act()
            except Exception:
                self.impossible.append(format_exc())
                self._failed.set()


def record(connection: Connection, method: str, request: Message) -> Call | None:
    """Make a request; return ``None`` if it was declined and so had no effect."""
    invoked = time.monotonic()
    unknown = None if method in _READS else Call(method, request, invoked)
    try:
        answer = connection.ask("POST", f"/v3/{method}", encoded(request))
    except ConnectionRefusedError:
        return None
    except OSError:
        return unknown
    responded = time.monotonic()
    if answer.status == 503:
        return None
    if answer.status == 504:
        return unknown
    if answer.status == 404 and b"requested lease not found" in answer.body:
        return Call(method, request, invoked, responded, NO_LEASE)
    assert answer.status == 200, (method, request, answer)
    content = decoded(answer.content)
    content = content.get("result", content)
    response = _without_headers(content)
    if method == "lease/timetolive":
        # The model has no clock.
        response.pop("TTL", None)
    revision = content["header"]["revision"]
    return Call(method, request, invoked, responded, response, revision)


def _without_headers(content: Any) -> Any:
    if isinstance(content, list):
        return [_without_headers(part) for part in content]
    if isinstance(content, dict):
        names = content.keys() - {"header"}
        return {name: _without_headers(content[name]) for name in names}
    return content


def watch_events(node: NodeProcess, first: int, last: int) -> dict[int, list[Message]]:
    """Return the events of all keys by revision; ``first`` and ``last`` have some."""
    creation = {"key": "\0", "range_end": "\0", "start_revision": first}
    body = json.dumps(encoded({"create_request": creation}))
    events: dict[int, list[Message]] = {}
    with closing(HTTPConnection("127.0.0.1", node.http_port, DEADLINE)) as connection:
        connection.request("POST", "/v3/watch", body)
        stream = connection.getresponse()
        assert stream.status == 200, stream.read()
        revision = 0
        while revision < last:
            result = decoded(json.loads(stream.readline()))["result"]
            assert not result.get("canceled"), result
            if "events" in result:
                assert result["header"]["revision"] > revision, result
                revision = result["header"]["revision"]
                events[revision] = result["events"]
    return events


class _Client:
    """Sends random requests to random nodes."""

    def __init__(
        self,
        number: int,
        nodes: Sequence[NodeProcess],
        seed: int,
        history: list[Call],
        leases: list[int],
    ) -> None:
        """Prepare a client; all clients share ``history`` and ``leases``."""
        self._rng = Random(f"{seed} {number}")
        self._history = history
        self._leases = leases
        self._unique = count((number + 1) * 10**9)
        self._revision = 0
        timeout = _TIMEOUTS[number % len(_TIMEOUTS)]
        self._connections = [Connection(node.http_port, timeout) for node in nodes]

    def close(self) -> None:
        for connection in self._connections:
            connection.close()

    def think_time(self) -> float:
        return self._rng.expovariate(1 / _THINK_SECONDS)

    def act(self) -> None:
        kind = self._rng.random()
        if kind < 0.03 or not self._leases:
            self._grant()
        elif kind < 0.15:
            self._use_lease()
        elif kind < 0.5:
            self._read()
        else:
            self._write()

    def _call(self, method: str, request: Message) -> bool:
        """Make a request, and return whether it is known to have succeeded."""
        call = record(self._rng.choice(self._connections), method, request)
        if call is None:
            return False
        self._history.append(call)
        self._revision = call.revision or self._revision
        return call.revision is not None

    def _lease(self) -> int:
        return self._rng.choice(self._leases[-_LEASES_IN_USE:])

    def _key(self, directory: str) -> str:
        return f"{directory}{self._rng.randrange(3)}"

    def _put(self, directory: str) -> Message:
        put = {"key": self._key(directory), "value": f"v{next(self._unique)}"}
        if self._rng.random() < 0.3:
            put["lease"] = self._lease()
        return put | {"prev_kv": True}

    def _grant(self) -> None:
        lease = next(self._unique)
        anchor = {"key": f"{ANCHORS}{lease}", "value": f"v{lease}", "lease": lease}
        is_granted = self._call("lease/grant", {"ID": lease, "TTL": 1})
        if is_granted and self._call("kv/put", anchor):
            self._leases.append(lease)

    def _use_lease(self) -> None:
        kind, lease = self._rng.random(), self._lease()
        if kind < 0.1:
            self._call("lease/revoke", {"ID": lease})
        elif kind < 0.6:
            self._call("lease/keepalive", {"ID": lease})
        else:
            self._call("lease/timetolive", {"ID": lease, "keys": True})

    def _read(self) -> None:
        directories = self._rng.sample(["a/", "b/", "locks/", ANCHORS], 2)
        ranges = [prefix(directory) for directory in directories]
        if self._rng.random() < 0.5:
            self._call("kv/range", ranges[0])
        else:
            operations = [{"request_range": each} for each in ranges]
            self._call("kv/txn", {"success": operations})

    def _write(self) -> None:
        one, other = self._rng.sample(["a/", "b/"], 2)
        match self._rng.choice(["put", "delete", "both", "lock", "move"]):
            case "put":
                self._call("kv/put", self._put(one))
            case "delete":
                key = self._key(self._rng.choice([one, "locks/", "locks/"]))
                self._call("kv/deleterange", {"key": key, "prev_kv": True})
            case "both":
                puts = [{"request_put": self._put(each)} for each in (one, other)]
                self._call("kv/txn", {"success": puts})
            case "lock":
                is_empty = {"target": "CREATE", "result": "EQUAL", "create_revision": 0}
                self._if("locks/", is_empty, {"request_put": self._put("locks/")})
            case "move":
                is_unchanged = {"target": "MOD", "result": "LESS"}
                self._if(
                    one,
                    is_unchanged | {"mod_revision": self._revision + 1},
                    {"request_delete_range": prefix(one) | {"prev_kv": True}},
                    {"request_put": self._put(other)},
                )

    def _if(self, directory: str, compare: Message, *success: Message) -> None:
        """Write if all keys in a directory pass a comparison, or else read them."""
        keys = prefix(directory)
        txn = {
            "compare": [keys | compare],
            "success": list(success),
            "failure": [{"request_range": keys}],
        }
        self._call("kv/txn", txn)
