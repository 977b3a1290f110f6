"""
Random classes whose containers are behind all kinds of annotations.

This imports nothing from hraftd at the top, so that a released version can run it as a
program: it then loads the checkpoints in a folder, which are named after their seeds.
"""

import pickle
import sys
from collections.abc import MutableMapping, Sequence
from dataclasses import dataclass, field, make_dataclass
from functools import reduce
from pathlib import Path
from random import Random
from typing import Annotated, Generic, NewType, TypeVar

import attrs
import msgspec

T = TypeVar("T")

#: How many items a container may have.
SIZES = 0, 1, 4, 9


@dataclass
class Box(Generic[T]):
    label: str
    contents: T


@dataclass
class Crate(Generic[T]):
    items: list[T]


def _record(random, hints):
    match random.choice(["dataclass", "attrs", "struct"]):
        case "dataclass":
            return make_dataclass("Record", [*hints.items()])
        case "attrs":
            return attrs.define(type("Record", (), {"__annotations__": hints}))
    return msgspec.defstruct(
        "Record",
        [*hints.items()],
        array_like=random.random() < 0.5,
        tag=random.random() < 0.5,
        rename=random.choice([None, "upper"]),
    )


def _random_type(random, depth):
    """Return an annotation, and a function that makes a value of it."""
    if not depth:
        return int, lambda: random.randrange(1000)
    item, make = _random_type(random, depth - 1)

    def some():
        return [make() for _ in range(random.choice(SIZES))]

    def keyed():
        return {f"key {number}": each for number, each in enumerate(some())}

    other, make_other = _random_type(random, random.randrange(depth))
    record = _record(random, {"first": item, "number": int, "last": other})

    class Subclass(Crate[item]):
        pass

    hint, maker = random.choice(
        [
            (list[item], some),
            (dict[str, item], keyed),
            (Sequence[item], some),
            (MutableMapping[str, item], keyed),
            (record, lambda: record(make(), 1, make_other())),
            (Box[item], lambda: Box("box", make())),
            (Subclass, lambda: Subclass(some())),
        ]
    )
    wrappers = hint, NewType("Wrapped", hint), Annotated[hint, "note"], hint | None
    return random.choice([hint, *wrappers]), maker


def random_object(seed):
    """Return an instance of a new class."""
    random = Random(seed)
    types = {name: _random_type(random, 3) for name in ("a", "b")}
    fields = [
        (name, list[types[name][0]], field(default_factory=list)) for name in types
    ]
    values = ([make() for _ in range(4)] for _, make in types.values())
    return make_dataclass("App", fields)(*values)


def load_all(folder):
    from hraftd.replicated.checkpoints.codec import Part, from_chunks
    from hraftd.replicated.classes import Application
    from hraftd.replicated.journal.batches import decode_header

    for path in Path(folder).iterdir():
        expected = random_object(int(path.name))
        codec = Application(type(expected)).checkpoints
        header, *records = from_chunks(pickle.loads(path.read_bytes()))
        decode_header(header)
        parts = [msgspec.msgpack.decode(record, type=Part) for record in records]
        loaded = reduce(codec.merge, parts, None)
        print("same" if repr(loaded) == repr(expected) else f"{path.name} differs")


if __name__ == "__main__":
    load_all(sys.argv[1])
