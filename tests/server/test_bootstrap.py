"""Nodes without data agree on which of them bootstraps the cluster."""

from random import Random

import pytest
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import Stopped
from hraftd.server.identity.bootstrap import UNDECIDED, Bootstrap, next_promise
from tests.tools.servers import ServerGroup, member


@pytest.mark.parametrize(
    ("mine", "seen", "next_one"),
    [
        pytest.param("", {}, "", id="it is alone"),
        pytest.param("", {"c": ""}, "", id="one is missing"),
        pytest.param("", {"c": "", "d": ""}, "b/1", id="it is the lowest"),
        pytest.param("", {"a": "", "c": ""}, "", id="it is not, and waits"),
        pytest.param("", {"c": "c/7"}, "c/7", id="somebody stands"),
        pytest.param("", {"c": "c/7", "d": "d/1"}, "c/7", id="the lower one of two"),
        pytest.param("", {"d": "c/7"}, "", id="it has not seen c itself"),
        pytest.param("c/7", {"a": "a/3", "c": "c/7"}, "c/7", id="it does not leave"),
        pytest.param("c/7", {"a": "a/3"}, "c/7", id="nor without an answer"),
        pytest.param("c/7", {"c": "a/3"}, "a/3", id="c has given up"),
        pytest.param("c/7", {"c": ""}, "c/7", id="an old answer of c"),
        pytest.param("c/7", {"c": "b/9"}, "c/7", id="another node has its id"),
        pytest.param("", {"a": "b/9", "c": "b/9"}, "b/1", id="it has lost its data"),
        pytest.param("c/7", {"a": "c/7", "c": "c/8"}, "c/8", id="so has c"),
        pytest.param("b/1", {"a": "a/3", "c": "c/7"}, "a/3", id="it gives up"),
        pytest.param("b/1", {"a": "", "c": "c/7"}, "b/1", id="it stands"),
    ],
)
def test_node_decides_which_node_should_bootstrap_from_what_its_peers_announce(
    mine: str, seen: dict[str, str], next_one: str
) -> None:
    """The node is b, and three nodes are expected."""
    assert next_promise("b/1", mine, seen, 3) == next_one


class PromiseTests(SynchronousTestCase):
    """Servers without data that see each other's promises."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.founding = {one: self.start(one) for one in "abc"}

    def start(self, server_id: str) -> Bootstrap:
        server = self.group.start(server_id)
        server.mark_joining()
        rng = Random(server_id)
        founding = Bootstrap(server, member(server_id), 3, rng)
        self.group.turn()
        return founding

    def promises(self, but: str = "") -> dict[str, str]:
        return {
            server_id: server.health.founder
            for server_id, server in self.group.servers.items()
            if server_id != but and server.health.founder is not None
        }

    def consider(self, server_id: str) -> bool:
        considered = Deferred.fromCoroutine(
            self.founding[server_id].consider(self.promises(server_id))
        )
        self.group.turn()
        return self.successResultOf(considered)

    def test_node_with_the_lowest_id_bootstraps_the_cluster(self) -> None:
        """It nominates itself, and the other nodes promise to follow it."""
        assert self.promises() == dict.fromkeys("abc", UNDECIDED)
        assert not any(map(self.consider, "cba"))
        assert not any(map(self.consider, "cb"))
        assert len(set(self.promises().values())) == 1
        assert self.consider("a")
        a = self.group.servers["a"]
        self.group.until(lambda: a.is_established_leader)
        assert a.health.founder is None
        assert not self.consider("a"), "it has already bootstrapped"
        for server_id in "bc":
            server = self.group.servers[server_id]
            server.expect_cluster(str(a.cluster_id))
            answer = a.add_server(member(server_id))
            self.group.until(lambda answer=answer: answer.called)
            assert server.health.founder is None
        assert a.status().configuration.voter_ids == set("abc")

    def test_choice_of_bootstrap_node_is_saved_before_it_is_announced(self) -> None:
        """A restart does not change the promise."""
        a = self.group.servers["a"]
        self.group.disk("a").hold()
        considered = Deferred.fromCoroutine(
            self.founding["a"].consider(self.promises("a"))
        )
        self.group.turn()
        assert a.health.founder == UNDECIDED
        self.group.disk("a").release()
        self.successResultOf(considered)
        promise = a.health.founder
        assert promise is not None
        assert promise.startswith("a/")
        self.group.kill("a")
        self.founding["a"] = self.start("a")
        a = self.group.servers["a"]
        assert (a.health.founder, a.is_joining, a.cluster_id) == (promise, True, None)

    def test_joining_and_stopped_servers_do_not_choose_a_bootstrap_node(self) -> None:
        server = self.group.start("x")
        server.mark_joining()
        assert server.health.founder is None
        server.stopService()
        self.failureResultOf(server.promise("a/1"), Stopped)
        self.group.turn()
