"""Generates the source code of a module with a replicated class, and calls to it."""

import sys
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import NamedTuple

IMPORTS = """\
import attr, attrs, dataclasses, enum, msgspec
from dataclasses import dataclass
from datetime import *
from decimal import Decimal
from typing import *
from uuid import UUID
from zoneinfo import ZoneInfo
from msgspec import Meta, Struct
from hraftd.replicated import command
T = TypeVar('T')
"""


ENUMS = [f"class {{}}(enum.{base}):" for base in ("Enum", "IntEnum", "StrEnum", "Flag")]
KEYS = [
    "@dataclass(frozen=True)\nclass {}:",
    "@attrs.frozen\nclass {}:",
    "class {}(Struct, frozen=True):",
    "class {}(Struct, frozen=True, array_like=True):",
    "class {}(NamedTuple):",
]
RECORDS = [
    *KEYS,
    "@dataclass\nclass {}:",
    "@dataclass(slots=True, kw_only=True)\nclass {}:",
    "@attrs.define\nclass {}:",
    "@attr.s(auto_attribs=True)\nclass {}:",
    "class {}(Struct, tag=True, omit_defaults=True):",
    "class {}(Struct, rename='upper'):",
    "class {}(Struct, forbid_unknown_fields=True):",
    "class {}(TypedDict):",
    "class {}(TypedDict, total=False):",
]
TAGGED = [
    "class {}(Struct, tag=True):",
    "class {}(Struct, tag=str.lower):",
    "class {}(Struct, tag=True, omit_defaults=True):",
]
GENERICS = [
    "@dataclass\nclass {}(Generic[T]):",
    "@attrs.define\nclass {}(Generic[T]):",
    "class {}(Struct, Generic[T]):",
    "class {}(NamedTuple, Generic[T]):",
    "class {}(TypedDict, Generic[T], total=False):",
    "@dataclass\nclass {}[T]:",
]
ALIASES = [
    "{0} = {1}",
    "{0}: TypeAlias = {1}",
    "{0} = NewType('{0}', {1})",
    "{0} = Annotated[{1}, 'a remark']",
    "type {0} = {1}",
]
APPLICATIONS = [
    "from dataclasses import field\n@dataclass\nclass {}:",
    "from msgspec import field\nclass {}(Struct):",
    "field = lambda default_factory: attrs.Factory(default_factory)\n"
    "@attrs.define\nclass {}:",
]


class Type(NamedTuple):
    """An annotation, and expressions that cover all of its alternatives and limits."""

    hint: str
    values: list[str]


STATE = Type("State", ["State.HELD", "State.PAID", "State.SENT"])
LEAVES = [
    Type("int", ["0", "7", "-2**40"]),
    Type("bool", ["False", "True"]),
    Type("float", ["0.0", "2.5", "3.0"]),
    Type("str", ["''", "'1.5'", "'b'", "'2024-05-06'"]),
    Type("bytes", ["b''", "b'1.5'"]),
    Type("Decimal", ["Decimal(0)", "Decimal('1.50')"]),
    Type("UUID", ["UUID(int=0)", "UUID(int=7)"]),
    Type("date", ["date(2000, 1, 1)", "date(2024, 5, 6)"]),
    Type(
        "datetime",
        [
            "datetime(2000, 1, 1)",
            "datetime(2024, 5, 6, 7, tzinfo=UTC)",
            "datetime(2024, 5, 6, 7, tzinfo=timezone(timedelta(hours=-3)))",
            "datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo('Europe/Paris'))",
        ],
    ),
    Type("int | None", ["None", "2", "-70"]),
    Type("int | str", ["0", "'b'", "'1.5'", "70"]),
    Type("Literal['a', 'b']", ["'a'", "'b'"]),
    Type("Annotated[int, Meta(ge=0, le=9)]", ["0", "9"]),
    Type("Annotated[int, Meta(ge=0, le=50)]", ["0", "2", "50"]),
    Type("tuple[int, int]", ["(0, 0)", "(1, 2)"]),
    *(STATE, STATE),
    Type("State | None", ["None", *STATE.values]),
    Type("Any", ["None", "7", "'b'", "2.5"]),
]

#: Patterns for an annotation and a value that contain another.
WRAPPERS = [
    ("{0}", "{0}"),
    ("list[{0}]", "[{0}, {0}]"),
    ("tuple[{0}, ...]", "({0},)"),
    ("tuple[int, {0}]", "(1, {0})"),
    ("dict[str, {0}]", "{{'b': {0}, 'a': {0}}}"),
    ("dict[int, list[{0}]]", "{{2: [], 1: [{0}]}}"),
    ("Annotated[list[{0}], Meta(max_length=2)]", "[{0}, {0}]"),
    ("Box[{0}]", "Box(content={0}, label='x')"),
]

FUNCTIONS = """\
RATE = 3
LIMITS = {'low': 2, 'high': 40}
def fee(amount, floor=1):
    share = amount // RATE
    return max(share, floor)"""
PAY = """\
net = amount * times - fee(amount)
if net > LIMITS['high']:
    net = net - self.discount(net, 4)
for step in range(2):
    self.total += net + step
self.payments.append(sum(part * 2 for part in (net, 1)))
self.receipts.append(Receipt(amount, net))"""
LOCALS = "net", "step", "part", "share"


@dataclass
class Definition:
    """
    A class, a method or a run of statements.

    :ivar members: the fields of a class, or the parameters of a method.
    :ivar heads: the other ways to begin the definition.
    """

    name: str
    head: str = ""
    members: list[str] = field(default_factory=list)
    body: list[str] = field(default_factory=list)
    heads: list[str] = field(default_factory=list)

    @property
    def is_method(self):
        return self.head.endswith("(self,")

    @property
    def source(self):
        if self.is_method:
            parameters = [f"    {each}," for each in self.members]
            lines = [*self.head.split("\n"), *parameters, "):", *_indent(self.body)]
            return "\n".join(_indent(lines))
        if self.head:
            return "\n".join([self.head, *_indent(self.members + self.body)])
        return "\n".join(self.body)


def _indent(lines):
    return [f"    {line}" for line in lines]


def method(name, parameters, body, decorator="@command\n"):
    return Definition(name, f"{decorator}def {name}(self,", parameters, body)


class Call(NamedTuple):
    command: str
    #: By parameter, an expression.
    arguments: dict[str, str]


class Program:
    """
    A random module whose replicated class is ``App``.

    :ivar types: by name, the type of each parameter of a command.
    """

    def __init__(self, random):
        self._random = random
        self.definitions = []
        self.prologue = random.choice(["", "from __future__ import annotations\n"])
        states = [f"{name} = enum.auto()" for name in ("HELD", "PAID", "SENT")]
        self._define("State", ENUMS, states)
        self._define("Box", GENERICS, ["content: T", "label: str = ''"])
        self._define("Receipt", KEYS, ["gross: int", "charged: int = 0"])
        inner = self._inner_type()
        outer = self._record("Outer", RECORDS, self._wrap(inner))
        item, kept = (self._wrap(random.choice([inner, outer])) for _ in range(2))
        note, spare, idle = random.choices(LEAVES, k=3)
        self.types = {
            "item": item,
            "note": note,
            "spare": spare,
            "amount": Type("Annotated[int, Meta(le=100)]", ["0", "4", "30", "100"]),
            "times": Type("int", ["1", "2"]),
        }
        #: A program passes some optional arguments, and never others.
        self._optional = random.sample(["note", "spare", "times"], 2)
        self.definitions.append(Definition("fee", body=FUNCTIONS.split("\n")))
        fields = [
            f"items: list[{item.hint}] = field(default_factory=list)",
            f"notes: list[{note.hint}] = field(default_factory=list)",
            f"kept: dict[int, {kept.hint}] = field(default_factory=dict)",
            "payments: list[float] = field(default_factory=list)",
            "receipts: list[Receipt] = field(default_factory=list)",
            "total: int = 0",
            declare("idle", idle),
        ]
        self._define("App", APPLICATIONS, fields)
        self.definitions += [
            method(
                "put",
                [f"item: {item.hint}", declare("note", note), declare("spare", spare)],
                ["self.items.append(item)", "self.notes.append(note)"],
            ),
            method(
                "fill",
                [],
                [f"self.kept[len(self.kept)] = {random.choice(kept.values)}"],
            ),
            method(
                "pay",
                [f"amount: {self.types['amount'].hint}", "times: int = 1"],
                PAY.split("\n"),
            ),
            method("discount", ["price", "parts"], ["return price // parts"], ""),
        ]
        # Copying it would be most of the cost of an edit.
        del self._random

    def __getitem__(self, name):
        return next(each for each in self.definitions if each.name == name)

    @property
    def source(self):
        sources = [each.source for each in self.definitions]
        return "\n".join([self.prologue + IMPORTS, *sources, ""])

    def with_attribute(self, line):
        """Return a copy whose replicated class has another attribute."""
        program = deepcopy(self)
        program["App"].body.append(line)
        return program

    def call(self, command, random):
        """Return a call with random arguments. Only the first parameter is required."""
        names = [each.partition(":")[0] for each in self[command].members]
        optional = [n for n in names[1:] if n in self._optional]
        given = names[:1] + [n for n in optional if random.random() < 0.7]
        return Call(command, {n: random.choice(self.types[n].values) for n in given})

    def _define(self, name, heads, members):
        heads = [head.format(name) for head in heads]
        head = self._random.choice(heads)
        self.definitions.append(Definition(name, head, members, heads=heads))
        return head

    def _inner_type(self):
        match self._random.randrange(6):
            case 0:
                left, right = (self._record(name, TAGGED) for name in ("Left", "Right"))
                return Type("Left | Right", left.values + right.values)
            case 1:
                key = self._random.choice([self._record("Key", KEYS), STATE])
                values = [f"{{{each}: 1}}" for each in key.values]
                return Type(f"dict[{key.hint}, int]", values)
            case 2:
                return self._random.choice(LEAVES)
        return self._record("Inner", RECORDS)

    def _record(self, name, heads, nested=None):
        """Define a class with a few fields, and return its type."""
        random, prefix = self._random, name.lower()
        types = {f"{prefix}_{letter}": random.choice(LEAVES) for letter in "abc"}
        members = [declare(*pair) for pair in types.items()]
        required = set()
        if nested:
            members.insert(0, f"nested: {nested.hint}")
            types, required = {"nested": nested} | types, {"nested"}
        if self._define(name, heads, members).endswith("(TypedDict):"):
            required = set(types)
        values = []
        for number in range(max(len(each.values) for each in types.values())):
            given = [
                f"{n}={t.values[number % len(t.values)]}" for n, t in types.items()
            ]
            some = [
                argument
                for n, argument in zip(types, given, strict=True)
                if n in required or random.random() < 0.4
            ]
            values += [f"{name}({', '.join(each)})" for each in (given, some)]
        return Type(name, values)

    def _wrap(self, inner):
        """Return a type that contains another, perhaps as an option or by an alias."""
        random = self._random
        hint, value = random.choice(WRAPPERS)
        hint, values = hint.format(inner.hint), [*map(value.format, inner.values)]
        if random.random() < 0.3:
            name = f"Alias{len(self.definitions)}"
            hints = [hint, *(other.format(inner.hint) for other, _ in WRAPPERS[:3])]
            heads = [each.format(name, other) for other in hints for each in ALIASES]
            head = random.choice(ALIASES).format(name, hint)
            self.definitions.append(Definition(name, head, heads=heads))
            hint = name
        if random.random() < 0.2:
            return Type(f"Optional[{hint}]", [*values, "None"])
        return Type(hint, values)


def declare(name, leaf):
    """Return a field or a parameter with a default."""
    return f"{name}: {leaf.hint} = {leaf.values[0]}"


_numbers = count()


@contextmanager
def importer():
    """Provide a function that saves source code in a new file, and imports it."""
    names = []

    def load(source):
        names.append(name := f"generated_{next(_numbers)}")
        path = Path(directory, f"{name}.py")
        path.write_text(source, "utf-8")
        module = sys.modules[name] = ModuleType(name)
        module.__file__ = str(path)
        exec(compile(source, path, "exec"), vars(module))
        return module

    with TemporaryDirectory() as directory:
        try:
            yield load
        finally:
            for name in names:
                del sys.modules[name]
