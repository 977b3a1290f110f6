"""
Declares what the rest of hraftd needs to know about each kind of command.

Some commands consist of *parts*: a batch has writes, a transaction has conditions and
operations, and an etcd command has a request. :data:`DECLARATIONS` has one row for each
class of command or part, which describes only that class. The functions in this module
combine the rows of a command and all of its parts, however deeply they are nested.

``hraftd/README.rst`` has the steps for adding a row.

A command needs the newest version among its parts, even those in a branch that does not
run. The codec writes anything newer than wire version 4 as MessagePack, after a header
that gives the version. The version gate checks that header, both on the node that
builds the command and on the leader. Once the command is applied, the store's state
requires its version, so snapshots and backups carry that version and the cluster
refuses older nodes. The keys of a write decide which writes may share a batch, and
which permissions a user needs.
"""

from __future__ import annotations

from enum import Enum, auto
from functools import cache
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from hraftd.node.kv.commands import (
    ACCOUNTS_VERSION,
    BATCH_VERSION,
    ETCD_BATCH_VERSION,
    ETCD_VERSION,
    HISTORY_VERSION,
    MARKS_VERSION,
    TTL_VERSION,
    USERS_VERSION,
    BackupChunk,
    Batch,
    Delete,
    DeletePrefix,
    EraseHistory,
    Expire,
    Get,
    Idempotent,
    JournalEntry,
    KeepHistory,
    MarkedTransaction,
    RenewLeases,
    RequireVersion,
    Set,
    SetAccounts,
    SetKeepingTTL,
    SetUsers,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.node.kv.etcd import requests as etcd
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.records import Versioned

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.node.kv.commands import Command, Operation, Write
    from hraftd.node.kv.conditions import Condition

    #: A command, or anything that a command can contain.
    type Part = Command | Operation | Condition | etcd.Request | etcd.Compare
    #: The keys that a write may change, and the keys that it may read.
    type Keys = tuple[list[str], list[str]]


#: Returns the key of a pair.
_KEY = itemgetter(0)
_TTL = attrgetter("ttl")


class Clock(Enum):
    """When the effect of a part depends on the cluster's clock."""

    NEVER = auto()
    #: Unless its ``ttl`` field is ``None``.
    WITH_TTL = auto()
    ALWAYS = auto()


class WhenFull(Enum):
    """What a leader does with a part when its quota or its disk is full."""

    #: The part adds no data of its own.
    ALLOW = auto()
    #: It depends on :mod:`hraftd.node.kv.growth`, where a part is an insert by default.
    MEASURE = auto()


# Looking up a member of an enumeration is slow.
_WITH_TTL = Clock.WITH_TTL
_ALWAYS = Clock.ALWAYS


class Syntax(msgspec.Struct, frozen=True):
    """
    How an operation and its result are written in JSON.

    The operation has its ``key`` under :attr:`name`, and its other fields under their
    own names. The HTTP API's parser, responses and schemas are derived from this.
    """

    name: str
    #: The type of the result. A ``Versioned`` is reported as a value and an index.
    result_type: type
    #: The field of the response that holds any other result.
    result_field: str = ""


class Declaration[PartT: msgspec.Struct](msgspec.Struct, frozen=True):
    """The properties of one class of command or part, regardless of its parts."""

    kind: type[PartT]
    #: The oldest wire version whose servers can apply it.
    version: int
    clock: Clock
    when_full: WhenFull
    #: Returns its keys. Required for everything that can be part of a batch.
    keys: Callable[[PartT], Keys] | None = None
    #: Returns the parts that it contains directly.
    parts: Callable[[PartT], Sequence[Part]] | None = None
    #: The letter of a command whose class has no MessagePack tag (:func:`letter_of`).
    letter: str | None = None
    #: For each operation but those of ``set``, whose fields select one of two classes.
    syntax: Syntax | None = None


class _HasKey(Protocol):
    @property
    def key(self) -> str: ...


def _changes_key(part: _HasKey) -> Keys:
    return [part.key], []


def _reads_key(part: _HasKey) -> Keys:
    return [], [part.key]


def _changes_pairs(part: Set) -> Keys:
    pairs = part.pairs
    # Most sets have one pair, for which ``map`` is slow.
    return [pairs[0][0]] if len(pairs) == 1 else [*map(_KEY, pairs)], []


def _keys_in_transaction(transaction: Transaction) -> Keys:
    changed: list[str] = []
    read: list[str] = []
    for part in _in_transaction(transaction):
        its_changed, its_read = _KEYS[type(part)](part)
        changed += its_changed
        read += its_read
    return changed, read


def _in_transaction(transaction: Transaction) -> Sequence[Part]:
    return transaction.conditions + transaction.then + transaction.otherwise


def _in_batch(batch: Batch) -> Sequence[Part]:
    return [each.write for each in batch.writes]


def _in_envelope(envelope: Idempotent | Timestamped) -> Sequence[Part]:
    return () if envelope.command is None else (envelope.command,)


def _in_etcd_command(command: EtcdCommand) -> Sequence[Part]:
    return (command.request,)


def _in_etcd_txn(txn: etcd.Txn) -> Sequence[Part]:
    return [*txn.compare, *(each.request for each in txn.success + txn.failure)]


_ROWS: tuple[Declaration[Any], ...] = (
    # Operations, oldest first, because the OpenAPI document lists them in this order.
    # Set and Delete are commands as well.
    Declaration(Set, 1, Clock.WITH_TTL, WhenFull.MEASURE, _changes_pairs),
    Declaration(
        Delete,
        1,
        Clock.NEVER,
        WhenFull.ALLOW,
        _changes_key,
        syntax=Syntax("delete", bool, "deleted"),
    ),
    Declaration(
        Get, 1, Clock.NEVER, WhenFull.ALLOW, _reads_key, syntax=Syntax("get", Versioned)
    ),
    Declaration(
        SetKeepingTTL, TTL_VERSION, Clock.NEVER, WhenFull.MEASURE, _changes_key
    ),
    Declaration(
        Expire,
        TTL_VERSION,
        Clock.WITH_TTL,
        WhenFull.MEASURE,
        _changes_key,
        syntax=Syntax("expire", bool, "exists"),
    ),
    # Conditions.
    Declaration(Exists, 1, Clock.NEVER, WhenFull.ALLOW, _reads_key),
    Declaration(Absent, 1, Clock.NEVER, WhenFull.ALLOW, _reads_key),
    Declaration(HasValue, 1, Clock.NEVER, WhenFull.ALLOW, _reads_key),
    Declaration(ChangedAt, 1, Clock.NEVER, WhenFull.ALLOW, _reads_key),
    Declaration(NotChangedAt, 1, Clock.NEVER, WhenFull.ALLOW, _reads_key),
    # Commands without parts. A backup's deadlines are rebased onto the clock.
    Declaration(DeletePrefix, 4, Clock.NEVER, WhenFull.ALLOW, letter="F"),
    Declaration(BackupChunk, 1, Clock.ALWAYS, WhenFull.MEASURE, letter="R"),
    Declaration(RequireVersion, 4, Clock.NEVER, WhenFull.ALLOW, letter="U"),
    Declaration(JournalEntry, 4, Clock.NEVER, WhenFull.MEASURE, letter="M"),
    # Both kinds of users have limits of their own, and a removal must always work.
    Declaration(SetAccounts, ACCOUNTS_VERSION, Clock.NEVER, WhenFull.ALLOW, letter="Z"),
    Declaration(SetUsers, USERS_VERSION, Clock.NEVER, WhenFull.ALLOW, letter="J"),
    # The lasting history has a fixed share of memory, outside the quota.
    Declaration(KeepHistory, HISTORY_VERSION, Clock.NEVER, WhenFull.ALLOW, letter="k"),
    Declaration(EraseHistory, HISTORY_VERSION, Clock.NEVER, WhenFull.ALLOW, letter="x"),
    Declaration(
        RenewLeases, ETCD_BATCH_VERSION, Clock.ALWAYS, WhenFull.MEASURE, letter="H"
    ),
    # Commands with parts.
    Declaration(
        Transaction,
        1,
        Clock.NEVER,
        WhenFull.ALLOW,
        _keys_in_transaction,
        parts=_in_transaction,
    ),
    Declaration(
        MarkedTransaction,
        MARKS_VERSION,
        Clock.NEVER,
        WhenFull.ALLOW,
        _keys_in_transaction,
        parts=_in_transaction,
    ),
    Declaration(
        Batch, BATCH_VERSION, Clock.NEVER, WhenFull.ALLOW, parts=_in_batch, letter="B"
    ),
    Declaration(
        Idempotent, 1, Clock.NEVER, WhenFull.ALLOW, parts=_in_envelope, letter="O"
    ),
    Declaration(
        Timestamped, 1, Clock.ALWAYS, WhenFull.ALLOW, parts=_in_envelope, letter="C"
    ),
    # Any etcd request may involve leases, which depend on the clock.
    Declaration(
        EtcdCommand,
        ETCD_VERSION,
        Clock.ALWAYS,
        WhenFull.ALLOW,
        parts=_in_etcd_command,
        letter="Q",
    ),
    Declaration(
        EtcdBatch,
        ETCD_BATCH_VERSION,
        Clock.ALWAYS,
        WhenFull.ALLOW,
        parts=attrgetter("commands"),
        letter="Y",
    ),
    # The parts of an etcd command, which are identified by field names.
    Declaration(etcd.Put, 4, Clock.ALWAYS, WhenFull.MEASURE),
    Declaration(etcd.Range, 4, Clock.ALWAYS, WhenFull.ALLOW),
    Declaration(etcd.DeleteRange, 4, Clock.ALWAYS, WhenFull.ALLOW),
    Declaration(etcd.Compare, 4, Clock.ALWAYS, WhenFull.ALLOW),
    Declaration(etcd.Txn, 4, Clock.ALWAYS, WhenFull.ALLOW, parts=_in_etcd_txn),
    Declaration(etcd.Grant, 4, Clock.ALWAYS, WhenFull.MEASURE),
    Declaration(etcd.KeepAlive, 4, Clock.ALWAYS, WhenFull.MEASURE),
    Declaration(etcd.Revoke, 4, Clock.ALWAYS, WhenFull.ALLOW),
    Declaration(etcd.Sweep, 4, Clock.ALWAYS, WhenFull.ALLOW),
)

#: The declaration of each class that can appear in the log.
DECLARATIONS: dict[type, Declaration[Any]] = {row.kind: row for row in _ROWS}

#: The syntax of each operation that declares one.
SYNTAXES: dict[type[msgspec.Struct], Syntax] = {
    row.kind: row.syntax for row in _ROWS if row.syntax is not None
}

# The functions below run for every write, so they look up what they can in these.
_KEYS = {row.kind: row.keys for row in _ROWS if row.keys is not None}
_HIGHEST_VERSION = max(row.version for row in _ROWS)
_FIXED_VERSIONS = {
    row.kind: row.version
    for row in _ROWS
    if row.parts is None or row.version == _HIGHEST_VERSION
}
_TIMELESS = {
    row.kind for row in _ROWS if row.parts is None and row.clock is Clock.NEVER
}
_TIMED_BY_TTL = {
    row.kind for row in _ROWS if row.parts is None and row.clock is Clock.WITH_TTL
}


@cache
def letter_of(kind: type) -> bytes:
    """
    Return the letter that identifies a command, operation or condition in the log.

    For a class that can be part of a batch, the letter is its MessagePack tag.
    """
    declaration = DECLARATIONS[kind]
    letter: str = declaration.letter or declaration.kind.__struct_config__.tag
    return letter.encode()


def required_version(command: Part) -> int:
    """Return the oldest wire version that supports a command and all of its parts."""
    if version := _FIXED_VERSIONS.get(type(command)):
        return version
    declaration = DECLARATIONS[type(command)]
    version = declaration.version
    assert declaration.parts is not None
    for part in declaration.parts(command):
        needed = _FIXED_VERSIONS.get(type(part)) or required_version(part)
        if needed > version:
            version = needed
    return version


def needs_time(command: Part) -> bool:
    """Whether the effect of a command or any of its parts depends on the clock."""
    declaration = DECLARATIONS[type(command)]
    clock = declaration.clock
    if clock is _ALWAYS:
        return True
    if clock is _WITH_TTL and _TTL(command) is not None:
        return True
    if declaration.parts is not None:
        for part in declaration.parts(command):
            kind = type(part)
            if kind in _TIMED_BY_TTL:
                if _TTL(part) is not None:
                    return True
            elif kind not in _TIMELESS and needs_time(part):
                return True
    return False


def keys_of(write: Write | Operation) -> Keys:
    """
    Return the keys that a write may change, and those that it may read.

    Both branches of a transaction count, since it is not yet known which will run.
    """
    return _KEYS[type(write)](write)
