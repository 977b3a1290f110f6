"""Every kind of request, and what it gets from a node in each condition."""

import re
from functools import cache
from itertools import count
from typing import TYPE_CHECKING

from hraftd.node.kv.accounts import Account, Accounts, RangeGrant
from hraftd.node.kv.commands import SetAccounts
from tests.gateway.conditions import GRPC_NAMES, NodeInCondition, Outcome
from tests.tools.site_cluster import SiteCluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: The table's columns: the node (``a`` leads), what happens to it, and the obstacles
#: that this is meant to raise.
CONDITIONS = {
    "leader": ("a", NodeInCondition.stay_healthy, ""),
    "follower": ("b", NodeInCondition.stay_healthy, ""),
    "outvoted leader": ("a", NodeInCondition.outvote, "outvoted"),
    "outvoted follower": ("b", NodeInCondition.outvote, "outvoted"),
    "cut off": ("b", NodeInCondition.isolate, "_unsettled"),
    "restarted": ("b", NodeInCondition.restart_isolated, "_behind"),
    "new": ("b", NodeInCondition.replace_with_new_node, "_no_cluster"),
    "founding": ("a", NodeInCondition.replace_with_founder, "_unsettled _forming"),
    "removed": ("b", NodeInCondition.remove, "_outsider _frozen_data"),
    "left behind": ("b", NodeInCondition.remove_unnoticed, "_outsider leaderless"),
    "hung disk": ("b", NodeInCondition.hang_disk, "_broken"),
    "stopping": ("a", NodeInCondition.drain, "_about_to_stop _stopping"),
    "failed": ("b", NodeInCondition.fail, "_broken"),
    "full disk": ("b", NodeInCondition.fill_disk, "_lagging"),
    "far behind": (
        "b",
        NodeInCondition.fill_disk_for_long,
        "_long_lagging _far_behind",
    ),
    "one-way link": ("b", NodeInCondition.block_link_to_leader, "_unlinked"),
    "left out": ("b", NodeInCondition.isolate_from_working_cluster, "_left_out"),
    "long cut off": (
        "b",
        NodeInCondition.isolate_for_long,
        "_cut_off _missing_changes",
    ),
}

#: Each line of letters gives the answers to the requests below it, in the order of
#: ``CONDITIONS``. A request that has a gRPC equivalent is made both ways. These nodes
#: lack etcd's flags, so they answer the last few with "not supported";
#: :mod:`tests.gateway.test_access` repeats the table with etcd's users. These nodes
#: cannot confirm an erasure to each other, so the one here is invalid.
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
.. oo .bm . zz ... .d ...
    GET /key/a?level=local
    GET /key?level=local
.. oo .bm . zz h.. dd ...
    GET /key/a
    GET /key
    GET /history?prefix=h/
    GET /export?prefix=h/&at=0
    GET /undo?write=1
    GET /kept-prefixes
.. oo llm . rr h.s dd wll
    GET /key/a?level=weak
    GET /key/a?level=lease
    GET /key/a?level=linearizable
    GET /key/a?level=strong
.. oo llm . zr h.- dd wll
    GET /key/a?level=auto
.. oo llm f rr .ss .. wll
    POST /key?forward {"b": "1"}
    PUT /key/a?forward 1
    PATCH /key/a?forward&ttl=99
    DELETE /key/b?forward
    DELETE /key?forward&prefix=b
    PUT /kept-prefixes?forward&prefix=h/
    DELETE /kept-prefixes?forward&prefix=i/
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
.. oo .bm f zz h.s nd ...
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
.. oo .-m . rz ... .d ...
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
    DELETE /history?forward&prefix=
    GET /users
    PUT /users {}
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
    return SiteCluster().ask("a", "GET", "/backup").body.decode("latin-1")


_PUT_IF = (
    '{"compare": [{"key": "Yw=="}], "success": [{"request_put": {"key": "Yw=="}}]}'
)

#: Eight digits are valid base64, and name a lock that nobody holds.
_names = count(10_000_000)


def ask(node: NodeInCondition, pattern: str) -> dict[tuple[str, str], Outcome | None]:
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


ACCOUNTS = Accounts(
    revision=3,
    is_enabled=True,
    is_announced=True,
    token_key=b"key",
    users={
        "known": Account(None),
        "writer": Account(None, ["all"]),
        "root": Account(None, ["root"]),
    },
    roles={"all": [RangeGrant(b"\0", b"\0", "READWRITE")]},
)


def store(node: NodeInCondition, accounts: Accounts) -> None:
    [leader] = (it for it in node.group.servers.values() if it.leads)
    gateway = node.group.machines[leader.server_id].running.gateway
    written = gateway.write(SetAccounts(accounts))
    node.group.ticks(8)
    assert written.result.result
