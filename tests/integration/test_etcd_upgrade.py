"""Clients of etcd's API keep working during a rolling upgrade."""

import sys
import time
from contextlib import ExitStack, closing
from itertools import pairwise
from threading import Event, Thread
from traceback import format_exc
from typing import TYPE_CHECKING, Self

import pytest

from hraftd.node.kv.etcd.layout import CREATED, TRACKS_ALL
from tests.faults.clients import ONE_ELECTION
from tests.faults.etcd_clients import record
from tests.tools.etcd_json import call, prefix
from tests.tools.nodes import Connection
from tests.tools.processes import PAUSE, until

from .releases import transfer_leadership_to, upgrade

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.etcd_json import Message
    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.slow

#: The TTL of the renewed lease in seconds: longer than an election, shorter than the
#: test.
TTL = 5

COUNTER = {"key": "counter"}


class Holder:
    """A thread that renews a lease and increments a shared counter, on one node."""

    def __init__(self, node: NodeProcess, lease: int) -> None:
        self._connection = Connection(node.http_port)
        self._lease = lease
        self._stopping = Event()
        self._thread = Thread(target=self._run)
        self._error = ""
        #: The end time of each round in which the keepalive and the write were
        #: answered.
        self.rounds: list[float] = []
        #: The increments that were acknowledged, and those with an unknown outcome.
        self.increments = self.unknown = 0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        assert not self._error, self._error

    def wait_for_more(self) -> None:
        """Wait for some more rounds."""
        enough = len(self.rounds) + 10
        until(lambda: self._error or len(self.rounds) >= enough, "writes succeed")
        assert not self._error, self._error

    def _run(self) -> None:
        with closing(self._connection):
            try:
                while not self._stopping.wait(PAUSE):
                    if self._renew() and self._increment():
                        self.rounds.append(time.monotonic())
            except Exception:
                self._error = format_exc()

    def _ask(self, method: str, request: Message) -> Message | None:
        made = record(self._connection, method, request)
        return None if made is None else made.response

    def _renew(self) -> bool:
        response = self._ask("lease/keepalive", {"ID": self._lease})
        assert response in (None, {"ID": self._lease, "TTL": TTL}), "the lease is lost"
        return response is not None

    def _increment(self) -> bool:
        if (response := self._ask("kv/range", COUNTER)) is None:
            return False
        [kv] = response["kvs"]
        put = COUNTER | {"value": str(int(kv["value"]) + 1), "lease": self._lease}
        txn = {
            "compare": [COUNTER | {"target": "VALUE", "value": kv["value"]}],
            "success": [{"request_put": put}],
        }
        if (response := self._ask("kv/txn", txn)) is None:
            self.unknown += 1
            return False
        self.increments += "succeeded" in response
        return True


def abandon_lease(node: NodeProcess) -> None:
    """Attach keys to a short lease that nobody renews."""
    lease = call(node, "lease/grant", {"TTL": 2})["ID"]
    puts = [{"key": f"abandoned/{name}", "lease": lease} for name in "abc"]
    call(node, "kv/txn", {"success": [{"request_put": put} for put in puts]})


def until_abandoned_keys_are_gone(nodes: Sequence[NodeProcess]) -> None:
    for node in nodes:
        until(
            lambda node=node: "kvs" not in call(node, "kv/range", prefix("abandoned/")),
            f"{node.id} has no keys of the expired lease",
        )


@pytest.mark.parametrize("leading", ["old", "new"])
def test_writes_and_leases_survive_upgrading_the_last_old_member(
    processes: ProcessCluster, released: Path, leading: str
) -> None:
    """A lease granted by a release lives while it is renewed, and expires otherwise."""
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    first, second, last = nodes
    upgrade(first)
    lease = call(second, "lease/grant", {"TTL": TTL})["ID"]
    call(second, "kv/put", COUNTER | {"value": "0", "lease": lease})
    call(second, "kv/put", {"key": "held", "lease": lease})
    with ExitStack() as running:
        holders = [running.enter_context(Holder(first, lease))]
        upgrade(second)
        holders.append(running.enter_context(Holder(second, lease)))
        transfer_leadership_to(last if leading == "old" else first, nodes)

        def check_progress() -> None:
            until_abandoned_keys_are_gone([first, second])
            for holder in holders:
                holder.wait_for_more()

        abandon_lease(first)
        check_progress()
        # The old member evaluates the same commands, and must get the same results.
        until_abandoned_keys_are_gone([last])
        [counter] = call(first, "kv/range", COUNTER)["kvs"]
        [later] = call(last, "kv/range", COUNTER)["kvs"]
        assert later["create_revision"] == counter["create_revision"]
        assert later["version"] == int(later["value"]) + 1 >= counter["version"]
        last.stop()
        abandon_lease(second)
        check_progress()
        abandon_lease(first)
        upgrade(last)
        last.learns(CREATED, TRACKS_ALL)
        check_progress()

    increments = sum(holder.increments for holder in holders)
    unknown = sum(holder.unknown for holder in holders)
    [counter] = call(last, "kv/range", COUNTER)["kvs"]
    assert increments <= int(counter["value"]) <= increments + unknown
    gaps = [b - a for holder in holders for a, b in pairwise(holder.rounds)]
    print(f"{increments} increments, {unknown} unknown, longest gap {max(gaps):.2f} s")
    assert max(gaps) < ONE_ELECTION
    assert "kvs" in call(last, "kv/range", {"key": "held"})
    call(last, "lease/revoke", {"ID": lease})
    assert "kvs" not in call(last, "kv/range", {"key": "held"})
    for node in nodes:
        assert "Traceback" not in node.log
