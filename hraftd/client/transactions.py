"""
Transactions: conditions, operations and results.

Their names follow those of ``POST /txn`` in docs/reference/http-api.rst.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, assert_never

from attrs import field, frozen

from hraftd.client.messages.validation import checked_ttl, in_json, ttl_options, utf8
from hraftd.client.responses import (
    InvalidResponse,
    VersionedValue,
    index_in,
    parse_optional_value,
    read,
)
from hraftd.client.truth import NoTruthValue

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hraftd.client.messages.validation import Duration
    from hraftd.client.responses import Reply


class _Condition(NoTruthValue):
    __slots__ = ()
    _instead = "pass it to transact()"


@frozen
class Exists(_Condition):
    """A condition that holds if the key exists."""

    key: str


@frozen
class Absent(_Condition):
    """A condition that holds if the key does not exist."""

    key: str


@frozen
class HasValue(_Condition):
    """A condition that holds if the key has this value."""

    key: str
    value: str


@frozen
class ChangedAt(_Condition):
    """A condition that holds if the key was last changed at this index."""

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
    """Read a key, seeing the effects of the transaction's earlier operations."""

    key: str


Condition = Exists | Absent | HasValue | ChangedAt
Operation = Set | Expire | Delete | Get


@frozen
class TransactionResult:
    """The result of a transaction. It is false if a condition did not hold."""

    index: int
    #: Whether all conditions held, so that the operations of ``then`` were run.
    succeeded: bool
    #: The result of each operation, in order: the index for a Set, whether the key
    #: existed for a Delete or an Expire, and for a Get the value, or ``None`` if there
    #: is no such key.
    results: tuple[int | bool | VersionedValue | None, ...]

    def __bool__(self) -> bool:
        return self.succeeded


def as_body(
    conditions: Iterable[Condition],
    then: Iterable[Operation],
    otherwise: Iterable[Operation],
) -> bytes:
    """
    Encode a transaction as a request body.

    :raises TypeError: if a condition, operation, key or value has the wrong type.
    :raises ValueError: if a TTL is outside the range that nodes accept.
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
            expected: dict[str, object] = {"exists": True}
        case Absent(key):
            expected = {"exists": False}
        case HasValue(key, value):
            utf8(value, "a value")
            expected = {"value": value}
        case ChangedAt(key, index):
            expected = {"index": index}
        case _:
            raise TypeError(f"{condition!r} is not a valid transaction condition")
    utf8(key, "a key")
    return {"key": key, **expected}


def _operation(operation: Operation) -> dict[str, object]:
    match operation:
        case Set(key, value, ttl):
            utf8(value, "a value")
            encoded: dict[str, object] = {"set": key, "value": value}
            encoded |= ttl_options(ttl, keep_ttl=operation.keep_ttl)
        case Expire(key, ttl):
            encoded = {"expire": key, "ttl": None if ttl is None else checked_ttl(ttl)}
        case Delete(key):
            encoded = {"delete": key}
        case Get(key):
            encoded = {"get": key}
        case _:
            raise TypeError(f"{operation!r} is not a valid transaction operation")
    utf8(key, "a key")
    return encoded


def parse_result(
    reply: Reply, then: Sequence[Operation], otherwise: Sequence[Operation]
) -> TransactionResult:
    """Parse the response to a transaction."""
    branch: str = read(reply.content.get("ran"), Literal["then", "else"])  # type: ignore
    operations = then if branch == "then" else otherwise
    raw_results = read(reply.content.get("results"), list[dict[str, Any]])
    if len(raw_results) != len(operations):
        raise InvalidResponse("the response has the wrong number of results")
    results = tuple(map(_result, operations, raw_results, strict=False))
    return TransactionResult(index_in(reply.content), branch == "then", results)


def _result(operation: Operation, raw: Any) -> int | bool | VersionedValue | None:
    match operation:
        case Set():
            return index_in(raw)
        case Delete():
            return read(raw.get("deleted"), bool)
        case Expire():
            return read(raw.get("exists"), bool)
        case Get():
            return parse_optional_value(raw)
        case _:
            assert_never(operation)
