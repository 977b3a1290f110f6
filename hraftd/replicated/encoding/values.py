"""
Encodes values, checks that arguments keep their types, and fills in missing defaults.

MessagePack has fewer types than Python, so with a loose annotation such as ``dict[str,
Any]`` a value may be decoded as a different type. A member that decoded the value would
then behave differently from a member that still has the original.
"""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy
from dataclasses import fields, is_dataclass
from functools import cache
from typing import TYPE_CHECKING, Any

import attrs
import msgspec
from msgspec.msgpack import encode

from hraftd.replicated.encoding.zones import MOMENTS, is_plain, loses_rules

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

#: How deeply values may be nested. Every member has to be able to decode them, however
#: much of its stack is in use.
MAX_DEPTH = 100

TOO_DEEP = f"the value is nested more than {MAX_DEPTH} levels deep"
LOST_KEYS = "a dict would lose some of its keys when it is encoded and decoded"

ATOMS = frozenset({type(None), bool, int, float, str, bytes})

#: For each type, how to get the plain value of an instance of a subclass. Calling the
#: type would run the subclass's own code, which may return anything.
_TO_PLAIN: dict[type, Callable[[Any], object]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    bytes: bytes.__bytes__,
}

#: The plain type of a scalar argument, and a type that it may be decoded as.
_HARMLESS_CHANGES = {(int, float), *((base, base) for base in _TO_PLAIN)}


@cache
def field_names(cls: Any) -> tuple[str, ...]:
    """
    Return the field names of a dataclass, an attrs class or a ``msgspec.Struct``.

    For any other class, return an empty tuple.
    """
    if hasattr(cls, "__attrs_attrs__"):
        return tuple(field.name for field in cls.__attrs_attrs__)
    if is_dataclass(cls):
        return tuple(field.name for field in fields(cls))
    return getattr(cls, "__struct_fields__", ())


def explain(error: BaseException) -> str:
    """
    Return an exception's message, or its class name if it has no usable message.

    The exception comes from a user's code, so even ``str`` may fail.
    """
    try:
        message = str(error).encode(errors="replace").decode()
    except BaseException:
        message = ""
    return message or type(error).__name__


def has_skipped_fields(cls: Any) -> bool:
    """
    Return whether msgspec may leave out some of a class's fields when it encodes it.

    It skips the private fields of an attrs class, any field of a dataclass that
    ``__init__`` does not set, and the defaults of an ``omit_defaults`` struct, which
    may be different by the time they are decoded. It decodes all of them.
    """
    if hasattr(cls, "__struct_config__"):
        return bool(cls.__struct_config__.omit_defaults)
    if hasattr(cls, "__attrs_attrs__"):
        return any(name.startswith("_") for name in field_names(cls))
    return is_dataclass(cls) and any(
        not field.init and field.default is getattr(cls, field.name, None)
        for field in fields(cls)
    )


def encoder_for(
    classes: Iterable[type] | None, encode: Callable[[Any], Any] = encode
) -> Callable[[Any], Any]:
    """
    Return a function that encodes every field of a value made of these classes.

    :param classes: ``None`` if they are not known.
    :param encode: one of msgspec's functions.
    """
    if classes is None or any(map(has_skipped_fields, classes)):
        return lambda value: encode(_complete(value))
    return encode


def _plain_type(cls: type) -> type:
    """Return the built-in scalar type that a class extends, or else the class."""
    if cls in ATOMS:
        return cls
    return next((base for base in _TO_PLAIN if issubclass(cls, base)), cls)


def plain_value(value: object) -> object:
    """Return the built-in value of an instance of a subclass of a scalar type."""
    cls = type(value)
    if (convert := _TO_PLAIN.get(_plain_type(cls))) is None:
        raise TypeError(f"Encoding objects of type {cls.__name__} is unsupported")
    return convert(value)


def encode_argument(value: object) -> bytes:
    """Encode a value in which subclasses of built-in types stand for their bases."""
    return encode(value, enc_hook=plain_value)


def _complete(value: Any) -> Any:
    """Return a value with its records replaced by structs that skip no fields."""
    cls: Any = type(value)
    if cls in ATOMS:
        return value
    if isinstance(value, list | tuple):
        return tuple(map(_complete, value))
    if isinstance(value, dict):
        return {_complete(key): _complete(item) for key, item in value.items()}
    if not (names := field_names(cls)):
        return value
    return stand_in(cls)(*[_complete(getattr(value, name)) for name in names])


@cache
def stand_in(cls: Any) -> Any:
    """Return a struct that is encoded like a record, but skips none of its fields."""
    names = field_names(cls)
    options: dict[str, Any] = {}
    if config := getattr(cls, "__struct_config__", None):
        options = {n: getattr(config, n) for n in ("tag", "tag_field", "array_like")}
        options["rename"] = dict(zip(names, cls.__struct_encode_fields__, strict=True))
    # Without equality it is hashable, so it can be the key of a dict.
    return msgspec.defstruct("Fields", names, eq=False, **options)


def assign(record: Any, name: str, value: object) -> None:
    """Set a field, even of a frozen record, without running any of the class's code."""
    if isinstance(record, msgspec.Struct):
        msgspec.structs.force_setattr(record, name, value)
    else:
        object.__setattr__(record, name, value)


@cache
def converted_defaults(cls: Any) -> dict[str, tuple[Any, Callable[[Any], Any]]]:
    """
    Return the attrs fields whose converter changes the type of their default.

    The result maps each field's name to its default and its converter.
    """
    found = {}
    for field in getattr(cls, "__attrs_attrs__", ()):
        default = field.default
        convert = field.converter
        if hasattr(convert, "takes_field"):
            # This is an ``attrs.Converter``.
            if convert.takes_self or convert.takes_field:
                continue
            convert = convert.converter
        if convert is None or default is attrs.NOTHING:
            continue
        # If the converter refuses the default, no instance can have it.
        with suppress(Exception):
            if hasattr(default, "factory"):
                default = default.factory()
            if type(convert(deepcopy(default))) is not type(default):
                found[field.name] = default, convert
    return found


def _children(value: Any) -> list[Any]:
    if isinstance(value, (list, tuple)):
        return [*value]
    if isinstance(value, dict):
        return [*value, *value.values()]
    cls: Any = type(value)
    return [getattr(value, name, None) for name in field_names(cls)]


def check_types(original: Any, decoded: object, depth: int = 0) -> bool:
    """
    Raise :exc:`TypeError` if decoding changed the type of any part of an argument.

    A tuple may be decoded as a list, and a subclass of a built-in type like that type,
    since every member runs the command with the decoded value.

    :return: whether plain MessagePack keeps the zone and fold of all its datetimes.
    """
    before = type(original)
    after = type(decoded)
    if before is not after and (_plain_type(before), after) not in _HARMLESS_CHANGES:
        family = dict if isinstance(decoded, dict) else (list, tuple)
        is_container = isinstance(original, family) and isinstance(decoded, family)
        if not is_container:
            raise TypeError(type_change(before, after))
    if after is float and isinstance(original, int) and original != decoded:
        raise TypeError(f"{original} would be rounded to a float")
    if after in ATOMS:
        return True
    if depth >= MAX_DEPTH:
        raise TypeError(TOO_DEEP)
    if after in MOMENTS:
        if loses_rules(original):
            raise TypeError("its time zone would become a fixed offset; use a ZoneInfo")
        return is_plain(original)
    if isinstance(original, dict) and isinstance(decoded, dict):
        if original.keys() == decoded.keys():
            # A TypedDict comes back in the order of its annotations.
            decoded = {key: decoded[key] for key in original}
        elif len(original) != len(decoded):
            raise TypeError(LOST_KEYS)
    are_plain = True
    for ours, theirs in zip(_children(original), _children(decoded), strict=False):
        is_same_atom = type(ours) is type(theirs) and type(ours) in ATOMS
        if not is_same_atom and not check_types(ours, theirs, depth + 1):
            are_plain = False
    return are_plain


def type_change(before: type, after: type) -> str:
    return (
        f"a value of type {before.__name__} would be decoded as {after.__name__}; use "
        "exactly the annotated type"
    )


def fill_defaults(value: Any) -> Any:
    """
    Fill in defaults for fields missing from older data, and return the value.

    When msgspec decodes a dataclass, it does not set a missing field on the instance,
    which falls back on the class attribute. msgspec then omits that field when it
    encodes the instance again. Without this fix, equal objects could be encoded
    differently, and so have different checksums. Nor does msgspec pass a default
    through its attrs converter, as ``__init__`` would.
    """
    cls: Any = type(value)
    if cls in ATOMS:
        return value
    if hasattr(cls, "__dataclass_fields__") and hasattr(value, "__dict__"):
        for name in field_names(cls):
            if name not in value.__dict__:
                object.__setattr__(value, name, getattr(value, name))
    for name, (default, convert) in converted_defaults(cls).items():
        found = getattr(value, name)
        if type(found) is type(default) and found == default:
            assign(value, name, convert(found))
    for child in _children(value):
        if type(child) not in ATOMS:
            fill_defaults(child)
    return value
