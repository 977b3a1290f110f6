"""The readers of many records find what the reader of one record does."""

from itertools import product

import pytest
from msgspec.structs import asdict, replace

from hraftd.node.etcd_api.grpc.messages import encode_keys
from hraftd.node.etcd_api.protobuf import CLASSES
from hraftd.node.kv.etcd.layout import KeyValue, name_of, revisions_in, written
from hraftd.node.kv.records import record_of

INDEX = 70_000

#: Anything can be stored through hraftd's own API, so many of these are malformed.
VALUES = ["", "0 ", *("v" * size for size in (127, 128, 16_383, 16_384))]
VALUES += [
    f"{created} {version} {lease} {rest}"
    for created, version, lease, rest in product(
        ("0", "00", "07", str(2**28), "x"),
        ("0", "3"),
        ("0", "00", str(2**63 - 1), "-9", "-0"),
        ("text\n", "text\né", "base64\n/w==", "base64\n/ w==", "base64\n/w", "text"),
    )
]
NAMES = [name_of(b"\xff%d" % number) for number in range(len(VALUES))]
RECORDS = [record_of(INDEX, value) for value in VALUES]


def one_by_one(*, signed=True):
    return [
        KeyValue.read(name, (INDEX, value.encode()), signed)
        for name, value in zip(NAMES, VALUES, strict=True)
    ]


@pytest.mark.parametrize("keys_only", [False, True])
def test_encoded_keys_are_what_the_protobuf_library_makes_of_them(keys_only):
    expected = CLASSES["RangeResponse"]()
    for each in one_by_one():
        expected.kvs.add(**asdict(replace(each, value=b"") if keys_only else each))
    encoded = encode_keys(NAMES, RECORDS, keys_only=keys_only)
    assert CLASSES["RangeResponse"].FromString(encoded) == expected


def test_revisions():
    for signed in False, True:
        found = zip(*revisions_in(RECORDS, signed=signed), strict=True)
        assert [*found] == [
            (each.create_revision, each.mod_revision)
            for each in one_by_one(signed=signed)
        ]


def test_revisions_of_records_that_are_all_alike():
    """No unusual record is among them, which would rule out the bulk method."""
    for record, each in zip(RECORDS, one_by_one(), strict=True):
        for count in 1, 3:
            expected = [each.create_revision] * count, [each.mod_revision] * count
            assert revisions_in([record] * count, signed=True) == expected


def test_revisions_of_a_lock_queue_are_not_read_one_by_one(monkeypatch):
    monkeypatch.delattr("hraftd.node.kv.etcd.layout.unpack_index")
    indexes = [5, 6, 7]
    records = [record_of(index, written(b"", 0, 1, 2**60)) for index in indexes]
    assert revisions_in(records, signed=True) == (indexes, indexes)
