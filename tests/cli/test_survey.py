"""
A command acts on one cluster or on none, whatever the order of its endpoints.

The endpoints are drawn from every kind of node that an operator may leave in a list.
The judge knows only how each was set up, and which requests each has received.
"""

import json
import re
from itertools import permutations
from random import Random
from typing import TYPE_CHECKING

import pytest
from twisted.internet.protocol import Factory, Protocol
from twisted.web.resource import Resource
from twisted.web.server import Site

from hraftd.cli.client.survey import Survey
from hraftd.cli.exit_codes import USAGE
from hraftd.node.gateway.backups.contents import keys_in
from hraftd.node.status import ListedMember, NodeAddress, NodeStatus
from hraftd.security.directory import make_directory
from tests.tools.seeds import SEED

from . import Shell

if TYPE_CHECKING:
    from pathlib import Path

#: The fields in the status of release 0.1.0.
OLDEST_FIELDS = (
    *("me", "leader", "followers", "cluster", "role", "term", "commit_index"),
    *("last_applied", "first_log_index", "last_log_index", "snapshot_index"),
    *("snapshot_bytes", "last_contact_ms", "members", "keys", "tokens"),
)

#: The cluster that each endpoint answers for, if any.
CLUSTERS = {
    "localhost:11000": "ours",
    "localhost:11001": "ours",
    "localhost:11002": "ours",
    "removed:1": "ours",
    "catching-up:1": "ours",
    "dead:1": None,
    "hung:1": None,
    "waiting:1": None,
    "another-service:1": None,
    "a-stray:1": "stray",
    "old-stray:1": "old stray",
    "recovered:1": "recovered",
}
MEMBERS = {address for address in CLUSTERS if address.startswith("localhost")}


class FakeNode(Resource):
    """Responds with a fixed status, and records and refuses every other request."""

    isLeaf = True

    def __init__(self, status: dict) -> None:
        super().__init__()
        self.status = status
        self.requests: list[bytes] = []

    def render(self, request) -> bytes:
        if request.path == b"/status":
            return json.dumps(self.status).encode()
        self.requests.append(request.path)
        request.setResponseCode(409)
        return b'{"error": "the wrong node was asked"}'


class Endpoints:
    """A cluster of three with one key, and an endpoint of every other kind."""

    def __init__(self) -> None:
        self.shell = shell = Shell()
        shell.run("set precious 1")
        ours = json.loads(shell.run("status --json").out)["members"][0]["status"]
        self.cluster = ours["cluster"]
        outside = ours | {"me": {"id": "other", "address": None}, "leader": None}
        alone = ours | {"members": ours["members"][:1], "term": 99, "keys": 0}
        statuses = {
            "removed:1": outside | {"role": "removed", "leaderless": "it was removed"},
            "catching-up:1": outside
            | {"role": "learner", "leader": ours["leader"], "members": []},
            "waiting:1": outside | {"role": "learner", "cluster": None, "members": []},
            "another-service:1": {"status": "ok"},
            "a-stray:1": alone | {"cluster": "zzz"},
            "old-stray:1": {name: alone[name] for name in OLDEST_FIELDS}
            | {"cluster": "000"},
            "recovered:1": alone | {"cluster": f"{self.cluster}.2.5.1000.aa"},
        }
        self.fakes = {address: FakeNode(statuses[address]) for address in statuses}
        for address, fake in self.fakes.items():
            self.serve(address, fake)
        shell.network.sites["hung:1"] = Factory.forProtocol(Protocol)

    def serve(self, address: str, fake: FakeNode) -> None:
        self.shell.network.sites[address] = site = Site(fake)
        site.timeOut = None

    def run(self, command: str, endpoints):
        clock = self.shell.group.clock
        began = clock.seconds()
        ran = self.shell.run(
            f"{command} --timeout 60s --endpoint {','.join(endpoints)}"
        )
        # A restore soon after another one waits for the time of day to pass its index.
        limit = 8 if command.startswith("restore") else 3
        assert clock.seconds() - began < limit, "a silent endpoint held up the command"
        return ran


def endpoint_lists(rng: Random) -> list[list[str]]:
    """Return a list for each kind of endpoint, with a member and a random third."""
    lists = []
    for address in sorted(CLUSTERS.keys() - MEMBERS):
        member = rng.choice(sorted(MEMBERS))
        third = rng.choice(sorted(CLUSTERS.keys() - {address, member}))
        lists += [[address, member], [address, member, third]]
    return lists


def orders(rng: Random, endpoints: list[str]) -> list[tuple[str, ...]]:
    """Return random orders in which each endpoint comes first once."""
    everything = list(permutations(endpoints))
    return [
        rng.choice([order for order in everything if order[0] == first])
        for first in endpoints
    ]


@pytest.mark.medium
@pytest.mark.parametrize("name", ["backup", "restore", "import", "remove", "transfer"])
def test_command_acts_on_the_one_cluster_or_refuses(name: str, tmp_path: Path) -> None:
    rng, world = Random(f"{SEED} {name}"), Endpoints()
    backup, settings = tmp_path / "backup", tmp_path / "settings.json"
    world.shell.run(f"backup {backup}")
    settings.write_text('{"precious": "1"}')
    # Each command, and what only the real cluster makes it print.
    command, proof = {
        "backup": (f"backup {backup} --force", "1 key, "),
        "restore": (f"restore {backup} --yes", ": 1 key"),
        "import": (f"import {settings}", "1 unchanged"),
        "remove": ("remove nobody", "no member named nobody"),
        "transfer": ("transfer node0", "Leader: node0"),
    }[name]
    for endpoints in endpoint_lists(rng):
        is_ambiguous = len({CLUSTERS[one] for one in endpoints} - {None}) > 1
        outcomes = set()
        for order in orders(rng, endpoints):
            ran = world.run(command, order)
            said = ran.out + ran.err
            assert (proof in said) != is_ambiguous, (order, ran)
            if is_ambiguous:
                assert (ran.status, "different clusters" in ran.err) == (1, True)
            assert not any(fake.requests for fake in world.fakes.values()), order
            assert b"precious" in backup.read_bytes()
            outcomes.add((ran.status, ran.err if ran.status else ""))
        assert len(outcomes) == 1, endpoints


@pytest.mark.medium
def test_status_is_the_same_in_every_order() -> None:
    rng, world = Random(SEED), Endpoints()
    for endpoints in endpoint_lists(rng):
        clusters = {CLUSTERS[one] for one in endpoints} - {None}
        outcomes = set()
        for order in orders(rng, endpoints):
            ran = world.run("status", order)
            assert ran.status == 0, order
            assert ran.out.count("second cluster:") == len(clusters) - 1, order
            if "recovered" not in clusters:
                assert ran.out.startswith(
                    f"Cluster {world.cluster}\nLeader: node0, term 2; 3 of 3 members"
                ), order
            outcomes.add(re.sub(r" +\d+ ms ago| +CONTACT| +-", "", ran.out))
        assert len(outcomes) == 1, endpoints


def test_member_that_lost_its_disk_and_waits_does_not_count_as_reachable() -> None:
    world = Endpoints()
    waiting = world.fakes["waiting:1"]
    waiting.status["me"] = {"id": "node2", "address": None}
    world.serve("localhost:11002", waiting)
    ran = world.run("status", ["localhost:11002", "localhost:11001"])
    assert (ran.status, "2 of 3 members reachable" in ran.out) == (0, True)
    assert "node2: the node at this address has none of the member's data" in ran.out


@pytest.mark.medium
def test_choice_of_a_stray_node_is_reported_while_the_cluster_is_down(
    tmp_path: Path,
) -> None:
    world, command = Endpoints(), f"backup {tmp_path / 'a'}"
    ran = world.run(command, ["a-stray:1", "dead:1", "hung:1"])
    assert "using cluster zzz at a-stray:1, which may be the wrong one" in ran.err
    for only in ("a-stray:1", "waiting:1"):
        assert "warning" not in world.run(command, [only, "dead:1"]).err


def test_command_fails_as_usual_if_no_endpoint_responds() -> None:
    ran = Shell().run("remove node2 --endpoint dead:1,dead:2")
    assert ran.status == 5
    assert "dead:1: connection refused; dead:2: connection refused" in ran.err


class RefusingNode(FakeNode):
    """Refuses to show its status."""

    def __init__(self, response_code: int, code: str | None) -> None:
        super().__init__({})
        self.response_code = response_code
        self.code = code

    def render(self, request) -> bytes:
        if request.path != b"/status":
            return super().render(request)
        request.setResponseCode(self.response_code)
        return json.dumps({"error": "refused", "code": self.code}).encode()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("refusal", "variable", "is_tried"),
    [
        ((401, None), None, True),
        ((401, "not_authenticated"), None, True),
        ((400, None), None, False),
        ((401, None), "HRAFTD_USER", False),
        ((401, None), "HRAFTD_SECURE", False),
    ],
)
def test_anonymous_client_may_import_without_the_right_to_see_a_status(
    tmp_path: Path, monkeypatch, refusal, variable, is_tried
) -> None:
    world, node = Endpoints(), RefusingNode(*refusal)
    world.serve("secure:1", node)
    if variable == "HRAFTD_USER":
        monkeypatch.setenv(variable, "ann:wrong")
    elif variable == "HRAFTD_SECURE":
        make_directory(tmp_path / "secure")
        monkeypatch.setenv(variable, str(tmp_path / "secure"))
    (tmp_path / "a.json").write_text('{"a": "1"}')
    ran = world.run(f"import {tmp_path / 'a.json'}", ["secure:1", "dead:1"])
    assert bool(node.requests) == is_tried
    assert ran.status != USAGE


def test_status_adds_the_other_errors_to_a_refusal_but_not_to_an_outage() -> None:
    world = Endpoints()
    world.serve("secure:1", RefusingNode(400, None))
    refused = world.run("status", ["secure:1", "dead:1"])
    assert "endpoint dead:1: connection refused\n" in refused.err
    assert world.run("status", ["dead:1", "dead:2"]).err.count("dead:1") == 1


def _status(
    cluster: str, members: str, *, has_leader: bool = False, role: str = "follower"
) -> NodeStatus:
    """Return the status of a node. Each letter of ``members`` is an address."""
    return NodeStatus(
        cluster=cluster,
        members=tuple(ListedMember(it, http=it) for it in members),
        leader=NodeAddress("leader") if has_leader else None,
        role=role,
    )


@pytest.mark.parametrize(
    "statuses",
    [
        {"a": _status("2", "ab"), "z": _status("1", "xyz")},
        {"a": _status("2", "ab"), "z": _status("1", "yz", has_leader=True)},
        {"a": _status("2", "bc"), "z": _status("1", "yz")},
        {"a": _status("1", "yz", role="removed"), "z": _status("1", "yz")},
        {"a": _status("1", ""), "z": _status("1", "yz")},
    ],
    ids=["larger", "led", "present", "not removed", "listed"],
)
def test_most_authoritative_endpoint_comes_first(statuses) -> None:
    assert Survey(None, 1, statuses).ranked() == ["z", "a"]


def test_status_says_how_to_log_in_if_only_some_members_require_it() -> None:
    class NodeWithUsers(FakeNode):
        def render(self, request) -> bytes:
            request.setResponseCode(401)
            error = "authentication required; use -u NAME:PASSWORD"
            return json.dumps({"error": error, "code": "not_authenticated"}).encode()

    world = Endpoints()
    world.serve("localhost:11002", NodeWithUsers({}))
    ran = world.run("status", ["localhost:11001"])
    assert "node2: authentication required; set HRAFTD_USER=" in ran.out


def test_survey_can_be_interrupted() -> None:
    shell = Endpoints().shell
    running = shell.begin("remove node2 --endpoint hung:1,localhost:11000")
    shell.network.settle()
    running.outcome.cancel()
    shell.until(lambda: running.outcome.called)
    assert shell.ended(running).status == 130


def test_keys_are_not_counted_in_a_backup_of_an_unknown_format(tmp_path: Path) -> None:
    Shell().run(f"backup {tmp_path / 'backup'}")
    first, second, chunks = (tmp_path / "backup").read_bytes().split(b"\n", 2)
    assert keys_in(b"\n".join((first, second, chunks))) == 0
    assert keys_in(b"\n".join((b"hraftd backup 2", second, chunks))) is None
    assert keys_in(b"\n".join((first, second, chunks[:4] + b"\xff"))) is None
