"""The cluster routes (status, members, leader, snapshots), and unknown paths."""

import json

import pytest
from attrs import evolve
from twisted.internet.address import IPv4Address
from twisted.trial.unittest import SynchronousTestCase

from hraftd import __version__
from hraftd.node.web.connections.request import Request
from hraftd.raft.configuration import Configuration, Suffrage
from hraftd.raft.messages import Snapshot
from tests.web import LEADER, ME, OTHER, Answer, ScriptedServer, ask

JOIN = {"id": OTHER.id, "addr": OTHER.raft, "http": OTHER.http}
NAMED = {"id": LEADER.id, "http": LEADER.http, "raft": LEADER.raft}


class ScriptedServerTestCase(SynchronousTestCase):
    """Base class for tests against a server with scripted responses."""

    def setUp(self) -> None:
        self.server = ScriptedServer()

    def ask(self, method: str, path: str, content: object = None) -> Answer:
        if content is not None and not isinstance(content, bytes):
            content = json.dumps(content).encode()
        return ask(self.server, (method, path, content))


class StatusTests(ScriptedServerTestCase):
    def test_status_describes_the_node_its_leader_and_the_members(self) -> None:
        self.server.leader = LEADER
        learner = evolve(OTHER, suffrage=Suffrage.LEARNER)
        self.server.configuration = Configuration((ME, LEADER, learner))
        answer = self.ask("GET", "/status")
        assert answer.code == 200
        member = {"match_index": 7, "last_contact_ms": 500, "waits_for": None}
        member["version"] = None
        assert answer.json == {
            "version": __version__,
            "me": {"id": "node0", "address": "localhost:12000"},
            "leader": {"id": "node1", "address": "localhost:12001"},
            "followers": [
                {"id": "node0", "address": "localhost:12000"},
                {"id": "node2", "address": "localhost:12002"},
            ],
            "cluster": "cluster",
            "application": None,
            "founder": None,
            "waits_for": None,
            "leaderless": None,
            "role": "follower",
            "term": 3,
            "commit_index": 7,
            "last_applied": 6,
            "history_start": 0,
            "first_log_index": 2,
            "last_log_index": 8,
            "snapshot_index": 5,
            "snapshot_bytes": 1000,
            "last_contact_ms": 13,
            "failures_tolerated": None,
            "slow": [],
            "members": [
                {
                    "id": "node0",
                    "raft": "localhost:12000",
                    "http": "localhost:11000",
                    "suffrage": "voter",
                    **member,
                    "version": __version__,
                },
                {
                    "id": "node1",
                    "raft": "localhost:12001",
                    "http": "localhost:11001",
                    "suffrage": "voter",
                    **member,
                },
                {
                    "id": "node2",
                    "raft": "localhost:12002",
                    "http": "localhost:11002",
                    "suffrage": "learner",
                    **member,
                },
            ],
            "keys": 0,
            "data_bytes": 0,
            "quota_bytes": None,
            "tokens": 0,
            "users": None,
            "users_revision": None,
            "admin_passwords": None,
            "trusted_cas": None,
            "issuing_ca": None,
            "etcd_auth": None,
            "etcd_flags": False,
            "weaknesses": [],
            "other_clusters": [],
            "log": {
                "end": [0, 0],
                "committed": [0, 0],
                "starts": [],
                "is_old": False,
                "is_withdrawn": False,
                "is_opaque": False,
                "cluster_id": "",
                "is_voter": False,
                "recovered_from": [],
                "unrecorded_edges": [],
            },
        }

    def test_status_without_a_leader_lists_all_members_as_followers(self) -> None:
        self.server.leader = None
        status = self.ask("GET", "/status").json
        assert status["leader"] is None
        assert [one["id"] for one in status["followers"]] == ["node0", "node1", "node2"]

    def test_status_of_a_node_outside_any_cluster_has_no_members(self) -> None:
        self.server.leader = self.server.cluster_id = None
        self.server.configuration = Configuration()
        status = self.ask("GET", "/status").json
        assert status["me"] == {"id": "node0", "address": None}
        assert status["leader"] is status["cluster"] is None
        assert status["followers"] == status["members"] == []


class JoinTests(ScriptedServerTestCase):
    def test_join_adds_the_node_and_returns_the_index(self) -> None:
        self.server.outcome = 12
        answer = self.ask("POST", "/join", JOIN)
        assert (answer.code, answer.json) == (200, {"index": 12, "id": "node2"})
        [(newcomer, _)] = self.server.newcomers
        assert newcomer == OTHER

    def test_http_address_is_optional_when_joining(self) -> None:
        """The original hraftd's two fields suffice; an empty ``http`` means none."""
        self.server.outcome = 12
        for more in ({}, {"http": ""}):
            content = {"id": "node2", "addr": "localhost:12002", **more}
            assert self.ask("POST", "/join", content).code == 200
            newcomer, _ = self.server.newcomers.pop()
            assert newcomer == evolve(OTHER, http="")

    @pytest.mark.medium
    def test_malformed_join_request_is_refused(self) -> None:
        for content in (
            b"",
            b"[]",
            b"{}",
            b'{"id": "a", "id": "a", "addr": "x:1"}',
            {"id": "node2"},
            {"addr": "x:1"},
            {"id": "", "addr": "x:1"},
            {"id": "a", "addr": ""},
            {"id": 2, "addr": "x:1"},
            {"id": "a b", "addr": "x:1"},
            {"id": "a\n", "addr": "x:1"},
            {"id": "a" * 129, "addr": "x:1"},
            {"id": "a", "addr": "x"},
            {"id": "a", "addr": "x:0"},
            {"id": "a", "addr": "x:65536"},
            {"id": "a", "addr": "::1:1"},
            {"id": "a", "addr": "0.0.0.0:1"},
            {"id": "a", "addr": "[::]:1"},
            {"id": "a", "addr": "x:1\r\nEvil: 1"},
            {"id": "a", "addr": "x:1", "http": "y"},
            {"id": "a", "addr": "x:1", "http": "ftp://y:1/"},
            {"id": "a", "addr": "x:1", "http": "0.0.0.0:1"},
            {"id": "a", "addr": "x:1", "Addr": "x:1"},
        ):
            answer = self.ask("POST", "/join", content)
            assert answer.code == 400, content
            assert answer.json["error"]
        assert self.server.newcomers == []

    def test_remote_node_cannot_join_with_a_localhost_address(self) -> None:
        """It can join under its own host name."""
        elsewhere = IPv4Address("TCP", "192.0.2.7", 50000)
        self.patch(Request, "getClientAddress", lambda _: elsewhere)
        self.server.outcome = 12
        joining = {"id": "node3", "addr": "db3:12000"}
        answer = self.ask("POST", "/join", {**joining, "http": "localhost:11000"})
        assert answer.code == 400
        assert "is a loopback address" in answer.json["error"]
        assert self.server.newcomers == []
        for http in ("db3:11000", None):
            more = {} if http is None else {"http": http}
            assert self.ask("POST", "/join", joining | more).code == 200


class NodesTests(ScriptedServerTestCase):
    def test_nodes_route_lists_the_members_and_the_leader(self) -> None:
        self.server.leader = LEADER
        nonvoter = evolve(OTHER, suffrage=Suffrage.NONVOTER)
        self.server.configuration = Configuration((ME, LEADER, nonvoter))
        answer = self.ask("GET", "/nodes")
        assert answer.code == 200
        assert answer.json["leader"] == "node1"
        assert answer.json["me"] == "node0"
        me, leader, other = answer.json["nodes"]
        assert leader == {
            "id": "node1",
            "role": "leader",
            "raft": "localhost:12001",
            "http": "localhost:11001",
            "suffrage": "voter",
            "match_index": 7,
            "last_contact_ms": 500,
            "waits_for": None,
            "reachable": True,
        }
        # A node has no link to itself, and does not need one.
        assert (me["id"], me["reachable"]) == ("node0", True)
        assert (other["suffrage"], other["reachable"]) == ("nonvoter", False)

    def test_nodes_route_is_empty_without_members_or_a_leader(self) -> None:
        self.server.leader = None
        self.server.configuration = Configuration()
        assert self.ask("GET", "/nodes").json == {
            "nodes": [],
            "leader": None,
            "leaderless": None,
            "me": "node0",
            "failures_tolerated": None,
            "slow": [],
        }


class RemovalTests(ScriptedServerTestCase):
    def test_removing_a_node_returns_its_id_and_the_index(self) -> None:
        self.server.outcome = 15
        for server_id, path in (
            ("node2", "node2"),
            ("[::1]:12000", "[::1]:12000"),
            ("ünï", "%C3%BCn%C3%AF"),
        ):
            answer = self.ask("DELETE", f"/nodes/{path}")
            assert (answer.code, answer.json) == (200, {"index": 15, "id": server_id})
            assert self.server.asked.pop()[:2] == ("remove_server", (server_id,))

    def test_node_removal_honours_the_force_parameter(self) -> None:
        self.server.outcome = 15
        for query, forced in (
            ("force", True),
            ("forward&force=yes", True),
            ("", False),
        ):
            assert self.ask("DELETE", f"/nodes/node2?{query}").code == 200
            asked = self.server.asked.pop()[1]
            assert asked == (("node2", "force") if forced else ("node2",))


class LeaderTests(ScriptedServerTestCase):
    def test_leader_route_returns_the_leader_and_its_term(self) -> None:
        self.server.leader = LEADER
        answer = self.ask("GET", "/leader")
        assert (answer.code, answer.json) == (200, {"leader": NAMED, "term": 3})
        assert self.ask("HEAD", "/leader").code == 200
        assert self.ask("GET", "/leader?id=node1").code == 400

    def test_leader_route_returns_503_without_a_leader(self) -> None:
        self.server.leader = None
        answer = self.ask("GET", "/leader")
        assert answer.code == 503
        assert "Retry-After" in answer.headers

    def test_leadership_is_transferred_to_the_named_node(self) -> None:
        self.server.outcome = 4
        answer = self.ask("POST", "/leader", {"id": "node1"})
        assert (answer.code, answer.json) == (200, {"leader": NAMED, "term": 4})
        assert self.server.asked.pop()[:2] == ("transfer_leadership", ("node1",))

    def test_transfer_without_an_id_lets_the_leader_choose(self) -> None:
        """The responding node may not know yet which successor was chosen."""
        for body in (None, b"", b"{}"):
            self.server.leader, self.server.outcome = LEADER, 3
            answer = self.ask("POST", "/leader", body)
            assert (answer.code, answer.json) == (200, {"leader": NAMED, "term": 3})
            assert self.server.asked.pop()[:2] == ("transfer_leadership", (None,))
        self.server.leader, self.server.outcome = LEADER, 4
        assert self.ask("POST", "/leader").json == {"leader": None, "term": 4}


class SnapshotTests(ScriptedServerTestCase):
    def test_snapshot_route_returns_the_index_term_and_size(self) -> None:
        configuration = self.server.configuration
        self.server.outcome = Snapshot(9, 3, configuration, 1234, b"digest")
        for body in (None, b"{}"):
            answer = self.ask("POST", "/snapshot", body)
            assert answer.code == 200
            assert answer.json == {"index": 9, "term": 3, "bytes": 1234}


class RoutingTests(ScriptedServerTestCase):
    @pytest.mark.medium
    def test_unknown_path_returns_404_for_any_method(self) -> None:
        for path in (
            *("//", "/favicon.ico", "/keys", "/status/x", "/join/x", "/Key"),
            *("/nodes/", "/nodess", "/leader/", "/leader/x", "/snapshot/x"),
            *("/metrics/", "/healthz/x", "/readyz/", "/txn/", "/txn/x"),
            *("/openapi", "/openapi.json/", "/watch/", "/backup/x", "/restore/"),
        ):
            for method in ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"):
                answer = self.ask(method, path)
                assert answer.code == 404, path
                assert method == "HEAD" or answer.json["error"]
