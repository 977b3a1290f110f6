"""The filters that turn text into other types, and back into JSON. None guesses."""

from __future__ import annotations

import json
import re
from typing import Any

from jinja2 import Undefined

from hraftd.cli.config_files.tree import Scalar
from hraftd.cli.templating.keys import Keys, is_none
from hraftd.cli.templating.printing import as_text
from hraftd.cli.templating.values import Value, describe, meaning_of

_NO_DEFAULT: Any = object()

#: YAML 1.1 reads this as octal, and YAML 1.2 as a different decimal number.
_MAYBE_OCTAL = re.compile(r"\s*[-+]?0[0_]*[1-7]_*[0-7][0-7_]*\s*")

#: Characters that JSON allows in a string, but TOML or YAML refuses or changes.
_UNSAFE = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")

#: A JSON string, or the digits before an exponent, which YAML 1.1 needs a point in.
_STRING_OR_MANTISSA = re.compile(r'"(?:[^"\\]++|\\.)*+"|(?<![.\d])(\d+)(?=e)')


def _meaning(value: object) -> Any:
    return meaning_of(str(value)) if isinstance(value, str | Undefined) else value


def to_bool(value: object) -> bool:
    meaning = None if is_none(value) else _meaning(value)
    if meaning not in (True, False, None):
        raise ValueError(
            f"{describe(value)} is not true, false, yes, no, on, off, 1 or 0"
        )
    return bool(meaning)


def _to_number(kind: type, value: object, default: object) -> object:
    meaning = _meaning(value)
    if isinstance(value, str) and _MAYBE_OCTAL.fullmatch(value):
        raise ValueError(
            f"{describe(value)} begins with 0; use | int(base=8) or | int(base=10)"
        )
    if isinstance(value, str) and isinstance(meaning, bool):
        raise ValueError(f"{describe(value)} is not a number; use | bool")
    if isinstance(meaning, int | float):
        return kind(meaning)
    return _default_for(value, default)


def _default_for(value: object, default: object) -> object:
    if default is _NO_DEFAULT:
        raise ValueError(f"{describe(value)} is not a number")
    return default


def to_int(
    value: object, default: object = _NO_DEFAULT, base: int | None = None
) -> object:
    """Replace Jinja2's ``int``, which gives 0 for whatever it cannot read."""
    if base is None or not isinstance(value, str):
        return _to_number(int, value, default)
    try:
        return int(str(value), base)
    except ValueError:
        return _default_for(value, default)


def to_float(value: object, default: object = _NO_DEFAULT) -> object:
    return _to_number(float, value, default)


def from_json(value: object) -> object:
    if isinstance(value, list | dict):
        # As in ``keys["servers"] | default([]) | from_json``.
        return value
    try:
        parsed = json.loads(as_text(value))
    except json.JSONDecodeError as error:
        raise ValueError(f"{describe(value)} is not valid JSON: {error}") from None
    return _with_values(parsed, f"an item in {describe(value)}")


def _with_values(node: object, source: str) -> object:
    """Mark the strings that an import may have quoted only for JSON, such as ``no``."""
    match node:
        case list():
            return [_with_values(item, source) for item in node]
        case dict():
            return {name: _with_values(item, source) for name, item in node.items()}
        case str() if not Scalar(node, is_string=False).is_json_literal:
            value = Value(node, source)
            return node if value.is_only_text or value.is_collection else value
    return node


def to_json(value: object, indent: int | None = None, sort_keys: bool = False) -> str:
    """Return JSON whose strings and numbers mean the same in TOML and YAML."""
    if isinstance(value, Value) and value.is_collection:
        value.refuse_guess()
    _check_sections(value)
    text = json.dumps(
        value,
        ensure_ascii=False,
        allow_nan=False,
        indent=None if indent is None else " " * indent,
        sort_keys=sort_keys,
        default=_as_list,
    )
    text = _STRING_OR_MANTISSA.sub(lambda it: f"{it[1]}.0" if it[1] else it[0], text)
    return _UNSAFE.sub(lambda it: f"\\u{ord(it[0]):04x}", text)


def _check_sections(node: object) -> None:
    """Refuse a section whose ``false`` or ``80`` would silently become a string."""
    if not isinstance(node, dict | list | tuple):
        return
    is_section = isinstance(node, Keys) and node.is_section
    for member in node.values() if isinstance(node, dict) else node:
        is_doubtful = isinstance(member, Value) and not isinstance(member.meaning, str)
        if is_section and is_doubtful:
            raise ValueError(
                f"{describe(member)} may or may not be meant as text; write its "
                "section key by key, with | int, | bool, | from_json or | string"
            )
        _check_sections(member)


def _as_list(items: Any) -> object:
    """Convert the result of a filter such as ``map``. A missing key raises."""
    if isinstance(items, Undefined):
        return as_text(items)
    members = list(items)
    _check_sections(members)
    return members
