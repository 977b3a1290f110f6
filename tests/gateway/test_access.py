"""
Who may use each route and etcd method once etcd's authentication is enabled.

The requests are those of :mod:`tests.gateway.test_availability`, which lists every
route. So a new route fails these tests until it has a line in :data:`LEAST_USER`.
"""

import re

import pytest
from msgspec.structs import replace

from hraftd.node.kv.accounts import Accounts
from hraftd.node.web.access.etcd_users import UserDirectory
from tests.gateway.conditions import NodeInCondition, Outcome
from tests.gateway.request_table import ACCOUNTS, CONDITIONS, ask, rows, store

pytestmark = pytest.mark.medium

#: Each may do all that those before it may. ``known`` has no role, and ``writer`` may
#: read and write all of etcd's keys.
USERS = "anyone", "known", "writer", "root"

#: For each request, the first user who may make it.
LEAST_USER = {
    "anyone": """
        GET / /page/page.css /openapi.json /version /metrics /healthz /health /livez
        GET /livez/serializable_read /readyz /readyz/non_learner
        GET /readyz/serializable_read /readyz/linearizable_read /readyz/data_corruption
        GRPC /grpc.health.v1.Health/Check /grpc.health.v1.Health/Watch
        POST /v3/auth/authenticate
    """,
    "known": """
        GET /status /nodes /leader /events
        POST /v3/cluster/member/list /v3/maintenance/status /v3/maintenance/alarm
        POST /v3/lease/grant /v3/lease/revoke /v3/lease/keepalive /v3/lease/timetolive
        POST /v3/lease/leases /v3/kv/lease/grant /v3/kv/lease/revoke
        POST /v3/kv/lease/keepalive /v3/kv/lease/timetolive /v3/kv/lease/leases
    """,
    "writer": """
        POST /v3/kv/range /v3/kv/put /v3/kv/deleterange /v3/kv/txn /v3/watch
        POST /v3/lock/lock /v3/lock/unlock /v3/election/campaign /v3/election/proclaim
        POST /v3/election/resign /v3/election/leader /v3/election/observe
    """,
    "root": """
        GET /key /key/a /watch /backup /users /history /export /undo /kept-prefixes
        POST /key /txn /call/add /query/counts /restore /snapshot /join /leader
        PUT /key/a /users /kept-prefixes
        PATCH /key/a
        DELETE /key /key/b /nodes/z /history /kept-prefixes
        GRPC /v3/maintenance/snapshot
        POST /v3/kv/compaction /v3/maintenance/defragment /v3/maintenance/hashkv
        POST /v3/maintenance/transfer-leadership /v3/cluster/member/add
        POST /v3/cluster/member/promote /v3/cluster/member/remove
        POST /v3/cluster/member/update /v3/auth/status /v3/auth/enable /v3/auth/disable
        POST /v3/auth/user/add /v3/auth/user/get /v3/auth/user/list /v3/auth/user/delete
        POST /v3/auth/user/changepw /v3/auth/user/grant /v3/auth/user/revoke
        POST /v3/auth/role/add /v3/auth/role/get /v3/auth/role/list /v3/auth/role/delete
        POST /v3/auth/role/grant /v3/auth/role/revoke /v3/auth/tokens/revoke
    """,
}


#: These come last, since they would disturb the other requests.
_LAST = "POST /restore", "POST /v3/auth/tokens/revoke", "POST /v3/auth/disable"


def least_user(request: str) -> str:
    if request == "POST /v3/kv/txn {}":
        # It names no key.
        return "known"
    method, path = request.split("?")[0].split()[:2]
    [user] = (
        user
        for user, lines in LEAST_USER.items()
        for words in map(str.split, lines.strip().splitlines())
        if words[0] == method and path in words
    )
    return user


def is_denied(outcome: Outcome | None) -> bool:
    if outcome is None:
        return False
    is_named = re.search("user name is empty|permission denied", outcome.text)
    return outcome.status in (401, 403, 1007, 1016) or bool(is_named)


def test_every_request_has_a_least_user() -> None:
    assert {least_user(request) for request, _ in rows()} == set(USERS)


@pytest.mark.parametrize("has_fast_paths", [True, False], ids=["fast", "plain"])
@pytest.mark.parametrize("name", ["a", "b"])
@pytest.mark.parametrize("user", USERS)
def test_user_may_make_exactly_the_listed_requests(
    user: str, name: str, has_fast_paths: bool
) -> None:
    node = NodeInCondition(name, has_fast_paths=has_fast_paths)
    # Whatever the fast paths remember must not outlast the open cluster.
    ask(node, "/key|/kv/(range|put|txn)")
    store(node, Accounts(revision=2))
    store(node, ACCOUNTS)
    if user != "anyone":
        node.token = UserDirectory(ACCOUNTS).token_of(user).decode()
    outcomes = ask(node, f"^(?!{'|'.join(_LAST)})")
    for request in _LAST:
        # An earlier one may have ended the tokens.
        revision = node.group.machines[name].running.gateway.store.accounts.revision
        store(node, replace(ACCOUNTS, revision=revision + 1))
        outcomes |= ask(node, request)
    surprises = [
        f"{request} by {protocol}: {outcome}"
        for (request, protocol), outcome in outcomes.items()
        if is_denied(outcome) != (USERS.index(user) < USERS.index(least_user(request)))
    ]
    assert not surprises, "\n".join(surprises)


@pytest.mark.parametrize("condition", sorted(CONDITIONS.keys() - {"new", "founding"}))
def test_node_in_any_condition_serves_no_key_to_a_stranger(condition: str) -> None:
    """If the others can go on without the node, it misses the enabling."""
    name, cause, _ = CONDITIONS[condition]
    node = NodeInCondition(name, has_fast_paths=True)
    ask(node, "/key|/kv/(range|put|txn)")
    store(node, Accounts(revision=2))
    if name == "a":
        store(node, ACCOUNTS)
    cause(node)
    if name != "a":
        store(node, ACCOUNTS)
    served = [
        f"{request} by {protocol}: {outcome}"
        for (request, protocol), outcome in ask(node, "").items()
        if least_user(request) in ("writer", "root")
        and not (outcome is None or outcome.is_refused or is_denied(outcome))
    ]
    assert not served, "\n".join(served)


@pytest.mark.parametrize("condition", ["cut off", "left behind", "hung disk"])
def test_node_that_has_missed_a_revocation_serves_no_key(condition: str) -> None:
    """The connection is already open, so its calls may take shortcuts."""
    name, cause, _ = CONDITIONS[condition]
    node = NodeInCondition(name, has_fast_paths=True)
    store(node, Accounts(revision=2))
    store(node, ACCOUNTS)
    node.token = UserDirectory(ACCOUNTS).token_of("writer").decode()
    assert {it.status for it in ask(node, "/kv/range").values()} == {200}
    cause(node)
    store(node, replace(ACCOUNTS, revision=4, roles={"all": []}))
    outcomes = ask(node, "/kv/(range|put)")
    assert not [it for it in outcomes.items() if it[1] and it[1].status == 200]


def test_refused_backup_says_that_the_users_need_a_leader() -> None:
    name, cause, _ = CONDITIONS["cut off"]
    node = NodeInCondition(name, has_fast_paths=True)
    store(node, Accounts(revision=2))
    store(node, ACCOUNTS)
    node.token = UserDirectory(ACCOUNTS).token_of("root").decode()
    cause(node)
    outcomes = list(ask(node, "GET /backup").values())
    assert outcomes
    assert all(it and '"cause": "users_need_leader"' in it.text for it in outcomes)
