"""
Finds and describes the code and the constants that a function depends on.

The search follows names: to the functions, classes and constants of the function's own
module, and to the members of the classes that it has met. It looks only at the objects
that are running, never at the statements that made them, so a file that was replaced
after its import cannot mislead it.

Each description has a *basis*, which says what else it depends on:

- Normally nothing. A function is described by its source code, a constant by its value,
  and a library's object, such as a validator, by its settings.
- The version of Python, if a function has no source and is described by its bytecode.
- The version of a library, for the library's private details, such as class names.

Each name that the code uses, and that is defined, also has an empty part with the basis
:data:`DEFINED`. Without it, deleting the definition would change no description. Calls
have parts with the basis :data:`CALL`, but only if the caller's source is available.

Checksums of the descriptions are stored, so they must not change.
"""

from __future__ import annotations

import inspect
import sys
import zlib
from collections import Counter, defaultdict
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from numbers import Number
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    MappingProxyType,
    ModuleType,
    NoneType,
)
from typing import TYPE_CHECKING, Any
from uuid import UUID

from hraftd.replicated.code.guards import unguarded
from hraftd.replicated.code.reflection import (
    attributes_of,
    binding_of,
    closure_of,
    field_defaults,
    fields_of,
    globals_read,
    parameter_defaults,
    state_of,
)
from hraftd.replicated.code.sources import code_within, definition_of
from hraftd.replicated.code.syntax import calls_in, canonical_text
from hraftd.replicated.encoding.columns import enum_family
from hraftd.replicated.encoding.values import MAX_DEPTH, field_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from hraftd.replicated.code.sources import Definition

#: By key and basis, the descriptions of the values that have that key.
type Parts = dict[tuple[str, str], set[str]]

DEFINED = "defined"
CALL = "call"

_PYTHON = f"{sys.implementation.cache_tag}.{sys.version_info.micro}"

#: The packages that are libraries wherever they are installed.
_LIBRARIES = {*sys.stdlib_module_names, "attr", "attrs", "msgspec"}

#: The types whose ``str`` says everything, and is the same in every process.
_CONSTANTS = NoneType, Number, range, slice, date, timedelta, time, UUID

_COLLECTIONS = tuple, list, set, frozenset

#: The attributes in which decorators, patterns and the like keep what they were given.
_CONTENTS = (
    *("__wrapped__", "__func__", "fget", "fset", "func", "args", "keywords"),
    *("pattern", "flags", "converter"),
)


def parts_of(values: Mapping[str, object], classes: Sequence[type]) -> Parts:
    """
    Describe some named values, and everything that they depend on.

    :param classes: where to look for the methods and constants that the code names.
    """
    search = _Search(classes)
    for name, value in values.items():
        search.add(f"<{name}>", value)
    return search.run()


class _Search:
    """Collects the values that code depends on, each under a key."""

    def __init__(self, classes: Sequence[type]) -> None:
        self._packages = {_package(cls.__module__) for cls in classes}
        #: The classes met so far, and whether the code may create their instances.
        self._classes = dict.fromkeys(classes, False)
        #: The names that the code mentions, any of which may be a member of a class.
        self._names: set[str] = set()
        #: Every value found, by key and id. Holding the value keeps its id unique.
        self._found: dict[tuple[str, int], object] = {}
        self._pending: list[tuple[str, object]] = []
        #: The global names that the code reads, and that are defined.
        self._globals: set[str] = set()
        #: By the name of a method, the argument count and keywords of its calls.
        self._method_calls: defaultdict[str, list[tuple[int, list[str]]]]
        self._method_calls = defaultdict(list)
        self._parts: Parts = defaultdict(set)

    def run(self) -> Parts:
        """Describe the values that were added, until they lead to no others."""
        parts = self._parts
        while self._pending:
            key, value = self._pending.pop()
            description = _Description(self, key)
            text = description.of(value)
            parts[key, description.basis].add(text)
            for library, detail in description.details:
                parts[key, library].add(detail)
            if not self._pending:
                self._add_members()
        self._add_method_calls()
        for name in (*self._globals, *self._defined_members()):
            parts[name, DEFINED] = set()
        return parts

    def add(self, key: str, value: object) -> None:
        """Queue a value to be described, unless it has been found before."""
        if (key, id(value)) not in self._found:
            self._found[key, id(value)] = value
            self._pending.append((key, value))

    def add_class(self, cls: type) -> None:
        """Record that the code may create instances of a class."""
        if not self.is_library(cls.__module__):
            self._classes[cls] = True

    def add_names(self, function: FunctionType) -> None:
        """Add whatever a function refers to by name."""
        for code in code_within(function.__code__):
            self._names.update(code.co_names)
        module = _module_of(function)
        for name in globals_read(function.__code__) & function.__globals__.keys():
            value = function.__globals__[name]
            self._globals.add(name)
            is_class = issubclass(type(value), type)
            is_code = is_class or type(value) is FunctionType
            if is_class and (value in self._classes or value.__module__ == module):
                self.add_class(value)
            elif is_code and value.__module__ != module:
                continue
            elif not _is_variable(name, value):
                self.add(name, value)

    def add_calls(self, function: FunctionType, definition: Definition) -> None:
        """
        Record how the arguments of each call in a function bind to their callee.

        Method calls are only collected here; see :meth:`_add_method_calls`.
        """
        for name, count, keywords in calls_in(definition):
            if name.startswith("."):
                self._method_calls[name[1:]].append((count, keywords))
                continue
            callee: Any = function.__globals__.get(name)
            is_code = issubclass(type(callee), type | FunctionType)
            if is_code and not self.is_library(callee.__module__ or ""):
                binding = binding_of(callee, count, keywords)
                self._parts[f"{name}{count, keywords}", CALL].add(ascii(binding))

    def _add_method_calls(self) -> None:
        """Record how each method call binds to each known method of that name."""
        for cls in self._classes:
            label = getattr(cls, "hraftd_name", cls.__name__)
            for name, member in self._members(cls):
                # The instance or the class is passed without being written out.
                hidden = 0 if isinstance(member, staticmethod) else 1
                callee = member
                if isinstance(member, staticmethod | classmethod):
                    callee = member.__func__
                if type(callee) is not FunctionType:
                    continue
                for count, keywords in self._method_calls.get(name, ()):
                    binding = binding_of(callee, hidden + count, keywords)
                    key = f"{label}.{name}{count, keywords}"
                    self._parts[key, CALL].add(ascii(binding))

    def is_library(self, module: str) -> bool:
        """Return whether a module is installed, and is not part of the program."""
        package = _package(module)
        file = getattr(sys.modules.get(module), "__file__", None) or ""
        is_installed = package in _LIBRARIES or "-packages" in file
        return is_installed and package not in self._packages

    def _add_members(self) -> None:
        """Add the members of the known classes that the code may use."""
        for cls, is_created in self._classes.items():
            label = getattr(cls, "hraftd_name", cls.__name__)
            defaults = field_defaults(cls)
            for name, default in defaults.items():
                if is_created or name in self._names:
                    self.add(f"{label}.{name}", default)
            for field in getattr(cls, "__attrs_attrs__", ()) if is_created else ():
                self.add(f"{label}.{field.name} converter", field.converter)
            fields = {*fields_of(cls), *defaults}
            # Any definition of a name may be reached through ``super()``.
            for name, member in self._members(cls):
                if name not in fields and self._may_use(name, member):
                    self.add(f"{label}.{name}", member)

    def _members(self, cls: type) -> Iterator[tuple[str, object]]:
        """Yield what a class and its bases define, except for those of libraries."""
        for base in cls.__mro__:
            if not self.is_library(base.__module__):
                yield from ((name, unguarded(it)) for name, it in vars(base).items())

    def _defined_members(self) -> Iterator[str]:
        """
        Yield a key for each class member whose name the code mentions.

        The key has a number instead of the class's name, so classes may be renamed.
        """
        counts: Counter[str] = Counter()
        for cls in self._classes:
            names = {*fields_of(cls), *field_defaults(cls), *dict(self._members(cls))}
            for name in names & self._names:
                # Python and libraries add such names as they like.
                if not (name.startswith("_") and name.endswith("_")):
                    counts[name] += 1
                    yield f".{name} {counts[name]}"

    def _may_use(self, name: str, member: object) -> bool:
        """Return whether the code may depend on a method or constant of a class."""
        if not name.startswith("__"):
            return name in self._names and not _is_variable(name, member)
        # Special methods run without being named. Only those that were written in the
        # class count, since generated ones vary with Python and the record library.
        if type(member) is not FunctionType:
            return False
        code = getattr(inspect.unwrap(member), "__code__", member.__code__)
        scope, _, own_name = code.co_qualname.rpartition(".")
        is_in_class = scope != "" and not scope.endswith("<locals>")
        is_own = not self.is_library(member.__module__ or "")
        return is_in_class and is_own and own_name == name


class _Description:
    """
    Describes the value of one part, and tells the search where that value leads.

    :ivar basis: the version of Python if bytecode was described; otherwise empty.
    :ivar details: the private details of libraries, each with the library's version.
    """

    def __init__(self, search: _Search, key: str) -> None:
        self.basis = ""
        self.details: list[tuple[str, str]] = []
        self._search = search
        self._key = key
        #: By id, each value seen and its text. This ends the recursion in a cycle.
        self._seen: dict[int, tuple[object, str]] = {}
        self._depth = 0

    def of(self, value: Any) -> str:
        """Return the text for a value; empty if nothing is known about it."""
        value = unguarded(value)
        # Unlike ``isinstance``, this runs no code of a lazy proxy.
        cls = type(value)
        if issubclass(cls, Enum):
            return f"{enum_family(cls)} {value.name}={self.of(value.value)}"
        if issubclass(cls, int) and cls is not bool:
            return hex(value)
        if issubclass(cls, str | bytes):
            return ascii(value)
        if issubclass(cls, _CONSTANTS):
            return f"{cls.__name__} {value}"
        if id(value) not in self._seen:
            self._seen[id(value)] = value, "..."
            self._depth += 1
            texts = [*self._contents(value)] if self._depth < MAX_DEPTH else []
            self._depth -= 1
            self._seen[id(value)] = value, _joined(texts)
        return self._seen[id(value)][1]

    def _contents(self, value: Any) -> Iterable[str]:
        """Return the texts for what a compound value consists of."""
        cls: Any = type(value)
        if issubclass(cls, _COLLECTIONS):
            items = [*map(self.of, value)]
            if issubclass(cls, set | frozenset):
                items.sort()
            return ["items", *items]
        if issubclass(cls, dict | MappingProxyType):
            return ["dict", *sorted(map(self.of, value.items()))]
        if self._is_own(value):
            return self._own_function(value)
        if cls is FunctionType:
            return self._library_function(value)
        if cls is CodeType:
            return self._bytecode(value, None)
        if issubclass(cls, type):
            self._search.add_class(value)
        if issubclass(cls, type | BuiltinFunctionType):
            return [value.__name__] if value.__module__ == "builtins" else []
        if not self._search.is_library(cls.__module__):
            self._search.add_class(cls)
            return [self.of(state_of(value))]
        if field_names(cls):
            self._add_detail(cls.__module__, cls.__name__)
            return self._settings(state_of(value).values())
        return filter(None, map(self.of, attributes_of(value, _CONTENTS).values()))

    def _settings(self, values: Iterable[object]) -> list[str]:
        """Describe the settings of a library's object, but not how it holds them."""
        return sorted({*map(self.of, _unpacked(values))} - {""})

    def _add_detail(self, module: str, text: str) -> None:
        package = _package(module)
        if package not in sys.stdlib_module_names:
            version = getattr(sys.modules.get(package), "__version__", "")
            self.details.append((f"{package} {version}", text))

    def _is_own(self, value: object) -> bool:
        """Return whether a value is a function of the program, not of a library."""
        return type(value) is FunctionType and not self._search.is_library(
            _module_of(value)
        )

    def _library_function(self, function: FunctionType) -> list[str]:
        """Describe only the program's functions that a library's function wraps."""
        if hasattr(function, "__wrapped__"):
            return [self.of(function.__wrapped__)]
        captured = [*_unpacked(closure_of(function).values())]
        self._add_detail(_module_of(function), _joined(self._settings(captured)))
        return self._settings(filter(self._is_own, captured))

    def _own_function(self, function: FunctionType) -> Iterator[str]:
        self._search.add_names(function)
        for name, default in parameter_defaults(function).items():
            self._search.add(f"{self._key.partition('(')[0]}({name})", default)
        yield self._body(function)
        yield self.of(closure_of(function))

    def _body(self, function: FunctionType) -> str:
        # An expression may be nested too deeply to write out.
        with suppress(RecursionError):
            if (definition := definition_of(function)) is not None:
                self._search.add_calls(function, definition)
                return canonical_text(definition)
        self.basis = _PYTHON
        return _joined(self._bytecode(function.__code__, function.__doc__))

    def _bytecode(self, code: CodeType, docstring: str | None) -> list[str]:
        constants = [None if each is docstring else each for each in code.co_consts]
        parts = code.co_code, code.co_exceptiontable, code.co_names, constants
        return [*map(self.of, parts)]


def _joined(texts: list[str]) -> str:
    """Return a short text that stands for several; empty if there are none."""
    return f"({zlib.crc32(ascii(texts).encode()):x})" if texts else ""


def _package(module: str) -> str:
    return module.partition(".")[0]


def _module_of(function: FunctionType) -> str:
    # A decorator may have overwritten ``__module__``.
    return str(function.__globals__.get("__name__", ""))


def _unpacked(values: Iterable[Any]) -> Iterator[object]:
    """Yield some values, with each collection replaced by its items."""
    for value in values:
        yield from value if issubclass(type(value), _COLLECTIONS) else [value]


def _is_variable(name: str, value: Any) -> bool:
    """Return whether a value may be a cache or the like, which differs by process."""
    cls = type(value)
    if name.startswith("__") or issubclass(cls, ModuleType):
        return True
    is_code = callable(value) or hasattr(cls, "__get__")
    is_immutable = issubclass(cls, (*_CONSTANTS, str, bytes, tuple, frozenset, Enum))
    return not (
        name.isupper() or is_code or is_immutable or attributes_of(value, _CONTENTS)
    )
