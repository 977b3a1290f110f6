"""A node without a leader finds out why, and says so."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from hraftd.gateway.client_requests import Gateway
from hraftd.node.leaderless import LONG, PATIENCE, LeaderlessDiagnosis, conclude
from hraftd.web.site import HttpSite
from tests.servers import Group
from tests.servers import member as member_of_group
from tests.web import LEADER, ME, OTHER, Network

from .test_joining import SilentAgent

MEMBERS = (ME, LEADER, OTHER)


def answer(*members: str, leader: str | None = "node1", commit: int = 9) -> Any:
    return {
        "leader": leader and {"id": leader},
        "commit_index": commit,
        "members": [{"id": one} for one in members],
    }


@pytest.mark.parametrize(
    ("answers", "reason"),
    [
        ({"node1": answer("node1")}, "was removed from the cluster and"),
        ({"node1": answer("node1")}, "start it with --join localhost:11001"),
        ({"node2": answer("node0", "node1")}, "node1 leads the cluster, but this node"),
        ({"node1": answer("node1", commit=4)}, "a majority of the voters is reachable"),
        (
            {"node1": answer("node1", leader=None)},
            "a majority of the voters is reachable",
        ),
        ({}, "since only 1 of 3 voters can be reached (cannot reach node1, node2)"),
    ],
)
def test_conclusions(answers: dict[str, Any], reason: str) -> None:
    """Only who has a leader, and knows no less than this node, says who is a member."""
    told = conclude("node0", 5, MEMBERS, answers)
    assert reason in told.reason
    assert told.is_removed == ("removed" in reason or "--join" in reason)
    assert told.others_lead == (told.is_removed or "leads the cluster" in reason)


class InquiryTests(SynchronousTestCase):
    """A cluster of three in memory, one of which is cut off."""

    def setUp(self) -> None:
        self.group = Group()
        self.network = Network(self.group.clock)
        a = self.group.first("a")
        self.a, self.b, self.c = a, self.group.join("b"), self.group.join("c")
        for name, server in self.group.servers.items():
            store = self.group.stores[name]
            requests = Gateway(server, store, self.group.clock)
            site = HttpSite(requests, server, self.group.clock)
            self.network.sites[member_of_group(name).http] = site
        self.agent: Any = self.network.agent
        self.inquiry = LeaderlessDiagnosis(self.c, self.group.clock, lambda: self.agent)
        self.inquiry.startService()

    def seconds(self, seconds: float) -> None:
        self.network.settle(*[0.025] * round(seconds * 40))

    def test_removed_while_away(self) -> None:
        """It learns of its removal from the others, until it is back."""
        self.group.cut("c")
        self.seconds(PATIENCE + 2)
        assert "a leads the cluster, but" in (self.c.status().leaderless or "")
        told: list[None] = []
        self.inquiry.on_removed = lambda: told.append(None)
        self.a.remove_server("c")
        self.seconds(PATIENCE + 2)
        status = self.c.status()
        assert status.role == "removed"
        assert told
        assert "was removed from the cluster" in (status.leaderless or "")
        # After the leader has stopped sending to it.
        self.seconds(10)
        self.group.heal()
        self.seconds(PATIENCE)
        assert self.c.status().role == "removed"
        self.a.add_server(member_of_group("c"))
        self.seconds(5)
        assert self.c.status().role == "follower"
        assert self.c.status().leaderless is None
        self.successResultOf(self.inquiry.stopService())

    def test_majority_lost(self) -> None:
        """The log names the last resort once, after a minute without a leader."""
        events = self.enterContext(capturedLogs())

        def advice() -> int:
            return sum("hraftd recover" in formatEvent(event) for event in events)

        self.group.cut(*"abc")
        self.network.sites.clear()
        self.seconds(LONG - 5)
        assert "start this node with --join" in (self.c.status().leaderless or "")
        assert advice() == 0
        self.seconds(20)
        assert advice() == 1

    def test_stop_while_it_asks(self) -> None:
        """The requests in flight are cancelled."""
        self.agent = SilentAgent()
        self.group.cut("c")
        self.seconds(PATIENCE + 2)
        assert self.agent.under_way == 2
        self.successResultOf(self.inquiry.stopService())
        assert self.agent.under_way == 0
