"""For generated annotations, a remote result is what a member would return."""

import json
import typing
from collections import abc, deque
from dataclasses import make_dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from itertools import product
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest

from hraftd.replicated import command
from hraftd.replicated.classes import Application
from hraftd.replicated.journal.outcomes import RESULT, encode_outcome
from hraftd.replicated.remote.json_calls import RemoteMethod

LEAVES = [
    *(1, 1.5, "text", b"bytes", Decimal("9.50"), UUID(int=1), date(2027, 1, 1)),
    datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Paris")),
    Enum("Colour", "RED").RED,
]


def record(hint, value):
    cls = make_dataclass("Record", [("field", hint)])
    return cls, cls(value)


def listed(cls):
    return lambda hint, value: (cls[hint], [value])


#: Each makes an annotation and its value out of a smaller pair.
SUPPORTED = [
    *map(listed, [list, typing.Iterable, abc.Iterable, abc.Sequence, abc.Collection]),
    *map(listed, [abc.Reversible, abc.Container]),
    lambda hint, value: (tuple[hint, ...], (value,)),
    lambda hint, value: (abc.Mapping[int, hint], {1: value}),
    lambda hint, value: (hint | None, value),
    lambda hint, value: (typing.Annotated[hint, "note"], value),
    record,
]
OTHERS = [
    lambda hint, value: (dict[int | str, hint], {1: value}),
    lambda hint, value: (abc.Sized, [value]),
    lambda hint, value: (deque[hint], deque([value])),
    lambda hint, value: (abc.Iterable[hint] | int, [value]),
    lambda hint, value: (abc.Hashable, Decimal(1)),
]


def received(hint, value):
    def get(self):
        return value

    get.__annotations__ = {"return": hint}
    application = Application(
        make_dataclass("App", [], namespace={"get": command(get)})
    )
    method = RemoteMethod(application.commands["get"])
    outcome = encode_outcome(application, method.command, (value, None))
    if not outcome.startswith(RESULT):
        raise TypeError(outcome)
    response = json.loads(b'{"result": %b}' % outcome[1:])
    return method.read_result(
        response["result"], response.get("zones"), is_lossy="lossy" in response
    )


@pytest.mark.slow
def test_result_is_unchanged_or_the_call_fails():
    for number, (outer, inner) in enumerate(product(SUPPORTED + OTHERS, repeat=2)):
        for leaf in LEAVES[number % 3 :: 3]:
            hint, value = outer(*inner(type(leaf), leaf))
            try:
                assert repr(received(hint, value)) == repr(value), hint
            except TypeError:
                assert outer in OTHERS or inner in OTHERS, hint


class Named(typing.Protocol):
    name: str


def fields(make):
    def wrap(hint, value):
        cls = make("Record", [("field", hint), ("price", Decimal)])
        return cls, cls(field=value, price=Decimal(1))

    return wrap


def typed_dict(name, pairs):
    return typing.TypedDict(name, dict(pairs))


#: Annotations that do not say what JSON stands for, with values that they allow.
OPEN = [
    *product([abc.Hashable, typing.TypeVar("Key", bound=abc.Hashable)], LEAVES),
    *product([abc.Sized], ["a", b"a", ["a"], ("a",), [Decimal(1)], {"a": 1}, {1: 1}]),
    *product(
        [dict[abc.Hashable, int], dict[int | str, int], abc.Iterable[int | str]],
        [{}, {"a": 1}, {"1": 1}, {1: 1}],
    ),
    *product([abc.Iterable[str | bytes], abc.Iterable[Named]], [[], ["a"], [b"a"]]),
    *product([abc.Iterable[int]], [[True], b"a"]),
    (abc.Iterable, "text"),
    (dict[str | None, int], {"a": 1}),
    (dict[int | str, int] | None, None),
]
WRAPPERS = [
    *SUPPORTED,
    *map(fields, [typing.NamedTuple, msgspec.defstruct, typed_dict]),
    lambda hint, value: (tuple[int, hint], (1, value)),
]


@pytest.mark.medium
@pytest.mark.parametrize("wrap", WRAPPERS)
def test_result_is_refused_only_if_json_would_change_it(wrap):
    for hint, part in OPEN:
        is_kept = repr(json.loads(json.dumps(part, default=str))) == repr(part)
        outer, value = wrap(hint, part)
        if is_kept:
            assert repr(received(outer, value)) == repr(value), outer
        else:
            with pytest.raises(TypeError, match="has run"):
                received(outer, value)


@pytest.mark.parametrize(
    ("hint", "value"),
    [(typing.Any, Decimal(1)), (dict, {1: 2}), (abc.Iterable[str], ("a",))],
)
def test_result_that_would_be_converted_is_refused(hint, value):
    with pytest.raises(TypeError, match="has run, but its result would arrive changed"):
        received(hint, value)


def test_items_that_do_not_match_their_class_are_refused():
    with pytest.raises(TypeError, match="does not match"):
        received(abc.Iterable[Decimal], ["many"])


def test_text_is_an_iterable_of_text():
    assert received(abc.Iterable[str], "text") == "text"


@pytest.mark.medium
@pytest.mark.parametrize("leaf", LEAVES, ids=repr)
def test_iterable_may_be_a_dict_a_view_or_an_iterator(leaf):
    for value in {leaf: 1}, {1: leaf}.values(), iter([leaf]):
        assert [*received(abc.Iterable[type(leaf)], value)] == [leaf]
