"""Nodes started with ``--expect 3`` acknowledge nothing until all three vote."""

import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from tests.integration.lifecycle import members_file, recovered
from tests.integration.releases import upgrade
from tests.replicated.clusters import until_voters, voters
from tests.tools.nodes import ask_leader, leader_among, write
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release

OPTIONS = ("--expect", "3", "--on-follower", "forward")
WAITING = "the cluster is still forming, and waits for 3 voters (so far: a, b)"


def prepare(processes: ProcessCluster) -> list[NodeProcess]:
    nodes = [processes.prepare(name, options=OPTIONS) for name in "abc"]
    for node in nodes:
        node.join = [one.http for one in nodes]
    return nodes


def half_formed(processes: ProcessCluster) -> list[NodeProcess]:
    """Start three nodes. Only a and b become members, and c is stopped again."""
    a, b, c = nodes = prepare(processes)
    # It takes part in choosing the founder, but the leader cannot connect to it.
    c.options = (*OPTIONS, "--radv", f"localhost:{free_port()}")
    for node in nodes:
        node.start()
    until_voters([a, b])
    c.kill()
    c.options = OPTIONS
    return nodes


def until_refused(node: NodeProcess, reason: str, *request: object) -> None:
    """Repeat a request until it is refused for this reason; it must never succeed."""

    def is_refused() -> bool:
        answer = node.ask(*request)
        assert answer.status == 503, answer
        return reason in answer.body.decode()

    until(is_refused, f"{node.id} refuses {request[:2]} because {reason}")


def test_node_says_which_nodes_it_has_found_when_it_refuses_a_write(
    processes: ProcessCluster,
) -> None:
    a, b, _ = prepare(processes)
    a.start()
    b.start()
    reason = "waits for 3 nodes to form a cluster; found a, b"
    until_refused(a, reason, "POST", "/key", {"color": "red"})
    until_refused(a, reason, "GET", "/readyz")


def test_half_formed_cluster_refuses_every_kind_of_write(
    processes: ProcessCluster,
) -> None:
    other, backup = processes.start("other"), BytesIO()
    with Client(other.http) as client:
        client.set("color", "blue")
        client.backup(backup.write)
    other.kill()
    a, b, _ = half_formed(processes)
    a.kill()
    a.start()
    for node in (a, b):
        for request in [
            ("GET", "/readyz"),
            ("POST", "/key", {"color": "red"}),
            ("DELETE", "/key/color"),
            ("POST", "/v3/kv/put", {"key": "YQ==", "value": "Yg=="}),
            ("POST", "/v3/lease/grant", {"TTL": 60}),
            ("POST", "/restore", backup.getvalue()),
            ("POST", "/snapshot"),
        ]:
            until_refused(node, WAITING, *request)


def test_client_waits_and_its_first_write_survives_the_founder(
    processes: ProcessCluster,
) -> None:
    a, b, c = half_formed(processes)
    with (
        Client([a.http, b.http], timeout=DEADLINE) as client,
        ThreadPoolExecutor(1) as thread,
    ):
        written = thread.submit(client.set, "color", "red")
        until(lambda: b'status="503"' in a.ask("GET", "/metrics").body, "it is refused")
        assert not written.done()
        c.launch()
        written.result()
    a.kill()
    write([b, c], shape="round")
    for node in (b, c):
        node.learns("color", "red")


def test_survivors_say_how_to_start_over_if_the_founder_is_lost(
    processes: ProcessCluster,
) -> None:
    a, b, c = nodes = half_formed(processes)
    a.kill()
    c.start()
    advice = "stop all nodes, empty their data directories"
    until_refused(b, advice, "POST", "/key", {"color": "red"})
    until(lambda: advice in c.log, "c logs the advice")
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data_dir)
    for node in nodes:
        node.launch()
    until_voters(nodes)
    write(nodes, color="red")


def test_recovered_node_does_not_wait_for_the_expected_voters(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    a, b, _ = half_formed(processes)
    a.kill()
    b.kill()
    recovered(b, members_file(tmp_path, [b]))
    b.start()
    write([b], color="red")


# An old node is the founder "a" in one case, and joins in the other.
@pytest.mark.parametrize("old_ids", ["a", "bc"])
def test_old_and_new_nodes_form_a_cluster_that_can_shrink_and_be_upgraded(
    processes: ProcessCluster, released: Path, old_ids: str
) -> None:
    a, b, c = nodes = prepare(processes)
    for node in nodes:
        if node.id in old_ids:
            node.prefix = (sys.executable, str(released))
        node.start()
    until_voters(nodes)
    assert a.status()["cluster"].endswith("-expect3")
    leader_among(nodes)
    # Otherwise it would join again as soon as it is removed.
    c.kill()
    ask_leader([a, b], "DELETE", "/nodes/c")
    until(lambda: voters(a) == voters(b) == {"a", "b"}, "c is removed")
    upgrade(a if a.id in old_ids else b)
    write([a, b], color="red")
