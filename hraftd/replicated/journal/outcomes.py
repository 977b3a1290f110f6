"""
The JSON form of what a remote call has returned or raised.

An encoded outcome is one byte that tells which of the two it is, followed by JSON.
A result may be followed by the response's next fields: its zone tree
(:mod:`hraftd.replicated.encoding.json_zones`), and whether it is lossy
(:mod:`hraftd.replicated.encoding.result_types`).
"""

from __future__ import annotations

from collections import abc
from functools import lru_cache
from typing import TYPE_CHECKING, Any, get_args, get_origin, get_type_hints

from msgspec import json

from hraftd.replicated.encoding.json_zones import tree_writer
from hraftd.replicated.encoding.result_types import is_lossy
from hraftd.replicated.encoding.values import encoder_for, explain
from hraftd.replicated.exceptions import encode_exception
from hraftd.replicated.upgrades.schemas import TypeDescription

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.replicated.classes import Application, Command, Outcome

#: The first byte of an outcome if the command returned.
RESULT = b"R"
#: The first byte if it raised an exception.
EXCEPTION = b"E"

#: The limit for the JSON of a result.
MAX_RESULT_BYTES = 8 << 20

#: Results of these types become lists.
_VIEWS = abc.KeysView, abc.ValuesView, abc.ItemsView, abc.Iterator, abc.Generator

#: The kinds in a schema that may have a time zone.
_MOMENTS = frozenset({"datetime", "time"})


@lru_cache(1024)
def result_type(command: Command) -> Any:
    """Return the type that a method's result has once it has been sent."""
    hint = get_type_hints(command.method, include_extras=True).get("return", Any)
    origin = get_origin(hint) or hint
    arguments = get_args(hint) or (Any, Any)
    if origin is abc.ItemsView:
        return list[tuple[arguments]]  # type: ignore[valid-type]
    return list[arguments[0]] if origin in _VIEWS else hint  # type: ignore[valid-type]


@lru_cache(1024)
def _encoders_of(
    application: Application[Any], command: Command
) -> tuple[Callable[[Any], bytes], Callable[[Any], bytes | None] | None]:
    """
    Return the encoders for a command's result and for the result's zone tree.

    The second is ``None`` if the result cannot contain a datetime or a time.
    """
    classes = [*application.checkpoints.description.classes, *command.classes]
    try:
        described = TypeDescription(result_type(command), command.name)
    except TypeError:
        # A result may have types that cannot be stored.
        return encoder_for(None, json.encode), tree_writer(None)
    classes += described.classes
    has_moments = any(_MOMENTS & kinds.keys() for kinds in described.schema.values())
    write_tree = tree_writer(classes) if has_moments else None
    return encoder_for(classes, json.encode), write_tree


def encode_outcome(
    application: Application[Any], command: Command, outcome: Outcome
) -> bytes:
    """Encode what a method has returned or raised. This never raises."""
    result, error = outcome
    if error is None:
        try:
            if isinstance(result, _VIEWS):
                result = list(result)
            write, write_tree = _encoders_of(application, command)
            encoded = write(result)
            if len(encoded) <= MAX_RESULT_BYTES:
                tree = write_tree(result) if write_tree else None
                if is_lossy(result_type(command), result, encoded, tree):
                    encoded += b', "lossy": true'
                if tree:
                    encoded += b', "zones": ' + tree
                return RESULT + encoded
            problem = f"it has {len(encoded)} bytes; the limit is {MAX_RESULT_BYTES}"
        except BaseException as failure:
            problem = explain(failure)
        name = command.name
        error = TypeError(f"{name} has run, but its result cannot be sent: {problem}")
    return EXCEPTION + encode_exception(error, application.cls.__module__)
