"""
The JSON form of what a remote call has returned or raised.

An encoded outcome is one byte that tells which of the two it is, followed by JSON.

An exception is described by the names of its class and base classes, and by its
arguments and attributes as plain data. The caller raises the first of these classes
that its own program has already imported. It never imports a module, and never runs a
constructor other than those of Python's built-in exceptions.
"""

from __future__ import annotations

import sys
from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import json

from hraftd.client.errors import HraftdError

RESULT, EXCEPTION = b"R", b"E"

#: The limit for an encoded outcome.
MAX_OUTCOME_BYTES = 8 << 20

#: The limit for an exception's message, in characters.
_MAX_MESSAGE = 1000

#: These would be mistaken for a failure of the call itself, or for the end of a loop.
_MISLEADING = HraftdError, StopIteration, StopAsyncIteration


class RemoteError(Exception):
    """
    A command or a query raised an exception that the caller cannot recreate.

    :ivar type: the name of the original exception's class.
    """

    type: str


class Raised(msgspec.Struct, frozen=True):
    """The description of an exception."""

    #: The name of its class.
    type: str
    message: str
    #: Its class and base classes, each as ``module:name``. The module is empty if it is
    #: the one that defines the replicated class, which may be ``__main__`` there.
    classes: list[str]
    args: list[Any]
    attributes: dict[str, Any]


def _as_list(value: object) -> list[object]:
    if isinstance(value, KeysView | ValuesView | ItemsView | Iterator):
        return list(value)
    raise TypeError(f"a value of type {type(value).__name__} cannot be sent")


_ENCODER = json.Encoder(enc_hook=_as_list)


def encode_outcome(
    name: str, result: object, error: BaseException | None, module: str
) -> bytes:
    """
    Encode what a method has returned or raised. This never raises an exception itself.

    :param module: the module that defines the replicated class.
    """
    if error is None:
        try:
            encoded = _ENCODER.encode(result)
            if len(encoded) <= MAX_OUTCOME_BYTES:
                return RESULT + encoded
            problem = f"it has {len(encoded)} bytes; the limit is {MAX_OUTCOME_BYTES}"
        except BaseException as failure:
            problem = _message_of(failure)
        error = TypeError(f"{name} has run, but its result cannot be sent: {problem}")
    return EXCEPTION + _encode_exception(error, module)


def _encode_exception(error: BaseException, module: str) -> bytes:
    kind, message = type(error), _message_of(error)
    classes = [
        f"{'' if each.__module__ == module else each.__module__}:{each.__qualname__}"
        for each in kind.__mro__
        if issubclass(each, Exception) and each is not Exception
    ]
    attributes = {
        name: value
        for name, value in vars(error).items()
        if not name.startswith("__") and _fits(value)
    }
    args = [*error.args] if _fits(error.args) else [message]
    raised = Raised(kind.__name__, message, classes, args, attributes)
    if not _fits(raised):
        raised = Raised(kind.__name__, message, classes, [message], {})
    return _ENCODER.encode(raised)


def _fits(value: object) -> bool:
    try:
        return len(json.encode(value)) <= MAX_OUTCOME_BYTES
    except BaseException:
        return False


def _message_of(error: BaseException) -> str:
    try:
        return str(error)[:_MAX_MESSAGE].encode(errors="replace").decode()
    except BaseException:
        return ""


def rebuild_exception(raised: Raised, module: str) -> Exception:
    """
    Return an exception like the one described.

    :param module: the module that defines the replicated class in this program.
    """
    for position, name in enumerate(raised.classes):
        if (kind := _imported_class(name, module)) is None:
            continue
        # An exception's arguments need not suit its built-in base class.
        with suppress(Exception):
            base = next(each for each in kind.__mro__ if each.__module__ == "builtins")
            error: Exception = base.__new__(kind, *raised.args)
            base.__init__(error, *raised.args)  # type: ignore[misc]
            _set_attributes(error, raised.attributes)
            if position:
                error.add_note(f"The original exception is a {raised.type}.")
            return error
    unknown = RemoteError(f"{raised.type}: {raised.message}")
    unknown.type = raised.type
    return unknown


def _set_attributes(error: Exception, attributes: dict[str, Any]) -> None:
    """Set plain data, but never in place of a method or another class attribute."""
    for name, value in attributes.items():
        if not name.startswith("__") and not callable(getattr(type(error), name, None)):
            vars(error)[name] = value


def _imported_class(name: str, module: str) -> type[Exception] | None:
    """Look a name up without ``getattr``, which may import lazily."""
    module_name, _, qualified = name.partition(":")
    found: object = sys.modules.get(module_name or module)
    for step in qualified.split("."):
        found = getattr(found, "__dict__", {}).get(step)
    is_exception = isinstance(found, type) and issubclass(found, Exception)
    if not is_exception or issubclass(found, _MISLEADING):  # type: ignore[arg-type]
        return None
    return found  # type: ignore[return-value]
