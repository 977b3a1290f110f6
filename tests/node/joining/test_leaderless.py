"""A node without a leader diagnoses the cause and reports it."""

import json
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.server import Site

from hraftd.common.spelling import NATIVE
from hraftd.node import diagnosis
from hraftd.node.diagnosis import OwnState, diagnose
from hraftd.node.joining.leaderless import (
    QUERY_SECONDS,
    UNREACHABLE_GRACE_SECONDS,
    LeaderlessDiagnosis,
)
from hraftd.node.status import NodeStatus
from hraftd.raft.configuration import Configuration
from hraftd.server.advice import advise
from hraftd.server.identity.lineage import LogSummary
from hraftd.server.monitoring.status import Leaderless
from tests.node.joining.strangers import Fixed, SilentAgent
from tests.tools.network import Network
from tests.tools.servers import ServerGroup
from tests.tools.servers import member as member_of_group
from tests.tools.sites import build_gateway, build_site
from tests.web import LEADER, ME, OTHER

MEMBERS = (ME, LEADER, OTHER)


def answer(*members: str, leader: str | None = "node1", commit: int = 9) -> Any:
    return {
        "leader": leader and {"id": leader},
        "commit_index": commit,
        "members": [{"id": one} for one in members],
    }


def conclude(answers: dict[str, Any], address: str = ME.raft) -> Leaderless:
    """Return the diagnosis of node0, given the others' statuses and its own address."""
    own = OwnState(
        id="node0",
        cluster_id=None,
        configuration=Configuration(MEMBERS),
        commit_index=5,
        log=LogSummary(),
        raft_address=address,
    )
    others = {
        name: NodeStatus.parse(status | {"me": {"id": name}})
        for name, status in answers.items()
    }
    return Leaderless.of(diagnose(own, others, {}), partial(advise, spelling=NATIVE))


@pytest.mark.parametrize(
    ("answers", "reason"),
    [
        ({"node1": answer("node1")}, "was removed from the cluster and"),
        ({"node1": answer("node1")}, "start it with --join localhost:11001"),
        ({"node2": answer("node0", "node1")}, "node1 is the leader, but this node"),
        ({"node1": answer("node1", commit=4)}, "a majority of the voters is reachable"),
        (
            {"node1": answer("node1", leader=None)},
            "a majority of the voters is reachable",
        ),
        ({}, "because only 1 of 3 voters can be reached (cannot reach node1, node2)"),
    ],
)
def test_diagnosis_explains_why_there_is_no_leader(
    answers: dict[str, Any], reason: str
) -> None:
    """Only a peer with a leader and an up-to-date log is trusted on membership."""
    told = conclude(answers)
    assert reason in told.reason
    assert told.is_removed == ("removed" in reason or "--join" in reason)
    assert told.others_lead == (told.is_removed or "is the leader, but" in reason)


@pytest.mark.parametrize("raft", [ME.raft, "elsewhere:12000"])
def test_network_is_not_blamed_if_the_id_has_moved_elsewhere(raft: str) -> None:
    status = answer() | {"members": [{"id": "node0", "raft": raft}]}
    reason = conclude({"node1": status}).reason
    assert ("Raft port" in reason) == (raft == ME.raft)
    assert ("another process with that id" in reason) == (raft != ME.raft)


@pytest.mark.parametrize("leader", [None, {"id": "node1"}])
def test_node_at_an_unrecorded_address_says_that_it_may_be_a_copy(leader: Any) -> None:
    status = answer() | {"leader": leader, "members": [{"id": "node0"}]}
    told = conclude({"node1": status}, "elsewhere:12000")
    assert "may also be a copy of node0" in told.reason


class DiagnosisTests(SynchronousTestCase):
    """A three-node cluster in memory, with one node partitioned."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.network = Network(self.group.clock)
        a = self.group.first("a")
        self.a, self.b, self.c = a, self.group.join("b"), self.group.join("c")
        for name, server in self.group.servers.items():
            store = self.group.stores[name]
            gateway = build_gateway(server, store, self.group.clock)
            site = build_site(gateway, server, self.group.clock)
            self.network.sites[member_of_group(name).http] = site
        self.agent: Any = self.network.agent
        self.joiner = SimpleNamespace(join_again=lambda: None)
        self.inquiry = LeaderlessDiagnosis(
            self.c,
            self.group.clock,
            lambda: self.agent,
            None,
            "http",
            joiner=self.joiner,
            roster=None,
        )
        self.inquiry.startService()

    def seconds(self, seconds: float) -> None:
        self.network.settle(*[0.025] * round(seconds * 40))

    @pytest.mark.medium
    def test_node_removed_while_partitioned_learns_of_its_removal_from_its_peers(
        self,
    ) -> None:
        """The diagnosis lasts until the node is a member again."""
        self.group.cut("c")
        self.seconds(QUERY_SECONDS + 2)
        assert "a is the leader, but" in (self.c.status().leaderless or "")
        told: list[None] = []
        self.joiner.join_again = lambda: told.append(None)
        self.a.remove_server("c")
        self.seconds(QUERY_SECONDS + 2)
        status = self.c.status()
        assert status.role == "removed"
        assert told
        assert "was removed from the cluster" in (status.leaderless or "")
        # By now the leader has stopped replicating to the node.
        self.seconds(10)
        self.group.heal()
        self.seconds(QUERY_SECONDS)
        assert self.c.status().role == "removed"
        self.a.add_server(member_of_group("c"))
        self.seconds(5)
        assert self.c.status().role == "follower"
        assert self.c.status().leaderless is None
        self.successResultOf(self.inquiry.stopService())

    @pytest.mark.medium
    def test_former_member_learns_that_the_cluster_was_recovered_without_it(
        self,
    ) -> None:
        """It must not be told to run a recovery of its own."""
        self.group.cut(*"abc")
        self.a._identity.cluster_id = f"{self.c.cluster_id}.1.5.1000.aa"
        self.seconds(QUERY_SECONDS + 2)
        assert "stop c, move its data directory aside" in self.c.status().leaderless

    @pytest.mark.medium
    def test_recovered_node_names_the_members_that_missed_the_recovery(self) -> None:
        self.group.cut(*"abc")
        self.c._identity.cluster_id += ".1.5.1000.aa"
        self.seconds(QUERY_SECONDS + 2)
        assert "a may have writes that c lacks" in self.c.status().leaderless

    def compared_logs(self) -> set[str]:
        """Return the nodes whose logs decide on the advice about a recovery."""
        advice = Mock(wraps=diagnosis.left_out_of_recovery)
        self.patch(diagnosis, "left_out_of_recovery", advice)
        self.group.cut(*"abc")
        self.seconds(QUERY_SECONDS + 2)
        return set(advice.call_args.args[1])

    @pytest.mark.medium
    def test_former_member_is_compared_with_recovered_nodes_that_it_never_knew(
        self,
    ) -> None:
        members = [{"id": it, "http": member_of_group(it).http} for it in "ax"]
        for member in members:
            cluster = f"{self.c.cluster_id}.1.5.1000.aa"
            status = {"me": member, "cluster": cluster, "members": members}
            response = Fixed(200, json.dumps(status).encode())
            self.network.sites[member["http"]] = Site(response, timeout=None)
        assert self.compared_logs() == {"a", "c", "x"}

    @pytest.mark.medium
    def test_recovered_node_compares_a_former_member_with_all_current_ones(
        self,
    ) -> None:
        for server in self.b, self.c:
            server._identity.cluster_id += ".1.5.1000.aa"
        assert self.compared_logs() == {"a", "b", "c"}

    @pytest.mark.medium
    def test_recovery_is_suggested_once_after_a_minute_without_a_majority(self) -> None:
        events = self.enterContext(capturedLogs())

        def advice() -> int:
            return sum("hraftd recover" in formatEvent(event) for event in events)

        self.group.cut(*"abc")
        self.network.sites.clear()
        self.seconds(UNREACHABLE_GRACE_SECONDS - 5)
        assert "restart it with --join" in (self.c.status().leaderless or "")
        assert advice() == 0
        self.seconds(20)
        assert advice() == 1

    @pytest.mark.medium
    def test_stopping_cancels_the_requests_in_flight(self) -> None:
        self.agent = SilentAgent()
        self.group.cut("c")
        self.seconds(QUERY_SECONDS + 2)
        assert self.agent.under_way == 2
        self.successResultOf(self.inquiry.stopService())
        assert self.agent.under_way == 0
