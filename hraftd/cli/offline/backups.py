"""
Reads a backup file without a node: ``hraftd inspect``, and the option ``--backup``.

A backup's digest covers the whole file, so nothing is printed before all of it has been
read. Meanwhile the wanted keys go into a temporary SQLite database, which sorts them
and takes little memory. Only this process can open its file, which ends with it.

That file needs room in ``TMPDIR`` or ``/var/tmp``.
"""

from __future__ import annotations

import sqlite3
import sys
from collections import Counter
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.cli.client.backup import HEADER_BYTES, check_header
from hraftd.cli.exit_codes import DONE, FAILED, USAGE, CommandError
from hraftd.cli.output import count_keys
from hraftd.client import Item, Page, VersionedValue
from hraftd.common.backup_format import BackupDamaged, BackupReader
from hraftd.node.gateway.backups.contents import StoredKey, StoredTTL, read_contents

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator
    from typing import BinaryIO

    from hraftd.cli.output import Screen

#: How many bytes are read at a time, and roughly the most that a page of keys has.
_BLOCK_BYTES = 1 << 20
_PAGE_KEYS = 1000

#: How many prefixes ``inspect`` lists. The keys of the others count for their parent.
_MAX_PREFIXES = 1000


def _read(file: str, reader: BackupReader) -> Iterator[StoredKey | StoredTTL]:
    """Yield the contents of a backup, or raise :exc:`CommandError` before the end."""
    name = "standard input" if file == "-" else file
    if file == "-" and (sys.stdin is None or sys.stdin.isatty()):
        raise CommandError(
            USAGE, "there is no backup on standard input; specify a file"
        )

    def chunks(stream: BinaryIO) -> Iterator[bytes]:
        block = stream.read(_BLOCK_BYTES)
        check_header(name, block[:HEADER_BYTES])
        while block:
            yield from reader.feed(block)
            block = stream.read(_BLOCK_BYTES)
        reader.end()

    try:
        with (
            nullcontext(sys.stdin.buffer)
            if file == "-"
            else Path(file).open("rb") as it
        ):
            yield from read_contents(chunks(it))
    except OSError as error:
        raise CommandError(FAILED, f"{name}: {error.strerror}") from error
    except BackupDamaged as error:
        raise CommandError(FAILED, f"{name}: {error}") from error


@frozen
class BackupKeys:
    """
    The keys that a command wants from a verified backup, in place of a client.

    The methods are those of the client, and the arguments select nothing further.
    """

    _database: sqlite3.Connection
    _index: int

    @classmethod
    def load(cls, options: Namespace) -> BackupKeys:
        """Read ``options.backup``, and keep ``options.key`` or ``options.prefix``."""
        is_exact = "key" in options
        wanted = options.key if is_exact else options.prefix
        reader = BackupReader()
        # The shell runs its commands in another thread.
        database = sqlite3.connect("", check_same_thread=False)
        try:
            database.execute(
                "CREATE TABLE keys (key UNIQUE, value, changed_at, mark, ttl)"
            )
            for it in _read(options.backup, reader):
                if not (it.key == wanted if is_exact else it.key.startswith(wanted)):
                    continue
                if isinstance(it, StoredKey):
                    row = it.key, it.value, it.changed_at, it.mark and it.mark.label
                    database.execute("INSERT INTO keys VALUES (?, ?, ?, ?, NULL)", row)
                else:
                    update = "UPDATE keys SET ttl = ? WHERE key = ?"
                    database.execute(update, (it.seconds, it.key))
        except (sqlite3.IntegrityError, OverflowError) as error:
            reason = f"{options.backup}: the backup is corrupt"
            raise CommandError(FAILED, reason) from error
        except sqlite3.Error as error:
            reason = f"cannot write a temporary file ({error}); set TMPDIR"
            raise CommandError(FAILED, reason) from error
        assert reader.header is not None
        return cls(database, reader.header.index)

    def close(self) -> None:
        self._database.close()

    async def get(self, key: str, *, level: object = None) -> VersionedValue | None:
        for item in (await self.read(None)).items:
            return VersionedValue(item.value, item.index, ttl=item.ttl)
        return None

    def _page_reader(self, prefix: str, level: object) -> BackupKeys:
        return self

    _partial_reader = _page_reader

    async def read(self, after: str | None, limit: int | None = None) -> Page:
        """Return the page after a key."""
        items: list[Item] = []
        size = 0
        for item in self._after(after):
            if len(items) in (limit, _PAGE_KEYS) or size >= _BLOCK_BYTES:
                return Page(self._index, tuple(items), more=True)
            items.append(item)
            size += len(item.value)
        return Page(self._index, tuple(items), more=False)

    def _after(self, after: str | None) -> Iterator[Item]:
        query = "SELECT * FROM keys WHERE key > ? ORDER BY key"
        for key, value, index, mark, ttl in self._database.execute(
            query, (after or "",)
        ):
            yield Item(key, value, index, ttl=ttl, ephemeral=mark)


def inspect(options: Namespace, screen: Screen) -> int:
    """Verify a backup, and print its origin, and its keys and bytes by prefix."""
    parent = options.prefix
    reader = BackupReader()
    keys: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    for it in _read(options.file, reader):
        if isinstance(it, StoredKey) and it.key.startswith(parent):
            prefix = it.key[: it.key.find("/", len(parent)) + 1] or parent
            if prefix not in keys and len(keys) >= _MAX_PREFIXES:
                prefix = parent
            keys[prefix] += 1
            sizes[prefix] += len(it.key.encode()) + len(it.value.encode())
    header = reader.header
    assert header is not None
    prefixes = sorted(keys.keys() - {parent}) + ([parent] if parent in keys else [])
    if options.json:
        rows = [{"prefix": it, "keys": keys[it], "bytes": sizes[it]} for it in prefixes]
        origin = {"cluster": header.cluster, "index": header.index}
        totals = {"keys": keys.total(), "bytes": sizes.total()}
        screen.json({**origin, **totals, "prefixes": rows})
        return DONE
    screen.line(f"intact backup of cluster {header.cluster} at index {header.index}")
    scope = f" under {parent}" if parent else ""
    screen.line(f"{count_keys(keys.total())}{scope}, {sizes.total()} bytes")
    if prefixes:
        screen.table(
            [">KEYS", ">BYTES", "PREFIX"],
            [
                (keys[it], sizes[it], "(other)" if it == parent else it)
                for it in prefixes
            ],
        )
    return DONE
