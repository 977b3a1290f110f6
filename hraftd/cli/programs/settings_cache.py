"""
The file in which ``run`` and ``render`` keep one state of all their prefixes.

It is framed like a mirror's file (:mod:`hraftd.client.mirroring.files`), and has format
number 2. Release 2.0.0 wrote format 1, with a file for each prefix.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from hraftd.client.locking.removal import LIMIT_VALUE_PREFIX
from hraftd.client.log import logger
from hraftd.client.mirroring.files import (
    FORMAT_NAME,
    REBUILT,
    CacheFiles,
    check_regular,
    read_file,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

#: Format 1 includes the keys of locks, without a mark. 2.0.0 left out those that had a
#: holder's value or a queue's name when it read the file.
_HOLDER = re.compile(r"[0-9a-f]{32} (process [0-9]+ on .*)?")
_QUEUE = re.compile(r"/waiting(/[0-9a-f]{8})?(/[0-9a-f]{16}-[0-9a-f]+|~)\Z")


class _Contents(msgspec.Struct, frozen=True):
    prefixes: list[str]
    cluster: str | None
    index: int
    keys: dict[str, str]
    #: The writer's addresses and credentials, as in a mirror's file.
    addresses: frozenset[str]
    credentials: int


def under(prefix: str, keys: Mapping[str, str]) -> dict[str, str]:
    """Return the keys that begin with a prefix."""
    return {key: value for key, value in keys.items() if key.startswith(prefix)}


def _is_lock_in_format_1(key: str, value: str) -> bool:
    is_limit = value.startswith(LIMIT_VALUE_PREFIX)
    return is_limit or bool(_HOLDER.fullmatch(value) or _QUEUE.search(key))


class SettingsFile(CacheFiles):
    """The one file that ``--cache`` names. All methods block."""

    FORMAT = 2

    def __init__(
        self,
        path: Path,
        prefixes: Sequence[str],
        addresses: Sequence[str],
        authorization: bytes | None,
    ) -> None:
        super().__init__(path, ", ".join(prefixes), addresses, authorization)
        self._prefixes = list(prefixes)
        self._format_1 = [
            CacheFiles(path, prefix, addresses, authorization) for prefix in prefixes
        ]

    def usable(
        self, problems: dict[Path, object], foreign: dict[Path, object]
    ) -> Iterator[tuple[Path, str | None, dict[str, str]]]:
        """Yield the file with its cluster and keys, if it has all of the prefixes."""
        try:
            if self._first_bytes().startswith(FORMAT_NAME + b"1 "):
                yield from self._usable_in_format_1(problems, foreign)
                return
            saved = read_file(self.path, self.FORMAT, _Contents)
        except FileNotFoundError, NotADirectoryError:
            return
        except (OSError, ValueError) as error:
            problems[self.path] = getattr(error, "strerror", None) or error
            return
        if (difference := self._difference(saved)) is None:
            yield self.path, saved.cluster, saved.keys
        else:
            foreign[self.path] = difference

    def _usable_in_format_1(
        self, problems: dict[Path, object], foreign: dict[Path, object]
    ) -> Iterator[tuple[Path, str | None, dict[str, str]]]:
        keys: dict[str, str] = {}
        cluster = None
        for files in self._format_1:
            if (found := next(files.usable(problems, foreign), None)) is None:
                return
            _, cluster, layer = found
            keys |= {
                key: value
                for key, value in layer.items()
                if not _is_lock_in_format_1(key, value)
            }
        yield self.path, cluster, keys

    def save(self, keys: dict[str, str], cluster: str | None, index: int) -> None:
        """
        Replace the file, unless these keys were saved last and the file still exists.

        :raises OSError, ValueError: if the file cannot or should not be written.
        """
        start = self._first_bytes()
        # An empty file, such as one from mktemp, has nothing to lose.
        if start and not start.startswith(FORMAT_NAME):
            raise ValueError("it is not a cache; name another file, or delete it")
        if start and keys is self._saved_keys:
            return
        if (saved := self._read()) and (difference := self._difference(saved)):
            text = "replacing the cache %s: %s; give each command a file of its own"
            logger.warning(text, self.path, difference)
        else:
            self._check_not_rebuilt(keys, cluster, index, saved)
        writer = self._addresses, self._credentials
        self._write(self.path, _Contents(self._prefixes, cluster, index, keys, *writer))
        self._saved_keys = keys

    def _check_not_rebuilt(
        self,
        keys: dict[str, str],
        cluster: str | None,
        index: int,
        saved: _Contents | None,
    ) -> None:
        """Refuse to forget keys that a cluster has never had, and so not deleted."""
        if empty := tuple(it for it in self._prefixes if not under(it, keys)):
            for _, former, saved_keys in self.usable({}, {}):
                is_rebuilt = cluster != former or (saved and index < saved.index)
                if is_rebuilt and any(key.startswith(empty) for key in saved_keys):
                    raise ValueError(REBUILT)

    def remove(self) -> None:
        """Delete the file, unless it was written for other keys or credentials."""
        saved = self._read()
        is_own = saved and saved.credentials == self._credentials
        if saved and is_own and not self._difference(saved):
            self.path.unlink(missing_ok=True)
        for files in self._format_1:
            files.remove()

    def _difference(self, saved: _Contents) -> str | None:
        """Say why a file's contents are not for this command, if they are not."""
        if self._addresses.isdisjoint(saved.addresses):
            others = ", ".join(sorted(saved.addresses))
            return f"it was written for other addresses, {others}"
        for prefix in self._prefixes:
            if not prefix.startswith(tuple(saved.prefixes)):
                return f"it was written without the prefix {prefix!r}"
        return None

    def _read(self) -> _Contents | None:
        with suppress(OSError, ValueError):
            return read_file(self.path, self.FORMAT, _Contents)
        return None

    def _first_bytes(self) -> bytes:
        """Return enough of the file to tell its format, or nothing if it is missing."""
        with suppress(FileNotFoundError):
            check_regular(self.path)
            with self.path.open("rb") as file:
                return file.read(2 * len(FORMAT_NAME))
        return b""
