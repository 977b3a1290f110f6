"""
The JSON form of what a remote call has returned or raised.

An encoded outcome is one byte that tells which of the two it is, followed by JSON.
"""

from __future__ import annotations

from collections.abc import Generator, ItemsView, Iterator, KeysView, ValuesView
from functools import lru_cache
from typing import TYPE_CHECKING, Any, get_args, get_origin, get_type_hints

from msgspec import json

from hraftd.replicated.exceptions import encode_exception
from hraftd.replicated.schemas import TypeDescription
from hraftd.replicated.values import encoder_for, explain

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.replicated.classes import Application, Command, Outcome

RESULT, EXCEPTION = b"R", b"E"

#: The limit for the JSON of a result.
MAX_RESULT_BYTES = 8 << 20

#: Results of these types become lists.
_VIEWS = KeysView, ValuesView, ItemsView, Iterator, Generator


def result_type(command: Command) -> Any:
    """Return the type that a method's result has once it has been sent."""
    hint = get_type_hints(command.method, include_extras=True).get("return", Any)
    origin, arguments = get_origin(hint) or hint, get_args(hint) or (Any, Any)
    if origin is ItemsView:
        return list[tuple[arguments]]  # type: ignore[valid-type]
    return list[arguments[0]] if origin in _VIEWS else hint  # type: ignore[valid-type]


@lru_cache(1024)
def _encoder_of(
    application: Application[Any], command: Command
) -> Callable[[Any], bytes]:
    classes = [*application.checkpoints.description.classes, *command.classes]
    try:
        classes += TypeDescription(result_type(command), command.name).classes
    except TypeError:
        # A result may have types that cannot be stored.
        return encoder_for(None, json.encode)
    return encoder_for(classes, json.encode)


def encode_outcome(
    application: Application[Any], command: Command, outcome: Outcome
) -> bytes:
    """Encode what a method has returned or raised. This never raises."""
    result, error = outcome
    if error is None:
        try:
            if isinstance(result, _VIEWS):
                result = list(result)
            encoded = _encoder_of(application, command)(result)
            if len(encoded) <= MAX_RESULT_BYTES:
                return RESULT + encoded
            problem = f"it has {len(encoded)} bytes; the limit is {MAX_RESULT_BYTES}"
        except BaseException as failure:
            problem = explain(failure)
        name = command.name
        error = TypeError(f"{name} has run, but its result cannot be sent: {problem}")
    return EXCEPTION + encode_exception(error, application.cls.__module__)
