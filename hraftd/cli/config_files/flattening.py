"""Flattens a tree: nested names are joined with ``/``, and lists become JSON."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.cli.config_files.tree import (
    MAX_DEPTH,
    MAX_SIZE,
    TOO_DEEP,
    InvalidFile,
    Scalar,
    duplicate,
    quoted,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.cli.config_files.tree import Node, Table

_json_string = json.JSONEncoder(ensure_ascii=False).encode


@frozen
class Setting:
    """The value that an imported file assigns to a key."""

    value: str
    line: int
    expires: bool = False
    is_dumped: bool = False


def flatten(table: Table, prefix: str) -> dict[str, Setting]:
    """
    Flatten a parsed file into a dict that maps each full key to its setting.

    A full key consists of ``prefix`` and the nested names. Empty tables are skipped.

    :raises InvalidFile: if two settings have the same key, or a setting cannot be
        stored.
    """
    settings: dict[str, Setting] = {}
    size = 0
    for key, setting in _settings(table, (prefix,)):
        if not key:
            raise InvalidFile(
                "an empty key is allowed only with --prefix", setting.line
            )
        if key in settings:
            raise duplicate(key, settings[key].line, setting.line)
        try:
            size += len(key.encode()) + len(setting.value.encode())
        except UnicodeEncodeError:
            reason = (
                f"{quoted(key)} contains an unpaired surrogate, which is invalid "
                "Unicode"
            )
            raise InvalidFile(reason, setting.line) from None
        if size > MAX_SIZE:
            reason = f"the keys and values exceed {MAX_SIZE >> 20} MiB; split the file"
            raise InvalidFile(reason, setting.line)
        settings[key] = setting
    return settings


def _settings(table: Table, path: tuple[str, ...]) -> Iterator[tuple[str, Setting]]:
    # The path is joined only for a key, which counts towards the size limit. Otherwise
    # a long name would be copied for each of the empty tables below it.
    depth = len(path)
    for name, member in table.items():
        if depth > MAX_DEPTH:
            raise InvalidFile(TOO_DEEP, member.line)
        match member.value:
            case dict() as nested:
                yield from _settings(nested, (*path, f"{name}/"))
            case Scalar(text) as scalar:
                text = "" if scalar.is_null else text
                setting = Setting(text, member.line, member.expires, member.is_dumped)
                yield "".join([*path, name]), setting
            case items:
                text = _as_json(items, depth + 1, member.line)
                yield "".join([*path, name]), Setting(text, member.line)


def _as_json(node: Node, depth: int, line: int) -> str:
    if isinstance(node, Scalar):
        if node.is_null:
            return "null"
        return node.text if node.is_json_literal else _json_string(node.text)
    if depth > MAX_DEPTH:
        raise InvalidFile(TOO_DEEP, line)
    if isinstance(node, list):
        return "[" + ", ".join(_as_json(item, depth + 1, line) for item in node) + "]"
    members = (
        f"{_json_string(name)}: {_as_json(member.value, depth + 1, line)}"
        for name, member in node.items()
    )
    return "{" + ", ".join(members) + "}"
