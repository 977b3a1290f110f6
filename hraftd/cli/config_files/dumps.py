"""
Reads the output of ``consul kv export`` and ``etcdctl get -w json``.

Neither format can be mistaken for the output of ``hraftd export``, because that is
always a JSON object whose values are all strings.
"""

from __future__ import annotations

from base64 import b64decode
from typing import TYPE_CHECKING

from hraftd.cli.config_files.tree import (
    InvalidFile,
    Scalar,
    TableEntry,
    new_table,
    quoted,
)

if TYPE_CHECKING:
    from hraftd.cli.config_files.tree import Node, Table

_NULL = Scalar("null", is_string=False)
_TRUE = Scalar("true", is_string=False)


def is_consul_entry(node: Node) -> bool:
    return isinstance(node, dict) and "key" in node


def from_consul(entries: list[Node]) -> Table:
    """Decode the entries of a Consul export, or raise :exc:`InvalidFile`."""
    members = []
    for entry in entries:
        assert isinstance(entry, dict)
        key = _string(entry["key"], "a key")
        # Other tools' lists have no "flags", and may only seem to hold base64.
        for name in "flags", "value":
            if name not in entry:
                raise InvalidFile(
                    f"the entry for {quoted(key)} has no {name!r} field, which the "
                    "output of consul kv export always has",
                    entry["key"].line,
                )
        members.append((key, _value(key, entry)))
    return new_table(members)


def is_etcdctl(root: Table) -> bool:
    header = root["header"].value if "header" in root else None
    return isinstance(header, dict) and header.keys() >= {"cluster_id", "revision"}


def from_etcdctl(root: Table) -> Table:
    """Decode an etcd range response, in which etcdctl omits empty fields."""
    kvs = root.get("kvs", TableEntry([], root["header"].line))
    if root.keys() - {"header", "kvs", "more", "count"}:
        raise InvalidFile("expected the output of etcdctl get", kvs.line)
    if not isinstance(kvs.value, list):
        raise InvalidFile("'kvs' must be a list", kvs.line)
    entries = [one for one in kvs.value if isinstance(one, dict) and "key" in one]
    if len(entries) < len(kvs.value):
        raise InvalidFile("an entry in 'kvs' is missing its key", kvs.line)
    if "more" in root and root["more"].value == _TRUE:
        reason = "the output of etcdctl is truncated; run it without --limit"
        raise InvalidFile(reason, root["more"].line)
    if "count" in root and not entries:
        reason = "the output of etcdctl has no keys; run it without --count-only"
        raise InvalidFile(reason, root["count"].line)
    if entries and not any("value" in entry for entry in entries):
        # Importing this would blank every key.
        reason = "the output of etcdctl has no values; run it without --keys-only"
        raise InvalidFile(reason, kvs.line)
    keys = (_decoded(entry["key"], "a key") for entry in entries)
    return new_table(
        (key, _value(key, entry)) for key, entry in zip(keys, entries, strict=True)
    )


def _value(key: str, entry: Table) -> TableEntry:
    text = ""
    if "value" in entry and entry["value"].value != _NULL:
        text = _decoded(entry["value"], f"the value of {quoted(key)}")
    # etcdctl omits a lease of 0.
    expires = "lease" in entry
    return TableEntry(Scalar(text), entry["key"].line, expires, is_dumped=True)


def _string(member: TableEntry, what: str) -> str:
    match member.value:
        case Scalar(text, is_string=True):
            return text
        case _:
            raise InvalidFile(f"{what} must be a string", member.line)


def _decoded(member: TableEntry, what: str) -> str:
    try:
        return b64decode(_string(member, what), validate=True).decode()
    except UnicodeDecodeError:
        reason = f"{what} is binary; hraftd stores only UTF-8 text"
        raise InvalidFile(reason, member.line) from None
    except ValueError:
        raise InvalidFile(f"{what} is not base64", member.line) from None
