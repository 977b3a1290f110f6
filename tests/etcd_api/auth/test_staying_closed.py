"""Nothing but ``auth disable`` opens a cluster."""

import pytest

from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import SetAccounts
from hraftd.node.kv.store import KeyValueStore
from tests.etcd_api import b64
from tests.etcd_api.auth import EtcdNode
from tests.etcd_api.auth.backups import ROOT, backup_of
from tests.web import received
from tests.web.secure import Connection, request


def is_closed(node: EtcdNode) -> bool:
    return node.call(None, "kv/range", key=b64("k")).code != 200


def restore(node: EtcdNode, backup: bytes, user: str | None = ROOT):
    connection = node.open("POST /restore", backup, user=user)
    node.clock.pump([0.025] * 40)
    [answer] = received(connection.transport.value())
    return answer


@pytest.fixture
def node() -> EtcdNode:
    node = EtcdNode()
    node.enable()
    return node


def test_keys_cannot_reach_the_accounts(node: EtcdNode) -> None:
    assert node.ask("PUT /key/etcd%2Fauth", "{}", user=ROOT).code == 200
    assert node.ask("DELETE /key?prefix=e", user=ROOT).code == 200
    assert node.ask("GET /key", user=ROOT).json["keys"] == []
    assert is_closed(node)


@pytest.mark.parametrize("has_users", [False, True])
def test_backup_of_an_open_cluster_keeps_the_users(
    node: EtcdNode, has_users: bool
) -> None:
    other = EtcdNode()
    if has_users:
        other.add_user("stranger")
    assert restore(node, backup_of(other)).code == 200
    assert is_closed(node)
    assert node.manage("user/list")["users"] == ["root"]


def test_protected_backup_needs_a_closed_cluster_and_brings_its_users(
    node: EtcdNode,
) -> None:
    node.add_user("app", ("READ", "k", ""))
    backup, new = backup_of(node), EtcdNode()
    refusal = restore(new, backup)
    assert (refusal.code, len(new.store), new.store.version) == (409, 0, 1)
    assert "auth enable" in refusal.json["error"]
    new.enable()
    assert restore(new, backup, user=None).code == 401
    assert restore(new, backup, user="root:wrong").code == 401
    assert not new.store.is_restoring
    assert "repeat any later revocation" in restore(new, backup).json["warnings"][-1]
    assert is_closed(new)
    found = new.call(new.login("app"), "kv/range", key=b64("k")).json
    assert found["kvs"][0]["value"] == b64("in the backup")


def test_upload_from_before_enabling_is_refused_at_its_end() -> None:
    backup, node = backup_of(EtcdNode()), EtcdNode()
    upload = Connection(node)
    head = request("POST /restore", None, "", f"Content-Length: {len(backup)}")
    upload.send(head + backup[:-1])
    node.enable()
    upload.send(backup[-1:])
    node.clock.pump([0.025] * 40)
    assert [it.code for it in received(upload.transport.value())] == [401]
    assert len(node.store) == 0


def test_snapshot_keeps_the_accounts_and_is_taken_at_once(node: EtcdNode) -> None:
    assert node.server.status().snapshot_index > 0
    assert node.ask("GET /status", user=ROOT).json["etcd_auth"] == "enabled"
    copy = KeyValueStore()
    restoration = copy.restore()
    for chunk in node.store.snapshot():
        restoration.add(chunk)
    restoration.finish()
    assert copy.accounts == node.store.accounts
    assert sum(copy.checksums()) == sum(node.store.checksums()) != 0


def test_late_change_has_no_effect() -> None:
    store = KeyValueStore()
    late = encode_command(SetAccounts(Accounts(revision=2)))
    enabling = encode_command(SetAccounts(Accounts(revision=3, is_enabled=True)))
    results = [store.apply(*it) for it in enumerate((late, enabling, late), 1)]
    assert results == [True, True, False]
    assert store.accounts.is_enabled


def test_node_that_hears_of_users_drops_the_requests_that_it_has_not_checked() -> None:
    node = EtcdNode()
    unchecked = node.open("GET /watch").transport
    node.gateway.accounts.record_peer_report()
    assert unchecked.disconnecting
