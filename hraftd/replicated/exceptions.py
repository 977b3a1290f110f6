"""
Describes a method's exception as JSON, and recreates it for a remote caller.

The description has the names of the exception's class and base classes, and those of
its arguments and attributes that are plain JSON data. The caller raises the first of
these classes that its own program has already imported. It never imports a module, and
never runs a constructor other than those of Python's built-in exceptions.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from math import isfinite
from types import MemberDescriptorType
from typing import TYPE_CHECKING, Any

import msgspec

from hraftd.client.errors import HraftdError
from hraftd.replicated.encoding.values import explain

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The limit for an exception's message, in characters.
_MAX_MESSAGE = 1000
#: The limit for the rest of the exception, in bytes.
_MAX_BYTES = 1 << 20

#: How deeply an argument or an attribute may be nested.
_MAX_DEPTH = 20

#: These would be mistaken for a failure of the call itself, or for the end of a loop.
_MISLEADING = HraftdError, StopIteration, StopAsyncIteration


class RemoteError(Exception):
    """
    A command or a query raised an exception that the caller cannot recreate.

    :ivar type: the name of the original exception's class.
    """

    type: str


class Raised(msgspec.Struct, frozen=True, omit_defaults=True):
    """The description of an exception."""

    #: The name of its class.
    type: str
    message: str
    #: Its class and base classes, each as ``module:name``. The module is empty if it is
    #: the one that defines the replicated class, which may be ``__main__`` there.
    classes: list[str]
    args: list[Any]
    attributes: dict[str, Any]
    #: The path of each tuple in ``[args, attributes]``, inner tuples first. Releases up
    #: to 1.4.0 did not store this.
    tuples: list[list[int | str]] = []


# The member's side.


def encode_exception(error: BaseException, module: str) -> bytes:
    """
    Return the JSON of an exception's description. This never raises.

    :param module: the module that defines the replicated class.
    """
    kind = type(error)
    message = explain(error)[:_MAX_MESSAGE]
    classes = [
        f"{'' if each.__module__ == module else each.__module__}:{each.__qualname__}"
        for each in kind.__mro__
        # An unknown class is better reported as a RemoteError than as an Exception.
        if issubclass(each, Exception) and (each is kind or each is not Exception)
    ]
    with suppress(Exception):
        args = _arguments(error)
        attributes = {k: v for k, v in _attributes(error).items() if _is_plain(v)}
        plain = args if _is_plain(args) else [message]
        tuples = [*_tuples_in([plain, attributes], [])]
        raised = Raised(kind.__name__, message, classes, plain, attributes, tuples)
        if len(encoded := msgspec.json.encode(raised)) <= _MAX_BYTES:
            return encoded
    return msgspec.json.encode(Raised(kind.__name__, message, classes, [message], {}))


def _arguments(error: BaseException) -> list[object]:
    if isinstance(error, OSError) and error.filename is not None:
        return [error.errno, error.strerror, error.filename]
    return [*error.args]


def _attributes(error: BaseException) -> dict[str, object]:
    slots = [name for each in type(error).__mro__ for name in _slots_of(each)]
    found = {name: getattr(error, name) for name in slots if hasattr(error, name)}
    found |= vars(error)
    return {name: found[name] for name in found if not name.startswith("__")}


def _slots_of(cls: type) -> list[str]:
    members = vars(cls).items() if cls.__module__ != "builtins" else ()
    return [name for name, each in members if isinstance(each, MemberDescriptorType)]


def _is_plain(value: Any, depth: int = 0) -> bool:
    """Return whether JSON keeps a value as it is, apart from making tuples lists."""
    cls = type(value)
    if depth > _MAX_DEPTH:
        return False
    if cls in (list, tuple):
        return all(_is_plain(item, depth + 1) for item in value)
    if cls is dict:
        has_names = all(type(key) is str for key in value)
        return has_names and _is_plain([*value.values()], depth)
    return isfinite(value) if cls is float else cls in (type(None), bool, int, str)


def _tuples_in(value: Any, path: list[int | str]) -> Iterator[list[int | str]]:
    if isinstance(value, list | tuple | dict):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _tuples_in(item, [*path, key])
    if isinstance(value, tuple):
        yield path


# The caller's side.


def rebuild_exception(raised: Raised, module: str) -> Exception:
    """
    Return an exception like the one described.

    :param module: the module that defines the replicated class in this program.
    """
    with suppress(LookupError, TypeError, ValueError):
        for *outer, last in raised.tuples:
            parent: Any = [raised.args, raised.attributes]
            for step in outer:
                parent = parent[step]
            parent[last] = tuple(parent[last])
    original = f"{raised.type}: {raised.message}"
    for name in raised.classes:
        kind: Any = _imported_class(name, module)
        if kind is None:
            continue
        # An exception's arguments need not suit its built-in base class.
        with suppress(Exception):
            error = _instance(kind, raised)
            try:
                repr(error)
                is_alike = explain(error)[:_MAX_MESSAGE] == raised.message
                str(error)
            except Exception:
                error = _instance(_printable(kind), raised)
                is_alike = False
            if not (is_alike and kind.__name__ == raised.type):
                vars(error)["__notes__"] = [f"The member raised {original}"]
            return error
    unknown = RemoteError(original)
    unknown.type = raised.type
    return unknown


def _instance(kind: type[Exception], raised: Raised) -> Exception:
    base: Any = next(each for each in kind.__mro__ if each.__module__ == "builtins")
    error: Exception = base.__new__(kind, *raised.args)
    base.__init__(error, *raised.args)
    for name, value in raised.attributes.items():
        member = getattr(kind, name, None)
        if name.startswith("__") or callable(member):
            continue
        if isinstance(member, MemberDescriptorType):
            member.__set__(error, value)
        else:
            vars(error)[name] = value
    return error


@cache
def _printable(kind: Any) -> type[Exception]:
    """Return a subclass whose text does not need attributes that JSON cannot carry."""
    members = {"__str__": Exception.__str__, "__repr__": Exception.__repr__}
    return type(kind.__name__, (kind,), {"__module__": kind.__module__, **members})


def _imported_class(name: str, module: str) -> type[Exception] | None:
    """
    Return the exception class with this name, if it is imported and safe to raise.

    The lookup avoids ``getattr``, which may import lazily.
    """
    module_name, _, qualified = name.partition(":")
    found: object = sys.modules.get(module_name or module)
    for step in qualified.split("."):
        found = getattr(found, "__dict__", {}).get(step)
    if isinstance(found, type) and issubclass(found, Exception):
        return None if issubclass(found, _MISLEADING) else found
    return None
