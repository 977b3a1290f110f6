"""
Decides what becomes of etcd's files in a data directory, before a node opens it.

A directory that ``etcdutl snapshot restore`` has made is imported, in three steps:

1. The database is written in the subdirectory ``imported``
   (:mod:`hraftd.node.etcd_startup.etcd_import`). After a crash, the next start writes
   it again.
2. etcd's directory ``member`` is moved there too. That shows that the database is
   complete, and keeps etcd from serving old data if it is started by mistake.
3. The database is moved up. After a crash, the next start repeats only this step.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.paths import exists, is_dir
from hraftd.interfaces import StorageError
from hraftd.node.listening import CannotStart
from hraftd.storage.database_file import DatabaseFile, is_in_use, sync_directory

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.node.settings import Settings
    from hraftd.node.system import System

_log = Logger()

#: The folder in which etcd keeps its files.
_MEMBER = "member"
#: The folder to which they are moved after an import.
_IMPORTED = "imported"

_USED = (
    "{dir} is a data directory that etcd has used, or whose restore is incomplete. Run "
    "'etcdctl snapshot save FILE' against etcd and 'etcdutl snapshot restore FILE "
    "--data-dir NEW' with this node's --name, --initial-cluster and "
    "--initial-advertise-peer-urls, and start hraftd-etcd in NEW. If etcd cannot be "
    "started, restore {dir}/member/snap/db as FILE with --skip-hash-check, though it "
    "may lack the last writes. All members must restore the same file"
)

_NO_WAL = (
    "{wal} is missing. If the snapshot was restored with --wal-dir, which hraftd-etcd "
    "ignores, just move that directory to {wal}, and start the node again. Otherwise, "
)

_BOTH = (
    "{dir} holds data of both etcd ({etcd}) and hraftd, and either may be the newer. "
    "To keep hraftd's, move {etcd} out of it; to use etcd's, restore its snapshot into "
    "an empty directory"
)


def has_database(data_dir: Path) -> bool:
    """Return whether a node has already been started in a directory."""
    return os.path.exists(DatabaseFile(data_dir, None).path)


def has_data(data_dir: Path) -> bool:
    """Return whether a directory holds a node's data, or etcd's."""
    places = data_dir, data_dir / _IMPORTED
    return os.path.isdir(data_dir / _MEMBER) or any(map(has_database, places))


def prepare_data_directory(settings: Settings, system: System) -> None:
    """
    Import a restored directory of etcd, or finish an import that was interrupted.

    :raises CannotStart: if etcd's files cannot be imported. Ignoring them would make
        the node seem empty, or serve other data than the operator has restored.
    """
    if (data_dir := settings.data_dir) is None:
        return
    try:
        if _has_etcd_files(data_dir):
            _import(data_dir, settings, system)
        if _is_unfinished(data_dir):
            _move_database_up(data_dir)
    except (OSError, StorageError) as error:
        raise CannotStart(
            f"cannot import etcd's data in {data_dir}: {error}; nothing was lost, so "
            "correct that and start the node again"
        ) from error


def _has_etcd_files(directory: Path) -> bool:
    # This raises an error if the snapshot was restored by another user.
    member = directory / _MEMBER
    return os.path.isdir(member) and (is_dir(member / "snap") or is_dir(member / "wal"))


def _is_unfinished(data_dir: Path) -> bool:
    imported = data_dir / _IMPORTED
    return has_database(imported) and _has_etcd_files(imported)


def _files_of_node(directory: Path) -> list[Path]:
    """Return the files that a node has created in a directory, the database last."""
    pattern = DatabaseFile(directory, None).path.name + "*"
    return sorted(directory.glob(pattern), reverse=True)


def _import(data_dir: Path, settings: Settings, system: System) -> None:
    """Take the first two steps, unless the directory must be refused."""
    # Imported here because it loads protobuf, which most nodes never need.
    from hraftd.node.etcd_api.snapshots.restoring import Unsuitable
    from hraftd.node.etcd_startup.etcd_import import EtcdImport, members_in

    member = data_dir / _MEMBER
    imported = data_dir / _IMPORTED
    members = members_in(member)
    if members is None and has_database(data_dir) and not exists(imported):
        # Up to 0.7.0, a node could create its database beside etcd's.
        _log.warn("ignoring the files of etcd in {path}", path=member)
        return
    if members is None and not has_database(data_dir):
        wal = member / "wal"
        hint = "" if exists(wal) else _NO_WAL.format(wal=wal)
        raise CannotStart(hint + _USED.format(dir=data_dir))
    if members is None or _files_of_node(data_dir) or exists(imported / _MEMBER):
        raise CannotStart(_BOTH.format(dir=data_dir, etcd=member))
    if settings.etcd is None:
        raise CannotStart(
            f"{data_dir} holds a restored snapshot of etcd; start hraftd-etcd in it"
        )
    if has_database(imported) and is_in_use(DatabaseFile(imported, None).path):
        raise CannotStart(f"another process is importing {data_dir}")
    for path in _files_of_node(imported):
        path.unlink()
    try:
        checked = EtcdImport(member, members, settings, system)
    except Unsuitable as error:
        raise CannotStart(
            f"cannot import etcd's data in {data_dir}, which is unchanged: {error}"
        ) from error
    checked.write(imported)
    _move(member, imported)


def _move_database_up(data_dir: Path) -> None:
    imported = data_dir / _IMPORTED
    if has_database(data_dir):
        # An earlier release has taken the directory for an empty one.
        raise CannotStart(_BOTH.format(dir=data_dir, etcd=imported))
    for path in _files_of_node(imported):
        _move(path, data_dir)
    _log.info(
        "the import is complete; etcd's files are now in {path}, which can be deleted",
        path=imported,
    )


def _move(path: Path, directory: Path) -> None:
    path.rename(directory / path.name)
    sync_directory(directory)
    sync_directory(path.parent)
