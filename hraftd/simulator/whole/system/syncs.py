"""
Intercepts the calls that make data durable, from Python and from inside SQLite.

SQLite does all its I/O through a table of functions, the VFS
(https://www.sqlite.org/vfs.html). Replacing ``xSync`` there shows which files it really
syncs and when, whatever its settings are.
"""

from __future__ import annotations

import _sqlite3
import os
import sqlite3
import sys
from contextlib import ExitStack, contextmanager
from ctypes import (
    CDLL,
    CFUNCTYPE,
    POINTER,
    Structure,
    addressof,
    c_char_p,
    c_int,
    c_int64,
    c_void_p,
    cast,
    string_at,
)
from functools import cache
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from attrs import define

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: Replaces a sync, and may raise ``OSError``. It is given the status of the file or the
#: directory, and a range that includes all bytes written since the previous sync.
type Sync = "Callable[[os.stat_result, range], None]"

EVERYTHING = range(sys.maxsize)

_Open = CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p, c_int, c_void_p)
_Write = CFUNCTYPE(c_int, c_void_p, c_void_p, c_int, c_int64)
_Sync = CFUNCTYPE(c_int, c_void_p, c_int)

#: ``SQLITE_OPEN_CREATE``.
_CREATE = 0x4
#: The flags of a rollback journal and of a write-ahead log.
_JOURNAL = 0x800 | 0x80000


class _Vfs(Structure):
    """The beginning of ``sqlite3_vfs``."""

    _fields_ = (("numbers", c_int * 3), ("pointers", c_void_p * 3), ("open", c_void_p))


class _Methods(Structure):
    """``sqlite3_io_methods``, version 3."""

    _fields_ = (
        ("version", c_int),
        *((name, c_void_p) for name in ("close", "read", "write", "truncate")),
        ("sync", c_void_p),
        ("after", c_void_p * 13),
    )


@define
class _File:
    """A file that SQLite has open."""

    path: bytes
    real_write: Callable[..., int]
    #: SQLite's first sync of a journal also syncs the directory.
    syncs_directory: bool
    #: The offsets between which it has been written since its last sync.
    start: int = EVERYTHING.start
    stop: int = EVERYTHING.stop


class _Shim:
    """
    Intercepts the writes and syncs of the files that SQLite opens.

    It must live as long as any of those files.
    """

    def __init__(self, vfs: _Vfs) -> None:
        self._vfs = vfs
        self._real_open = _Open(vfs.open)
        self._callbacks = _Open(self._open), _Write(self._write), _Sync(self._sync_file)
        self._sync: Sync | None = None
        #: The changed copy of each table of methods, by the original's address.
        self._methods: dict[int | None, _Methods] = {}
        self._files: dict[int, _File] = {}

    @contextmanager
    def installed(self, sync: Sync) -> Iterator[None]:
        real = self._vfs.open
        self._sync = sync
        self._vfs.open = cast(self._callbacks[0], c_void_p)
        try:
            yield
        finally:
            self._vfs.open = real
            self._sync = None

    def _open(self, vfs: int, name: int, address: int, flags: int, result: int) -> int:
        code: int = self._real_open(vfs, name, address, flags, result)
        if code != sqlite3.SQLITE_OK or not name:
            return code
        table = c_void_p.from_address(address)
        real = cast(table, POINTER(_Methods)).contents
        is_journal = bool(flags & _CREATE and flags & _JOURNAL)
        self._files[address] = _File(string_at(name), _Write(real.write), is_journal)
        if table.value not in self._methods:
            methods = self._methods[table.value] = _Methods.from_buffer_copy(real)
            methods.write = cast(self._callbacks[1], c_void_p)
            methods.sync = cast(self._callbacks[2], c_void_p)
        table.value = addressof(self._methods[table.value])
        return code

    def _write(self, address: int, data: int, size: int, offset: int) -> int:
        file = self._files[address]
        if offset < file.start or not file.stop:
            file.start = offset
        if offset + size > file.stop:
            file.stop = offset + size
        return file.real_write(address, data, size, offset)

    def _sync_file(self, address: int, _: int) -> int:
        if self._sync is None:
            return sqlite3.SQLITE_OK
        file = self._files[address]
        try:
            self._sync(os.stat(file.path), range(file.start, file.stop))
            if file.syncs_directory:
                self._sync(os.stat(os.path.dirname(file.path)), EVERYTHING)
        except OSError:
            return sqlite3.SQLITE_IOERR_FSYNC
        file.start = 0
        file.stop = 0
        file.syncs_directory = False
        return sqlite3.SQLITE_OK


@cache
def _shim() -> _Shim | None:
    library = CDLL(getattr(_sqlite3, "__file__", None))
    find: Any = getattr(library, "sqlite3_vfs_find", None)
    if find is None:
        return None
    find.argtypes = [c_char_p]
    find.restype = POINTER(_Vfs)
    return _Shim(find(None).contents)


def can_intercept_sqlite() -> bool:
    """Return whether this build of Python exposes SQLite's functions."""
    return _shim() is not None


@contextmanager
def intercepting(sync: Sync) -> Iterator[None]:
    """Call a function instead of every sync in this process."""

    def sync_descriptor(descriptor: int) -> None:
        sync(os.fstat(descriptor), EVERYTHING)

    with ExitStack() as stack:
        for name in ("fsync", "fdatasync"):
            if hasattr(os, name):
                stack.enter_context(patch.object(os, name, sync_descriptor))
        if (shim := _shim()) is not None:
            stack.enter_context(shim.installed(sync))
        yield
