"""etcd's revision never falls when a cluster moves between 0.7.0 and this version."""

from __future__ import annotations

import sys
from contextlib import closing
from itertools import cycle, pairwise
from threading import Event, Thread
from traceback import format_exc
from typing import TYPE_CHECKING, Self

import pytest

from tests.faults.etcd_clients import record
from tests.tools.etcd_json import call, encoded, prefix
from tests.tools.nodes import Connection, until_caught_up, write
from tests.tools.processes import PAUSE, until

from .releases import transfer_leadership_to, upgrade

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

# The last release that reports its applied index as the revision.
pytestmark = [
    pytest.mark.release,
    pytest.mark.parametrize("released", ["0.7.0"], indirect=True),
]

LEASE = {"ID": 7, "TTL": 60}
KEY = {"key": "held"}

#: More keys than 0.7.0 deletes in one request.
MANY = 41_000


class Reader:
    """A thread that renews a lease and reads a key, at each node in turn."""

    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        self._nodes = nodes
        self._stopping = Event()
        self._thread = Thread(target=self._run)
        self._error = ""
        #: The node and the header's revision of each read.
        self.reads: list[tuple[str, int]] = []

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        assert not self._error, self._error

    def more_revisions(self) -> set[int]:
        """Wait for several more reads at each node, and return their revisions."""
        first = len(self.reads) + 1

        def has_enough() -> bool:
            ids = [node for node, _ in self.reads[first:]]
            return all(ids.count(node.id) >= 5 for node in self._nodes)

        until(lambda: self._error or has_enough(), "all nodes serve reads")
        assert not self._error, self._error
        return {revision for _, revision in self.reads[first:]}

    def until_still(self) -> int:
        """Wait until renewals no longer raise the revision, and return it."""
        until(lambda: len(self.more_revisions()) == 1, "the revision stays still")
        return self.reads[-1][1]

    def _run(self) -> None:
        nodes = cycle(self._nodes)
        try:
            while not self._stopping.wait(PAUSE):
                self._visit(next(nodes))
        except Exception:
            self._error = format_exc()

    def _visit(self, node: NodeProcess) -> None:
        with closing(Connection(node.http_port)) as connection:
            record(connection, "lease/keepalive", {"ID": LEASE["ID"]})
            read = record(connection, "kv/range", KEY)
        if read is not None and read.revision is not None:
            assert read.response, "the lease is lost"
            self.reads.append((node.id, read.revision))


def roll_back(node: NodeProcess, released: Path) -> None:
    node.stop()
    node.prefix = [sys.executable, str(released)]
    node.start()
    until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.id} is ready")


@pytest.mark.parametrize("size", [1, 3])
def test_revision_never_falls_through_upgrades_and_a_rollback(
    processes: ProcessCluster, released: Path, size: int
) -> None:
    nodes = processes.cluster(size, prefix=[sys.executable, str(released)])
    call(nodes[0], "lease/grant", LEASE)
    call(nodes[0], "kv/put", KEY | {"lease": LEASE["ID"]})
    with Reader(nodes) as reader:

        def upgrade_all() -> int:
            for node in nodes:
                reader.more_revisions()
                upgrade(node)
            return reader.until_still()

        first = upgrade_all()
        for node in nodes:
            roll_back(node, released)
            reader.more_revisions()
        second = upgrade_all()
        assert second > first
        # Neither a restart nor its election moves the revision.
        for node in nodes:
            upgrade(node)
            assert reader.more_revisions() == {second}
    assert [(a, b) for a, b in pairwise(reader.reads) if b[1] < a[1]] == []
    for node in nodes:
        assert "Traceback" not in node.log


def test_requests_that_an_old_member_cannot_apply_are_refused(
    processes: ProcessCluster, released: Path
) -> None:
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    *upgraded, old = nodes
    for node in upgraded:
        upgrade(node)
    for first in range(0, MANY, 1000):
        write(nodes, **{f"etcd/key/many/{n}": "" for n in range(first, first + 1000)})
    negative = LEASE | {"ID": -7}
    requests = {"lease/grant": negative, "kv/deleterange": prefix("many/")}
    for leader in (old, upgraded[0]):
        transfer_leadership_to(leader, nodes)
        for node in upgraded:
            for method, request in requests.items():
                answer = node.ask("POST", f"/v3/{method}", encoded(request))
                assert answer.status == 503, answer
                assert f"upgrade or start {old.id}" in answer.content["message"]
    until_caught_up(nodes)
    for node in nodes:
        count = call(node, "kv/range", prefix("many/") | {"count_only": True})["count"]
        assert count == MANY
        assert "leases" not in call(node, "lease/leases", {})

    upgrade(old)
    until(
        lambda: old.ask("POST", "/v3/lease/grant", negative).status == 200,
        "the cluster accepts a negative id",
    )
    assert call(old, "kv/deleterange", prefix("many/"))["deleted"] == MANY
    for node in nodes:
        assert "kvs" not in call(node, "kv/range", prefix("many/"))
        assert "Traceback" not in node.log
    processes.assert_no_alarm()
