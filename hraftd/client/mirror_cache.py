"""
A file with a mirror's last state, from which the mirror starts during an outage.

The file has two lines: its format's name with the CRC-32 of the rest, and the state as
JSON. Processes that share it each write a temporary file and rename that. No problem
with the file is an error, but each is logged, even if logging is not configured.
"""

from __future__ import annotations

import os
import secrets
import stat
import sys
from contextlib import suppress
from glob import escape
from logging import getLogger
from math import inf
from pathlib import Path
from typing import Any
from zlib import crc32

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.internet.threads import deferToThreadPool

from hraftd.client.shielding import await_at_shutdown, shield
from hraftd.client.transport.waiters import sleep
from hraftd.common.environment import TEST_STORE
from hraftd.common.log_escaping import escape_record
from hraftd.common.timeouts import with_timeout
from hraftd.security.private_files import replacing

_HEADER = b"hraftd mirror cache 1 %08x"

#: The least number of seconds between two writes.
_WRITE_INTERVAL = 0.25

#: Seconds for which a slow disk may delay starting or closing a mirror.
_FLUSH_SECONDS = 2.0

#: The age in seconds at which a temporary file is taken for a killed process's.
_ABANDONED_SECONDS = 600

_log = getLogger("hraftd.client.cache")
_log.addFilter(escape_record)


class _State(msgspec.Struct, frozen=True):
    prefix: str
    cluster: str | None
    index: int
    keys: dict[str, str]


class MirrorCache:
    """The cache of one mirror. It writes in a thread, so as not to delay renewals."""

    def __init__(self, path: str | os.PathLike[str], prefix: str, reactor: Any) -> None:
        if not os.path.basename(path):
            raise ValueError(f"cache must be the path of a file, not {path!r}")
        self.path = Path(os.path.abspath(os.path.expanduser(path)))
        if TEST_STORE in os.environ:
            # A real site must never start with the keys of its tests.
            self.path = Path(f"{self.path}.test")
        self._prefix = prefix
        self._reactor = reactor
        self._unsaved: _State | None = None
        self._saving: Deferred[None] = succeed(None)
        self._next_write = -inf
        #: The keys of the latest successful save.
        self._saved_keys: dict[str, str] | None = None
        #: Whether the latest write has failed.
        self.has_failed = False

    def load(self) -> dict[str, str] | None:
        """Return the saved keys, or ``None`` if there is no usable file."""
        try:
            return self._read().keys
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as error:
            _log.warning("ignoring the mirror's cache %s: %s", self.path, error)
        return None

    def log_use(self, reason: object) -> None:
        """Warn that the mirror starts with the saved keys."""
        text = "the mirror of %r starts from %s, and is not current: %s"
        _log.warning(text, self._prefix, self.path, reason)

    def save(self, keys: dict[str, str], cluster: str | None, index: int) -> None:
        """Write a state soon, unless a later one replaces it first."""
        self._unsaved = _State(self._prefix, cluster, index, keys)
        if self._saving.called:
            self._saving = Deferred.fromCoroutine(self._save_latest())
            await_at_shutdown(self._reactor, self._saving)

    def flush(self) -> Deferred[None]:
        """Wait briefly until the latest state has been written."""
        saved = shield(self._saving)
        return with_timeout(self._reactor, _FLUSH_SECONDS, saved, lambda: None)

    async def _save_latest(self) -> None:
        reactor = self._reactor
        while self._unsaved is not None:
            if (delay := self._next_write - reactor.seconds()) > 0:
                await sleep(reactor, min(delay, _WRITE_INTERVAL))
            state, self._unsaved = self._unsaved, None
            try:
                if hasattr(reactor, "getThreadPool"):
                    pool = reactor.getThreadPool()
                    await deferToThreadPool(reactor, pool, self._write, state)
                else:
                    self._write(state)
            except (OSError, ValueError, RuntimeError) as error:
                if not self.has_failed:
                    text = "cannot write the mirror's cache %s: %s"
                    _log.warning(text, self.path, error)
                self.has_failed = True
            else:
                self.has_failed, self._saved_keys = False, state.keys
            self._next_write = reactor.seconds() + _WRITE_INTERVAL

    def _check_regular(self) -> None:
        """Refuse a path such as ``/dev/null``, or a pipe, which would block."""
        if not stat.S_ISREG(self.path.stat().st_mode):
            raise ValueError("it is not a regular file")

    def _read(self) -> _State:
        self._check_regular()
        with self.path.open("rb") as file:
            if sys.platform != "win32":
                status = os.fstat(file.fileno())
                is_own = status.st_uid in (os.geteuid(), 0)
                if not is_own or status.st_mode & stat.S_IWOTH:
                    raise ValueError("another user may have written it")
            header, _, body = file.read().partition(b"\n")
        if header != _HEADER % crc32(body):
            raise ValueError("it is damaged, or has an unknown format")
        try:
            state = msgspec.json.decode(body, type=_State)
        except msgspec.DecodeError:
            raise ValueError("it is damaged") from None
        if state.prefix != self._prefix:
            raise ValueError(f"it belongs to another prefix, {state.prefix!r}")
        return state

    def _is_superseded(self, state: _State) -> bool:
        """Return whether another process has saved this state, or a later one."""
        try:
            saved = self._read()
        except (OSError, ValueError):
            return False
        # Indexes fall if the cluster returns to a copy of its disks. They therefore do
        # not count against a mirror's first state, or in favor of its previous one.
        may_lag = self._saved_keys not in (None, saved.keys)
        if may_lag and state.cluster and state.cluster == saved.cluster:
            return saved.index >= state.index
        return saved == state

    def _write(self, state: _State) -> None:
        if self._is_superseded(state):
            return
        path, body = self.path, msgspec.json.encode(state) + b"\n"
        with suppress(FileNotFoundError):
            self._check_regular()
        path.parent.mkdir(0o700, parents=True, exist_ok=True)
        with replacing(path, f".{secrets.token_hex(8)}.part") as file:
            file.write(_HEADER % crc32(body) + b"\n" + body)
        if self._saved_keys is None:
            for part in path.parent.glob(f"{escape(path.name)}.{'?' * 16}.part"):
                with suppress(OSError):
                    if path.stat().st_mtime - part.stat().st_mtime > _ABANDONED_SECONDS:
                        part.unlink()
