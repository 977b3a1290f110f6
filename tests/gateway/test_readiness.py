"""Readiness and liveness: when a node can serve, and when it needs a restart."""

from functools import partial
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import ReadIndex, StorageError
from hraftd.node.gateway.readiness import READY_SECONDS, Readiness
from hraftd.server import applying
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal
from tests.tools.servers import ServerGroup, member, set_command
from tests.tools.sites import build_gateway

if TYPE_CHECKING:
    from collections.abc import Generator

    from hraftd.server.raft_server import RaftServer


class ReadinessTests(SynchronousTestCase):
    """The readiness and liveness that real servers report."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.leader = self.group.first("node0")

    def readiness(self, server: RaftServer) -> Readiness:
        store = self.group.stores[server.server_id]
        clock = self.group.clock
        return Readiness(server, build_gateway(server, store, clock), clock)

    def begin(self, server: RaftServer) -> Deferred[None]:
        asked = self.readiness(server).until_ready()
        self.group.turn()
        return asked

    def ask(self, server: RaftServer) -> str | None:
        asked = self.begin(server)
        began = self.group.clock.seconds()
        self.group.until(lambda: bool(asked.called))
        assert self.group.clock.seconds() - began < READY_SECONDS + 0.05
        asked.addErrback(lambda failure: failure.value.message)
        return self.successResultOf(asked)

    def dead(self, server: RaftServer) -> bool:
        try:
            self.readiness(server).check_alive()
        except Refusal:
            return True
        return False

    def test_node_is_not_ready_before_its_object(self) -> None:
        clock, loaded = self.group.clock, Deferred()
        gateway = build_gateway(self.leader, self.group.stores["node0"], clock)
        gateway.application.attach(Mock(until_ready=lambda: loaded), None)
        asked = self.group.settled(Readiness(self.leader, gateway, clock).until_ready())
        self.assertNoResult(asked)
        loaded.callback(None)
        self.successResultOf(asked)

    def test_connected_leader_and_follower_are_ready(self) -> None:
        follower = self.group.join("node1")
        assert self.ask(self.leader) is None
        assert self.ask(follower) is None

    def test_joining_node_is_alive_but_not_ready_until_it_is_a_voter(self) -> None:
        storage = self.group.disk("node1")
        newcomer = self.group.start("node1")
        self.group.ticks(4)
        assert self.ask(newcomer) == "this node has not joined a cluster yet"
        assert not self.dead(newcomer)
        storage.hold()
        self.leader.add_server(member("node1"))

        def is_member() -> bool:
            if storage.waits() and not newcomer.health.is_member:
                storage.finish()
            return newcomer.health.is_member

        self.group.until(is_member)
        assert newcomer.status().leader is not None
        assert "still catching up" in self.ask(newcomer)
        assert not self.dead(newcomer)
        storage.release()
        self.group.until(lambda: newcomer.status().role == "follower")
        assert self.ask(newcomer) is None

    def test_removed_node_is_alive_but_not_ready(self) -> None:
        """It should get no requests, but restarting it would not help."""
        follower = self.group.join("node1")
        removed = self.leader.remove_server("node1")
        self.group.until(lambda: bool(removed.called))
        self.group.until(lambda: follower.status().role == "removed")
        assert "this node was removed from the cluster" in self.ask(follower)
        refusal = self.failureResultOf(self.begin(follower), Refusal).value
        assert refusal.code is ErrorCode.NOT_MEMBER
        assert not self.dead(follower)

    def test_voter_without_a_leader_is_alive_but_not_ready(self) -> None:
        follower = self.group.join("node1")
        self.group.cut("node0")
        self.group.until(lambda: follower.status().leader is None)
        assert self.ask(follower) == "this node does not know of a leader"
        assert not self.dead(follower)
        self.group.heal()
        self.group.until(lambda: follower.status().leader is not None)
        self.group.ticks(20)
        assert self.ask(follower) is None

    def test_isolated_leader_is_not_ready(self) -> None:
        self.group.join("node1")
        self.group.join("node2")
        self.group.cut("node0")
        asked = self.begin(self.leader)
        assert self.leader.status().role == "leader"
        self.group.until(lambda: bool(asked.called))
        self.failureResultOf(asked, Refusal)

    def test_lagging_node_is_ready_once_it_has_caught_up(self) -> None:
        follower = self.group.join("node1")
        self.group.join("node2")
        self.group.holds = lambda message: (
            message.receiver == "node1"
            and bool(getattr(message.request, "entries", ()))
        )
        self.leader.propose(set_command("a", "1"))
        self.group.ticks(8)
        assert follower.status().last_applied < self.leader.status().last_applied
        assert follower.status().last_contact < 0.5
        assert "not caught up" in self.ask(follower)
        self.group.holds = lambda _: False
        self.group.deliver()
        self.group.ticks(8)
        assert self.ask(follower) is None

    def make_commands_long(self) -> tuple[RaftServer, set[str]]:
        """Return a follower, and the ids of the nodes whose long command goes on."""
        follower = self.group.join("node1")
        self.group.join("node2")
        busy = set(self.group.servers)

        def steps(server_id: str, *_: object) -> Generator[None]:
            while server_id in busy:
                yield

        for server_id, server in self.group.servers.items():
            server._parts.committed._apply_in_steps = partial(steps, server_id)
        self.patch(applying, "STEP_DELAY_SECONDS", 0.05)
        return follower, busy

    def begin_long_command(self) -> tuple[RaftServer, set[str]]:
        follower, busy = self.make_commands_long()
        self.leader.propose(set_command("a", "1")).addErrback(lambda _: None)
        self.group.until(lambda: follower.health.is_in_long_command)
        return follower, busy

    def test_long_command_leaves_nodes_ready_until_the_leader_finishes(self) -> None:
        follower, busy = self.begin_long_command()
        assert self.ask(self.leader) is None
        assert self.ask(follower) is None
        busy.remove("node0")
        self.group.ticks(2)
        assert "not caught up" in self.ask(follower)

    def test_check_survives_a_long_command_that_begins_meanwhile(self) -> None:
        follower, _ = self.make_commands_long()
        self.group.holds = lambda message: isinstance(message.request, ReadIndex)
        asked = self.begin(follower)
        self.leader.propose(set_command("a", "1")).addErrback(lambda _: None)
        self.group.until(lambda: follower.health.is_in_long_command)
        self.group.holds = lambda _: False
        self.group.deliver()
        self.group.until(lambda: bool(asked.called))
        self.successResultOf(asked)

    def test_partitioned_leader_is_not_ready_during_a_long_command(self) -> None:
        self.begin_long_command()
        self.group.cut("node0")
        assert self.ask(self.leader) is not None

    @pytest.mark.medium
    def test_node_is_not_ready_while_its_disk_is_hung(self) -> None:
        """It recovers when the sync finishes."""
        follower = self.group.join("node1")
        self.group.join("node2")
        self.group.disk("node1").hold()
        self.leader.propose(set_command("a", "1"))
        self.group.ticks(8)
        assert self.ask(follower) is None
        self.group.until(lambda: follower.health.is_stalled)
        assert self.ask(follower) == "this node's disk is hung"
        self.group.disk("node1").release()
        self.group.ticks(8)
        assert self.ask(follower) is None

    def test_stopping_node_is_not_ready(self) -> None:
        """As soon as a node begins to stop, requests should go elsewhere."""
        self.leader.drain(1.0)
        assert self.ask(self.leader) == "this node is stopping"
        assert not self.dead(self.leader)

    def test_pending_readiness_check_fails_when_the_node_begins_to_stop(self) -> None:
        self.group.join("node1")
        asked = self.readiness(self.leader).until_ready()
        assert not asked.called
        self.leader.drain(1.0)
        self.group.until(lambda: bool(asked.called))
        refusal = self.failureResultOf(asked, Refusal).value
        assert refusal.message == "this node is stopping"

    def test_node_with_a_failed_disk_is_neither_ready_nor_alive(self) -> None:
        assert not self.dead(self.leader)
        disk = self.group.disk("node0")
        disk.hold()
        self.leader.propose(set_command("a", "1")).addErrback(lambda _: None)
        self.group.turn()
        disk.finish(error=StorageError("the disk is gone"))
        assert self.dead(self.leader)
        assert "has failed" in self.ask(self.leader)

    def test_cancelled_readiness_check_leaves_no_pending_read(self) -> None:
        follower = self.group.join("node1")
        self.group.holds = lambda message: isinstance(message.request, ReadIndex)
        asked = self.begin(follower)
        assert follower.backlog().reads == 1
        asked.addErrback(lambda _: None)
        asked.cancel()
        self.group.disconnect("node1")
        self.group.turn()
        assert follower.backlog().reads == 0
