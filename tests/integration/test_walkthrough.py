"""
The walkthrough of the original hraftd, as its users type it.

These are test cases, so that trial runs them as well as pytest.
"""

import socket
import sys
import tempfile
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.tools.nodes import TERMINATED, ProcessCluster, leader_among, write
from tests.tools.ports import free_port
from tests.tools.processes import command, until

if TYPE_CHECKING:
    from collections.abc import Callable


def with_nodes(
    test: Callable[[object, ProcessCluster], None],
) -> Callable[[object], None]:
    """Give a test its nodes, stop them afterwards, and show their logs on failure."""

    @wraps(test)
    def run(case: object) -> None:
        with tempfile.TemporaryDirectory() as folder:
            processes = ProcessCluster(Path(folder))
            try:
                test(case, processes)
            except BaseException as error:
                for name, text in processes.logs():
                    error.add_note(f"{name}:\n{text}")
                raise
            finally:
                processes.end()

    return run


def is_listening(node):
    for port in (node.http_port, node.raft_port):
        with socket.socket() as probe:
            probe.settimeout(5)
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return True
    return False


class Walkthrough(SynchronousTestCase):
    """Real nodes, each in its own process."""

    @with_nodes
    def test_three_nodes_replicate_and_survive_losing_the_leader(
        self, processes: ProcessCluster
    ) -> None:
        """
        The former leader catches up after its restart.

        The third node joins through the second, which is a follower. The original's
        joiner ignores a follower's response, and wrongly reports success.
        """
        node0 = processes.start("node0")
        until(node0.leads, "one node alone leads itself")
        assert node0.set(user1="batman").status == 200
        assert node0.get("user1") == "batman"

        node1 = processes.start("node1", join=[node0.http])
        until(node1.is_voter, "node1 is a member")
        node2 = processes.start("node2", join=[node1.http])
        until(node2.is_voter, "node2 is a member, through a follower")
        joined = f"joined cluster {node0.status()['cluster']} through {node1.http}"
        until(lambda: joined in node2.log, "node2 says so")

        write([node0, node1, node2], user2="robin")
        for node in (node0, node1, node2):
            node.learns("user1", "batman")
            node.learns("user2", "robin")

        leader = leader_among([node0, node1, node2])
        followers = [node for node in (node0, node1, node2) if node is not leader]
        refused = followers[0].set(user2="joker")
        assert refused.status == 421
        assert refused.content["leader"] == {
            "id": leader.id,
            "http": leader.http,
            "raft": leader.raft,
        }

        leader.kill()
        write(followers, user3="penguin")

        if sys.platform == "win32" and is_listening(leader):
            # Wine sometimes never closes the ports of a killed process.
            leader.http_port, leader.raft_port = free_port(), free_port()
            leader.join = [node.http for node in followers]
        leader.start()
        for key, value in (
            ("user1", "batman"),
            ("user2", "robin"),
            ("user3", "penguin"),
        ):
            leader.learns(key, value)
        successor = leader_among([node0, node1, node2])
        assert leader.status()["leader"] == {
            "id": successor.id,
            "address": successor.raft,
        }

        for node in (node0, node1, node2):
            node.terminate()
        assert {node.ended() for node in (node0, node1, node2)} == {TERMINATED}
        for node in (node0, node1, node2):
            # Under Wine, Twisted logs a traceback, and keeps listening, if a peer gave
            # up its connection before the restarted node could accept it.
            abandoned = node.log.count("OSError: [WinError 10057]")
            assert node.log.count("Traceback") == abandoned

    @pytest.mark.medium
    @with_nodes
    def test_single_dash_options_of_the_original_hraftd_are_accepted(
        self, processes: ProcessCluster
    ) -> None:
        node0 = processes.prepare("node0")
        node0.line = [
            command("hraftd"),
            *("-id", "node0", "-haddr", node0.http, "-raddr", node0.raft),
            str(node0.data_dir),
        ]
        node0.start()
        node1 = processes.prepare("node1")
        node1.line = [
            command("hraftd"),
            # Go accepts this form too.
            *(f"-haddr={node1.http}", f"-raddr={node1.raft}", "-id", "node1"),
            *("-join", f":{node0.http_port}", "-inmem"),
        ]
        node1.start()
        until(node1.is_voter, "node1 is a member")
        write([node0, node1], foo="bar")
        node1.learns("foo", "bar")
        for node in (node0, node1):
            node.terminate()
        assert {node.ended() for node in (node0, node1)} == {TERMINATED}
        assert (node0.data_dir / "hraftd.sqlite3").is_file()
        # In-memory storage leaves no files behind.
        assert [file.name for file in node1.directory.iterdir()] == ["log"]
        assert "data in memory" in node1.log

    @with_nodes
    def test_node_runs_as_a_twistd_plugin(self, processes: ProcessCluster) -> None:
        """The data directory defaults to the node's id."""
        node = processes.prepare("node0")
        node.line = [
            command("twistd"),
            *(("-n",) if sys.platform == "win32" else ("-n", "--pidfile=")),
            "hraftd",
            *("--haddr", node.http, "--raddr", node.raft),
        ]
        node.start()
        until(node.leads, "it leads itself")
        assert node.status()["me"] == {"id": node.raft, "address": node.raft}
        folder = node.directory / node.raft.replace(":", "_")
        assert (folder / "hraftd.sqlite3").is_file()
        node.stop()
        assert sorted(file.name for file in node.directory.iterdir()) == sorted(
            ["log", folder.name]
        )
