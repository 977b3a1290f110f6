"""
The ``backup`` and ``restore`` commands.

A backup file gets its final name only when it is complete. On a terminal, both commands
show a progress bar.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, cast

from hraftd.cli.exit_codes import DONE, FAILED, USAGE, CommandError
from hraftd.cli.output import count_keys, writing
from hraftd.client.backup_files import replacing_backup
from hraftd.common.backup_format import BEGINNING_BYTES, MAGIC
from hraftd.common.paths import exists, is_dir, is_file
from hraftd.node.gateway.backups.contents import keys_in

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterator
    from io import BufferedReader
    from typing import BinaryIO

    from hraftd.cli.output import Screen
    from hraftd.client import Client

#: The number of bytes to inspect, which include a backup's version.
HEADER_BYTES = len(MAGIC) + 4

#: The magic number of a gzip file.
_GZIP = b"\x1f\x8b"


def check_backup(options: Namespace, screen: Screen) -> None:
    """Raise :exc:`CommandError` if the destination cannot be used for a backup."""
    if options.file == "-":
        if sys.stdout is None:
            raise CommandError(USAGE, "standard output is closed; specify a file")
        if screen.is_terminal:
            raise CommandError(
                USAGE, "cannot write a backup to a terminal; specify a file"
            )
        if options.json:
            raise CommandError(
                USAGE,
                "cannot write both the backup and --json output to stdout; "
                "specify a file",
            )
        return
    path = Path(options.file)
    try:
        is_taken = exists(path)
        # Renaming the temporary file would replace a device or a pipe with a file.
        is_possible = is_file(path) if is_taken else is_dir(path.absolute().parent)
    except OSError as error:
        raise CommandError(FAILED, f"cannot write {path}: {error.strerror}") from error
    if not is_possible:
        raise CommandError(
            FAILED, f"{path} cannot be used as a backup file; choose another path"
        )
    if is_taken and not options.force:
        raise CommandError(
            FAILED, f"{path} already exists; choose another file, or use --force"
        )


def check_restore(options: Namespace, screen: Screen) -> None:
    """
    Check the backup file, and ask the user to confirm the restore.

    :raises CommandError: if the file cannot be used, or the restore is not confirmed.
    """
    if options.file == "-":
        if sys.stdin is None:
            raise CommandError(USAGE, "standard input is closed; specify a file")
        if sys.stdin.isatty():
            raise CommandError(USAGE, "cannot restore from a terminal; specify a file")
        if not options.yes:
            raise CommandError(
                USAGE, "--yes is required when restoring from standard input"
            )
        given = cast("BufferedReader", sys.stdin.buffer)
        check_header("standard input", given.peek()[:HEADER_BYTES])
        return
    try:
        with Path(options.file).open("rb") as file:
            check_header(options.file, file.read(HEADER_BYTES))
    except OSError as error:
        raise CommandError(
            FAILED, f"{options.file}: {error.strerror}; specify a backup file"
        ) from error
    if not options.yes and not screen.confirm(
        f"This will replace all keys at {', '.join(options.endpoint)} with the "
        f"contents of {options.file}. "
    ):
        raise CommandError(FAILED, "nothing was changed; use --yes to skip the prompt")


def check_header(name: str, header: bytes) -> None:
    """Check that a file has a backup header. Its reader validates the rest."""
    match header:
        case b"":
            reason = "is empty"
        case _ if len(header) < HEADER_BYTES:
            # The first read from a pipe may be short. Leave the check to the reader.
            return
        case _ if header.startswith(_GZIP):
            reason = "is compressed; decompress it first"
        case _ if header.startswith(MAGIC) and b"\r\n" in header:
            reason = (
                "was corrupted by a program that treated it as text, such as "
                "PowerShell's > redirection; create backups with: hraftd backup FILE"
            )
        case _ if not header.startswith(MAGIC):
            reason = "is not a hraftd backup"
        case _:
            return
    raise CommandError(FAILED, f"{name} {reason}")


@contextmanager
def _progress_bar(
    screen: Screen, what: str, total: int | None = None
) -> Iterator[Callable[[bytes], bytes]]:
    """
    Show a progress bar on the standard error, if that is a terminal.

    :param total: the size in bytes; ``None`` if it is not known.
    :return: a context manager that provides a function to call with each block of data.
        The function advances the bar and returns the block unchanged.
    """
    if not screen.err.isatty():
        # Before rich 14.3, even a disabled bar prints an empty line.
        yield lambda data: data
        return
    # Imported here so that other commands start faster.
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        DownloadColumn,
        Progress,
        TextColumn,
        TimeElapsedColumn,
        TransferSpeedColumn,
    )

    progress = Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TimeElapsedColumn(),
        console=Console(file=screen.err),
        transient=True,
    )
    with progress:
        task = progress.add_task(what, total=total)

        def track(data: bytes) -> bytes:
            progress.advance(task, len(data))
            return data

        yield track


async def backup(client: Client, options: Namespace, screen: Screen) -> int:
    """Run ``hraftd backup``: write all keys to a file or the standard output."""
    if options.file == "-":
        with writing():
            size, beginning = await _download(
                client, options, screen, sys.stdout.buffer
            )
        summary = _describe(size, keys_in(beginning))
        screen.error(f"{summary} written to standard output")
        return DONE
    path = Path(options.file)
    try:
        with replacing_backup(path) as file:
            size, beginning = await _download(client, options, screen, file)
    except OSError as error:
        raise CommandError(
            FAILED, f"{path}: {error.strerror}; no backup was written"
        ) from error
    keys = keys_in(beginning)
    if options.json:
        screen.json({"file": options.file, "bytes": size, "keys": keys})
    else:
        screen.line(f"{_describe(size, keys)} in {path}")
    return DONE


def _describe(size: int, keys: int | None) -> str:
    return f"{size} bytes" if keys is None else f"{count_keys(keys)}, {size} bytes"


async def _download(
    client: Client, options: Namespace, screen: Screen, file: BinaryIO
) -> tuple[int, bytes]:
    """Write a backup; return its size, and its first ``BEGINNING_BYTES``."""
    beginning = bytearray()
    with _progress_bar(screen, "backup") as track:

        def write(data: bytes) -> None:
            beginning.extend(data[: BEGINNING_BYTES - len(beginning)])
            file.write(track(data))

        size = await client.backup(write, level=options.level)
    file.flush()
    return size, bytes(beginning)


async def restore(client: Client, options: Namespace, screen: Screen) -> int:
    """Run ``hraftd restore``: replace all keys with the contents of a backup."""
    is_piped = options.file == "-"
    with sys.stdin.buffer if is_piped else Path(options.file).open("rb") as file:
        size = None if is_piped else os.fstat(file.fileno()).st_size
        with _progress_bar(screen, "restore", size) as track:
            restored = await client.restore(
                lambda max_bytes: track(file.read(max_bytes)),
                bump_index=options.bump_index,
                allow_other_cluster=options.allow_other_cluster,
                resume_ttls=options.resume_ttls,
            )
    for warning in restored.warnings:
        screen.error(f"hraftd restore: warning: {warning}")
    if options.json:
        screen.json(
            {
                "index": restored.index,
                "keys": restored.keys,
                "warnings": list(restored.warnings),
            }
        )
    else:
        screen.line(f"done, index {restored.index}: {count_keys(restored.keys)}")
    return DONE
