"""
A node that knows it is no longer a member does not present its data as current.

The routes come from the routing tables, so a new route has to refuse on such a node,
or be listed here with the reason why it may respond.
"""

import json
import re
from typing import TYPE_CHECKING

import pytest

from hraftd.common.parsing import ReadLevel
from hraftd.node.joining.leaderless import QUERY_SECONDS, LeaderlessDiagnosis
from hraftd.node.web.root import APIS
from tests.tools.servers import member
from tests.tools.site_cluster import SiteCluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = pytest.mark.medium


#: These describe the node itself.
MAY_RESPOND = {
    "GET /status": "says that the node has no leader, and why",
    "GET /nodes": "says that the node has no leader, and why",
    "GET /events": "the page's view of the node",
    "GET /metrics": "includes the staleness",
    "GET /healthz": "a restart would not help",
    "POST /snapshot": "compacts the node's own log",
    "GET /": "static",
    "GET /page/k": "static",
    "GET /openapi.json": "static",
    "GET /version": "static",
}

#: These need a replicated class; see ``tests/replicated/test_remote.py``.
NEED_A_CLASS = {"POST /call/k", "POST /query/k"}

#: Valid requests for the routes that need a body or a query.
SAMPLES: dict[str, tuple[str, object]] = {
    "POST /v3/kv/txn": ("", {"success": [{"request_range": {"key": "aw=="}}]}),
    "POST /key": ("", {"k": "v"}),
    "PATCH /key/k": ("?ttl=5", None),
    "DELETE /key": ("?prefix=k", None),
    "GET /history": ("?prefix=k/", None),
    "DELETE /history": ("?prefix=k/", None),
    "PUT /kept-prefixes": ("?prefix=k/", None),
    "DELETE /kept-prefixes": ("?prefix=k/", None),
    "GET /export": ("?prefix=k/&at=1", None),
    "GET /undo": ("?write=1", None),
    "POST /txn": ("", {"then": [{"get": "k"}]}),
    "POST /join": ("", {"id": "x", "addr": "x:1"}),
    "POST /v3/watch": ("", {"create_request": {"key": "aw=="}}),
    "POST /v3/kv/range": ("", {"key": "aw=="}),
    "POST /v3/kv/put": ("", {"key": "aw=="}),
    "POST /v3/kv/deleterange": ("", {"key": "aw=="}),
}


def routes(cluster: SiteCluster) -> Iterator[str]:
    for api in APIS:
        for rule in api.app.url_map.iter_rules():
            for method in sorted(rule.methods - {"HEAD"}):
                yield f"{method} {rule.rule.replace('<segment>', 'k')}"
    yield from ("GET /version", "GET /health")
    etcd = cluster.network.sites[member("c").http].root.etcd
    yield from (f"POST /v3/{name}" for name in etcd.methods)


def removed_while_running(cluster: SiteCluster) -> None:
    assert cluster.ask("a", "DELETE", "/nodes/c").code == 200


def removed_while_cut_off(cluster: SiteCluster) -> None:
    cluster.group.cut("c")
    removed_while_running(cluster)


def left_out_of_a_recovery(cluster: SiteCluster) -> None:
    cluster.group.cut(*"abc")
    cluster.group.servers["a"]._identity.cluster_id += ".1.5.1000.aa"


WAYS = removed_while_running, removed_while_cut_off, left_out_of_a_recovery


def new_cluster(*, fast_path: bool = True) -> SiteCluster:
    cluster = SiteCluster(fast_path=fast_path)
    server, clock = cluster.group.servers["c"], cluster.group.clock
    diagnosis = LeaderlessDiagnosis(
        server,
        clock,
        lambda: cluster.network.agent,
        None,
        "http",
        joiner=None,
        roster=None,
    )
    diagnosis.startService()
    assert cluster.ask("a", "PUT", "/key/k", b"old").code == 200
    return cluster


def remove_c(cluster: SiteCluster, way: Callable[[SiteCluster], None]) -> SiteCluster:
    way(cluster)
    seconds(cluster, QUERY_SECONDS + 2)
    return cluster


def seconds(cluster: SiteCluster, count: float) -> None:
    cluster.network.settle(*[0.025] * round(40 * count))


@pytest.mark.parametrize("fast_path", [True, False])
@pytest.mark.parametrize("way", WAYS)
def test_every_route_refuses_unless_it_describes_the_node(
    way: Callable[[SiteCluster], None], fast_path: bool
) -> None:
    """All requests are sent at once, before the node counts as cut off anyway."""
    backup = SiteCluster().ask("a", "GET", "/backup").body
    cluster = remove_c(new_cluster(fast_path=fast_path), way)
    every = set(routes(cluster))
    assert every >= {*MAY_RESPOND, *NEED_A_CLASS, *SAMPLES}
    asked = {}
    for route in sorted(every - NEED_A_CLASS - {"GET /events", "GET /page/k"}):
        method, path = route.split()
        query, content = SAMPLES.get(route, ("", {} if "/v3/" in path else None))
        body = None if content is None else json.dumps(content).encode()
        body = backup if path == "/restore" else body
        headers = {"Accept": "text/html"} if path == "/" else None
        asked[route] = cluster.start("c", method, path + query, body, headers)
    statuses = {route: cluster.wait(answer).code for route, answer in asked.items()}
    expected = {route: 200 if route in MAY_RESPOND else 503 for route in asked}
    # Only a node that runs as hraftd-etcd, or is secure, manages users.
    managing = re.compile("POST /v3/auth/(user|role|tokens|enable|disable)")
    expected |= dict.fromkeys(filter(managing.match, asked), 501)
    expected |= {"GET /users": 404, "PUT /users": 404}
    # A token is of no use here, so it does not matter which check comes first.
    assert statuses.pop("POST /v3/auth/authenticate") in (412, 503)
    del expected["POST /v3/auth/authenticate"]
    assert statuses == expected


@pytest.mark.parametrize("way", WAYS)
def test_only_reads_at_level_none_keep_working(
    way: Callable[[SiteCluster], None],
) -> None:
    cluster = remove_c(new_cluster(), way)
    for path in ("/key/k", "/key", "/backup"):
        assert cluster.ask("c", "GET", f"{path}?level=none").code == 200
        for query in ("level=local", "freshness=1h"):
            refusal = cluster.ask("c", "GET", f"{path}?{query}").json
            assert refusal["code"] == "stale"
            assert "use level=none" in refusal["error"]
    assert cluster.ask("c", "GET", "/key/k?level=auto").code == 503
    body = b'{"key": "aw==", "serializable": true}'
    assert cluster.ask("c", "POST", "/v3/kv/range", body).code == 503
    for path in ("/status", "/nodes"):
        assert "with --join" in cluster.ask("c", "GET", path).json["leaderless"]


@pytest.mark.parametrize("way", WAYS)
def test_backup_must_name_level_none_even_if_that_is_the_default(
    way: Callable[[SiteCluster], None],
) -> None:
    """Otherwise a nightly job would keep saving the same old data."""
    cluster = new_cluster()
    cluster.serve("c", read_level=ReadLevel.NONE)
    assert cluster.ask("c", "GET", "/backup").code == 200
    remove_c(cluster, way)
    assert cluster.ask("c", "GET", "/key/k").code == 200
    refusal = cluster.ask("c", "GET", "/backup")
    assert refusal.code == 503
    assert "use level=none" in refusal.json["error"]
    assert cluster.ask("c", "GET", "/backup?level=none").code == 200


@pytest.mark.parametrize("way", WAYS)
def test_error_codes_stay_as_they_were(way: Callable[[SiteCluster], None]) -> None:
    cluster = remove_c(new_cluster(), way)
    code = "not_member" if way is removed_while_running else "no_leader"
    for path in ("/readyz", "/key/k?level=weak", "/backup?level=linearizable"):
        assert cluster.ask("c", "GET", path).json["code"] == code
    assert cluster.ask("c", "GET", "/leader").json["code"] == "no_leader"


@pytest.mark.parametrize("way", WAYS)
def test_open_watches_end(way: Callable[[SiteCluster], None]) -> None:
    cluster = new_cluster()
    body = b'{"create_request": {"key": "aw=="}}'
    watches = [
        cluster.start("c", "GET", "/watch"),
        cluster.start("c", "POST", "/v3/watch", body),
    ]
    seconds(cluster, 1)
    assert not any(watch.called for watch in watches)
    remove_c(cluster, way)
    assert all(watch.called for watch in watches)


@pytest.mark.parametrize("way", WAYS)
def test_node_still_knows_when_the_others_stop_responding(
    way: Callable[[SiteCluster], None],
) -> None:
    cluster = remove_c(new_cluster(), way)
    for name in "ab":
        del cluster.network.sites[member(name).http]
    seconds(cluster, QUERY_SECONDS + 2)
    assert "use level=none" in cluster.ask("c", "GET", "/backup").json["error"]


def test_member_that_is_only_cut_off_still_serves_local_reads() -> None:
    cluster = remove_c(new_cluster(), lambda it: it.group.cut("c"))
    assert cluster.ask("c", "GET", "/key/k").json == {"k": "old"}


def test_node_serves_again_once_it_has_rejoined() -> None:
    cluster = remove_c(new_cluster(), removed_while_cut_off)
    cluster.group.heal()
    cluster.group.servers["a"].add_server(member("c"))
    seconds(cluster, 3)
    assert cluster.ask("c", "GET", "/backup").code == 200
    assert cluster.ask("c", "GET", "/key/k").code == 200
    assert cluster.ask("c", "HEAD", "/watch").code == 200
