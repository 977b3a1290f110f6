"""Clients keep working when a lost cluster is replaced by a new one."""

from contextlib import suppress
from functools import partial
from io import BytesIO
from typing import TYPE_CHECKING

import pytest

from hraftd.client import PreconditionFailed
from hraftd.client.blocking import Client
from tests.integration.lifecycle import members_file, recovered
from tests.tools.nodes import leader_among, write
from tests.tools.processes import until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import Answer, NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def idempotency_key_of(client: Client) -> int:
    with client.lock("lock", 15) as lock:
        return lock.token


def test_restored_cluster_uses_higher_indexes_than_the_original(
    processes: ProcessCluster,
) -> None:
    """
    All nodes do so, even after a restart, so clients of the old cluster never
    mistake a new value for one they have seen.
    """
    old = processes.start("old")
    backup = BytesIO()
    with Client(old.http) as client:
        for number in range(200):
            client.set("color", f"red {number}")
        known = client.get("color").index
        token = idempotency_key_of(client)
        client.backup(backup.write)
    old.kill()

    nodes = processes.cluster(3)
    with (
        Client([node.http for node in nodes], level="linearizable") as client,
        client.watch("", after=known, resync=True) as changes,
    ):
        assert next(changes).kind == "resync", "it is another cluster"
        backup.seek(0)
        client.restore(backup.read)
        assert next(change for change in changes if change.kind == "resync")
        assert next(changes).key == "color"

        found = client.get("color")
        assert found.value == "red 199"
        assert found.index > token > known
        with pytest.raises(PreconditionFailed):
            client.set("color", "blue", if_index=known)
        index = client.set("color", "green", if_index=found.index)
        assert found.index < index == client.get("color").index
        assert index <= client.list("color").index < idempotency_key_of(client)
        while changes.index < index:
            next(changes)
        ran = client.update("color", lambda color: f"dark {color}")

        # A second restore, of a state with the same indexes, also moves the indexes
        # forward.
        backup = BytesIO()
        client.backup(backup.write)
        backup.seek(0)
        assert client.restore(backup.read).index > ran.index
        index = client.get("color").index

    for node in nodes:
        node.ask("POST", "/snapshot")
        node.kill()
    for node in nodes:
        node.launch()
    leader_among(nodes)
    for node in nodes:
        seen = node.ask("GET", "/key/color?level=linearizable")
        assert seen.headers["etag"] == f'"{index}"'


def test_node_recovered_from_stale_data_never_reuses_an_index(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    """Clients may still know the indexes of the lost entries."""
    nodes: list[NodeProcess] = processes.cluster(3)
    left = nodes[0]
    with Client(left.http) as client:
        client.set("color", "red")
        left.learns("color", "red")
        left.stop()
    with Client([node.http for node in nodes[1:]]) as client:
        for _ in range(20):
            known = client.set("color", "lost")
    for node in nodes[1:]:
        node.kill()
    recovered(left, members_file(tmp_path, [left]))
    left.start()
    with Client(left.http) as client:
        assert client.get("color").value == "red"
        assert client.set("color", "green") > known


@pytest.mark.every_change
def test_first_node_in_the_wrong_folder_never_takes_a_write(
    processes: ProcessCluster,
) -> None:
    first, *others = processes.cluster(3)
    write([first], k="v")
    first.stop()
    leader_among(others)
    ports = {"http_port": first.http_port, "raft_port": first.raft_port}
    stray = processes.prepare(first.id, "elsewhere", **ports)
    for _ in ("creates its directory", "finds it"):
        stray.launch()
        response = until(partial(first_response, stray), "the node responds")
        assert "wrong folder" in response.content["error"]
        stray.stop()
    first.start().learns("k", "v")


def first_response(node: NodeProcess) -> Answer | None:
    with suppress(ConnectionRefusedError):
        return node.set(k="lost")
    return None
