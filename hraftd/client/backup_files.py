"""
Writes a backup to a file, for ``Client.backup`` and ``hraftd backup``.

The previous file may be the only copy of the data. So it is replaced only by a complete
backup, and never by that of an unrelated cluster, such as the empty one that a node
starts after it has lost its data.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import contextmanager, suppress
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING

from hraftd.client.errors import CONFLICT, Refused
from hraftd.common.backup_format import MAGIC
from hraftd.common.paths import exists, is_file
from hraftd.security.private_files import replacing

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import BinaryIO

#: The two lines of a backup's header are shorter than this.
_HEADER_BYTES = 4096

#: A temporary file that has not changed for this many seconds is not being written.
_ABANDONED_SECONDS = 3600


@contextmanager
def replacing_backup(path: Path) -> Iterator[BinaryIO]:
    """
    Open a private temporary file, which replaces ``path`` when the block ends.

    :raises ValueError: if ``path`` exists, but is not a regular file.
    :raises Refused: if ``path`` is, or may be, a backup of an unrelated cluster.
    """
    # Renaming the temporary file would replace a device or a pipe with a file.
    if exists(path) and not is_file(path):
        raise ValueError(f"{path} cannot be used as a backup file; choose another path")
    with replacing(path, f".{token_hex(4)}.part") as file:
        _delete_abandoned_parts(path, now=os.fstat(file.fileno()).st_mtime)
        yield file
        file.flush()
        _check_same_cluster(path, _cluster_in(_beginning(Path(file.name))))


def _delete_abandoned_parts(path: Path, now: float) -> None:
    """Delete the temporary files that killed backups to this path have left."""
    name = re.compile(re.escape(path.name) + r"(\.[0-9a-f]{8})?\.part")
    with suppress(OSError):
        for part in path.parent.glob("*.part"):
            age = now - part.lstat().st_mtime
            if name.fullmatch(part.name) and age > _ABANDONED_SECONDS:
                part.unlink()


def _beginning(path: Path) -> bytes:
    with suppress(FileNotFoundError), path.open("rb") as file:
        return file.read(_HEADER_BYTES)
    return b""


def _cluster_in(beginning: bytes) -> str | None:
    """Return the cluster that a backup is from; ``None`` if it has no valid header."""
    with suppress(ValueError, RecursionError):
        first_line, header, _ = beginning.split(b"\n", 2)
        match json.loads(header):
            case {"cluster": str(cluster)} if first_line == MAGIC + b"1":
                return cluster
    return None


def _check_same_cluster(path: Path, new: str | None) -> None:
    beginning = _beginning(path)
    old = _cluster_in(beginning)
    if old is None and beginning.startswith(MAGIC):
        raise Refused(
            f"{path} may be a backup of another cluster, since its header is damaged "
            "or from a newer hraftd, so no backup was written; move it away and back "
            "up again",
            CONFLICT,
        )
    # A recovery appends a dot and further fields to a cluster's id.
    if old and new and old.partition(".")[0] != new.partition(".")[0]:
        raise Refused(
            f"{path} is a backup of cluster {old}, but the node is in cluster {new}, "
            "so no backup was written; if that cluster has replaced the old one, as "
            "after a restore, move the old backups away and back up again; otherwise "
            "the node may have lost its data, so see hraftd status",
            CONFLICT,
        )
