"""Writes what ``etcdutl snapshot restore`` leaves, without the product's code."""

import json
from random import Random
from struct import pack
from typing import TYPE_CHECKING

from tests.etcd_api.grpc import message

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

Items = dict[bytes, bytes]

BRANCH, LEAF, META = 1, 2, 4


def position(revision: int, number: int = 0) -> bytes:
    return revision.to_bytes(8) + b"_" + number.to_bytes(8)


def key_value(
    key: bytes, revision: int, value: bytes = b"", created=0, version=1, lease=0
) -> bytes:
    fields = key, created or revision, revision, version, value, lease
    return message(*enumerate(fields, 1))


def lease_item(lease: int, seconds: int, remaining: int = 0) -> Items:
    name = lease.to_bytes(8, signed=True)
    return {name: message((1, lease), (2, seconds), (3, remaining))}


def _node(page: int, kind: int, items: list, page_size: int, flags: int = 0) -> bytes:
    table = data = b""
    for number, (name, value) in enumerate(items):
        distance = 16 * (len(items) - number) + len(data)
        if kind == LEAF:
            table += pack("<IIII", flags, distance, len(name), len(value))
            data += name + value
        else:
            table += pack("<IIQ", distance, len(name), value)
            data += name
    further = (15 + len(table + data)) // page_size
    return pack("<QHHI", page, kind, len(items), further) + table + data


def meta_page(page: int, page_size: int, root: int, end: int, transaction: int):
    record = pack("<IIII", 0xED0CDAED, 2, page_size, 0)
    record += pack("<QQqQQ", root, 0, -1, end, transaction)
    checksum = 14695981039346656037
    for byte in record:
        checksum = (checksum ^ byte) * 1099511628211 & (1 << 64) - 1
    content = pack("<QHHI", page, META, 0, 0) + record + pack("<Q", checksum)
    return content.ljust(page_size, b"\0")


def database(seed: int = 0, page_size: int = 4096, **given: Items) -> bytes:
    """Return a bbolt file with these buckets, whose trees have random shapes."""
    rng, body = Random(seed), bytearray()

    def append(kind: int, items: list, flags: int = 0) -> int:
        page = 2 + len(body) // page_size
        body.extend(_node(page, kind, items, page_size, flags))
        body.extend(bytes(-len(body) % page_size))
        return page

    def tree(items: list) -> int:
        if len(items) <= rng.randint(1, 9):
            return append(LEAF, items)
        cut = rng.randrange(1, len(items))
        halves = items[:cut], items[cut:]
        return append(BRANCH, [(half[0][0], tree(half)) for half in halves])

    def bucket(items: list) -> bytes:
        if len(items) < 3:
            return bytes(16) + _node(0, LEAF, items, 1 << 30)
        return pack("<QQ", tree(items), 0)

    buckets = {
        it: {} for it in ["auth", "authRoles", "authUsers", "key", "lease", "meta"]
    } | given
    roots = [(it.encode(), bucket(sorted(buckets[it].items()))) for it in buckets]
    old_root, root = append(LEAF, []), append(LEAF, sorted(roots), flags=1)
    end = 2 + len(body) // page_size
    metas = [(old_root, end, 6), (root, end, 7)]
    rng.shuffle(metas)
    head = [meta_page(page, page_size, *it) for page, it in enumerate(metas)]
    return b"".join(head) + body


def log(members: Mapping[str, str], token: int = 0, *, is_used: bool = False) -> bytes:
    """Return the write-ahead log for members with these comma-separated URLs."""
    records = [(4, b""), (1, message((1, 1), (2, 2))), (5, b"")]
    for index, (name, urls) in enumerate(members.items(), 1):
        member = {"id": token + index, "peerURLs": urls.split(","), "name": name}
        change = message((3, token + index), (4, json.dumps(member).encode()))
        records.append((2, message((1, 1), (2, 1), (3, index), (4, change))))
    records += [(3, message((1, 1))), (5, message((1, len(members)), (2, 1)))]
    if is_used:
        records.append((3, message((1, 2))))
    written = b""
    for kind, data in records:
        record = message((1, kind), (2, 99), (3, data))
        padding = -len(record) % 8
        size = len(record) | ((0x80 | padding) << 56 if padding else 0)
        written += pack("<Q", size) + record + bytes(padding)
    return written + bytes(999)


def restore(directory: Path, database: bytes, log: bytes) -> None:
    files = {"snap/db": database, f"wal/{0:016x}-{0:016x}.wal": log}
    for name, content in files.items():
        path = directory / "member" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
