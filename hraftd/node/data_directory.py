"""Tells a node's data directory from one of etcd, before anything is written to it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from hraftd.node.listening import CannotStart
from hraftd.storage.database_file import DatabaseFile

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.node.settings import Settings
    from hraftd.node.system import System


def has_database(data_dir: Path) -> bool:
    """Return whether a node has already been started in a directory."""
    return os.path.exists(DatabaseFile(data_dir, None).path)


def has_data(data_dir: Path) -> bool:
    """Return whether a directory holds a node's data, or etcd's."""
    return has_database(data_dir) or os.path.isdir(data_dir / "member")


def prepare_data_directory(settings: Settings, system: System) -> None:
    """Raise :exc:`CannotStart` unless the node can use its data directory."""
    if settings.data_dir is not None:
        refuse_data_of_etcd(settings.data_dir)


def refuse_data_of_etcd(data_dir: Path) -> None:
    """
    Raise :exc:`CannotStart` in etcd's data directory, where a node would seem empty.

    Up to 0.7.0, a node could create its database beside etcd's. It keeps using that.
    """
    is_etcd = any(os.path.isdir(data_dir / "member" / it) for it in ("snap", "wal"))
    if is_etcd and not has_database(data_dir):
        raise CannotStart(
            f"{data_dir} is a data directory of etcd, which hraftd cannot read; start "
            "hraftd in an empty directory, and copy the keys from a running etcd with "
            "etcdctl make-mirror"
        )
