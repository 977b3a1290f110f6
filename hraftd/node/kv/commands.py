"""
The commands of the key-value store.

:mod:`hraftd.node.kv.declarations` declares their properties,
:mod:`hraftd.node.kv.codec` encodes them for the log, :mod:`hraftd.node.kv.store`
applies them, and :mod:`hraftd.node.kv.results` defines their results.

Some commands are stored as MessagePack, straight from these classes. Their tags and
their fields are therefore part of the log's format, and never change.
"""

from __future__ import annotations

import re
from typing import Annotated

import msgspec

from hraftd.common.releases import RELEASES

# Imported at run time, because tests generate commands from the types of the fields.
from hraftd.node.kv.accounts import Accounts  # noqa: TC001
from hraftd.node.kv.conditions import Condition  # noqa: TC001
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Int64  # noqa: TC001
from hraftd.node.kv.records import Mark
from hraftd.node.kv.scopes import Scope  # noqa: TC001
from hraftd.node.kv.ttl import MAX_MILLISECONDS
from hraftd.node.kv.users import StoredUsers  # noqa: TC001

#: The wire version of the first release, which every server speaks, and the first one
#: whose servers can apply a :class:`Batch`
#: (:mod:`hraftd.node.gateway.writes.version_gate`).
FIRST_VERSION = 1
BATCH_VERSION = 4

#: The first wire version whose servers evaluate etcd's requests
#: (:mod:`hraftd.node.kv.etcd`).
ETCD_VERSION = 4

#: The first wire version whose servers can keep or change a TTL.
TTL_VERSION = 4


#: The first wire version whose servers enforce etcd's users and roles.
ACCOUNTS_VERSION = 6

#: The first wire version whose servers apply several of etcd's writes from one entry.
ETCD_BATCH_VERSION = 7

#: The first wire version whose servers keep the marks of ephemeral keys.
MARKS_VERSION = 8

#: The first wire version whose servers keep a secure cluster's users in the state.
USERS_VERSION = 8

#: The first wire version whose servers keep a lasting history.
HISTORY_VERSION = 8

#: The newest wire version whose commands this code can apply.
NEWEST_VERSION = max(RELEASES)

#: The maximum length of a token, which consists of visible ASCII characters.
MAX_IDEMPOTENCY_KEY_LENGTH = 128

#: Bytes of the digest by which a retry is recognised.
DIGEST_BYTES = 16

_IDEMPOTENCY_KEY = re.compile(rf"\A[!-~]{{1,{MAX_IDEMPOTENCY_KEY_LENGTH}}}\Z")

#: Milliseconds until a key expires.
_TTL = Annotated[int, msgspec.Meta(ge=1, le=MAX_MILLISECONDS)]


class Set(msgspec.Struct, frozen=True, array_like=True, tag="S"):
    """Set one or more keys atomically."""

    #: Keys and values, in the order of the request. If a key repeats, its last value
    #: wins.
    pairs: tuple[tuple[str, str], ...]
    #: Milliseconds until the keys expire, at least 1; ``None`` if they do not expire.
    #: This replaces any TTL that a key had before.
    ttl: _TTL | None = None


class Delete(msgspec.Struct, frozen=True, array_like=True, tag="D"):
    """Remove a key, if it exists."""

    key: str


class Get(msgspec.Struct, frozen=True, array_like=True, tag="G"):
    """Read a key within a transaction, seeing the changes of earlier operations."""

    key: str


class SetKeepingTTL(msgspec.Struct, frozen=True, array_like=True, tag="K"):
    """Set a key's value without changing its expiry time, if it has one."""

    key: str
    value: str


class Expire(msgspec.Struct, frozen=True, array_like=True, tag="L"):
    """
    Change an existing key's expiry time; the result is whether the key exists.

    The key keeps its value and the index of its last change, and watchers are not
    notified.
    """

    key: str
    #: ``None`` removes the deadline.
    ttl: _TTL | None


Operation = Set | Delete | Get | SetKeepingTTL | Expire


class Transaction(msgspec.Struct, frozen=True, array_like=True, tag="T"):
    """
    Apply one of two lists of operations atomically, depending on conditions.

    A conditional write is a transaction with one condition. Its ``then`` branch is the
    write, and its ``otherwise`` branch reads the key, to report the current value to
    the client.
    """

    conditions: tuple[Condition, ...]
    #: Applied if all conditions hold; may be empty.
    then: tuple[Operation, ...]
    #: Applied if any condition fails.
    otherwise: tuple[Operation, ...] = ()


class MarkedTransaction(Transaction, frozen=True, tag="N"):
    """
    A transaction that marks every key that it sets or gives a TTL as ephemeral.

    Any other write removes a key's mark if it replaces the value and the TTL, or
    removes the TTL.
    """

    mark: Mark = Mark.LOCK

    def unmarked(self) -> Transaction:
        """Return the same transaction without the mark."""
        return Transaction(self.conditions, self.then, self.otherwise)


Write = Set | Delete | Transaction | MarkedTransaction


class DeletePrefix(msgspec.Struct, frozen=True):
    """Remove all keys that begin with a prefix. This is never part of a batch."""

    prefix: str


class Idempotent(msgspec.Struct, frozen=True):
    """Apply a command only once: a retry gets the result of the first attempt."""

    #: The client chooses it for this write and its retries: 1 to
    #: :data:`MAX_IDEMPOTENCY_KEY_LENGTH` characters of visible ASCII.
    idempotency_key: str
    command: Write | DeletePrefix


class BatchedWrite(msgspec.Struct, frozen=True, array_like=True):
    """One client's write in a :class:`Batch`."""

    write: Write
    #: As for :class:`Idempotent`; ``None`` if the write has no token.
    idempotency_key: (
        Annotated[str, msgspec.Meta(pattern=_IDEMPOTENCY_KEY.pattern)] | None
    ) = None
    #: The digest of the equivalent :class:`Idempotent` command, since a retry may
    #: arrive in an entry of its own. It is included so that only one node has to
    #: compute it.
    digest: Annotated[bytes, msgspec.Meta(max_length=DIGEST_BYTES)] = b""

    def __post_init__(self) -> None:
        if self.idempotency_key is not None and len(self.digest) != DIGEST_BYTES:
            raise ValueError("a write with an idempotency key must have a digest")


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """
    Apply several clients' writes at one index, and return a list of results.

    No write may change a key that another write in the batch changes or reads
    (:func:`hraftd.node.kv.declarations.keys_of`). Each write therefore has the same
    outcome as if it were applied alone, regardless of their order.
    """

    writes: tuple[BatchedWrite, ...]
    #: The maximum total size of the values in all results, in bytes. A write whose
    #: result does not fit is :class:`~hraftd.node.kv.results.Skipped`.
    result_bytes: Annotated[int, msgspec.Meta(ge=0)]


class RequireVersion(msgspec.Struct, frozen=True):
    """Raise the cluster's minimum wire version, so older servers cannot take part."""

    version: int


class Timestamped(msgspec.Struct, frozen=True):
    """
    Advance the cluster clock, then apply the wrapped command.

    If ``command`` is ``None``, advance the clock and remove expired keys.
    """

    #: The cluster's clock, in milliseconds (:mod:`hraftd.node.kv.ttl`).
    now: int
    command: (
        Write
        | DeletePrefix
        | Idempotent
        | Batch
        | BackupChunk
        | EtcdCommand
        | EtcdBatch
        | RenewLeases
        | None
    ) = None


class BackupChunk(msgspec.Struct, frozen=True):
    """
    Upload one chunk of a backup; the last chunk replaces the whole state.

    Applying the same chunk twice has no effect (:mod:`hraftd.node.kv.staged_backup`).
    """

    #: Identifies the backup that is being restored; has the form of a token.
    name: str
    #: The number of chunks before this one.
    number: int
    #: Empty after the last chunk.
    chunk: bytes


class JournalEntry(msgspec.Struct, frozen=True):
    """Append bytes to an application's journal (:mod:`hraftd.node.kv.journal`)."""

    application: str
    #: The journal's epoch when the entry was made.
    epoch: int
    payload: bytes


class RenewLeases(msgspec.Struct, frozen=True, array_like=True):
    """Renew etcd's leases. The node that sends this has checked its user's rights."""

    leases: tuple[Int64, ...]


class SetAccounts(msgspec.Struct, frozen=True):
    """
    Replace etcd's users and roles, if these have the next revision.

    The result is whether they do, so a late or repeated command has no effect.
    """

    accounts: Accounts


class SetUsers(msgspec.Struct, frozen=True):
    """Like :class:`SetAccounts`, for the users and roles of a secure cluster."""

    users: StoredUsers


class KeepHistory(msgspec.Struct, frozen=True, array_like=True):
    """
    Begin or end the lasting history of a prefix (:mod:`hraftd.node.kv.lasting`).

    The result is whether the prefix is now as requested, which fails if too many are
    kept.
    """

    prefix: str
    is_kept: bool
    #: Seconds since the Unix epoch.
    time: Int64


class EraseHistory(msgspec.Struct, frozen=True, array_like=True):
    """Forget the earlier values of some keys, whether or not their history is kept."""

    scopes: tuple[Scope, ...]
    #: Seconds since the Unix epoch.
    time: Int64


Command = (
    Write
    | DeletePrefix
    | Idempotent
    | Batch
    | Timestamped
    | BackupChunk
    | RequireVersion
    | EtcdCommand
    | EtcdBatch
    | RenewLeases
    | JournalEntry
    | SetAccounts
    | SetUsers
    | KeepHistory
    | EraseHistory
)

_ENVELOPES = Idempotent, Timestamped


def unwrap(command: Command) -> Command | None:
    """Return a command without its timestamp and idempotency key."""
    inner: Command | None = command
    while isinstance(inner, _ENVELOPES):
        inner = inner.command
    return inner


def parts_of(command: Command) -> int:
    """
    Count a ``Set``'s keys, or a transaction's conditions and operations.

    Any other command counts as 1.
    """
    inner = unwrap(command)
    if isinstance(inner, Set):
        return len(inner.pairs)
    if isinstance(inner, Transaction):
        return len(inner.conditions) + len(inner.then) + len(inner.otherwise)
    return 1


def is_idempotency_key(text: str) -> bool:
    return _IDEMPOTENCY_KEY.fullmatch(text) is not None
