"""A node notices a second cluster at the addresses that it knows, and reports it."""

from itertools import pairwise
from typing import TYPE_CHECKING, Any

import pytest
from twisted.logger import capturedLogs, formatEvent
from twisted.web.server import Site

from hraftd.node.joining import other_clusters
from hraftd.node.joining.other_clusters import CHECK_SECONDS, OtherClusterCheck
from hraftd.server.identity.bootstrap import LISTEN_SECONDS
from hraftd.server.identity.other_clusters import find_other_clusters
from hraftd.server.timers import TICK
from tests.node.joining.strangers import Fixed, SilentAgent
from tests.tools.site_cluster import SiteCluster

if TYPE_CHECKING:
    from collections.abc import Sequence


@pytest.fixture(autouse=True)
def _no_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    async def resolve(_: object, host: str, __: int) -> Sequence[str]:
        return ["10.0.0.1", "10.0.0.2"] if host == "all" else []

    monkeypatch.setattr("hraftd.node.survey.resolve", resolve)


def start_check(
    cluster: SiteCluster, *join: str, agent: Any = None
) -> OtherClusterCheck:
    server, clock = cluster.group.servers["a"], cluster.group.clock
    agent = agent or cluster.network.agent
    check = OtherClusterCheck(server, join, clock, lambda: agent)
    check.startService()
    return check


def respond(cluster: SiteCluster, address: str, body: bytes) -> None:
    cluster.network.sites[address] = Site(Fixed(200, body), timeout=None)


def next_check(cluster: SiteCluster) -> None:
    cluster.network.settle(*[0.1] * round(10 * (CHECK_SECONDS + 1)))


SECOND = b'{"me": {"id": "x"}, "cluster": "second"}'

#: What a recovery appends to a cluster id.
RECOVERY = ".1.5.1000.aa"


@pytest.mark.parametrize(
    ("ours", "theirs", "is_another"),
    [
        ("one", "one", False),
        ("one", "two", True),
        ("one", "one.2.7.1000.aa", True),
        ("one.2.7.1000.aa", "one.2.7.1000.bb", True),
        # A member of a joint recovery, which is waiting for its source.
        ("one.2.7.1000.aa", "one.2.6", False),
        ("one.2.6", "one.2.7.1000.aa", False),
        ("one.2.6", "two", True),
        (None, "two", False),
        ("one", None, False),
        ("one", 2, False),
        pytest.param("one", "x" * 1000, False, id="too long"),
    ],
)
def test_what_counts_as_another_cluster(
    ours: str | None, theirs: object, is_another: bool
) -> None:
    assert bool(find_other_clusters(ours, {"x:1": theirs})) == is_another


@pytest.mark.medium
def test_second_cluster_is_reported_until_it_is_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(other_clusters, "REPEAT_SECONDS", 1.5 * CHECK_SECONDS)
    cluster = SiteCluster()
    respond(cluster, "10.0.0.2:1", SECOND)
    respond(cluster, "proxy:1", b"<html>")
    start_check(cluster, "b:11000", "all:1", "proxy:1", "down:1")
    with capturedLogs() as events:

        def lines() -> list[str]:
            return [one for one in map(formatEvent, events) if "second cluster" in one]

        next_check(cluster)
        [line] = lines()
        ours = cluster.group.servers["a"].cluster_id
        assert f"second responds at 10.0.0.2:1 instead of cluster {ours}," in line
        assert cluster.ask("a", "GET", "/status").json["other_clusters"] == [
            {"cluster": "second", "addresses": ["10.0.0.2:1"]}
        ]
        assert b"hraftd_other_clusters 1.0" in cluster.ask("a", "GET", "/metrics").body
        next_check(cluster)
        assert lines() == [line]
        next_check(cluster)
        assert lines() == [line, line]
        del cluster.network.sites["10.0.0.2:1"]
        next_check(cluster)
        assert lines()[2:] == ["a no longer finds a second cluster"]
    assert b"hraftd_other_clusters 0.0" in cluster.ask("a", "GET", "/metrics").body


def test_second_cluster_at_the_address_of_a_member_is_found_without_join() -> None:
    cluster = SiteCluster()
    cluster.group.kill("c")
    respond(cluster, "c:11000", SECOND)
    start_check(cluster)
    next_check(cluster)
    [found] = cluster.group.servers["a"].health.other_clusters
    assert found.addresses == ("c:11000",)
    # An emptied voter is refused for as long as it is listed.
    assert "remove that member first" in cluster.group.servers["a"].advise(
        found.instead_of("ours")
    )


def test_only_member_of_a_cluster_looks_for_a_second_cluster_too() -> None:
    """A node that was recovered alone is the most likely one to have a rival."""
    cluster = SiteCluster()
    for name in "bc":
        assert cluster.ask("a", "DELETE", f"/nodes/{name}").code == 200
    respond(cluster, "x:1", SECOND)
    start_check(cluster, "x:1")
    next_check(cluster)
    assert cluster.group.servers["a"].health.other_clusters


@pytest.mark.parametrize(
    ("recovery", "join", "is_urgent"),
    [
        (RECOVERY, ["c:11000"], True),
        (RECOVERY, ["c:11000", "b:11000"], False),
        (RECOVERY, ["c:11000", "alias:1"], False),
        (RECOVERY, [], False),
        ("", ["c:11000"], False),
    ],
)
def test_recovered_node_announces_itself_often_until_it_has_company(
    recovery: str, join: list[str], is_urgent: bool
) -> None:
    cluster, heard = SiteCluster(), []
    cluster.group.kill("c")
    cluster.group.servers["a"]._identity.cluster_id += recovery

    class Empty(Fixed):
        def render(self, request: Any) -> Any:
            heard.append(request.getHeader("Hraftd-Recovered"))
            return super().render(request)

    cluster.network.sites["c:11000"] = Site(Empty(200, b"{}"), timeout=None)
    cluster.network.sites["alias:1"] = cluster.network.sites["a:11000"]
    start_check(cluster, *join)
    counts = [0]
    for _ in range(6):
        cluster.network.settle(*[TICK] * round(LISTEN_SECONDS / TICK))
        counts.append(len(heard))
    assert bool(counts[1]) == bool(recovery and join)
    assert set(heard) == {"a:11000" if recovery else None}
    # A new node hears it in any period for which it listens.
    requests = {after - before for before, after in pairwise(counts)}
    assert requests <= {1, 2} if is_urgent else len(heard) == 1


@pytest.mark.medium
def test_node_that_was_removed_from_a_recovered_cluster_still_finds_another() -> None:
    cluster = SiteCluster()
    assert cluster.ask("a", "DELETE", "/nodes/a").code == 200
    server = cluster.group.servers["a"]
    server._identity.cluster_id += RECOVERY
    respond(cluster, "x:1", SECOND)
    start_check(cluster, "x:1")
    next_check(cluster)
    assert ("x:1",) in [it.addresses for it in server.health.other_clusters]


@pytest.mark.medium
def test_connected_members_are_not_asked_and_a_stop_cancels_the_check() -> None:
    cluster, agent = SiteCluster(), SilentAgent()
    check = start_check(cluster, "a:11000", "b:11000", "c:11000", "x:1", agent=agent)
    cluster.group.until(lambda: agent.asked)
    assert agent.asked == [b"http://x:1/status"]
    assert check.stopService().called
    next_check(cluster)
    assert (agent.under_way, len(agent.asked)) == (0, 1)
