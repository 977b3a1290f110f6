"""Random classes, values for them, and edits of them."""

import enum
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import reduce
from operator import or_
from random import Random
from typing import Annotated, Any, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import attrs
import msgspec

from hraftd.replicated import command

LEAVES = {
    int: [0, 1, -7, 2**63],
    float: [0.0, 3, -0.0, 1.5, float("nan"), float("inf")],
    str: ["", "a", "\u00e9\0"],
    bytes: [b"", b"\xff"],
    bool: [False, True],
    Decimal: [Decimal(0), Decimal("1.50"), Decimal("sNaN"), Decimal("-Infinity")],
    datetime: [datetime(2020, 1, 1), datetime(1, 1, 2, tzinfo=UTC)],
    date: [date.min, date.max],
    timedelta: [timedelta(0), timedelta(-1, 0, 1)],
    UUID: [UUID(int=0), UUID(int=7)],
    Any: [None, 1, "a", 2.5],
}


class Text(str):
    __slots__ = ()


#: Values that few annotations can store.
MISFITS = [
    *(None, True, 2**53 + 1, 2**70, "\ud800", Text("a"), Decimal(1), (1,), object),
    *(frozenset(), datetime(2020, 1, 1, fold=1), UUID(int=1), range(2)),
]

STYLES = ["dataclass", "slots", "frozen", "attrs", "attrs with dict", "struct"]
STYLES += ["array", "closed", "sparse", "named tuple", "typed dict"]


@dataclass
class Field:
    name: str
    type: "Type"
    has_default: bool
    encoded_name: str | None = None


@dataclass
class Type:
    """
    An annotation in a form that is easy to edit.

    :ivar kind: a key of :data:`LEAVES`, one of :data:`STYLES`, or another word.
    """

    kind: Any
    items: list["Type"] = field(default_factory=list)
    fields: list[Field] = field(default_factory=list)
    #: The largest value of a bounded integer or an enum, or the tag of a struct.
    number: int | None = None
    has_hostile_eq: bool = False

    def walk(self):
        yield self
        for child in [*self.items, *(each.type for each in self.fields)]:
            yield from child.walk()


def random_type(random, depth=3):
    kind = random.choice(["leaf", "limited"][: 1 + (random.random() < 0.5)])
    if depth and random.random() < 0.85:
        kinds = ["list", "dict", "keyed", "tuple", "optional", "union"]
        kind = random.choice(kinds + ["record"] * 5)
    match kind:
        case "leaf":
            return Type(random.choice([*LEAVES]))
        case "limited":
            return Type(random.choice(["bounded", "validated", "enum"]), number=2)
        case "record":
            return _random_record(random, random.choice(STYLES), depth)
        case "union":
            return Type(kind, [_variant(tag) for tag in range(2)])
    return Type(kind, [random_type(random, depth - 1)])


def _variant(tag):
    return Type("struct", fields=[Field("amount", Type(int), False)], number=tag)


def _random_record(random, style, depth):
    size = random.randint(1, 3)
    required = random.randint(0, size)
    may_hide = style in STYLES[:5] and random.random() < 0.3
    fields = [
        Field("_" * may_hide + f"f{n}", random_type(random, depth - 1), n >= required)
        for n in range(size)
    ]
    return Type(style, fields=fields, has_hostile_eq=random.random() < 0.1)


def _refuse(*_):
    raise SystemExit("values must not be compared")


@dataclass(frozen=True)
class Key:
    number: int


class Version:
    """
    A replicated class, built from the type of its items.

    :ivar cls: has the commands ``put``, which stores its argument, and ``plant``, which
        makes up values itself.
    """

    def __init__(self, item, *, has_default=False):
        self.item = item
        self._classes = {}
        annotation = self._annotation(item)
        make = self.value

        def put(self, value, note=0):
            self.items.append(value)

        def plant(self, seed: int, mischief: float):
            random = Random(seed)
            for _ in range(random.randint(1, 25)):
                self.items.append(make(item, random, mischief))
            if random.random() < mischief * 5:
                self.items.append(self.items[-1])

        put.__annotations__ = {"value": annotation, "note": int}
        put.__defaults__ = (0,) if has_default else None
        self.cls = make_dataclass(
            "App",
            [("items", list[annotation], field(default_factory=list))],
            namespace={"put": command(put), "plant": command(plant)},
        )

    def _annotation(self, spec):
        items = [self._annotation(item) for item in spec.items]
        match spec.kind:
            case "list":
                return list[items[0]]
            case "dict":
                return dict[str, items[0]]
            case "keyed":
                return dict[Key, items[0]]
            case "tuple":
                return tuple[items[0], ...]
            case "optional":
                return items[0] | None
            case "union":
                return reduce(or_, items)
            case "bounded":
                return Annotated[int, msgspec.Meta(le=spec.number)]
            case "validated":
                check = attrs.field(
                    type=int, validator=attrs.validators.le(spec.number)
                )
                cls = attrs.make_class("Checked", {"n": check})
                cls.__annotations__ = {"n": int}
            case "enum":
                cls = enum.Enum("Choice", {f"C{n}": n for n in range(spec.number + 1)})
            case str():
                cls = self._record(spec)
            case _:
                return spec.kind
        self._classes[id(spec)] = cls
        return cls

    def default(self, spec):
        return self.value(spec, None)

    def _record(self, spec):
        style = spec.kind
        hints = {each.name: self._annotation(each.type) for each in spec.fields}
        defaults = {
            each.name: lambda inner=each.type: self.default(inner)
            for each in spec.fields
            if each.has_default
        }
        namespace = {"__eq__": _refuse} if spec.has_hostile_eq else {}
        if style == "typed dict":
            optional = {name: NotRequired[hints[name]] for name in defaults}
            return TypedDict("Record", hints | optional)
        if style == "named tuple":
            return NamedTuple("Record", [*hints.items()])
        if style.startswith("attrs"):
            members = {
                name: attrs.field(factory=defaults.get(name), alias=name)
                for name in hints
            }
            body = {"__annotations__": hints, **members, **namespace}
            define = attrs.define(slots=style == "attrs", kw_only=True)
            return define(type("Record", (), body))
        if style in ("dataclass", "slots", "frozen"):
            members = [
                (name, hint, field(default_factory=defaults[name]))
                if name in defaults
                else (name, hint)
                for name, hint in hints.items()
            ]
            options = {"slots": style == "slots", "frozen": style == "frozen"}
            return make_dataclass(
                "Record", members, namespace=namespace, kw_only=True, **options
            )
        members = [
            (
                each.name,
                hints[each.name],
                msgspec.field(
                    name=each.encoded_name,
                    default_factory=defaults.get(each.name, msgspec.NODEFAULT),
                ),
            )
            for each in spec.fields
        ]
        return msgspec.defstruct(
            "Record",
            members,
            kw_only=True,
            tag=spec.number,
            array_like=style == "array",
            forbid_unknown_fields=style == "closed",
            omit_defaults=style == "sparse",
        )

    def value(self, spec, random, mischief=0.0):
        """
        Return a value of a type; without ``random``, its default.

        :param mischief: the probability of a mistake in each part of the value.
        """
        if random and random.random() < mischief:
            return random.choice(MISFITS)

        def pick(options):
            # The last option is the one that an edit has added.
            return random.choice([*options, options[-1]]) if random else options[0]

        def some():
            size = pick([0, 1, 2, 5])
            return [self.value(spec.items[0], random, mischief) for _ in range(size)]

        cls = self._classes.get(id(spec))
        match spec.kind:
            case "list":
                return some()
            case "dict":
                return {str(-n): item for n, item in enumerate(some())}
            case "keyed":
                return {Key(n): item for n, item in enumerate(some())}
            case "tuple":
                return tuple(some())
            case "optional":
                is_none = pick([True, False])
                return None if is_none else self.value(spec.items[0], random, mischief)
            case "union":
                return self.value(pick(spec.items), random, mischief)
            case "bounded":
                return pick(range(spec.number + 1))
            case "validated" | "enum":
                return cls(pick(range(spec.number + 1)))
            case str():
                values = {
                    each.name: self.value(each.type, random, mischief)
                    for each in spec.fields
                    if not each.has_default or cls.__base__ is tuple or pick([0, 1])
                }
                record = cls(**values)
                if (
                    random
                    and random.random() < mischief
                    and hasattr(record, "__dict__")
                ):
                    vars(record)["stray"] = 1
                return record
        return pick(LEAVES[spec.kind])


def edit(item, random):
    """
    Change a type in place.

    :return: a description, and whether the manual calls this edit safe.
    """
    options = []
    for spec in item.walk():
        options += [(spec, name) for name in _edits_of(spec)]
    names = sorted({name for _, name in options})
    name = random.choice([*names, "default"])
    if name == "default":
        return name, True
    spec = random.choice([spec for spec, each in options if each == name])
    is_positional = spec.kind in ("array", "named tuple")
    match name:
        case "loosen":
            spec.number += 1
        case "tighten":
            spec.number -= 1
        case "add variant":
            spec.items.append(_variant(2))
        case "change tag":
            spec.items[-1].number = 9
        case "add field" | "add required field":
            spec.fields.append(Field("added", Type(int), name == "add field"))
        case "remove field":
            spec.fields.remove(random.choice(spec.fields))
        case "reorder":
            spec.fields.reverse()
        case "rename":
            spec.fields[0].encoded_name = "other"
        case "allow none":
            inner = Type(spec.kind, spec.items)
            spec.kind, spec.items = "optional", [inner]
        case "change type":
            spec.kind = str if spec.kind is int else int
    is_safe = name in ("loosen", "add variant") or (
        name in ("add field", "reorder") and not is_positional
    )
    return name, is_safe


def _edits_of(spec):
    if spec.kind in ("bounded", "validated", "enum"):
        return ["loosen", "tighten"]
    if spec.kind == "union":
        return ["add variant", "change tag"]
    if spec.kind in ("list", "dict"):
        return ["allow none"]
    if spec.kind in (int, str):
        return ["change type"]
    if spec.kind not in STYLES:
        return []
    names = ["add field", "add required field"]
    if len(spec.fields) > 1:
        names += ["remove field", "reorder"]
    return [*names, "rename"] if spec.kind == "struct" else names


def flatten(value, path="", seen=None):
    """
    Describe a value as a dict of leaves, without using hraftd or ``__eq__``.

    The description includes types, the order of dicts, attributes that are not fields,
    and mutable values that appear twice.
    """
    seen = {} if seen is None else seen
    cls = type(value)
    names = [
        *getattr(cls, "__struct_fields__", ()),
        *getattr(cls, "__dataclass_fields__", ()),
        *getattr(cls, "_fields", ()),
        *(each.name for each in getattr(cls, "__attrs_attrs__", ())),
    ]
    is_frozen = getattr(getattr(cls, "__dataclass_params__", None), "frozen", False)
    if cls in (list, dict) or (names and not is_frozen and cls.__base__ is not tuple):
        if id(value) in seen:
            return {path: f"the same as {seen[id(value)]}"}
        seen[id(value)] = path
    if names:
        names += getattr(value, "__dict__", ())
        children = {f".{name}": getattr(value, name) for name in sorted(set(names))}
    elif cls in (list, tuple):
        children = {f"[{number}]": item for number, item in enumerate(value)}
    elif cls is dict:
        children = {
            f".{key}" if _is_field(key) else f"[{number} {key!r}]": item
            for number, (key, item) in enumerate(value.items())
        }
    else:
        return {path: f"{cls.__name__} {value!r}"}
    leaves = {path: cls.__name__}
    for step, child in children.items():
        leaves |= flatten(child, path + step, seen)
    return leaves


def _is_field(key):
    return isinstance(key, str) and key[0].isalpha()
