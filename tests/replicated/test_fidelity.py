"""
For generated values and annotations, a remote call changes nothing, or raises.

The judge is :func:`portrait`, which knows nothing of JSON, MessagePack or annotations.
"""

import json
from collections import Counter, OrderedDict, abc, defaultdict
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, is_dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from random import Random
from typing import Annotated, Any, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from msgspec import Meta

from hraftd.replicated import command
from hraftd.replicated.classes import Application
from hraftd.replicated.encoding.fidelity import is_unchanged
from hraftd.replicated.exceptions import Raised, encode_exception, rebuild_exception
from hraftd.replicated.journal.outcomes import RESULT, encode_outcome
from hraftd.replicated.remote.json_calls import RemoteMethod

Colour = Enum("Colour", "RED")
Rank = IntEnum("Rank", "FIRST")
Word = StrEnum("Word", "YES")


class Text(str):
    __slots__ = ()


class Seasonal(tzinfo):
    """Another library's zone with summer time."""

    def utcoffset(self, moment):
        return moment and timedelta(hours=2 if moment.month in range(4, 11) else 1)

    def tzname(self, moment):
        return None


class Pair(NamedTuple):
    left: int
    right: int


class Row(TypedDict):
    a: int
    b: tuple[int, ...]


@dataclass(eq=False)
class Point:
    x: int
    note: Any = field(default=None, compare=False)


@dataclass(eq=False)
class Pixel(Point):
    colour: int = 0


@dataclass
class Order:
    counts: dict[str, int] | None
    prices: list[float]
    note: Any = None


PARIS = ZoneInfo("Europe/Paris")

#: Values that must arrive, if the annotation is their class.
EXACT = [
    *(
        None,
        True,
        0,
        -(2**63),
        2**53 + 1,
        1.0,
        -0.0,
        0.1,
        1e300,
        "",
        "1",
        "\0é",
        b"\xff",
    ),
    *(Decimal("9.50"), Decimal("NaN"), UUID(int=1), date(2027, 1, 1), time(1, 2)),
    *(
        timedelta(microseconds=1),
        datetime(2027, 1, 1),
        datetime(2027, 1, 1, tzinfo=UTC),
    ),
    datetime(2027, 10, 31, 2, 30, tzinfo=PARIS, fold=1),
    datetime(2027, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET")),
    *(Colour.RED, Rank.FIRST, Word.YES, Pair(1, 2), Point(1)),
]

#: Annotations with values that the way may not be able to carry.
DOUBTFUL = [
    (datetime, datetime(2027, 1, 1, tzinfo=Seasonal())),
    *((float, it) for it in (float("nan"), float("inf"), 2**53 + 1)),
    *((float | None, float("nan")), (int, 2**64), (int, -(10**30)), (int, True)),
    *((str, "\ud800"), (str, b"a"), (str, Decimal(1)), (str, Colour.RED)),
    *((bytes, bytearray(b"a")), (bytes, "YQ=="), (Decimal, 1.5), (Decimal, "1")),
    *((date, datetime(2027, 1, 1)), (Colour, 1), (Pair, (1, 2)), (Point, {"x": 1})),
    *((Point, Pixel(1)), (Point, Point(1, (2,))), (Row, {"a": 1, "b": (), "c": 3})),
    *((Any, it) for it in (Text("a"), Counter("a"), OrderedDict(a=1), bytearray(1))),
    *((dict[str, int], {1: 1}), (dict[int | str, int], {1: 1, "1": 2})),
]


def portrait(value):
    """Describe all that a program can see of a value, apart from the order of keys."""
    if isinstance(value, dict):
        parts = sorted((portrait(k), portrait(v)) for k, v in value.items())
    elif isinstance(value, set | frozenset):
        parts = sorted(map(portrait, value))
    elif isinstance(value, list | tuple):
        parts = [*map(portrait, value)]
    else:
        parts = portrait(vars(value)) if is_dataclass(value) else repr(value)
    return f"{type(value).__name__}:{parts}"


def generate(rng, depth):
    """Return an annotation, a value, and whether the call must succeed."""
    if not depth:
        if rng.random() < 0.25:
            return *rng.choice(DOUBTFUL), False
        value = rng.choice(EXACT)
        hint, is_exact = type(value), True
    else:
        item, part, is_exact = generate(rng, depth - 1)
        exact = [
            (list[item], [part, part]),
            (tuple[item, ...], (part,)),
            (tuple[int, item], (1, part)),
            (dict[str, item], {"a": part}),
            (dict[int, item], {1: part}),
        ]
        doubtful = [
            (list[item], (part,)),
            (tuple[item, ...], [part]),
            (abc.Sequence[item], (part,)),
            (abc.Iterable[item], [part]),
        ]
        if isinstance(part, abc.Hashable) and not isinstance(part, tuple):
            doubtful += [
                (set[item], {part}),
                (set[item], frozenset({part})),
                (list[item], {part}),
                (dict[item, int], {part: 1}),
            ]
        chosen = rng.choice(exact + doubtful)
        is_exact &= any(chosen is it for it in exact)
        hint, value = chosen
    if rng.random() < 0.2:
        return rng.choice((Any, object, abc.Hashable)), value, False
    return hint, value, is_exact


def method_with(**annotations):
    def echo(self, value=None):
        return value

    echo.__annotations__ = {"value": int, **annotations}
    namespace = {"echo": command(echo)}
    application = Application(make_dataclass("App", [], namespace=namespace))
    return application, RemoteMethod(application.commands["echo"])


def as_argument(hint, value):
    _, method = method_with(value=hint)
    invocation = method.read_call(method.write_arguments([value], {}))
    return method.command.decode(invocation.arguments)["value"]


def as_result(hint, value):
    application, method = method_with(**({} if hint is Any else {"return": hint}))
    outcome = encode_outcome(application, method.command, (value, None))
    if not outcome.startswith(RESULT):
        raise TypeError(outcome)
    response = json.loads(b'{"result": %b}' % outcome[1:])
    return method.read_result(
        response["result"], response.get("zones"), is_lossy="lossy" in response
    )


@pytest.mark.medium
@pytest.mark.parametrize("send", [as_argument, as_result])
def test_value_arrives_unchanged_or_the_call_raises(send):
    rng = Random(0)
    for _ in range(600):
        hint, value, is_exact = generate(rng, rng.randrange(3))
        try:
            arrived = send(hint, value)
        except TypeError:
            assert not is_exact, (hint, value)
        else:
            assert portrait(arrived) == portrait(value), hint


@pytest.mark.parametrize("send", [as_argument, as_result])
@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (float, 0, 0.0),
        (list[float], [1, 0.5], [1.0, 0.5]),
        (dict[str, int], Counter("a"), {"a": 1}),
        (dict[str, list[int]], defaultdict(list, a=[1]), {"a": [1]}),
        (tuple[int, int], Pair(1, 2), (1, 2)),
        (str, Word.YES, "yes"),
        (dict[str, Any], Counter("a"), {"a": 1}),
        (Order, Order(Counter("a"), [0]), Order({"a": 1}, [0.0])),
        (Row, {"b": (2,), "a": 1}, {"a": 1, "b": (2,)}),
        (Any, {"a": [1, 1.0, True, None]}, {"a": [1, 1.0, True, None]}),
    ],
)
def test_equal_value_of_the_annotated_type_is_accepted(send, hint, value, expected):
    assert portrait(send(hint, value)) == portrait(expected)


@pytest.mark.parametrize("send", [as_argument, as_result])
def test_each_doubtful_value_arrives_unchanged_or_the_call_raises(send):
    for hint, value in DOUBTFUL:
        with suppress(TypeError):
            assert portrait(send(hint, value)) == portrait(value), hint


NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("hint", "sent", "arrived"),
    [
        (list[Any], [1], [True]),
        (list[int], [1, 2], [2, 1]),
        (list[list[int]], [[1], []], [[], [1]]),
        (Order, Order(None, [], 1), Order(None, [], True)),
        (Decimal, Decimal("9.50"), Decimal("9.5")),
        (datetime, NOON.astimezone(PARIS), NOON),
        (Annotated[Any, Meta(title="x")], Counter("a"), {"a": 1}),
        (list[Any] | None, [Counter("a")], [{"a": 1}]),
    ],
)
def test_value_that_is_equal_or_has_the_same_parts_may_still_have_changed(
    hint, sent, arrived
):
    assert is_unchanged(hint, sent, sent)
    assert not is_unchanged(hint, sent, arrived)


@pytest.mark.parametrize(
    ("hint", "value", "error"),
    [
        (float, 2**53, None),
        (float, float("nan"), None),
        (float, 2**53 + 1, "would be rounded"),
        (time, time(12, tzinfo=Seasonal()), None),
        (datetime, NOON.replace(tzinfo=Seasonal()), "would become a fixed offset"),
    ],
)
def test_members_own_call_is_refused_if_its_argument_would_lose_precision(
    hint, value, error
):
    application, _ = method_with(value=hint)
    with pytest.raises(TypeError, match=error) if error else nullcontext():
        application.encode_call(application.cls.echo, [value], {})


def test_nested_value_is_compared_only_once():
    comparisons = []

    class Counted(str):
        __slots__ = ()
        __hash__ = None

        def __eq__(self, other):
            comparisons.append(other)
            return True

    assert is_unchanged(Any, [[Counted()]], [[Counted()]])
    assert len(comparisons) == 1


def test_set_is_accepted_in_any_order():
    numbers = {*range(0, 1024, 8)} - {*range(64, 960)}
    assert as_result(set[int], numbers) == numbers


def test_exception_keeps_its_tuples():
    error = KeyError((1, [(2,), {"a": ()}]))
    error.seat = "A", 7
    raised = Raised(**json.loads(encode_exception(error, __name__)))
    rebuilt = rebuild_exception(raised, __name__)
    assert portrait([rebuilt.args, vars(rebuilt)]) == portrait(
        [error.args, vars(error)]
    )
