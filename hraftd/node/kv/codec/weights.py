"""
Estimates the work of applying an encoded command (:mod:`hraftd.raft.weights`).

The unit is one of etcd's puts. Every node weighs every entry, so this only counts a
command's parts, without decoding them. What a command finds in the store, such as the
keys under a prefix, does not count: that work is done in steps.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hraftd.node.kv.codec.authors import without_authors
from hraftd.node.kv.codec.fields import COUNT
from hraftd.node.kv.codec.headers import (
    SET,
    SET_EXPIRING,
    SET_IN_LINES,
    TRANSACTION,
    TTL_TRANSACTION,
    VERSIONED,
    count_pairs,
    find_letter,
)
from hraftd.node.kv.commands import Batch, MarkedTransaction, RenewLeases
from hraftd.node.kv.declarations import letter_of
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand

if TYPE_CHECKING:
    from hraftd.node.kv.etcd.requests import Txn

#: How many of each are applied in about the time of a put: keys in a ``Set``, writes in
#: a ``Batch``, and operations in a transaction.
_KEYS_PER_UNIT = 32
_WRITES_PER_UNIT = 8
_OPERATIONS_PER_UNIT = 4

#: Renewals count for a third of their work. They come in rounds over all leases, and a
#: snapshot of those leases costs far more than replaying a few rounds.
_LEASES_PER_UNIT = 32

#: A shorter command has too few parts to matter, unless it is a batch of etcd's writes.
_LIGHT_BYTES = 128

_SETS = SET, SET_EXPIRING, SET_IN_LINES
_BATCH = letter_of(Batch)
_ETCD = letter_of(EtcdCommand)
_ETCD_BATCH = letter_of(EtcdBatch)
_RENEWAL = letter_of(RenewLeases)
_MARKED = letter_of(MarkedTransaction)


class _Parts(msgspec.Struct, array_like=True):
    """The beginning of a batch or a renewal."""

    parts: list[msgspec.Raw]


class _Transaction(msgspec.Struct, array_like=True):
    tag: str
    conditions: list[msgspec.Raw]
    then: list[msgspec.Raw]


class _Txn(msgspec.Struct):
    compare: tuple[msgspec.Raw, ...] = ()
    success: tuple[msgspec.Raw, ...] = ()
    failure: tuple[msgspec.Raw, ...] = ()


class _EtcdCommand(msgspec.Struct):
    txn: _Txn | None = None

    @property
    def weight(self) -> int:
        return 1 if self.txn is None else _weight_of_txn(self.txn)


class _EtcdBatch(msgspec.Struct, array_like=True):
    commands: list[_EtcdCommand]


_decode_parts = msgspec.msgpack.Decoder(_Parts).decode
_decode_transaction = msgspec.msgpack.Decoder(_Transaction).decode
_decode_etcd = msgspec.msgpack.Decoder(_EtcdCommand).decode
_decode_etcd_batch = msgspec.msgpack.Decoder(_EtcdBatch).decode


def weight_of(command: bytes) -> int:
    """Return a command's weight, which is at least 1 even if it is malformed."""
    if len(command) < _LIGHT_BYTES and VERSIONED not in command:
        return 1
    command = without_authors(command)
    letter, position = find_letter(command)
    if letter == VERSIONED:
        position += 2
        letter = command[position : position + 1]
    try:
        if letter in _SETS:
            weight = 1 + count_pairs(command) // _KEYS_PER_UNIT
        else:
            weight = _weight_of_fields(letter, memoryview(command)[position + 1 :])
    except msgspec.DecodeError, RecursionError:
        return 1
    # A count that is malformed may be huge.
    return min(weight, len(command))


def share_of_batch(keys: int) -> float:
    """Return about what a write of hraftd's keys adds to the weight of its batch."""
    return 1 / _WRITES_PER_UNIT + keys / _KEYS_PER_UNIT


def weight_of_etcd(command: EtcdCommand) -> int:
    """Return the weight of an etcd command that has not been encoded yet."""
    return 1 if command.txn is None else _weight_of_txn(command.txn)


def _weight_of_txn(txn: Txn | _Txn) -> int:
    parts = len(txn.compare) + max(len(txn.success), len(txn.failure))
    return 1 + parts // _OPERATIONS_PER_UNIT


def _weight_of_fields(letter: bytes, fields: memoryview) -> int:
    if letter == _ETCD:
        return _decode_etcd(fields).weight
    if letter == _ETCD_BATCH:
        return sum(each.weight for each in _decode_etcd_batch(fields).commands) or 1
    if letter == _BATCH:
        return 1 + len(_decode_parts(fields).parts) // _WRITES_PER_UNIT
    if letter == _RENEWAL:
        return 1 + len(_decode_parts(fields).parts) // _LEASES_PER_UNIT
    if letter == _MARKED:
        return 1 + len(_decode_transaction(fields).then) // _OPERATIONS_PER_UNIT
    if letter in (TRANSACTION, TTL_TRANSACTION):
        # The number of operations follows the conditions, so it can be found only if
        # there are none. Otherwise their number stands in for it.
        conditions = int.from_bytes(fields[: COUNT.size])
        parts = conditions or int.from_bytes(fields[COUNT.size : 2 * COUNT.size])
        return 1 + parts // _OPERATIONS_PER_UNIT
    return 1
