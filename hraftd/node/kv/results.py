"""
The results of commands.

The result of a :class:`~hraftd.node.kv.commands.Set` is ``None``, and the result of a
:class:`~hraftd.node.kv.commands.Delete` is whether the key existed. Other results are
classes in this module. A state machine has to return plain values, since the leader
sends them to the node that forwarded the command
(:mod:`hraftd.common.encoding.values`). So each class also has a JSON object form, which
:func:`plain` returns and :func:`result_of` parses::

    TransactionResult  {"succeeded": true, "results": [null, true, ["value", 42], ...]}
    Removed            {"removed": 12}
    TooLarge           {"too_large": 8388608}
    RecordedResult     {"first": 42, "result": ...}
    IdempotencyKeyReused        {"reused": 42}
    Skipped            {"skipped": 1048576}
    ChunkStaged        {"keys": 1000}
    BackupRejected     {"unusable": "a sentence"}
    Evaluated          {"status": 200, "grpc": 0, "text": "{}", "ran_else": false}
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.common.encoding.values import encode_value
from hraftd.node.kv.etcd.commands import Evaluated
from hraftd.node.kv.records import Versioned

if TYPE_CHECKING:
    from hraftd.common.encoding.values import PlainValue

#: The maximum total size of the values that one transaction may read, in bytes. It
#: equals the limit for a request body, so a single value always fits. It affects what a
#: transaction does, so it is the same on all nodes and in all versions.
MAX_RESULT_BYTES = 8 << 20

#: The result of an operation: ``None`` for either kind of set; for a ``Delete`` or an
#: ``Expire``, whether the key existed; for a ``Get``, the key's value, or ``None`` if
#: there is no such key.
OperationResult = bool | Versioned | None


class TransactionResult(msgspec.Struct, frozen=True):
    """The result of a transaction that was applied."""

    #: Whether all conditions held. If not, ``otherwise`` was applied.
    succeeded: bool
    #: One for each operation that was applied.
    results: tuple[OperationResult, ...]


class Removed(msgspec.Struct, frozen=True, rename={"keys": "removed"}):
    """The result of deleting all keys with a given prefix."""

    #: How many keys had it.
    keys: int


class TooLarge(msgspec.Struct, frozen=True, rename={"limit": "too_large"}):
    """The transaction changed nothing, because it would have read too many bytes."""

    #: The bytes that it may read (:data:`MAX_RESULT_BYTES`).
    limit: int


class RecordedResult(msgspec.Struct, frozen=True, rename={"index": "first"}):
    """An idempotent write's result, with the index at which it was first applied."""

    #: The index of the entry that was applied. A retry's own entry has a different
    #: index.
    index: int
    #: A :data:`WriteResult`.
    result: Any


class IdempotencyKeyReused(msgspec.Struct, frozen=True, rename={"index": "reused"}):
    """The write was rejected: its idempotency key was used for a different write."""

    #: The index of the other command's entry.
    index: int


class Skipped(msgspec.Struct, frozen=True, rename={"limit": "skipped"}):
    """A write in a batch was not applied, and must be resubmitted on its own."""

    #: The limit on the batch's results, in bytes of values, that this write would have
    #: exceeded.
    limit: int


class ChunkStaged(msgspec.Struct, frozen=True):
    """A chunk of a backup was staged, or the complete backup was restored."""

    #: The number of keys in the store. The backup's keys count only once it has been
    #: restored.
    keys: int


class BackupRejected(msgspec.Struct, frozen=True, rename={"reason": "unusable"}):
    """A backup was rejected and discarded. No key has changed."""

    #: One sentence.
    reason: str


WriteResult = bool | TransactionResult | Removed | TooLarge | None
Result = (
    WriteResult
    | RecordedResult
    | IdempotencyKeyReused
    | Skipped
    | ChunkStaged
    | BackupRejected
    | Evaluated
)

#: Each result class, keyed by the field names of its JSON object.
_FORMS = {
    frozenset(form.__struct_encode_fields__): form
    for form in (
        TransactionResult,
        Removed,
        TooLarge,
        RecordedResult,
        IdempotencyKeyReused,
        Skipped,
        ChunkStaged,
        BackupRejected,
        Evaluated,
    )
}


def withheld(found: Versioned) -> Versioned:
    """
    Return what a backup keeps of a value that a transaction read, once that is gone.

    The mark is a negative index, which every release can decode.
    """
    return Versioned("", -abs(found.index))


def plain(result: Result | list[Result]) -> PlainValue:
    """Convert a result, or a batch's list of results, to a JSON-compatible value."""
    value: PlainValue = msgspec.to_builtins(result)
    return value


#: The encodings of the results that most writes have.
_ENCODED: dict[WriteResult, bytes] = {
    result: encode_value(plain(result))
    for result in (
        None,
        True,
        False,
        TransactionResult(True, (None,)),
        TransactionResult(True, (True,)),
    )
}


def encode_result(result: WriteResult) -> bytes:
    """Return a result in the encoding of :mod:`hraftd.common.encoding.values`."""
    return _ENCODED.get(result) or encode_value(plain(result))


def result_of(value: object) -> Result:
    """
    Convert a JSON-compatible value to a result; the inverse of :func:`plain`.

    :raises CodecError: if the value does not represent a result.
    """
    if value is None or isinstance(value, bool):
        return value
    form = _FORMS.get(frozenset(value)) if isinstance(value, dict) else None
    if form is None:
        raise CodecError("invalid command result")
    try:
        result: Any = msgspec.convert(value, form)
    except msgspec.ValidationError as error:
        raise CodecError(f"invalid command result: {error}") from error
    if isinstance(result, RecordedResult):
        return RecordedResult(result.index, write_result_of(result.result))
    found: Result = result
    return found


def write_result_of(value: object) -> WriteResult:
    """Like :func:`result_of`, but accept only the result of a :data:`.Write`."""
    result = result_of(value)
    if not (
        result is None
        or isinstance(result, bool | TransactionResult | Removed | TooLarge)
    ):
        raise CodecError("cannot decode the result of a write")
    return result
