"""
Parses the body of ``POST /txn`` and builds its response.

The body has three lists of small objects. In each operation, one field has the
operation as its name and the key as its value::

    {"if":   [{"key": "a", "value": "1"}, {"key": "b", "exists": false},
              {"key": "c", "index": 42}],
     "then": [{"set": "a", "value": "2"}, {"delete": "b"}, {"get": "c"},
              {"set": "d", "value": "3", "ttl": 0.5}, {"expire": "e", "ttl": "1h"},
              {"set": "f", "value": "4", "keep_ttl": true}],
     "else": [{"get": "a"}]}
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import msgspec

from hraftd.common.steps import run_to_completion
from hraftd.node.kv.commands import Transaction
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue
from hraftd.node.kv.declarations import keys_of
from hraftd.node.web.parsing.documents import LARGE_BYTES, Shape, document
from hraftd.node.web.parsing.operations import (
    format_operation,
    names_of,
    parse_operation,
    parse_value,
)
from hraftd.node.web.parsing.target import check_key, quote_briefly
from hraftd.node.web.responses import Refusal
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from hraftd.node.gateway.limits import Limits
    from hraftd.node.kv.commands import Operation
    from hraftd.node.kv.conditions import Condition
    from hraftd.node.kv.results import TransactionResult

_LARGEST_INDEX = 2**63 - 1

#: The most strings in one condition or operation: three names and three values.
_STRINGS = 6

#: How many conditions or operations are parsed in one step.
_AT_ONCE = 500

#: A float represents every integer up to this one exactly.
_EXACT = 2**53


def _count_strings(members: dict[str, list[dict[str, object]]]) -> int:
    count = len(members)
    for objects in members.values():
        for each in objects:
            count += len(each)
            for value in each.values():
                count += isinstance(value, str)
    return count


_SHAPE = Shape(
    msgspec.json.Decoder(
        dict[
            str,
            list[
                Annotated[
                    dict[str, str | int | float | bool | None],
                    msgspec.Meta(min_length=1),
                ]
            ],
        ]
    ),
    _count_strings,
    "a transaction must consist of lists of objects whose values are strings, "
    "numbers or booleans",
)


def transaction(body: bytes, limits: Limits) -> Transaction:
    """
    Return the transaction that a body describes.

    :raises Refusal: if the body is malformed or exceeds a limit.
    """
    return run_to_completion(transaction_in_steps(body, limits))


def transaction_in_steps(
    body: bytes, limits: Limits, large_bytes: int = LARGE_BYTES
) -> Generator[None, None, Transaction]:
    """Like :func:`transaction`, but yield every few milliseconds."""
    most = limits.max_operations
    too_many = f"a transaction may have at most {most} conditions and operations"
    named = yield from document(
        body, _SHAPE, 3 + _STRINGS * most, too_many, large_bytes
    )
    lists: dict[str, list[object]] = {"if": [], "then": [], "else": []}
    for name, value in named.items():
        if name not in lists:
            raise invalid(
                f"unknown field {quote_briefly(name)}; a transaction accepts "
                "'if', 'then' and 'else'"
            )
        if not isinstance(value, list):
            raise invalid(f"the transaction field {name!r} must be a list")
        lists[name] = value
    if "then" not in named:
        raise invalid("the transaction is missing the required field 'then'")
    count = sum(map(len, lists.values()))
    if count > most:
        raise Refusal(ErrorCode.TOO_LARGE, f"{too_many}, not {count}")
    conditions: list[Condition] = []
    for number, one in enumerate(lists["if"], 1):
        if number % _AT_ONCE == 0:
            yield
        conditions.append(_condition(one, limits))
    then = yield from _operations("then", lists["then"], limits)
    otherwise: tuple[Operation, ...] = ()
    if lists["else"]:
        otherwise = yield from _operations("else", lists["else"], limits)
    if not then and not otherwise:
        raise invalid("the transaction contains no operations")
    return Transaction(tuple(conditions), then, otherwise)


def _condition(members: object, limits: Limits) -> Condition:
    if not isinstance(members, dict):
        raise invalid("each condition must be a JSON object")
    key = members.get("key")
    if isinstance(key, str) and len(members) == 2:
        check_key(key, limits)
        # A match statement is avoided here, because mapping patterns are slow.
        if isinstance(exists := members.get("exists"), bool):
            return Exists(key) if exists else Absent(key)
        if "value" in members:
            return HasValue(key, parse_value(key, members["value"], limits))
        number = members.get("index")
        if isinstance(number, str):
            raise invalid(f"the index for {quote_briefly(key)} must be a number")
        if isinstance(number, int | float) and (index := _whole(number)) is not None:
            if not 1 <= index <= _LARGEST_INDEX:
                raise invalid(
                    f"invalid index {index}; expected a number between 1 and "
                    f"{_LARGEST_INDEX}"
                )
            return ChangedAt(key, (index,))
    raise invalid(
        "a condition must have 'key' and exactly one of 'exists' (true or false), "
        f"'value' (a string) or 'index' (a number); got {names_of(members)}"
    )


def _whole(number: float) -> int | None:
    """Return a whole number as an int, even if written as 17.0; else ``None``."""
    if isinstance(number, float):
        is_exact = abs(number) <= _EXACT and number.is_integer()
        return int(number) if is_exact else None
    return None if isinstance(number, bool) else number


def _operations(
    name: str, values: Sequence[object], limits: Limits
) -> Generator[None, None, tuple[Operation, ...]]:
    """Parse the operations in a transaction's ``then`` or ``else`` list."""
    operations: list[Operation] = []
    changed: set[str] = set()
    for number, members in enumerate(values, 1):
        if number % _AT_ONCE == 0:
            yield
        key, operation = parse_operation(members, limits)
        check_key(key, limits)
        operations.append(operation)
        changed_keys, _ = keys_of(operation)
        if changed_keys:
            if key in changed:
                raise invalid(
                    f"the transaction's {name!r} branch changes the key "
                    f"{quote_briefly(key)} more than once"
                )
            changed.add(key)
    return tuple(operations)


def format_result(
    command: Transaction, index: int, outcome: TransactionResult
) -> dict[str, object]:
    """Return the response: which branch ran, and the result of each operation."""
    operations = command.then if outcome.succeeded else command.otherwise
    results = [
        format_operation(operation, index, result)
        for operation, result in zip(operations, outcome.results, strict=True)
    ]
    branch = "then" if outcome.succeeded else "else"
    return {"index": index, "ran": branch, "results": results}
