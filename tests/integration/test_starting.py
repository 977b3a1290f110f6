"""A node that is starting never serves long-outdated data."""

import subprocess
from threading import Thread
from typing import TYPE_CHECKING

import pytest

from tests.integration.lifecycle import first_answers
from tests.tools.nodes import leader_among, write
from tests.tools.processes import command, environment, until

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def kill_and_start(nodes: Sequence[NodeProcess]) -> None:
    """Kill all nodes, start them together, and check that none lacks a key."""
    for node in nodes:
        node.kill()
    found: dict[str, dict[str, set[int]]] = {}

    def poll(node: NodeProcess) -> None:
        found[node.id] = first_answers(node)

    asking = [Thread(target=poll, args=(node,)) for node in nodes]
    for thread in asking:
        thread.start()
    for node in nodes:
        node.launch()
    for thread in asking:
        thread.join()
    for answers in found.values():
        assert all(statuses == {200} for statuses in answers.values()), found


def test_existing_key_is_never_reported_missing_during_startup(
    processes: ProcessCluster,
) -> None:
    nodes = processes.cluster(3)
    write(nodes, old="here")
    for _ in range(3):
        kill_and_start(nodes)


def test_node_restarted_alone_serves_reads_only_at_level_none(
    processes: ProcessCluster,
) -> None:
    """At other levels it says that it has not caught up yet."""
    nodes = processes.cluster(3)
    write(nodes, old="here")
    alone = nodes[0]
    alone.learns("old", "here")
    alone.stop()
    for node in nodes:
        node.kill()
    alone.start()
    refused = alone.ask("GET", "/key/old")
    assert refused.status == 503
    assert "level=none" in refused.content["error"]
    assert alone.ask("GET", "/watch").status == 503
    assert alone.ask("GET", "/key/old?level=none").content == {"old": "here"}

    get = [command("hraftd"), "get", "old", "--endpoint", alone.http]
    options = {"capture_output": True, "text": True, "env": environment({})}
    local = ["--level", "local", "--timeout", "1s"]
    asked = subprocess.run([*get, *local], check=False, **options)
    assert asked.returncode
    assert "has not caught up" in asked.stderr
    assert "use --level none" in asked.stderr
    insisted = subprocess.run([*get, "--level", "none"], check=False, **options)
    assert insisted.stdout == "here\n"

    # Nodes that had caught up keep serving reads without a majority.
    nodes[1].start()
    leader_among(nodes[:2])
    alone.learns("old", "here")
    nodes[1].kill()
    until(lambda: not alone.status()["leader"], "it is alone again")
    assert alone.get("old") == "here"
