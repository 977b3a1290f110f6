"""Clusters of programs that embed a member, each in a process of its own."""

import pytest

from tests.tools.nodes import ProcessCluster
from tests.tools.processes import until


@pytest.fixture
def processes(tmp_path):
    """Kill all nodes after the test, and show their logs if it has failed."""
    processes = ProcessCluster(tmp_path)
    yield processes
    processes.end()
    for title, log in processes.logs():
        print(f"--- {title}\n{log}")
    for node in processes.nodes:
        assert "Traceback" not in node.log


def voters(node):
    members = node.status().get("members", [])
    return {member["id"] for member in members if member["suffrage"] == "voter"}


def until_voters(nodes):
    """Wait until each of these nodes knows that they are the cluster's voters."""

    def all_vote():
        for node in nodes:
            assert node.is_running, f"{node.id} has ended"
        return all(voters(node) == {each.id for each in nodes} for node in nodes)

    until(all_vote, "all are voters")
