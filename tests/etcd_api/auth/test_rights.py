"""What roles allow, judged by a model that lists every key."""

import json
from itertools import product
from random import Random

import pytest

from tests.etcd_api import b64, kv
from tests.etcd_api.auth import EtcdNode
from tests.etcd_api.grpc import Client, framed, message
from tests.tools.grpc_codes import Code

pytestmark = pytest.mark.medium

#: The keys that requests and permissions name. Any gap between two ranges of them
#: contains one of ``UNIVERSE``.
KEYS = [bytes(it) for size in (1, 2) for it in product(b"\0ab\xff", repeat=size)]
UNIVERSE = [*KEYS, *(key + b"\0" for key in KEYS)]


def keys_in(key: bytes, end: bytes) -> set[bytes]:
    if not end:
        return {key}
    return {it for it in UNIVERSE if it >= key and (end == b"\0" or it < end)}


def random_range(rng: Random) -> tuple[bytes, bytes]:
    key, end = sorted(rng.sample(KEYS, 2))
    return key, rng.choice((b"", b"\0", end, end, end))


@pytest.mark.parametrize("seed", range(8))
def test_request_is_allowed_if_and_only_if_each_of_its_keys_is(seed: int) -> None:
    rng, node = Random(seed), EtcdNode()
    types = "READ", "WRITE", "READWRITE"
    granted = {random_range(rng): rng.choice(types) for _ in range(rng.randint(2, 6))}
    node.add_user("app", *((access, *keys) for keys, access in granted.items()))
    node.enable()
    token, client = node.login("app"), Client(node)
    readable, writable = (
        {key for keys, it in granted.items() if needed in it for key in keys_in(*keys)}
        for needed in ("READ", "WRITE")
    )

    def allows(method: str, **fields: object) -> bool:
        answer = node.call(token, method, **fields)
        assert answer.code in (200, 403), answer.body
        return answer.code == 200

    for lease in range(1, 13):
        key, end = random_range(rng)
        fields, keys = {"key": b64(key), "range_end": b64(end)}, keys_in(key, end)
        assert allows("kv/range", **fields) == (keys <= readable)
        assert allows("kv/txn", compare=[fields]) == (keys <= readable)
        assert allows("kv/deleterange", **fields) == (keys <= writable)
        nested = {"request_txn": {"failure": [{"request_delete_range": fields}]}}
        assert allows("kv/txn", failure=[nested]) == (keys <= writable)
        both = readable & writable
        assert allows("kv/deleterange", prev_kv=True, **fields) == (keys <= both)
        assert allows("kv/put", **kv(key, prev_kv=True)) == (key in both)

        # These two take the shortcuts.
        code, _ = client.put(key, token=token).status
        assert code == (Code.OK if key in writable else Code.PERMISSION_DENIED)
        code, _ = client.call("KV/Range", message((1, key)), token=token).status
        assert code == (Code.OK if key in readable else Code.PERMISSION_DENIED)

        attached = set(rng.sample(rng.choice((KEYS, sorted(writable) or KEYS)), 1))
        attached.add(rng.choice(sorted(writable) or KEYS))
        assert allows("lease/grant", ID=lease, TTL=999)
        for each in attached:
            assert node.call(node.root, "kv/put", **kv(each, lease=lease)).code == 200
        assert allows("lease/timetolive", ID=lease, keys=True) == (attached <= readable)
        assert allows("lease/keepalive", ID=lease) == (attached <= writable)
        assert allows("lease/revoke", ID=lease) == (attached <= writable)


@pytest.fixture
def node() -> EtcdNode:
    node = EtcdNode()
    node.add_user("app", ("READWRITE", "a/", "a0"), ("READ", "b", ""))
    return node


def watch(node: EtcdNode, token: str | None, key: str, end: str = ""):
    body = json.dumps({"create_request": {"key": b64(key), "range_end": b64(end)}})
    headers = [f"Authorization: {token}"] if token else []
    return node.open("POST /v3/watch", body, *headers).transport


def has_ended(stream) -> bool:
    return stream.value().endswith(b"\r\n0\r\n\r\n")


def test_enabling_ends_anonymous_watches_before_their_next_event(
    node: EtcdNode,
) -> None:
    streams = watch(node, None, "b"), node.open("GET /watch").transport
    node.enable()
    node.call(node.root, "kv/put", **kv("b", "secret"))
    for stream in streams:
        assert has_ended(stream)
        assert b"secret" not in stream.value()
        assert b64("secret").encode() not in stream.value()


@pytest.mark.parametrize(
    ("method", "fields", "affects_both"),
    [
        ("role/revoke", {"role": "app", "key": b64("b")}, False),
        ("user/revoke", {"name": "app", "role": "app"}, True),
        ("role/delete", {"role": "app"}, True),
        ("user/delete", {"name": "app"}, True),
        ("user/changepw", {"name": "app", "password": "new"}, True),
    ],
)
def test_revocation_ends_only_the_watches_that_it_affects(
    node: EtcdNode, method: str, fields: dict, affects_both: bool
) -> None:
    node.enable()
    token = node.login("app")
    of_prefix, of_key = watch(node, token, "a/", "a0"), watch(node, token, "b")
    of_root = watch(node, node.root, "b")
    node.manage(method, **fields)
    node.call(node.root, "kv/put", **kv("b", "secret"))
    assert has_ended(of_key)
    assert b"events" not in of_key.value()
    assert has_ended(of_prefix) == affects_both
    assert b"events" in of_root.value()


@pytest.mark.parametrize("remaining", ["READ", "WRITE"])
def test_revocation_ends_a_waiting_lock_and_removes_its_key(
    node: EtcdNode, remaining: str
) -> None:
    node.enable()
    client, name = Client(node), message((1, b"a/lock"))
    assert client.call("/v3lockpb.Lock/Lock", name, token=node.root).response
    waiting = client.call("/v3lockpb.Lock/Lock", name, token=node.login("app"))
    queue = {"key": b64("a/"), "range_end": b64("a0")}
    assert node.call(node.root, "kv/range", **queue).json["count"] == "2"
    assert waiting.status is None
    node.manage("role/grant", name="app", perm={"permType": remaining, **queue})
    client.wait()
    assert waiting.status[0] == Code.PERMISSION_DENIED
    assert node.call(node.root, "kv/range", **queue).json["count"] == "1"


def test_revocation_binds_the_next_message_of_an_open_stream(node: EtcdNode) -> None:
    node.enable()
    token, client = node.login("app"), Client(node)
    node.call(token, "lease/grant", ID=7, TTL=99)
    node.call(token, "kv/put", **kv("a/x", lease=7))
    stream, renewal = client.begin("Lease/LeaseKeepAlive", token=token), message((1, 7))
    assert len(client.send(stream, framed(renewal)).messages) == 1
    node.manage("user/revoke", name="app", role="app")
    assert client.send(stream, framed(renewal)).status[0] == Code.PERMISSION_DENIED


@pytest.mark.parametrize("name", ["anyone", "admin", "a:b", "\x1b[2J\n"])
def test_any_name_is_an_ordinary_user(name: str) -> None:
    node = EtcdNode()
    node.add_user(name, ("READ", "b", ""))
    node.enable()
    token = node.login(name)
    assert node.call(token, "kv/range", key=b64("b")).code == 200
    assert node.call(None, "kv/range", key=b64("b")).code == 400
    refusal = node.ask("GET /key", "", f"Authorization: {token}")
    assert refusal.code == 403
    assert refusal.json["error"].isprintable()
