"""Transactions and conditional writes: their effects and their results."""

import pytest

from hraftd.common.encoding.entries import CodecError
from hraftd.common.encoding.values import decode_value, encode_value
from hraftd.node.kv import state as contents
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Get, Operation, Set, Transaction
from hraftd.node.kv.conditions import (
    Absent,
    ChangedAt,
    Condition,
    Exists,
    HasValue,
    NotChangedAt,
    holds,
)
from hraftd.node.kv.records import Versioned, record_of
from hraftd.node.kv.results import (
    MAX_RESULT_BYTES,
    IdempotencyKeyReused,
    RecordedResult,
    Result,
    TooLarge,
    TransactionResult,
    plain,
    result_of,
)
from hraftd.node.kv.store import KeyValueStore


def filled(**values: str) -> KeyValueStore:
    """Return a store whose keys were set by entries 1, 2, 3 and so on."""
    store = KeyValueStore()
    for index, (key, value) in enumerate(values.items(), 1):
        store.apply(index, encode_command(Set(((key, value),))))
    return store


def apply(
    store: KeyValueStore,
    index: int,
    conditions: tuple[Condition, ...],
    then: tuple[Operation, ...],
    otherwise: tuple[Operation, ...] = (),
) -> Result:
    command = encode_command(Transaction(conditions, then, otherwise))
    return result_of(store.apply(index, command))


@pytest.mark.parametrize(
    ("condition", "of_7", "of_nothing"),
    [
        (Exists("k"), True, False),
        (Absent("k"), False, True),
        (HasValue("k", "vé"), True, False),
        (HasValue("k", "v"), False, False),
        (HasValue("k", "é"), False, False),
        (HasValue("k", ""), False, False),
        (HasValue("k", "\x07vé"), False, False),
        (ChangedAt("k", (7,)), True, False),
        (ChangedAt("k", (6, 7, 8)), True, False),
        (ChangedAt("k", (6, 8)), False, False),
        (ChangedAt("k", ()), False, False),
        (NotChangedAt("k", (7,)), False, True),
        (NotChangedAt("k", (6, 7)), False, True),
        (NotChangedAt("k", (6,)), True, True),
        (NotChangedAt("k", ()), True, True),
    ],
)
def test_conditions_are_evaluated_for_present_and_missing_keys(
    condition: Condition, of_7: bool, of_nothing: bool
) -> None:
    assert holds(condition, record_of(7, "vé")) == of_7
    assert holds(condition, None) == of_nothing


def test_transaction_applies_its_then_branch_if_all_conditions_hold() -> None:
    store = filled(a="1", b="2")
    result = apply(
        store,
        9,
        (Exists("a"), HasValue("b", "2"), Absent("c"), ChangedAt("b", (2,))),
        (Set((("c", "3"), ("d", "4"))), Delete("a"), Delete("x"), Get("b"), Get("y")),
        (Set((("wrong", ""),)),),
    )
    assert result == TransactionResult(
        True, (None, True, False, Versioned("2", 2), None)
    )
    assert store.get("c") == Versioned("3", 9)
    assert store.get("d") == Versioned("4", 9)
    assert store.get("a") is None
    assert len(store) == 3


def test_transaction_with_an_oversized_result_changes_nothing() -> None:
    large = "x" * (3 << 20)
    store = filled(a=large, b=large, c="1")
    both = (Set((("c", "2"), ("d", "3"))), Delete("c"), Get("a"), Get("b"))
    assert apply(store, 9, (), (*both, Get("c"))) == TransactionResult(
        True, (None, True, Versioned(large, 1), Versioned(large, 2), None)
    )
    assert apply(store, 10, (), (Set((("c", "9"),)), *both, Get("a"))) == TooLarge(
        MAX_RESULT_BYTES
    )
    assert (store.get("c"), store.get("d")) == (None, Versioned("3", 9))


def test_reading_a_single_value_never_exceeds_the_result_size_limit() -> None:
    """Any value that one request can set can also be read by one request."""
    large = "x" * ((8 << 20) - 8)
    store = filled(a=large)
    assert apply(store, 2, (), (Get("a"),)) == TransactionResult(
        True, (Versioned(large, 1),)
    )


@pytest.mark.medium
def test_transaction_stops_reading_once_its_result_is_too_large(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The limit applies however often the transaction asks for a large value."""
    reads = []

    def counted(record: bytes) -> Versioned:
        reads.append(record)
        return Versioned("", 1)

    monkeypatch.setattr(contents, "versioned", counted)
    store = filled(a="x" * (1 << 20))
    apply(store, 2, (), (Get("a"),) * 100_000)
    assert len(reads) == 7


RESULTS: list[Result] = [
    None,
    True,
    False,
    TransactionResult(True, ()),
    TransactionResult(
        False, (None, True, False, Versioned("é", 2**62), Versioned("", 1))
    ),
    TooLarge(MAX_RESULT_BYTES),
    RecordedResult(7, None),
    RecordedResult(7, TransactionResult(True, (Versioned("x" * 100_000, 3),))),
    IdempotencyKeyReused(9),
]


@pytest.mark.parametrize("result", RESULTS)
def test_every_result_type_round_trips_through_its_encoding(result: Result) -> None:
    assert result_of(decode_value(encode_value(plain(result)))) == result


@pytest.mark.parametrize(
    "value",
    [
        0,
        1,
        "x",
        [],
        {},
        {"first": 1},
        {"first": True and "1", "result": None},
        {"first": 1, "result": {"first": 2, "result": None}},
        {"first": 1, "result": {"reused": 2}},
        {"reused": 1, "more": 2},
        {"succeeded": 1, "results": []},
        {"succeeded": True, "results": None},
        {"succeeded": True, "results": [1]},
        {"succeeded": True, "results": [["x"]]},
        {"succeeded": True, "results": [["x", "1"]]},
        {"too_large": None},
    ],
)
def test_malformed_results_are_refused(value: object) -> None:
    with pytest.raises(CodecError, match=r"invalid command result|result of a write"):
        result_of(value)
