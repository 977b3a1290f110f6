"""Reading etcd's files, whether they are intact or damaged."""

from contextlib import suppress
from io import BytesIO
from math import inf
from random import Random
from struct import pack

import pytest

from hraftd.node.etcd_api.snapshots.bbolt import Reader, Writer
from hraftd.node.etcd_api.snapshots.restoring import RestoredState, Unsuitable
from hraftd.node.etcd_api.snapshots.schema import Damaged
from hraftd.node.etcd_api.snapshots.wal import restored_members
from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.etcd.layout import KEYS, LEASED, KeyValue
from hraftd.node.kv.store import KeyValueStore
from tests.etcd_api.etcd_files import (
    BRANCH,
    LEAF,
    database,
    key_value,
    lease_item,
    log,
    meta_page,
    position,
)
from tests.etcd_api.grpc import message

PAGE = 4096
LEASES = lease_item(7, 60) | lease_item(-8, 600, remaining=5)
MISSING_LEASE = 9


def history(seed: int) -> tuple[dict[bytes, bytes], dict[bytes, KeyValue], int]:
    """Return random changes, the keys that they leave, and their last revision."""
    rng, items, current, revision = Random(seed), {}, {}, 1
    names = [rng.randbytes(rng.randint(1, 4)) for _ in range(20)]
    for revision in range(2, rng.randint(2, 60)):
        for number, key in enumerate(rng.sample(names, rng.randint(1, 3))):
            old = current.pop(key, None)
            if old and rng.random() < 0.4:
                items[position(revision, number) + b"t"] = message((1, key))
                continue
            value = rng.choice([b"", b"1 1 0 text\n", rng.randbytes(9), b"x" * 5000])
            created, version = (
                (old.create_revision, old.version + 1) if old else (revision, 1)
            )
            lease = rng.choice([0, 0, 7, -8, MISSING_LEASE])
            current[key] = KeyValue(key, value, created, revision, version, lease)
            items[position(revision, number)] = key_value(
                key, revision, value, created, version, lease
            )
    return items, current, revision


def load(data: bytes) -> KeyValueStore:
    store = KeyValueStore()
    restoration = store.restore()
    for chunk in RestoredState(BytesIO(data), Limits(), inf).chunks():
        restoration.add(chunk)
    restoration.finish()
    return store


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(20))
def test_store_gets_the_latest_version_of_each_key(seed: int) -> None:
    items, current, revision = history(seed)
    store = load(database(seed, PAGE << seed % 3, key=items, lease=LEASES))
    state = store.etcd_state
    found = [KeyValue.read(it, state.get(it)) for it in state.names(KEYS, "")]
    assert {it.key: it for it in found} == current
    assert store.history.revisions.last == revision
    assert {*state.names(LEASED, "")} == {
        f"{LEASED}{it.lease}/{it.key.decode('latin-1')}"
        for it in current.values()
        if it.lease not in (0, MISSING_LEASE)
    }
    assert (store.ttl("etcd/lease/7"), store.ttl("etcd/lease/-8")) == (60, 5)
    # Otherwise the wait for the first leader would count against the leases.
    assert store.has_leases


def test_chunks_do_not_depend_on_the_layout_of_the_file() -> None:
    items, *_ = history(1)
    files = [database(seed, PAGE << seed, key=items, lease=LEASES) for seed in range(3)]
    states = [RestoredState(BytesIO(it), Limits(), inf) for it in files]
    assert len({tuple(state.chunks()) for state in states}) == 1


@pytest.mark.parametrize(("lease", "version"), [(8, 4), (-8, 5)])
def test_state_has_the_version_that_its_lease_ids_need(lease, version) -> None:
    """Otherwise a negative lease could be neither renewed nor revoked."""
    attached = {position(2): key_value(b"a", 2, lease=lease)}
    assert load(database(lease=lease_item(lease, 60))).version == version
    assert load(database(key=attached)).version == version


def test_bumped_revision_is_kept_and_marked_as_compacted() -> None:
    items = {position(2): key_value(b"a", 2), position(1002): b""}
    meta = {b"finishedCompactRev": position(2), b"scheduledCompactRev": position(1002)}
    store = load(database(key=items, meta=meta))
    assert store.history.revisions.last == 1002
    assert store.get("etcd/compacted").value == "1002"


@pytest.mark.parametrize(("revision", "bump"), [(1001, 1000), (1, 0), (0, 0)])
def test_bump_of_an_empty_store_is_never_negative(revision: int, bump: int) -> None:
    data = database(key={position(revision): b""})
    assert RestoredState(BytesIO(data), Limits(), inf).bump == bump


@pytest.mark.parametrize("count", [0, 1, 2, 100, 101, 201])
def test_written_buckets_are_read_back(count: int) -> None:
    """Each item takes a leaf, and a branch has up to 100 children."""
    items = [(b"%03d" % n, bytes(4000 + 4096 * (n % 3))) for n in range(count)]
    writer = Writer()
    body = b"".join(writer.body({b"b": items, b"a": [(b"k", b"v")]}))
    data = writer.head() + body
    assert len(data) == writer.size
    assert [*Reader(BytesIO(data)).descending(b"b")] == items[::-1]


def with_root(*nodes: bytes, end: int = 0) -> bytes:
    """Return a file whose nodes begin at page 2, which is the root."""
    head = [meta_page(page, PAGE, 2, end or 2 + len(nodes), page) for page in (0, 1)]
    return b"".join(head + [node.ljust(PAGE, b"\0") for node in nodes])


def branch(page: int, *children: int) -> bytes:
    elements = (pack("<IIQ", 0, 0, child) for child in children)
    return pack("<QHHI", page, BRANCH, len(children), 0) + b"".join(elements)


def leaf(count: int, further: int = 0, *element: int) -> bytes:
    elements = pack("<IIII", *element) * count if element else b""
    return pack("<QHHI", 2, LEAF, count, further) + elements


DAMAGE = {
    "empty": (b"", "first page"),
    "half of the meta": (database()[:PAGE], "second page"),
    "truncated": (database()[:-1], "truncated"),
    "huge file": (with_root(leaf(0), end=2**60), "truncated"),
    "cycle": (with_root(branch(2, 3), branch(3, 2)), "used twice"),
    "shared children": (
        with_root(*(branch(n, n + 1, n + 1) for n in range(2, 70)), branch(70)),
        "used twice",
    ),
    "deep": (with_root(*(branch(n, n + 1) for n in range(2, 1200))), "not exist"),
    "huge count": (with_root(leaf(65535)), "invalid header"),
    "huge node": (with_root(leaf(0, 2**32 - 1)), "invalid header"),
    "huge value": (with_root(leaf(1, 0, 0, 16, 1, 2**32 - 1)), "invalid item"),
    "overlap": (with_root(leaf(2, 0, 0, 32, 99, 99)), "invalid item"),
    "no buckets": (with_root(leaf(0)), "is missing"),
    "short revision": (database(key={b"1": b""}), "revision is invalid"),
    "huge revision": (database(key={position(2**63): b""}), "revision is invalid"),
    "not protobuf": (database(key={position(2): b"\xff"}), "protocol buffer"),
    "misplaced key": (database(key={position(2): key_value(b"a", 3)}), "is invalid"),
    "endless lease": (database(lease=lease_item(1, 2**62)), "lease is invalid"),
}


@pytest.mark.parametrize("name", DAMAGE)
def test_damage_is_named(name: str) -> None:
    data, words = DAMAGE[name]
    with pytest.raises(Damaged, match=words):
        load(data)


def mutated(data: bytes, rng: Random) -> bytes:
    """Overwrite a few bytes, at places that are in use."""
    changed = bytearray(data)
    for _ in range(rng.randint(1, 3)):
        while not any(data[(at := rng.randrange(len(data))) : at + 4]):
            pass
        changed[at] = rng.choice([0, 1, 255, rng.randrange(256)])
    return bytes(changed)


@pytest.mark.medium
def test_any_damage_gives_a_refusal_or_a_valid_state() -> None:
    items = {position(n): key_value(b"%d" % n, n, lease=7) for n in range(2, 20)}
    data = database(key=items, lease=LEASES, meta={b"finishedCompactRev": position(2)})
    rng = Random(0)
    for _ in range(1500):
        with suppress(Damaged, Unsuitable):
            load(mutated(data, rng))


def test_only_a_complete_and_unused_log_has_members() -> None:
    members = {"a": "http://a:1", "b": "http://b:1,http://c:1"}
    data, rng = log(members).rstrip(b"\0"), Random(0)
    found = restored_members(BytesIO(data))
    assert {it.name: ",".join(it.peer_urls) for it in found} == members
    assert restored_members(BytesIO(log(members, is_used=True))) is None
    # The last record is valid without its last fields.
    for size in range(len(data) - 16):
        assert restored_members(BytesIO(data[:size])) is None
    for _ in range(500):
        restored_members(BytesIO(mutated(data, rng)))
