"""Gives ``run`` and ``render`` etcd's keys as etcd's clients see them."""

from __future__ import annotations

from hraftd.node.kv.etcd.layout import KEYS, KeyValue, is_key_name, key_of, name_of


def real_name(stored: str) -> str:
    """Undo the storage of a name as bytes. A name that is not UTF-8 stays as it is."""
    try:
        return KEYS + key_of(stored).decode() if is_key_name(stored) else stored
    except UnicodeDecodeError:
        return stored


def stored_prefix(typed: str) -> str:
    """Return the prefix in the store. Like an access right, it may have either form."""
    if not typed.startswith(KEYS):
        return typed
    return name_of(real_name(typed).removeprefix(KEYS).encode())


def real_value(name: str, stored: str) -> str:
    """
    Return a value without the header line that it has if its key is one of etcd's.

    :raises UnicodeDecodeError: if the value is binary.
    """
    if not is_key_name(name):
        return stored
    return KeyValue.read(name, (0, stored.encode())).value.decode()
