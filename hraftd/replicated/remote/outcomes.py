"""
The JSON form of what a remote call has returned or raised.

An encoded outcome is one byte that tells which of the two it is, followed by JSON.
A result may be followed by the response's next field, which is its zone tree
(:mod:`hraftd.replicated.remote.json_zones`). Release 0.5.0 passes that on unchanged.
"""

from __future__ import annotations

from collections import abc
from functools import lru_cache
from typing import TYPE_CHECKING, Any, get_args, get_origin, get_type_hints

from msgspec import inspect as types
from msgspec import json, structs

from hraftd.replicated.encoding.values import encoder_for, explain
from hraftd.replicated.exceptions import encode_exception
from hraftd.replicated.remote.json_zones import tree_writer
from hraftd.replicated.upgrades.schemas import TypeDescription

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.replicated.classes import Application, Command, Outcome

RESULT, EXCEPTION = b"R", b"E"

#: The limit for the JSON of a result.
MAX_RESULT_BYTES = 8 << 20

#: Results of these types become lists.
_VIEWS = abc.KeysView, abc.ValuesView, abc.ItemsView, abc.Iterator, abc.Generator

#: The kinds in a schema that may have a time zone.
_MOMENTS = frozenset({"datetime", "time"})


def result_type(command: Command) -> Any:
    """Return the type that a method's result has once it has been sent."""
    hint = get_type_hints(command.method, include_extras=True).get("return", Any)
    origin, arguments = get_origin(hint) or hint, get_args(hint) or (Any, Any)
    if origin is abc.ItemsView:
        return list[tuple[arguments]]  # type: ignore[valid-type]
    return list[arguments[0]] if origin in _VIEWS else hint  # type: ignore[valid-type]


def check_keys(hint: Any) -> None:
    """Raise :exc:`TypeError` if a type has keys whose type JSON would hide."""
    parts: list[Any] = [types.type_info(hint)]
    seen = set()
    for part in parts:
        if isinstance(part, types.DictType):
            options = getattr(part.key_type, "types", ())
            if any(isinstance(option, types.StrType) for option in options):
                raise TypeError("JSON cannot tell text from the other types of a key")
        if isinstance(part, tuple):
            parts += part
        elif isinstance(part, types.Type | types.Field) and id(part) not in seen:
            seen.add(id(part))
            parts += structs.astuple(part)


def convert_abstract(hint: Any, value: object) -> object:
    """
    Convert a part of a result whose type msgspec would only check with ``isinstance``.

    :raises TypeError: if the type does not say what the JSON value stands for.
    """
    if hint is object or not isinstance(value, (str, list, dict)):
        return value
    if isinstance(value, str) and get_args(hint) == (str,):
        return value
    return _concrete_decoder(hint, isinstance(value, dict)).decode(json.encode(value))


@lru_cache(1024)
def _concrete_decoder(hint: Any, is_dict: bool) -> json.Decoder[Any]:
    if (get_origin(hint) or hint) not in (abc.Iterable, abc.Reversible, abc.Container):
        raise TypeError(f"JSON cannot be converted to {hint}; use a concrete type")
    [item] = get_args(hint) or [Any]
    concrete = dict[item, Any] if is_dict else list[item]  # type: ignore[valid-type]
    check_keys(concrete)
    return json.Decoder(concrete, dec_hook=convert_abstract)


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
                if write_tree and (tree := write_tree(result)):
                    encoded += b', "zones": ' + tree
                return RESULT + encoded
            problem = f"it has {len(encoded)} bytes; the limit is {MAX_RESULT_BYTES}"
        except BaseException as failure:
            problem = explain(failure)
        name = command.name
        error = TypeError(f"{name} has run, but its result cannot be sent: {problem}")
    return EXCEPTION + encode_exception(error, application.cls.__module__)
