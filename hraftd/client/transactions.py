"""
Transactions: conditions, operations and results.

They have the names that ``POST /txn`` has in docs/http-api.rst.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, TypeAlias, assert_never

from attrs import field, frozen

from hraftd.client.responses import (
    InvalidResponse,
    VersionedValue,
    found_or_none,
    index_in,
    read,
)
from hraftd.client.validation import checked_ttl, in_json, ttl_options, utf8

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hraftd.client.responses import Reply
    from hraftd.client.validation import Duration


@frozen
class Exists:
    """The key exists."""

    key: str


@frozen
class Absent:
    """There is no such key."""

    key: str


@frozen
class HasValue:
    """The key has this value."""

    key: str
    value: str


@frozen
class ChangedAt:
    """The last change of the key has this index: it has not been changed since."""

    key: str
    index: int


@frozen
class Set:
    """Set a key to a value; ``ttl`` and ``keep_ttl`` are as for ``Client.set``."""

    key: str
    value: str
    ttl: Duration | None = None
    keep_ttl: bool = field(default=False, kw_only=True)


@frozen
class Expire:
    """Give a key a new TTL without changing its value; ``None`` removes the TTL."""

    key: str
    ttl: Duration | None


@frozen
class Delete:
    """Remove a key."""

    key: str


@frozen
class Get:
    """Read a key, as it is at this point of the transaction."""

    key: str


Condition: TypeAlias = Exists | Absent | HasValue | ChangedAt
Operation: TypeAlias = Set | Expire | Delete | Get


@frozen
class TransactionResult:
    """A transaction that was run."""

    index: int
    #: Whether all conditions held, so that the operations of ``then`` were run.
    succeeded: bool
    #: The result of each operation, in order: the index for a Set, whether the key
    #: existed for a Delete or an Expire, and for a Get the value, or ``None`` if there
    #: is no such key.
    results: tuple[int | bool | VersionedValue | None, ...]


def as_body(
    conditions: Iterable[Condition],
    then: Iterable[Operation],
    otherwise: Iterable[Operation],
) -> bytes:
    """
    Return the body of the request for a transaction.

    :raises TypeError: if it has anything but conditions, operations and strings.
    :raises ValueError: for a time to live that no node accepts.
    """
    return in_json(
        {
            "if": [_condition(one) for one in conditions],
            "then": [_operation(one) for one in then],
            "else": [_operation(one) for one in otherwise],
        }
    )


def _condition(condition: Condition) -> dict[str, object]:
    match condition:
        case Exists(key):
            wanted: dict[str, object] = {"exists": True}
        case Absent(key):
            wanted = {"exists": False}
        case HasValue(key, value):
            utf8(value, "a value")
            wanted = {"value": value}
        case ChangedAt(key, index):
            wanted = {"index": index}
        case _:
            raise TypeError(f"{condition!r} is not a condition")
    utf8(key, "a key")
    return {"key": key, **wanted}


def _operation(operation: Operation) -> dict[str, object]:
    match operation:
        case Set(key, value, ttl):
            utf8(value, "a value")
            written: dict[str, object] = {"set": key, "value": value}
            written |= ttl_options(ttl, keep_ttl=operation.keep_ttl)
        case Expire(key, ttl):
            written = {"expire": key, "ttl": None if ttl is None else checked_ttl(ttl)}
        case Delete(key):
            written = {"delete": key}
        case Get(key):
            written = {"get": key}
        case _:
            raise TypeError(f"{operation!r} is not an operation")
    utf8(key, "a key")
    return written


def ran(
    reply: Reply, then: Sequence[Operation], otherwise: Sequence[Operation]
) -> TransactionResult:
    """Read the answer to a transaction."""
    branch: str = read(reply.content.get("ran"), Literal["then", "else"])  # type: ignore
    operations = then if branch == "then" else otherwise
    answers = read(reply.content.get("results"), list[dict[str, Any]])
    if len(answers) != len(operations):
        raise InvalidResponse("the answer has another number of results")
    results = tuple(map(_result, operations, answers))
    return TransactionResult(index_in(reply.content), branch == "then", results)


def _result(operation: Operation, answer: Any) -> int | bool | VersionedValue | None:
    match operation:
        case Set():
            return index_in(answer)
        case Delete():
            return read(answer.get("deleted"), bool)
        case Expire():
            return read(answer.get("exists"), bool)
        case Get():
            return found_or_none(answer)
        case _:
            assert_never(operation)
