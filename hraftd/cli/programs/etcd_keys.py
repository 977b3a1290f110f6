"""Gives ``run`` and ``render`` etcd's keys as etcd's clients see them."""

from __future__ import annotations

from hraftd.node.kv.etcd.layout import KeyValue, is_key_name, key_of, name_of
from hraftd.security.rights import ETCD_KEYS


def _is_etcd_key(name: str) -> bool:
    # The first test spares most commands the import of the store's modules.
    return name.startswith(ETCD_KEYS) and is_key_name(name)


def real_name(stored: str) -> str:
    """Undo the storage of a name as bytes. A name that is not UTF-8 stays as it is."""
    try:
        return ETCD_KEYS + key_of(stored).decode() if _is_etcd_key(stored) else stored
    except UnicodeDecodeError:
        return stored


def stored_prefix(typed: str) -> str:
    """Return the prefix in the store. Like an access right, it may have either form."""
    if not typed.startswith(ETCD_KEYS):
        return typed
    return name_of(real_name(typed).removeprefix(ETCD_KEYS).encode())


def real_value(name: str, stored: str) -> str:
    """
    Return a value without the header line that it has if its key is one of etcd's.

    :raises UnicodeDecodeError: if the value is binary.
    """
    if not _is_etcd_key(name):
        return stored
    return KeyValue.read(name, (0, stored.encode())).value.decode()
