"""
Checks that values survive encoding and decoding, and fills in missing defaults.

MessagePack has fewer types than Python, so with a loose annotation such as ``dict[str,
Any]`` a value may be decoded as a different type. A member that decoded the value would
then behave differently from a member that still has the original.
"""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from functools import cache
from typing import Any

import msgspec
from msgspec.msgpack import decode

#: What encoding a user's value, or decoding it again, can raise.
ENCODING_ERRORS = (
    *(msgspec.MsgspecError, TypeError, ValueError),
    *(AttributeError, OverflowError, RuntimeError),
)

#: How deeply values may be nested. Every member has to be able to decode them, however
#: much of its stack is in use.
MAX_DEPTH = 100

ATOMS = frozenset({type(None), bool, int, float, str, bytes})


@cache
def _field_names(cls: Any) -> tuple[str, ...]:
    """
    Return the field names of a dataclass, an attrs class or a ``msgspec.Struct``.

    For any other class, return an empty tuple.
    """
    if hasattr(cls, "__attrs_attrs__"):
        return tuple(field.name for field in cls.__attrs_attrs__)
    if is_dataclass(cls):
        return tuple(field.name for field in fields(cls))
    return getattr(cls, "__struct_fields__", ())


def _children(value: Any) -> list[Any]:
    if isinstance(value, list | tuple):
        return [*value]
    if isinstance(value, dict):
        return [*value, *value.values()]
    cls: Any = type(value)
    return [getattr(value, name, None) for name in _field_names(cls)]


def check_types(
    original: object, decoded: object, *, any_container: bool = False, depth: int = 0
) -> None:
    """
    Raise :exc:`TypeError` if decoding changed the type of any part of a value.

    :param any_container: whether to allow a tuple to be decoded as a list, and a
        subclass of ``dict`` as a plain dict.
    """
    before, after = type(original), type(decoded)
    if before is not after and (before, after) != (int, float):
        family = dict if isinstance(decoded, dict) else (list, tuple)
        is_container = isinstance(original, family) and isinstance(decoded, family)
        if not (any_container and is_container):
            raise TypeError(
                f"a value of type {before.__name__} would be decoded as "
                f"{after.__name__}; use exactly the annotated type"
            )
    if after in ATOMS:
        return
    if depth >= MAX_DEPTH:
        raise TypeError(f"the value is nested more than {MAX_DEPTH} levels deep")
    if isinstance(original, dict) and isinstance(decoded, dict):
        if original.keys() == decoded.keys():
            # A TypedDict comes back in the order of its annotations.
            decoded = {key: decoded[key] for key in original}
        elif len(original) != len(decoded):
            raise TypeError(
                "a dict would lose some of its keys when it is encoded and decoded"
            )
    for pair in zip(_children(original), _children(decoded), strict=False):
        check_types(*pair, any_container=any_container, depth=depth + 1)


def fields_differ(before: bytes, after: bytes) -> bool:
    """
    Return whether decoding and re-encoding a value dropped or added fields.

    This detects fewer problems than :func:`check_types`, but needs only the encoded
    bytes and is much faster.
    """
    return before != after and _count(decode(before)) != _count(decode(after))


def _count(value: object) -> int:
    return 1 + sum(map(_count, _children(value)))


def fill_defaults(value: Any) -> Any:
    """
    Fill in defaults for fields missing from older data, and return the value.

    When msgspec decodes a dataclass, it does not set a missing field on the instance,
    which falls back on the class attribute. msgspec then omits that field when it
    encodes the instance again. Without this fix, equal objects could be encoded
    differently, and so have different checksums.
    """
    cls: Any = type(value)
    if cls in ATOMS:
        return value
    if hasattr(cls, "__dataclass_fields__") and hasattr(value, "__dict__"):
        for name in _field_names(cls):
            if name not in value.__dict__:
                object.__setattr__(value, name, getattr(value, name))
    for child in _children(value):
        fill_defaults(child)
    return value
