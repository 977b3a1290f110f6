"""Simultaneous changes to the users, and what users cost other requests."""

import json
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraftd.common.overload import write_queue
from hraftd.common.steps import run_in_steps
from hraftd.node.etcd_api.auth.changes import _QUEUE_SECONDS
from hraftd.node.etcd_api.execution import EtcdRequests
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import SetAccounts
from hraftd.node.member_queries import MemberQueries
from hraftd.node.web.root import Root
from hraftd.security.users import basic_authorization
from tests.etcd_api import kv
from tests.etcd_api.auth import SUFFIX, EtcdNode
from tests.etcd_api.grpc import ELECTION, Client, message
from tests.tools.grpc_codes import Code
from tests.tools.servers import member
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode, received
from tests.web.secure import Connection, request


def at_once(node: EtcdNode, *calls: tuple[str | None, str, str]) -> list[int]:
    """Send calls, given each token, method and name, and return their statuses."""
    connections = [Connection(node) for _ in calls]
    for connection, (token, method, name) in zip(connections, calls, strict=True):
        headers = [f"Authorization: {token}"] if token else []
        line, body = f"POST /v3/auth/{method}", json.dumps({"name": name})
        connection.channel.dataReceived(request(line, None, body, *headers))
    node.clock.pump([0.025] * 20)
    return [next(received(it.transport.value())).code for it in connections]


def test_simultaneous_changes_share_entries_but_not_errors() -> None:
    node, names = EtcdNode(), [f"role{number // 2}" for number in range(50)]
    before = node.server.last_applied
    assert at_once(node, *((None, "role/add", it) for it in names)) == [200, 400] * 25
    assert node.store.accounts.roles.keys() == set(names)
    assert node.server.last_applied - before < 10


def test_queued_change_needs_the_rights_that_earlier_ones_leave() -> None:
    node = EtcdNode()
    node.enable()
    node.add_user("ops")
    node.manage("user/grant", user="ops", role="root")
    ops = node.login("ops")
    calls = [(ops, "role/add", "a"), (ops, "role/add", "b")]
    calls += [(node.root, "user/delete", "ops"), (ops, "role/add", "c")]
    assert at_once(node, *calls) == [200, 200, 200, 401]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("seconds", "disconnects", "codes"),
    [(_QUEUE_SECONDS - 1, False, [200]), (_QUEUE_SECONDS, False, [503]), (0, True, [])],
    ids=["in time", "timed out", "abandoned"],
)
def test_queued_change_is_dropped_if_it_times_out_or_is_abandoned(
    seconds: float, disconnects: bool, codes: list[int]
) -> None:
    node, fresh = EtcdNode(), Deferred()
    with patch.object(EtcdRequests, "until_fresh", lambda _: fresh):
        connection = node.open("POST /v3/auth/role/add", '{"name": "late"}')
    if disconnects:
        connection.lose()
    node.clock.advance(seconds)
    fresh.callback(None)
    node.clock.pump([0.025] * 8)
    assert [it.code for it in received(connection.transport.value())] == codes
    assert (node.store.accounts is not None) == (codes == [200])


@pytest.mark.medium
def test_enabling_is_refused_until_this_node_has_saved_the_users() -> None:
    node, disk = EtcdNode(), Deferred()
    disk.addCallback(lambda _: node.server.take_snapshot())
    with patch.object(node.server, "take_snapshot", return_value=disk):
        node.add_user("root")
        connection = node.open("POST /v3/auth/enable", "{}")
        node.clock.pump([0.5] * 8)
    [refusal] = received(connection.transport.value())
    assert not node.store.accounts.is_enabled
    assert f"{node.server.server_id} may not know" in refusal.json["message"]
    disk.callback(None)
    node.manage("enable")


@pytest.mark.medium
def test_enabling_names_each_member_that_has_not_confirmed_the_users(
    monkeypatch,
) -> None:
    async def statuses_of(_: object, addresses: object) -> list[SimpleNamespace]:
        return [
            SimpleNamespace(me=member("b"), etcd_auth=None),
            SimpleNamespace(me=member("stranger"), etcd_auth="disabled"),
        ]

    monkeypatch.setattr(MemberQueries, "statuses_of", statuses_of)
    cluster = SiteCluster()
    cluster.group.servers["a"].propose(encode_command(SetAccounts(Accounts(2))))
    cluster.group.ticks(8)
    for method, fields in (
        ("user/add", {"name": "root", "options": {"no_password": True}}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ):
        body = json.dumps(fields).encode()
        answer = cluster.ask("a", "POST", f"/v3/auth/{method}", body)
    assert "because b, c may not know" in answer.json["message"]


def test_node_without_etcds_flags_does_not_add_the_first_user() -> None:
    adding = request("POST /v3/auth/role/add", None, '{"name": "r"}')
    assert Connection(OneNode(Clock())).send(adding).startswith(b"HTTP/1.1 501")


def test_fast_path_serves_a_token_until_it_ends() -> None:
    node = EtcdNode()
    node.ask("PUT /key/k", "v")
    assert node.ask("GET /key/k").code == 200
    node.enable()
    assert node.ask("GET /key/k").code == 401
    read = "GET /key/k", "", f"Authorization: {node.root}"
    with patch.object(Root, "render", side_effect=AssertionError):
        assert node.call(node.root, "kv/put", **kv("k")).code == 200
        assert node.ask(*read).code == 200
    node.manage("tokens/revoke")
    assert node.ask(*read).code == 401


def test_cached_response_needs_a_lease_even_at_level_none() -> None:
    node = EtcdNode()
    node.ask("PUT /key/k", "v")
    node.enable()
    read = request("GET /key/k?level=none", None, "", f"Authorization: {node.root}")
    for has_lease in (True, False):
        connection = Connection(node)
        with patch.object(node.server, "is_fresh", return_value=has_lease):
            connection.channel.dataReceived(read)
        assert bool(connection.transport.value()) == has_lease


@pytest.mark.parametrize("has_users", [True, False])
def test_serializable_shortcut_needs_a_lease_only_with_users(has_users: bool) -> None:
    """Without a lease, the node may have missed a revocation."""
    node = EtcdNode()
    node.call(None, "kv/put", **kv("k"))
    if has_users:
        node.enable()
    client, lease = Client(node), Deferred()
    metadata = {"token": node.root} if has_users else {}
    serializable_range = message((1, b"k"), (7, 1))
    # A connection's first call never takes the shortcut.
    assert client.call("KV/Range", serializable_range, **metadata).response
    with (
        patch.object(node.server, "is_fresh", return_value=False),
        patch.object(node.server, "read_barrier", return_value=lease),
    ):
        call = client.call("KV/Range", serializable_range, **metadata)
    assert (call.status is None) == has_users
    lease.callback(node.server.last_applied)
    client.wait()
    assert len(call.response[2]) == 1


def test_shortcut_that_waits_for_a_lease_does_not_outlast_its_token() -> None:
    node = EtcdNode()
    node.enable()
    client, lease, lookup = Client(node), Deferred(), message((1, b"k"))
    assert client.call("KV/Range", lookup, token=node.root).response
    with (
        patch.object(node.server, "is_fresh", return_value=False),
        patch.object(node.server, "read_barrier", return_value=lease),
    ):
        call = client.call("KV/Range", lookup, token=node.root)
    accounts = node.store.accounts
    without_key = replace(accounts, revision=accounts.revision + 1, token_key=b"")
    node.server.propose(encode_command(SetAccounts(without_key)))
    client.wait()
    lease.callback(node.server.last_applied)
    client.wait()
    assert call.status[0] == Code.UNAUTHENTICATED


@pytest.mark.parametrize(("level", "rounds"), [("lease", 1), ("linearizable", 2)])
def test_lease_that_has_confirmed_a_user_also_confirms_the_read(level, rounds) -> None:
    node = EtcdNode()
    node.ask("PUT /key/k", "v")
    node.enable()
    read = f"GET /key/k?level={level}", "", f"Authorization: {node.root}"
    with (
        patch.object(node.server, "is_fresh", return_value=False),
        patch.object(
            node.server, "read_barrier", wraps=node.server.read_barrier
        ) as ask,
    ):
        assert node.ask(*read).code == 200
    assert ask.call_count == rounds


def test_observer_of_an_election_may_send_a_password() -> None:
    node = EtcdNode()
    node.add_user("app", ("READ", "q", "r"))
    node.enable()
    for password, is_admitted in (f"app{SUFFIX}", True), ("wrong", False):
        client = Client(node)
        header = basic_authorization(f"app:{password}").decode()
        call = client.call(
            f"{ELECTION}/Observe", message((1, b"q")), authorization=header
        )
        assert (call.status is None) == is_admitted


@pytest.mark.parametrize(("change", "code"), [("status", 200), ("tokens/revoke", 401)])
def test_large_write_is_checked_again_after_it_has_been_parsed(change, code) -> None:
    node = EtcdNode()
    # The routes are built here, before the cluster has any users.
    node.ask("PUT /key/k", "old")
    node.enable()
    parsed = Deferred()

    async def parse_slowly(steps, call_later):
        await parsed
        return await run_in_steps(steps, call_later)

    body = json.dumps({"k": "v" * (node.gateway.tuning.large_body_bytes + 1)})
    with patch.object(write_queue, "run_in_steps", parse_slowly):
        connection = node.open("POST /key", body, f"Authorization: {node.root}")
    node.manage(change)
    parsed.callback(None)
    node.clock.pump([0.025] * 8)
    [answer] = received(connection.transport.value())
    assert answer.code == code
    assert (node.gateway.store.get("k").value == "old") == (code == 401)
