"""Examples and generators of the store's commands."""

import struct
from random import Random
from typing import TYPE_CHECKING

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    BackupChunk,
    Batch,
    BatchedWrite,
    Command,
    Delete,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.layout import KEYS
from hraftd.node.kv.etcd.requests import (
    Compare,
    DeleteRange,
    Grant,
    Operation,
    Put,
    Range,
    Revoke,
    Txn,
)
from hraftd.node.kv.idempotency import digest_of
from hraftd.node.kv.undo import Forgotten

if TYPE_CHECKING:
    from hraftd.node.kv.store import KeyValueStore


def batch(*writes, result_bytes=1 << 20) -> bytes:
    """
    Return the bytes of a batch of these writes, each with its idempotency key or
    ``None``.
    """
    batched = tuple(
        BatchedWrite(
            write,
            idempotency_key,
            digest_of(encode_command(Idempotent(idempotency_key, write))),
        )
        if idempotency_key
        else BatchedWrite(write)
        for write, idempotency_key in writes
    )
    return encode_command(Batch(batched, result_bytes))


EXAMPLES = [
    Set(()),
    Set((("foo", "bar"),)),
    Set((("twice", "1"), ("other", "2"), ("twice", "3"))),
    Set((("", ""), ("\x00", "\ufeff"), ("ключ/😀", "\r\n\u2028"))),
    Set((("large", "x" * 2**20),)),
    Delete("foo"),
    Delete("a/b/ё"),
    Transaction((), ()),
    Transaction(
        (Exists("é"), HasValue("a", "b"), ChangedAt("k", (7, 2**64 - 1))),
        (Set((("a", "1"), ("a", "2"))), Delete("b"), Get("c")),
        (Get("é"),),
    ),
    Idempotent("~!" * 64, Set((("foo", "bar"),))),
    Idempotent(
        "t", Transaction((Absent(""), NotChangedAt("k", ())), (), (Delete("k"),))
    ),
    Set((("k", "v"), ("l", "")), 1),
    Transaction((), (Set((("k", "v"),), 2**63 - 1), Set((("l", "v"),))), ()),
    Timestamped(0),
    Timestamped(2**63 - 1, Idempotent("t", Set((("k", "v"),), 1))),
    Timestamped(1, Transaction((), (), (Delete("k"),))),
    Timestamped(1, BackupChunk("r", 2, b"piece")),
]


def in_lines(command: Command) -> bytes:
    assert isinstance(command, Set)
    keys, values = zip(*command.pairs, strict=True)
    columns = ["\n".join(texts).encode() for texts in (keys, values)]
    return b"P" + struct.pack(">II", *map(len, columns)) + b"".join(columns)


class Generator(Random):
    """Makes requests that are mostly like the common ones, and differ in any field."""

    index = 0

    def rarely(self, *values, usually=0):
        return self.choice(values) if self.random() < 0.07 else usually

    def flag(self) -> bool:
        return self.rarely(True, usually=False)

    def key(self) -> bytes:
        return self.choice([b"a", b"a", b"a", b"\xff"])

    def end(self) -> bytes:
        return self.choice([b"\0", b"a", b"b"]) if self.random() < 0.2 else b""

    def value(self) -> bytes:
        return self.choice([b"", b"v", b"\xfe", b"1 1 1 text\n"])

    def revision(self) -> int:
        return self.choice([-1, 0, 1, self.index - 2, self.index - 1, self.index + 1])

    def put(self) -> Put:
        lease = self.choice([0, 7, 8])
        return Put(self.key(), self.value(), lease, *(self.flag() for _ in range(3)))

    def range(self) -> Range:
        limit, revision = self.rarely(-1, 1), self.rarely(self.revision())
        sorting = self.rarely(1, 2), self.rarely(1, 2, 3, 4)
        flags = [self.flag() for _ in range(3)]
        filters = [self.rarely(self.revision()) for _ in range(4)]
        return Range(
            self.key(), self.end(), limit, revision, *sorting, *flags, *filters
        )

    def compare(self) -> Compare:
        if self.random() < 0.3:
            return Compare(b"a", target="VERSION", result="GREATER")
        how = self.randrange(5), self.randrange(4)
        numbers = [self.revision() for _ in range(3)]
        operands = *numbers, self.value(), self.choice([0, 7])
        return Compare(self.key(), self.end(), *how, *operands)

    def operation(self, usually: str) -> Operation:
        kind = self.rarely("put", "range", "delete_range", usually=usually)
        return Operation(**{f"request_{kind}": getattr(self, kind)()})

    def delete_range(self) -> DeleteRange:
        return DeleteRange(self.key(), self.end())

    def txn(self) -> Txn:
        counts = [self.rarely(0, 2, usually=1) for _ in range(2)]
        return Txn(
            [self.compare() for _ in range(counts[0])],
            [self.operation("put") for _ in range(counts[1])],
            [self.operation("range") for _ in range(self.choice([0, 1, 1, 1, 2]))],
        )

    def command(self):
        lease, name = self.choice([7, 8]), "etcd/key/" + self.key().decode("latin-1")
        if self.random() < 0.1:
            # hraftd's own API can give any of these names any value, or a TTL.
            name = self.choice([name, name, "etcd/created", "etcd/leased/7/a"])
            value = self.choice(["plain", "0 0 0 base64\n?", "3 4 9 text\nv"])
            return Set(((name, value),), self.choice([None, 50]))
        if self.random() < 0.05:
            return None
        others = Grant(lease, 1), Grant(lease, 9), Grant(7, 9), Revoke(lease)
        others += (self.delete_range(),)
        request = self.choice([self.put(), self.txn(), self.txn()])
        request = self.choice(others) if self.random() < 0.2 else request
        return EtcdCommand.of(request, self.rarely(("etcd/key/a",), usually=None))


def replaced(store: KeyValueStore, index: int, name: str):
    """Return what a watcher would receive as an etcd key's previous value."""
    store.history.complete_after(index)
    try:
        return store.undo.record_before(index, name) if name.startswith(KEYS) else None
    except Forgotten:
        return Forgotten
