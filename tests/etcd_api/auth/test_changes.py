"""Simultaneous changes to the users, and what users cost other requests."""

from __future__ import annotations

import json
from unittest.mock import patch

from hraftd.web.root import Root
from tests.etcd_api import kv
from tests.etcd_api.auth import EtcdNode
from tests.web import received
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
