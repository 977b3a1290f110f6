"""etcd's calls for members, on simulated nodes, against a model of etcd's rules."""

import json
from collections import Counter
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from attrs import define, evolve
from twisted.internet.task import Clock

from hraftd.common.releases import CURRENT, UNKNOWN, PeerVersion
from hraftd.node.etcd_api.members import MAX_UNSTARTED
from hraftd.node.gateway import forwarding
from hraftd.node.gateway.etcd.roster import MAX_REMOVED
from hraftd.node.gateway.etcd.roster_keeper import REMOVAL_SECONDS, RosterKeeper
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.raft.messages import AppendEntries
from hraftd.security.users import basic_authorization
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.grpc import Client, message, parse
from tests.etcd_api.members import (
    ADD,
    LIST,
    MOVE,
    PROMOTE,
    REMOVE,
    UPDATE,
    Members,
    url_of,
)
from tests.tools.grpc_codes import Code
from tests.tools.seeds import SEED
from tests.tools.servers import member
from tests.tools.sites import build_gateway, build_site
from tests.web import OneNode
from tests.web.monitoring import Audited
from tests.web.secure import SECRET, SecureNodes

OK = Code.OK, ""
NOT_FOUND = 5, "member not found"
URL_EXISTS = 9, "Peer URLs already exists"
NOT_LEARNER = 9, "can only promote a learner member"
NOT_IN_SYNC = 9, "can only promote a learner member which is in sync with leader"
TOO_FEW = 9, "re-configuration failed due to not enough started members"
BAD_TRANSFEREE = 9, "bad leader transferee"
UNHEALTHY = 14, "unhealthy cluster"


def outcome(content: Any) -> tuple[int, str]:
    text = content.get("message", "")
    return content.get("code", 0), text.removeprefix("etcdserver: ")


@define
class Modelled:
    id: str
    is_started: bool = True
    is_learner: bool = False


class Model:
    """Makes random changes, and compares each outcome with what etcd's rules say."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.cluster = rng, Members()
        self.members = {it: Modelled(self.cluster.id_of(it)) for it in "abc"}
        self.banned: set[str] = set()
        self.down: set[str] = set()
        self.former_ids = ["1"]
        self.backup = self.cluster.ask("a", "GET", "/backup").body
        self.outcomes: Counter[object] = Counter()

    @property
    def voters(self) -> set[str]:
        return {
            name
            for name, it in self.members.items()
            if it.is_started and not it.is_learner
        }

    @property
    def running(self) -> list[str]:
        started = (name for name, it in self.members.items() if it.is_started)
        return [name for name in started if name not in self.down]

    def has_quorum(self, voters: set[str]) -> bool:
        return 2 * len(voters - self.down) > len(voters)

    def node(self) -> str:
        return self.rng.choice(self.running)

    def expect(self, expected: tuple[int, str], method: str, **fields: object) -> Any:
        content = self.cluster.call(self.node(), method, **fields)
        assert outcome(content) == expected, (method, fields)
        self.outcomes[method, expected] += 1
        return content

    def id_of(self, name: str) -> str:
        known = self.members.get(name)
        return known.id if known else self.rng.choice(self.former_ids)

    def add(self, name: str) -> None:
        is_learner = self.rng.random() < 0.6
        expected = URL_EXISTS if name in self.members else OK
        urls = [url_of(name)]
        content = self.expect(expected, ADD, peerURLs=urls, isLearner=is_learner)
        if expected == OK:
            added = content["member"]
            assert added in content["members"]
            assert added["ID"] not in self.former_ids
            self.members[name] = Modelled(added["ID"], False, is_learner)
            self.banned.discard(name)

    def start(self, name: str) -> None:
        if name in self.down:
            self.cluster.group.start(name)
            self.cluster.serve(name)
            self.down.remove(name)
        elif name not in self.running:
            node = self.node()
            answer = self.cluster.join(name, node)
            self.outcomes["join", answer.code] += 1
            if name in self.banned:
                assert f"etcdctl member add {name} " in answer.json["error"]
                self.cluster.group.kill(name)
                return
            assert answer.code == 200, answer.body
            known = self.members.get(name) or Modelled(self.cluster.id_of(name, node))
            self.members[name] = evolve(known, is_started=True)

    def promote(self, name: str) -> None:
        known, expected = self.members.get(name), OK
        if known is None:
            expected = NOT_FOUND
        elif not known.is_learner:
            expected = NOT_LEARNER
        elif name not in self.running:
            expected = NOT_IN_SYNC
        self.expect(expected, PROMOTE, ID=self.id_of(name))
        if expected == OK:
            self.members[name].is_learner = False

    def remove(self, name: str) -> None:
        expected = OK if name in self.members else NOT_FOUND
        if not self.has_quorum(self.voters - {name}):
            expected = TOO_FEW if self.voters == {name} else UNHEALTHY
        number = self.id_of(name)
        content = self.expect(expected, REMOVE, ID=number)
        if expected == OK:
            self.forget(name)
            assert {it["ID"] for it in content["members"]} == {
                it.id for it in self.members.values()
            }
            self.banned.add(name)

    def remove_by_name(self, name: str) -> None:
        is_started = name in self.running or name in self.down
        if is_started and self.has_quorum(self.voters - {name}):
            answer = self.cluster.ask(self.node(), "DELETE", f"/nodes/{name}?forward")
            assert answer.code == 200
            number = self.members[name].id
            self.forget(name)
            # The id may have been derived from the name, and so may return.
            self.former_ids.remove(number)

    def forget(self, name: str) -> None:
        self.former_ids.append(self.members.pop(name).id)
        self.down.discard(name)
        if name in self.cluster.group.servers:
            self.cluster.group.kill(name)

    def update(self, name: str) -> None:
        other = self.rng.choice([name, self.node()])
        expected = OK if other == name else URL_EXISTS
        if name not in self.members:
            expected = NOT_FOUND
        self.expect(expected, UPDATE, ID=self.id_of(name), peerURLs=[url_of(other)])

    def move_leader(self, name: str) -> None:
        if name not in self.down:
            expected = OK if name in self.voters else BAD_TRANSFEREE
            self.expect(expected, MOVE, targetID=self.id_of(name))
            assert expected != OK or self.cluster.group.leader().server_id == name

    def kill(self, name: str) -> None:
        if name in self.running:
            self.down.add(name)
            if self.has_quorum(self.voters):
                self.cluster.group.kill(name)
            else:
                self.down.remove(name)

    def lose_keys(self, _: str) -> None:
        """Do something to the keys that must leave the members alone."""
        ask, node, action = self.cluster.ask, self.node(), self.rng.randrange(4)
        if action == 0:
            self.backup = ask(node, "GET", "/backup").body
        elif action == 1:
            self.expect(OK, "kv/deleterange", key=b64("\0"), range_end=b64("\0"))
        elif action == 2:
            assert ask(node, "DELETE", "/key/etcd%2Fmembers?forward").code == 200
        else:
            assert ask(node, "POST", "/restore?forward", self.backup).code == 200

    def step(self) -> None:
        steps = [self.add, self.start, self.start, self.promote, self.remove, self.kill]
        steps += [self.remove_by_name, self.update, self.move_leader, self.lose_keys]
        step, name = self.rng.choice(steps), self.rng.choice("abcde")
        print(step.__name__, name)
        step(name)
        self.cluster.settle()
        node = self.node()
        assert self.cluster.listed(node) == {
            url_of(name): (it.id, name if it.is_started else "", it.is_learner)
            for name, it in self.members.items()
        }
        status = self.cluster.call(node, "maintenance/status")
        leader = self.cluster.group.leader()
        assert status["header"]["member_id"] == self.members[node].id
        assert status["leader"] == self.members[leader.server_id].id
        assert leader.configuration.voter_ids == self.voters


@pytest.mark.slow
def test_random_changes_follow_etcds_rules() -> None:
    outcomes: Counter[object] = Counter()
    for seed in range(2):
        model = Model(Random(f"{SEED} {seed}"))
        for _ in range(100):
            model.step()
        outcomes += model.outcomes
    assert {(ADD, OK), (REMOVE, OK), (MOVE, OK), ("join", 200)} <= outcomes.keys()


@pytest.mark.medium
def test_lagging_follower_responds_with_the_changed_members(monkeypatch) -> None:
    # A follower that lags does not wait for the writes that it has forwarded.
    monkeypatch.setattr(forwarding, "SEEN_SECONDS", 0)
    cluster = Members()
    cluster.group.holds = lambda it: (
        it.receiver == "b" and isinstance(it.request, AppendEntries)
    )

    def urls_after(method: str, name: str, **fields: object) -> tuple[Any, list[str]]:
        body = json.dumps({"peerURLs": [url_of(name)], **fields}).encode()
        answer = cluster.start("b", "POST", f"/v3/{method}", body)
        for _ in range(20):
            cluster.network.settle()
            cluster.group.ticks(2)
            cluster.group.deliver()
        content = answer.result.json
        return content, [it["peerURLs"][0] for it in content["members"]]

    added, urls = urls_after(ADD, "d", isLearner=True)
    assert url_of("d") in urls
    assert url_of("e") in urls_after(UPDATE, "e", ID=added["member"]["ID"])[1]


@pytest.mark.medium
def test_promotion_fails_until_the_learner_has_caught_up() -> None:
    cluster = Members()
    number = cluster.call("b", ADD, peerURLs=[url_of("d")], isLearner=True)["member"][
        "ID"
    ]
    assert outcome(cluster.call("b", PROMOTE, ID=number)) == NOT_IN_SYNC
    assert cluster.join("d", "b").code == 200
    cluster.group.disk("d").hold("save")
    cluster.call("a", "kv/put", **kv("k"))
    cluster.settle()
    assert outcome(cluster.call("b", PROMOTE, ID=number)) == NOT_IN_SYNC
    cluster.group.disk("d").release()
    cluster.settle()
    assert cluster.listed("a")[url_of("d")] == (number, "d", True)
    assert outcome(cluster.call("d", PROMOTE, ID=number)) == OK
    assert cluster.listed("a")[url_of("d")] == (number, "d", False)


@pytest.mark.medium
def test_removal_is_refused_right_after_another_voter_has_crashed() -> None:
    cluster = Members()
    number = cluster.id_of("b")
    cluster.group.kill("c")
    assert outcome(cluster.call("a", REMOVE, ID=number)) == UNHEALTHY
    assert outcome(cluster.call("a", "kv/put", **kv("k"))) == OK


@pytest.mark.medium
def test_refused_removal_does_not_keep_the_member_out_later() -> None:
    cluster = Members()
    cluster.group.kill("c")
    cluster.settle()
    assert outcome(cluster.call("b", REMOVE, ID=cluster.id_of("b"))) == UNHEALTHY
    cluster.group.start("c")
    cluster.settle()
    assert cluster.ask("a", "DELETE", "/nodes/b").code == 200
    assert cluster.join("b", "a").code == 200


def interrupt_removal(cluster: Members, node: str) -> Any:
    """Ask a node to remove ``c``, and kill the leader between the two entries."""
    group = cluster.group
    body = json.dumps({"ID": cluster.id_of("c")}).encode()
    group.holds = lambda it: type(it.request).__name__ == "RemoveServer"
    answer = cluster.start(node, "POST", f"/v3/{REMOVE}", body)
    group.until(lambda: cluster.network.settle() or bool(group.waiting))
    group.holds = lambda _: False
    group.start("a")
    cluster.serve("a")
    return answer


@pytest.mark.medium
def test_removal_is_completed_under_the_next_leader() -> None:
    cluster = Members()
    assert cluster.wait(interrupt_removal(cluster, "b")).code == 200
    cluster.settle()
    assert "etcdctl member add c" in cluster.join("c", "b").json["error"]


@pytest.mark.medium
def test_abandoned_removal_is_forgotten() -> None:
    cluster = Members()
    interrupt_removal(cluster, "b").addErrback(lambda _: None)
    cluster.group.start("b")
    cluster.serve("b")
    cluster.group.clock.advance(REMOVAL_SECONDS + 5)
    assert cluster.ask("a", "DELETE", "/nodes/c?forward").code == 200
    cluster.settle()
    assert cluster.join("c", "a").code == 200


@pytest.mark.medium
def test_replacement_may_be_added_before_the_removal_and_keeps_its_id() -> None:
    cluster = Members()
    number = cluster.call("a", ADD, peerURLs=["http://new:1"])["member"]["ID"]
    assert outcome(cluster.call("a", REMOVE, ID=cluster.id_of("c"))) == OK
    for address in ("new:1", "moved:1"):
        cluster.group.machines["c"].elsewhere = address
        assert cluster.join("c", "a", address).code == 200
        cluster.settle()
        listed = cluster.listed("a")
        assert (listed[f"http://{address}"], len(listed)) == ((number, "c", False), 3)

    # The removed node comes back, while its replacement is down.
    cluster.group.machines["c"].elsewhere = ""
    assert "has replaced it" in cluster.join("c", "a").json["error"]
    cluster.call("a", ADD, peerURLs=[url_of("c")])
    assert cluster.join("c", "a").code == 200
    cluster.settle()
    assert cluster.listed("a").keys() == set(map(url_of, "abc"))


@pytest.mark.medium
def test_backup_brings_no_members_into_another_cluster() -> None:
    source, target = Members(), Members()
    source.call("a", ADD, peerURLs=[url_of("d")])
    source.call("a", REMOVE, ID=source.id_of("c"))
    before, backup = target.listed("a"), source.ask("a", "GET", "/backup").body
    assert target.ask("a", "POST", "/restore", backup).code == 200
    assert target.listed("a") == before
    assert target.ask("a", "DELETE", "/nodes/c").code == 200
    assert target.join("c", "a").code == 200


class OneNodeTests(WithNode):
    def add(self, number: int) -> Any:
        return self.ask(ADD, peerURLs=[f"https://host:{number + 1}"]).json

    def test_bad_urls(self) -> None:
        bad = 3, "given member URLs are invalid"
        for url in (
            "",
            "b:1",
            "http://b",
            "http://b:1/x",
            "ftp://b:1",
            "http://b:99999",
        ):
            assert outcome(self.ask(ADD, peerURLs=[url]).json) == bad
        assert outcome(self.ask(ADD).json) == bad
        two = self.ask(ADD, peerURLs=["http://b:1", "http://c:1"])
        assert "only one peer URL" in two.json["message"]

    def test_update_needs_no_users_and_takes_effect_at_a_restart(self) -> None:
        [me] = self.response_to(LIST)["members"]
        answer = self.response_to(UPDATE, ID=me["ID"], peerURLs=["http://b:1"])
        assert answer["members"] == [me]
        [record] = self.node.gateway.roster.read().records
        assert (record.id, record.url) == (int(me["ID"]), "http://b:1")

    def test_update_corrects_the_url_of_an_unstarted_learner(self) -> None:
        added = self.response_to(ADD, peerURLs=["http://b:1"], isLearner=True)["member"]
        answer = self.response_to(UPDATE, ID=added["ID"], peerURLs=["http://c:1"])
        assert answer["members"][1:] == [{**added, "peerURLs": ["http://c:1"]}]

    def test_only_a_lone_member_may_change_its_scheme(self) -> None:
        [me] = self.response_to(LIST)["members"]
        assert self.ask(UPDATE, ID=me["ID"], peerURLs=["https://b:1"]).code == 200
        self.add(0)
        answer = self.ask(UPDATE, ID=me["ID"], peerURLs=["https://b:1"])
        assert (answer.code, "same scheme" in answer.json["message"]) == (501, True)

    def test_unstarted_members_are_limited_and_cost_no_majority(self) -> None:
        for number in range(MAX_UNSTARTED):
            assert outcome(self.add(number)) == OK
        assert outcome(self.add(MAX_UNSTARTED)) == TOO_FEW
        assert self.ask("kv/put", **kv("k")).code == 200

    @pytest.mark.medium
    def test_only_recent_removals_are_remembered(self) -> None:
        for number in range(MAX_REMOVED + 2):
            self.response_to(REMOVE, ID=self.add(number)["member"]["ID"])
        stored = self.node.store.get("etcd/members").value
        assert len(json.loads(stored)["records"]) == MAX_REMOVED
        assert '"host:2"' not in stored

    def test_full_quota_or_disk_does_not_stop_changes(self) -> None:
        self.node.gateway.quota.limit = lambda: 1
        self.node.server.health.record_disk_space(1 << 20)
        put = self.browser.start("PUT", "/key/k", b"v")
        self.browser.network.settle(0.0, 0.025)
        assert self.successResultOf(put).code == 503
        self.response_to(REMOVE, ID=self.add(0)["member"]["ID"])


def with_versions(down: str = "", **versions: PeerVersion) -> Members:
    """Return a cluster in which ``a`` knows these versions of its peers."""
    cluster = Members()
    server, store = cluster.group.servers["a"], cluster.group.stores["a"]
    clock = cluster.group.clock
    gate = VersionGate(server, store, lambda peer: versions.get(peer, CURRENT))

    def connected_version(peer: str) -> PeerVersion:
        return UNKNOWN if peer in down else gate.member_version(peer)

    cluster.network.sites[member("a").http] = build_site(
        build_gateway(server, store, clock, gate=gate),
        server,
        clock,
        peers=SimpleNamespace(connected_version=connected_version),
    )
    return cluster


@pytest.mark.medium
def test_change_is_refused_while_another_member_has_never_been_reached() -> None:
    cluster = with_versions("c", c=UNKNOWN)
    assert outcome(cluster.call("a", ADD, peerURLs=[url_of("d")])) == UNHEALTHY
    assert outcome(cluster.call("a", REMOVE, ID=cluster.id_of("b"))) == UNHEALTHY
    assert outcome(cluster.call("a", REMOVE, ID=cluster.id_of("c"))) == OK


@pytest.mark.medium
def test_member_that_is_down_keeps_the_version_that_it_last_showed() -> None:
    cluster = with_versions("c")
    assert outcome(cluster.call("a", ADD, peerURLs=[url_of("d")])) == OK


@pytest.mark.medium
def test_unreached_members_do_not_block_each_others_removal() -> None:
    cluster = with_versions("bc", b=UNKNOWN, c=UNKNOWN)
    for name in "bc":
        assert outcome(cluster.call("a", REMOVE, ID=cluster.id_of(name))) == OK


def test_calls_over_grpc() -> None:
    client, url = Client(OneNode(Clock())), b"http://b:1"
    response = client.call("Cluster/MemberAdd", message((1, url), (2, True))).response
    added = parse(response[2][0])
    assert (added.keys(), added[3], len(response[3])) == ({1, 3, 5}, [url], 2)
    number = message((1, added[1][0]))
    for method, (code, text) in (
        ("Cluster/MemberPromote", NOT_IN_SYNC),
        ("Maintenance/MoveLeader", BAD_TRANSFEREE),
    ):
        assert client.call(method, number).status == (code, f"etcdserver: {text}")
    update = number + message((2, url))
    assert len(client.call("Cluster/MemberUpdate", update).response[2]) == 2
    assert len(client.call("Cluster/MemberRemove", number).response[2]) == 1


def test_only_the_administrator_may_change_members() -> None:
    nodes = SecureNodes(all="write")
    client = Client(nodes.nodes[0])
    for method in (ADD, PROMOTE, REMOVE, UPDATE, MOVE):
        line = f"POST /v3/{method}"
        codes = [nodes.ask(line, user, "{}").code for user in (None, "all", "admin")]
        assert codes[:2] == [401, 403]
        assert codes[2] in (400, 404)
    token = basic_authorization(f"all:all{SECRET}").decode()
    denied = client.call("Cluster/MemberAdd", message((1, b"http://b:1")), token=token)
    assert denied.status == (7, "etcdserver: permission denied")
    assert nodes.ask("PUT /key/etcd%2Fmembers", "all", "{}").code == 403


def test_changes_are_audited() -> None:
    audited = Audited()
    added = audited.ask(f"POST /v3/{ADD}", None, '{"peerURLs": ["http://b:1"]}')
    assert (added["node"], added["outcome"]) == ("http://b:1", "done")
    assert added["index"] == audited.node.store.get("etcd/members").index
    name = audited.node.server.server_id
    body = json.dumps({"ID": audited.node.gateway.roster.id_of(name)})
    removed = audited.ask(f"POST /v3/{REMOVE}", None, body)
    assert (removed["node"], removed["outcome"]) == (name, "refused")


def test_recovered_cluster_forgets_additions() -> None:
    node = OneNode(Clock())
    Client(node).call("Cluster/MemberAdd", message((1, b"http://b:1")))
    # A recovery keeps the keys, under a new cluster id.
    for cluster_id, count in ((node.server.cluster_id, 1), ("new", 0)):
        server = Mock(cluster_id=cluster_id)
        keeper = RosterKeeper(
            server, node.store, node.clock, node.gateway.write, Mock()
        )
        assert len(keeper.read().records) == count
