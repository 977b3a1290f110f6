"""
What every route and etcd method answers in every condition of a node.

The routes, the methods and the obstacles come from the product, and the answers from
:data:`TABLE`. So a new one fails these tests until someone has decided its answers.
"""

from __future__ import annotations

import re
from functools import cache
from itertools import count
from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest

from hraftd.etcd_api.grpc.shortcuts import Shortcuts
from hraftd.etcd_api.protocol import HEALTH_CHECK, HEALTH_WATCH
from hraftd.gateway import availability
from hraftd.web.root import _ETCD_PATHS, APIS, Root
from tests.gateway.conditions import GRPC_NAMES, Node, Outcome
from tests.web.test_any_node import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = pytest.mark.medium

#: The table's columns: the node (``a`` leads), what happens to it, and the obstacles
#: that this is meant to raise.
CONDITIONS = {
    "leader": ("a", Node.stay_healthy, ""),
    "follower": ("b", Node.stay_healthy, ""),
    "outvoted leader": ("a", Node.outvote, "outvoted"),
    "outvoted follower": ("b", Node.outvote, "outvoted"),
    "cut off": ("b", Node.isolate, "_unsettled"),
    "restarted": ("b", Node.restart_isolated, "_behind"),
    "new": ("b", Node.replace_with_new_node, "_no_cluster"),
    "founding": ("a", Node.replace_with_founder, "_unsettled _forming"),
    "removed": ("b", Node.remove, "_outsider _frozen_data"),
    "left behind": ("b", Node.remove_unnoticed, "_outsider leaderless"),
    "hung disk": ("b", Node.hang_disk, "_broken"),
    "stopping": ("a", Node.drain, "_about_to_stop _stopping"),
    "failed": ("b", Node.fail, "_broken"),
    "full disk": ("b", Node.fill_disk, "_lagging"),
    "far behind": ("b", Node.fill_disk_for_long, "_long_lagging _far_behind"),
    "one-way link": ("b", Node.block_link_to_leader, "_unlinked"),
    "left out": ("b", Node.isolate_from_working_cluster, "_left_out"),
    "long cut off": ("b", Node.isolate_for_long, "_cut_off _missing_changes"),
}

#: The table's letters: the words of a refusal, and the error codes that it may have.
#: Besides these, a dot means that the request is served, and a dash that it waits.
REASONS = {
    "o": ("differs from the majority's", "stale"),
    "b": ("not caught up since it started", "stale"),
    "g": ("has been lagging for too long", "stale"),
    "d": ("behind the leader, because its disk is full", "stale"),
    "n": ("the snapshot needs", "not_ready"),
    "w": ("cannot connect to its Raft port", "no_leader"),
    "z": ("its data is out of date", "stale"),
    "m": ("not a member of the|not joined a cluster|still joining", "not_member"),
    "r": ("was removed from", "not_member no_leader"),
    "f": ("still forming", "not_ready no_leader"),
    "e": ("before any log entry", "not_ready"),
    "h": ("disk is hung", "disk_stalled not_ready"),
    "s": ("is stopping|has failed", "stopping no_leader"),
    "l": ("no leader|a leader|member to catch up", "no_leader"),
    "u": ("may or may not", "outcome_unknown"),
    "x": ("NOT_SERVING", ""),
}

#: Each line of letters gives the answers to the requests below it, in the order of
#: ``CONDITIONS``. A request that has a gRPC equivalent is made both ways. These nodes
#: lack etcd's flags, so they answer the last few with "not supported";
#: :mod:`tests.gateway.test_access` repeats the table with etcd's users.
TABLE = """
.. .. ... . .. ... .. ...
    GET /
    GET /page/page.css
    GET /openapi.json
    GET /version
    GET /status
    GET /nodes
    GET /events
    GET /metrics
.. .. ..m . .. ... .. ...
    GET /key/a?level=none
    GET /readyz/non_learner
.. oo .bm . .. ... .d ...
    GET /key/a
    GET /key
.. oo llm . rr h.s dd wll
    GET /key/a?level=weak
    GET /key/a?level=lease
    GET /key/a?level=linearizable
    GET /key/a?level=strong
.. oo llm . .r h.- dd wll
    GET /key/a?level=auto
.. oo llm f rr .ss .. wll
    POST /key?forward {"b": "1"}
    PUT /key/a?forward 1
    PATCH /key/a?forward&ttl=99
    DELETE /key/b?forward
    DELETE /key?forward&prefix=b
    POST /txn?forward {"then": [{"get": "a"}]}
.. oo lbm f rr hss dd wll
    POST /call/add {"name": "a"}
.. oo lbm . rr h.l dd wll
    POST /query/counts {}
.. oo .bm . rr g.. .d ..g
    GET /watch
.. oo ..m . rr ... .. ...
    GET /watch?after=1
.. oo .bm f zz h.s dd .l.
    GET /backup
.. oo .bm f .. h.s nd ...
    GET /backup?level=local
.. .. ..m f .. h.s nn ...
    GET /backup?level=none
.. oo --m f rr hs- dd wll
    POST /restore?forward BACKUP
.. .. ..e f .. h.s nn ...
    POST /snapshot
.. .. llm . rr ..s .. wll
    POST /join?forward {"id": "a", "addr": "a:12000"}
    DELETE /nodes/z?forward
    POST /leader?forward {"id": "z"}
.. .. lll . rr ... .. .ll
    GET /leader
.. .. ... . .. h.s .. ...
    GET /healthz
    GET /health?serializable=true
    GET /livez
    GET /livez/serializable_read
    GET /readyz/serializable_read
.. .. ... . .. x.x .. ...
    GRPC /grpc.health.v1.Health/Check
    GRPC /grpc.health.v1.Health/Watch
.. oo llm f rr hss dd wll
    GET /readyz
    GET /readyz?verbose
    GET /readyz/linearizable_read
    GET /health
.. oo ... . .. ... .. ...
    GET /readyz/data_corruption
.. oo .-m . r. ... .d ...
    POST /v3/kv/range {"key": "YQ==", "serializable": true}
    POST /v3/kv/txn {}
.. oo --m . rr h.- dd wll
    POST /v3/kv/range {"key": "YQ=="}
    POST /v3/kv/compaction {"revision": "999999"}
    POST /v3/lease/timetolive {"ID": "1"}
    POST /v3/lease/leases {}
    POST /v3/kv/lease/timetolive {"ID": "1"}
    POST /v3/kv/lease/leases {}
    POST /v3/election/leader {"name": "ZQ=="}
    POST /v3/cluster/member/list {"linearizable": true}
    POST /v3/cluster/member/add {"peerURLs": ["http://a:12000"]}
    POST /v3/cluster/member/promote {"ID": "1"}
    POST /v3/cluster/member/remove {"ID": "1"}
    POST /v3/cluster/member/update {"ID": "1"}
    POST /v3/maintenance/transfer-leadership {"targetID": "1"}
.. oo --m - rr h.- dd wll
    POST /v3/election/observe {"name": "ZQ=="}
.. oo --m - rr .s- .. wll
    POST /v3/kv/put {"key": "YQ=="}
    POST /v3/kv/deleterange {"key": "Yg=="}
    POST /v3/kv/txn PUT_IF
    POST /v3/lease/grant {"TTL": "99"}
    POST /v3/lease/revoke {"ID": "1"}
    POST /v3/kv/lease/grant {"TTL": "99"}
    POST /v3/kv/lease/revoke {"ID": "1"}
    POST /v3/election/proclaim {"leader": {"key": "Yg==", "lease": "1"}}
    POST /v3/election/resign {"leader": {"key": "Yg=="}}
.. oo --m - rr .s- .d wll
    POST /v3/lease/keepalive {"ID": "1"}
    POST /v3/kv/lease/keepalive {"ID": "1"}
.. oo --m - rr hs- dd wll
    POST /v3/lock/unlock {"key": "Yg=="}
    POST /v3/lock/lock {"name": "UNIQUE"}
    POST /v3/election/campaign {"name": "UNIQUE"}
.. oo .-m . rr g.. .g ..g
    POST /v3/watch {"create_request": {"key": "YQ=="}}
.. .. ..m . rr ... .. ...
    POST /v3/cluster/member/list {}
    POST /v3/maintenance/status {}
    POST /v3/maintenance/alarm {}
    POST /v3/maintenance/defragment {}
    POST /v3/maintenance/hashkv {}
    POST /v3/auth/status {}
.. oo .-m f rr h.s dd .l.
    GRPC /v3/maintenance/snapshot {}
.. .. ..m . r. ... .. ...
    POST /v3/auth/authenticate {}
.. .. ... . .. ... .. ...
    POST /v3/auth/enable {}
    POST /v3/auth/disable {}
    POST /v3/auth/tokens/revoke {}
    POST /v3/auth/user/add {}
    POST /v3/auth/user/get {}
    POST /v3/auth/user/list {}
    POST /v3/auth/user/delete {}
    POST /v3/auth/user/changepw {}
    POST /v3/auth/user/grant {}
    POST /v3/auth/user/revoke {}
    POST /v3/auth/role/add {}
    POST /v3/auth/role/get {}
    POST /v3/auth/role/list {}
    POST /v3/auth/role/delete {}
    POST /v3/auth/role/grant {}
    POST /v3/auth/role/revoke {}
"""


def rows() -> Iterator[tuple[str, str]]:
    """Yield each request of the table, and its letters."""
    letters = ""
    for line in TABLE.strip().splitlines():
        if line.startswith(" "):
            yield line.strip(), letters
        else:
            letters = line.replace(" ", "")
            assert len(letters) == len(CONDITIONS), line


@cache
def backup() -> str:
    return Cluster().ask("a", "GET", "/backup").body.decode("latin-1")


_PUT_IF = (
    '{"compare": [{"key": "Yw=="}], "success": [{"request_put": {"key": "Yw=="}}]}'
)

#: Eight digits are valid base64, and name a lock that nobody holds.
_names = count(10_000_000)


def ask(node: Node, pattern: str) -> dict[tuple[str, str], Outcome | None]:
    """Send the matching requests at once; return outcomes by request and protocol."""
    polls: dict[tuple[str, str], Callable[[], Outcome | None]] = {}
    for request in (each for each, _ in rows() if re.search(pattern, each)):
        method, target, *rest = request.split(" ", 2)
        body = "".join(rest)
        body = {"BACKUP": backup(), "PUT_IF": _PUT_IF}.get(body, body)
        if method != "GRPC":
            unique = body.replace("UNIQUE", str(next(_names)))
            polls[request, "HTTP"] = node.send(f"{method} {target}", unique)
        if target.startswith("/grpc.health"):
            polls[request, "gRPC"] = node.check_health(target.encode())
        elif method == "GRPC" or target in GRPC_NAMES:
            unique = body.replace("UNIQUE", str(next(_names)))
            polls[request, "gRPC"] = node.call(target, unique)
    return dict(zip(polls, node.outcomes(list(polls.values())), strict=True))


def is_as_expected(outcome: Outcome | None, letter: str) -> bool:
    if outcome is None or not outcome.is_refused:
        return letter == ("." if outcome else "-")
    words, codes = REASONS.get(letter, ("(?!)", ""))
    if alarm := re.search("ALARM (CORRUPT|NOSPACE)", outcome.text):
        return letter == {"CORRUPT": "o", "NOSPACE": "d"}[alarm[1]]
    if outcome.text == "etcdserver: no leader" or "RAFT NO LEADER" in outcome.text:
        # etcd's clients need these words instead of the reason.
        return "no_leader" in codes
    code = re.search(r'"code": ?"(\w+)"', outcome.text)
    return bool(re.search(words, outcome.text)) and (not code or code[1] in codes)


@pytest.mark.parametrize("has_fast_paths", [True, False], ids=["fast", "plain"])
@pytest.mark.parametrize("condition", CONDITIONS)
def test_answers_match_the_table(condition: str, has_fast_paths: bool) -> None:
    name, cause, obstacles = CONDITIONS[condition]
    node = Node(name, has_fast_paths=has_fast_paths)
    node.outcomes([node.send("POST /v3/election/campaign", '{"name": "ZQ=="}')])
    if has_fast_paths:
        # Whatever the fast paths remember must not outlast the node's health.
        ask(node, "/key|/kv/|/lease/|/call|/query")
    cause(node)
    for obstacle in obstacles.split():
        assert getattr(availability, obstacle)(node.server) is not None

    column = list(CONDITIONS).index(condition)
    expected = {request: letters[column] for request, letters in rows()}
    # A restore would disturb the other requests, so it comes last.
    outcomes = ask(node, "^(?!POST /restore)") | ask(node, "/restore")
    surprises = [
        f"{request} by {protocol}: not {expected[request]!r}, but {outcome}"
        for (request, protocol), outcome in outcomes.items()
        if not is_as_expected(outcome, expected[request])
    ]
    assert not surprises, "\n".join(surprises)


@pytest.mark.parametrize("condition", CONDITIONS)
def test_client_that_reads_and_then_watches_never_spins(condition: str) -> None:
    """Patroni pauses after a failed read, but not after a failed watch."""
    name, cause, _ = CONDITIONS[condition]
    node = Node(name, has_fast_paths=True)
    cause(node)
    body = '{"key": "YQ==", "serializable": true}'
    [read] = node.outcomes([node.send("POST /v3/kv/range", body)])
    watch = node.send("POST /v3/watch", '{"create_request": {"key": "YQ=="}}')
    node.clock.pump([0.25] * 4)
    outcome = watch()
    assert read is None or read.is_refused or not (outcome and outcome.is_refused)


def test_table_has_every_route_and_method() -> None:
    listed = {tuple(request.split("?")[0].split()[:2]) for request, _ in rows()}
    for api in APIS:
        for rule in api.app.url_map.iter_rules():
            pattern = rule.rule.replace("<segment>", "[^/]+")
            methods = {it for it, path in listed if re.fullmatch(pattern, path)}
            assert methods >= rule.methods - {"HEAD"}, rule
    etcd = Node("a", has_fast_paths=False).site.root.etcd
    assert listed >= {
        *(("GET", path.decode()) for path in _ETCD_PATHS),
        *(("POST", f"/v3/{name}") for name in etcd.methods),
        *(("GRPC", path.decode()) for path in (HEALTH_CHECK, HEALTH_WATCH)),
    }
    assert {path for _, path in listed} >= GRPC_NAMES.keys()


@pytest.mark.medium
def test_node_that_is_far_behind_names_the_parameter_that_gets_an_answer() -> None:
    node = Node("b", has_fast_paths=True)
    node.fill_disk_for_long()
    targets = "GET /key/k", "GET /key/k?level=local&freshness=1h"
    refused, served = node.outcomes([node.send(it, "") for it in targets])
    assert "set freshness" in refused.text
    assert not served.is_refused


def test_every_obstacle_has_a_condition() -> None:
    covered = {name for *_, names in CONDITIONS.values() for name in names.split()}
    assert {
        it.__name__ for row in availability._RULES.values() for it in row
    } == covered


@pytest.mark.parametrize("has_fast_paths", [True, False], ids=["fast", "plain"])
def test_fast_paths_are_taken_if_and_only_if_enabled(has_fast_paths: bool) -> None:
    node = Node("a", has_fast_paths=has_fast_paths)
    with (
        patch.object(
            Shortcuts, "_add", autospec=True, side_effect=Shortcuts._add
        ) as add,
        patch.object(Root, "render", autospec=True, side_effect=Root.render) as render,
    ):
        ask(node, "/key|/kv/")
    shortcuts = {call.args[1].method.name for call in add.call_args_list}
    assert shortcuts == ({"kv/range", "kv/put", "kv/txn"} if has_fast_paths else set())
    assert render.called is not has_fast_paths
