"""The events that a node's web page receives as members come and go."""

import json
from functools import partial
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from hraftd.client.transport.connections import Connections
from hraftd.node.gateway.timeline import KEPT, Timeline
from hraftd.node.web.watching.leader_report import LeaderReport
from hraftd.raft.configuration import Server
from tests.etcd_api import b64
from tests.etcd_api.auth import EtcdNode
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode
from tests.web.secure import SECRET, SecureNodes
from tests.web.streams import Stream


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> SiteCluster:
    """Start three nodes that can reach each other over HTTP; ``a`` is the leader."""
    cluster = SiteCluster()
    monkeypatch.setattr(
        "hraftd.client.transport.connections.Connections",
        partial(Connections, agent=cluster.network.agent),
    )
    return cluster


def pass_time(cluster: SiteCluster, seconds: float) -> None:
    for _ in range(round(seconds / 0.1)):
        cluster.group.ticks(4)
        cluster.network.settle()


def told(page: Stream) -> list[dict[str, object]]:
    lines = page.text.splitlines()
    return [json.loads(line[6:]) for line in lines if line.startswith("data: ")]


def last_of(page: Stream) -> dict[str, object]:
    return {member["id"]: member for member in told(page)[-1]["members"]}


def story(page: Stream) -> list[str]:
    return [
        f"{event['node']} {event.get('role') or event.get('state')}"
        for event in told(page)
        if event["kind"] != "status"
    ]


@pytest.mark.medium
def test_web_page_on_a_follower_gets_each_members_last_index_from_the_leader(
    cluster: SiteCluster,
) -> None:
    """Its page shows every member's log, or unknown if the leader is unreachable."""
    page = Stream(cluster.network.sites["b:11000"], "/events")
    assert last_of(page)["c"]["last"] is None
    pass_time(cluster, 1.0)
    index = cluster.group.servers["a"].status().last_log_index
    members = last_of(page)
    assert [members[name]["last"] for name in "abc"] == [index] * 3
    assert members["c"]["silent"] < 200
    del cluster.network.sites["a:11000"]
    pass_time(cluster, 3.0)
    assert last_of(page)["c"]["last"] is None
    assert last_of(page)["b"]["last"] == index


def test_web_page_works_on_an_outvoted_node(cluster: SiteCluster) -> None:
    cluster.group.servers["b"].replica_checks.is_outvoted = True
    page = Stream(cluster.network.sites["b:11000"], "/events")
    pass_time(cluster, 1.0)
    assert last_of(page)["c"]["last"] is not None


def test_leader_report_uses_a_new_connection_after_an_auth_failure() -> None:
    """An open page keeps working after the nodes get new passwords."""
    member = {"id": "b", "match_index": 1, "last_contact_ms": 2}
    answers = [{"error": "authentication required"}, {"nodes": [member], "leader": "a"}]

    class Connection:
        """Gets one response, using the credentials current when it was opened."""

        def __init__(self) -> None:
            self._body = answers.pop(0)

        def get(self, *_: object) -> Deferred:
            return succeed(self._body)

        def close(self) -> None: ...

    report = LeaderReport(SimpleNamespace(connect=Connection))
    leader = Server("a", "a:12000", "a:11000")
    report.refresh(leader.id, leader.http)
    assert report.members == {}
    report.refresh(leader.id, leader.http)
    assert list(report.members) == ["b"]
    report.refresh(leader.id, leader.http)
    assert answers == []


def test_existing_and_new_event_streams_show_the_same_failover_history(
    cluster: SiteCluster,
) -> None:
    page = Stream(cluster.network.sites["b:11000"], "/events")
    before = len(story(page))
    cluster.group.kill("a")
    cluster.group.until(lambda: any(cluster.group.servers[name].leads for name in "bc"))
    pass_time(cluster, 1.0)
    what = story(page)[before:]
    assert "a lost" in what
    assert {"b leader", "c leader"} & set(what)
    later = Stream(cluster.network.sites["b:11000"], "/events")
    assert sorted(story(later)) == sorted(story(page))
    assert last_of(later)["a"]["state"] == "lost"


@pytest.mark.medium
def test_member_outage_is_recorded_even_without_subscribers(
    cluster: SiteCluster,
) -> None:
    """A removed node does not go on recording such events."""
    pass_time(cluster, 2.0)
    cluster.group.kill("c")
    pass_time(cluster, 2.0)
    cluster.group.start("c")
    cluster.serve("c")
    pass_time(cluster, 2.0)
    site = cluster.network.sites["a:11000"]
    assert story(Stream(site, "/events"))[-3:] == ["c lost", "c up", "c follower"]
    removed = cluster.group.servers["a"].remove_server("c")
    pass_time(cluster, 5.0)
    assert removed.called
    assert "a follower" not in story(
        Stream(cluster.network.sites["c:11000"], "/events")
    )


def test_subscribing_to_cluster_events_does_not_register_a_watch_prefix(
    cluster: SiteCluster,
) -> None:
    """A write's keys are matched against prefixes only if a client watches keys."""
    site = cluster.network.sites["a:11000"]
    prefixes = cluster.group.stores["a"].history.prefixes
    page, watcher = Stream(site, "/events"), Stream(site, "/watch")
    assert prefixes.lengths == [0]
    watcher.lose()
    assert prefixes.lengths == []
    page.lose()
    assert prefixes.lengths == []


@pytest.mark.medium
def test_event_history_is_bounded(cluster: SiteCluster) -> None:
    server = cluster.group.servers["b"]
    timeline = Timeline(server, cluster.group.clock)
    silences = ({"c": 5.0}, {})
    cluster.group.ticks(41)
    for number in range(KEPT + 100):
        timeline.silences = silences[number % 2]
        timeline.poll()
    assert len(timeline.moments) == KEPT
    times = [moment.at for moment in timeline.moments]
    assert times == sorted(times)


@pytest.mark.medium
def test_slow_subscriber_skips_status_updates_but_gets_cluster_events(
    cluster: SiteCluster,
) -> None:
    """A page that keeps failing to read is eventually disconnected."""
    page = Stream(cluster.network.sites["b:11000"], "/events")
    page.pause()
    count = len(told(page))
    pass_time(cluster, 3.0)
    assert len(told(page)) == count
    cluster.group.kill("a")
    pass_time(cluster, 3.0)
    assert all(event["kind"] != "status" for event in told(page)[count:])
    assert "a lost" in story(page)
    assert not page.is_over
    pass_time(cluster, 60.0)
    assert page.is_over


@pytest.mark.medium
def test_web_page_drops_the_leaders_report_once_there_is_no_leader(
    cluster: SiteCluster,
) -> None:
    page = Stream(cluster.network.sites["b:11000"], "/events")
    pass_time(cluster, 1.0)
    assert last_of(page)["c"]["last"] is not None
    cluster.group.cut("b")
    pass_time(cluster, 4.0)
    assert last_of(page)["c"]["last"] is None


@pytest.mark.medium
def test_web_page_is_told_whether_the_cluster_has_users() -> None:
    def has_users(site: object, *headers: str) -> bool:
        return told(Stream(site, "/events", *headers))[-1]["hasUsers"]

    assert not has_users(OneNode(Clock()).site)
    assert has_users(SecureNodes(insecure_too=True).nodes[0].site)
    node = EtcdNode()
    node.enable()
    page = node.open("GET /events", "", f"Authorization: {node.root}")
    assert b'"hasUsers":true' in page.transport.value()


def test_web_page_is_told_which_ranges_of_etcd_keys_its_user_may_read() -> None:
    nodes = SecureNodes(
        u="read:etcd/key/a read:etcd/key/x deny:etcd/key/xs", all="read"
    )
    page = Stream(nodes.nodes[0].site, "/events", f"Authorization: Bearer u{SECRET}")
    ranges = told(page)[0]["etcd"]
    keys = "a", "a1", "b", "x", "xr", "xs", "xs1", "xt", "y"
    shown = [it for it in keys if any(first <= it < end for first, end in ranges)]
    assert shown == ["a", "a1", "x", "xr", "xt"]
    page = Stream(nodes.nodes[0].site, "/events", f"Authorization: Bearer all{SECRET}")
    [(first, end)] = told(page)[0]["etcd"]
    assert all(first <= it < end for it in keys)


@pytest.mark.medium
def test_web_page_reconnects_when_an_etcd_user_gets_other_rights() -> None:
    node = EtcdNode()
    node.add_user("app", ("READ", "a", ""))
    node.enable()
    page = node.open("GET /events", "", f"Authorization: {node.login('app')}")
    node.add_user("other")
    assert not page.transport.disconnecting
    node.manage("role/grant", name="app", perm={"permType": "READ", "key": b64("b")})
    assert page.transport.disconnecting
