"""An argument of a subclass of a built-in type behaves like its plain value."""

from dataclasses import dataclass, make_dataclass
from enum import Enum, IntEnum, StrEnum
from random import Random
from typing import Any

import attrs
import msgspec
import pytest

from hraftd.replicated import command
from hraftd.replicated.classes import Application
from hraftd.replicated.remote.json_calls import RemoteMethod
from tests.replicated.virtual import VirtualMembers
from tests.tools.seeds import SEED

SAMPLES = {
    str: ["", "tea", "é\n"],
    bytes: [b"", b"\0\xff"],
    int: [0, -5, 2**63],
    float: [-0.0, 1.5],
}


def subclass(base):
    """Return a subclass whose own conversions give wrong answers."""
    lies = {"__str__": "lie", "__bytes__": b"lie", "__int__": 99, "__float__": 9.9}
    methods = {name: lambda _, lie=lie: lie for name, lie in lies.items()}
    return type("Special", (base,), {**methods, "__repr__": lambda _: "special"})


def disguised(value, random):
    base = type(value)
    if base in (str, int) and random.random() < 0.2:
        return Enum("Choice", {"only": value}, type=base).only
    return subclass(base)(value) if random.random() < 0.7 else value


def scalar(random, kinds):
    kind = random.choice(kinds)
    value = random.choice(SAMPLES[kind])
    return kind, value, disguised(value, random)


def generate(random, depth=3):
    """Return an annotation, a plain value, and the same value made of subclasses."""
    if not depth:
        return scalar(random, [*SAMPLES])
    shape = random.choice(["any", "list", "tuple", "dict", "record", "optional"])
    if shape == "any":
        _, key, special_key = scalar(random, [str])
        _, plain, special = scalar(random, [str, int, float])
        return Any, {key: [plain]}, {special_key: disguised([special], random)}
    hint, plain, special = generate(random, random.randrange(depth))
    if shape == "optional":
        return hint | None, plain, special
    if shape == "list":
        return list[hint], [plain], disguised([special], random)
    if shape == "tuple":
        return tuple[hint, ...], (plain,), disguised((special,), random)
    if shape == "dict":
        kind, key, special_key = scalar(random, [str, int])
        items = disguised({special_key: special}, random)
        return dict[kind, hint], {key: plain}, items
    record = random.choice(
        [
            make_dataclass("Record", [("x", hint)]),
            msgspec.defstruct("Record", [("x", hint)]),
            attrs.make_class("Record", {"_x": attrs.field(type=hint)}),
        ]
    )
    if attrs.has(record):
        record.__annotations__ = {"_x": hint}
    return record, record(plain), record(special)


def class_taking(hint):
    def show(self, value) -> str:
        self.seen = repr(value)
        return self.seen

    show.__annotations__["value"] = hint
    return make_dataclass("App", [("seen", str, "")], namespace={"show": command(show)})


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(SEED, SEED + 5))
def test_command_receives_the_plain_value_from_local_and_remote_calls(seed):
    random = Random(seed)
    for _ in range(40):
        hint, plain, special = generate(random, random.randrange(4))
        show = Application(class_taking(hint)).commands["show"]
        local = show.decode(show.encode([special], {}).arguments)
        method = RemoteMethod(show)
        assert repr(local) == repr({"value": plain})
        if "AnyType" in repr(msgspec.inspect.type_info(hint)):
            # Nothing asks for the base type there, so a remote call refuses a subclass.
            special = plain
        remote = method.read_arguments(method.write_arguments([special], {}))
        assert repr(remote) == repr(local)


def test_callers_own_member_sees_the_plain_value_too():
    cluster = VirtualMembers(class_taking(list[str]))
    assert cluster.call("a", "show", [subclass(str)("tea")]) == "['tea']"
    assert {cluster.state(name).seen for name in "abc"} == {"['tea']"}


@dataclass
class Parcel:
    weight: int = 0


class Letter(Parcel):
    pass


class Folded(str):
    """Text whose instances are all different keys."""

    __eq__, __hash__ = object.__eq__, object.__hash__


Size = IntEnum("Size", ["small"])
Colour = StrEnum("Colour", ["red"])


@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (float, subclass(int)(2), "2.0"),
        (Size, Size.small, "<Size.small: 1>"),
        (Any, True, "True"),
    ],
)
def test_annotation_decides_what_arrives(hint, value, expected):
    show = Application(class_taking(hint)).commands["show"]
    assert repr(show.decode(show.encode([value], {}).arguments)["value"]) == expected


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Parcel, Letter()),
        (int, True),
        (int, subclass(str)("1")),
        (int, subclass(int)(2**64)),
        (Colour, subclass(str)("red")),
        (str, object()),
        (dict[str, int], {Folded("a"): 1, Folded("a"): 2}),
    ],
)
def test_other_mismatches_are_refused(hint, value):
    with pytest.raises(TypeError, match="argument value"):
        Application(class_taking(hint)).commands["show"].encode([value], {})
