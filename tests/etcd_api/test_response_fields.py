"""
Every field of a JSON response has a place in its gRPC message.

gRPC's responses are converted from the JSON API's, which drops unknown fields silently.
"""

import json
from collections import defaultdict
from typing import Any

import pytest

from hraftd.node.etcd_api.protocol import ENUMS, MESSAGES, METHODS
from tests.etcd_api import b64, kv
from tests.etcd_api.auth import EtcdNode
from tests.web.streams import Stream

BY_NAME = {method.name: method for method in METHODS.values()}

#: The first needs a cluster, and responds like a list. The second has no JSON form.
NOT_CALLED = {"cluster/member/promote", "maintenance/snapshot"}

#: The fields that need large values, or a cluster.
NOT_SEEN = {"WatchResponse": {"fragment"}, "StatusResponse": {"isLearner"}}


class Checker(EtcdNode):
    """A node that checks each of its responses against the method's message."""

    def __init__(self) -> None:
        super().__init__()
        self.called: set[str] = set()
        self.seen: dict[str, set[str]] = defaultdict(set)

    def check(self, kind: str, value: Any) -> None:
        if kind in ENUMS:
            assert value in ENUMS[kind]
        elif kind in MESSAGES:
            fields = {field.name: field for field in MESSAGES[kind]}
            assert value.keys() <= fields.keys(), kind
            self.seen[kind] |= value.keys()
            for name, inner in value.items():
                assert isinstance(inner, list) == fields[name].is_repeated
                for each in inner if fields[name].is_repeated else [inner]:
                    self.check(fields[name].kind, each)

    def call(self, token: str | None, method: str, **fields: object) -> Any:
        answer = super().call(token, method, **fields)
        assert answer.code == 200, answer.body
        self.record(method, answer.json)
        return answer

    def record(self, method: str, response: Any) -> None:
        self.called.add(method)
        self.check(BY_NAME[method].response, response.get("result", response))

    def run(self, method: str, **fields: object) -> Any:
        return self.call(self.root, method, **fields).json

    def stream(self, method: str, **fields: object) -> None:
        body = json.dumps(fields).encode()
        length = f"Content-Length: {len(body)}"
        stream = Stream(self.site, f"/v3/{method}", length, method="POST")
        stream.channel.dataReceived(body)
        self.clock.pump([0.025] * 8)
        for line in stream.text.splitlines():
            self.record(method, json.loads(line))
        stream.lose()


def use_keys_and_leases(node: Checker) -> None:
    everything = {"key": b64("\0"), "range_end": b64("\0")}
    node.run("lease/grant", ID=7, TTL=600)
    for key in "aab":
        node.run("kv/put", **kv(key, "v", lease=7, prev_kv=True))
    node.run("kv/range", **everything, limit=1)
    for method in "keepalive", "timetolive", "leases":
        node.run(f"lease/{method}", ID=7, keys=True)
    operations = [
        {"request_range": everything},
        {"request_put": kv("c", prev_kv=True)},
        {"request_txn": {"success": [{"request_delete_range": {"key": b64("b")}}]}},
    ]
    node.run("kv/txn", success=operations)
    revision = node.run("kv/deleterange", **everything, prev_kv=True)["header"][
        "revision"
    ]
    watch = {**everything, "start_revision": 1, "prev_kv": True}
    node.stream("watch", create_request=watch)
    node.run("kv/compaction", revision=revision)
    node.stream("watch", create_request=watch)
    node.run("watch", create_request={"key": b64("b"), "range_end": b64("a")})


def use_locks(node: Checker) -> None:
    name = b64("name")
    node.run("lock/unlock", key=node.run("lock/lock", name=name, lease=7)["key"])
    leader = node.run("election/campaign", name=name, lease=7)["leader"]
    node.run("election/proclaim", leader=leader, value=b64("v"))
    node.run("election/leader", name=name)
    node.stream("election/observe", name=name)
    node.run("election/resign", leader=leader)
    node.run("lease/revoke", ID=7)


def use_members(node: Checker) -> None:
    added = node.run("cluster/member/add", peerURLs=["http://b:1"], isLearner=True)
    me = node.run("cluster/member/list")["header"]["member_id"]
    node.run("cluster/member/update", ID=added["member"]["ID"], peerURLs=["http://c:1"])
    node.run("cluster/member/remove", ID=added["member"]["ID"])
    node.run("maintenance/transfer-leadership", targetID=me)


def use_users(node: Checker) -> None:
    node.add_user("ann", ("WRITE", "a", "b"))
    node.enable()
    for method in "status", "user/list", "role/list", "user/get", "role/get":
        node.manage(method, name="ann", role="ann")
    node.manage("role/revoke", role="ann", key=b64("a"), range_end=b64("b"))
    for method in (
        "user/changepw",
        "user/revoke",
        "user/delete",
        "role/delete",
        "disable",
    ):
        node.manage(method, name="ann", role="ann", password="new")
    node.root = None


def use_maintenance(node: Checker) -> None:
    node.server.health.free_disk_bytes = 0
    for method in "defragment", "hashkv", "alarm", "status":
        node.run(f"maintenance/{method}")


@pytest.mark.medium
def test_every_response_fits_its_message() -> None:
    node = Checker()
    for use in use_keys_and_leases, use_locks, use_members, use_users, use_maintenance:
        use(node)
    # A new method or field must be added to this test.
    assert BY_NAME.keys() - node.called == NOT_CALLED
    unseen = {
        kind: missing
        for kind, names in node.seen.items()
        if (missing := {field.name for field in MESSAGES[kind]} - names)
    }
    assert unseen == NOT_SEEN
