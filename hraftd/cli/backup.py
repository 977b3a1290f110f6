"""
The commands for backups: backup and restore.

There is never an incomplete backup under its final name. On a terminal a bar shows the
progress.
"""

from __future__ import annotations

import os
import sys
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, cast

from hraftd.cli.exit_codes import DONE, FAILED, USAGE, CommandError
from hraftd.cli.output import in_words, writing
from hraftd.common.paths import exists, is_dir, is_file
from hraftd.security.private_files import replacing

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterator
    from io import BufferedReader
    from typing import BinaryIO

    from hraftd.cli.output import Screen
    from hraftd.client import Client

#: How a backup begins, before its version and a line break; and how much to look at.
_BACKUP = b"hraftd backup "
_BEGIN_BYTES = len(_BACKUP) + 4

#: How a file begins that gzip has made.
_GZIP = b"\x1f\x8b"


def check_backup(options: Namespace, screen: Screen) -> None:
    """Check the destination of a backup before the cluster is asked for it."""
    if options.file == "-":
        if sys.stdout is None:
            raise CommandError(USAGE, "the standard output is closed; name a file")
        if screen.is_terminal:
            raise CommandError(
                USAGE, "a backup is not text for a terminal; name a file"
            )
        if options.json:
            raise CommandError(
                USAGE, "with --json name a file; - would mix JSON and backup"
            )
        return
    path = Path(options.file)
    try:
        is_taken = exists(path)
        # Renaming the temporary file would replace a device or a pipe by a file.
        is_possible = is_file(path) if is_taken else is_dir(path.absolute().parent)
    except OSError as error:
        raise CommandError(
            FAILED, f"{path} cannot be written: {error.strerror}"
        ) from error
    if not is_possible:
        raise CommandError(FAILED, f"{path} cannot be a file; name another one")
    if is_taken and not options.force:
        raise CommandError(FAILED, f"{path} exists; name another file, or use --force")


def check_restore(options: Namespace, screen: Screen) -> None:
    """Check that there is a backup, and ask the user to confirm."""
    if options.file == "-":
        if sys.stdin is None:
            raise CommandError(USAGE, "there is no standard input to read; name a file")
        if sys.stdin.isatty():
            raise CommandError(USAGE, "a terminal cannot be a backup; name a file")
        if not options.yes:
            raise CommandError(USAGE, "with a backup on the standard input, use --yes")
        given = cast("BufferedReader", sys.stdin.buffer)
        _check_begin("the standard input", given.peek()[:_BEGIN_BYTES])
        return
    try:
        with Path(options.file).open("rb") as file:
            _check_begin(options.file, file.read(_BEGIN_BYTES))
    except OSError as error:
        raise CommandError(
            FAILED, f"{options.file}: {error.strerror}; name a backup"
        ) from error
    if not options.yes and not screen.is_agreed(
        f"This replaces all keys at {', '.join(options.endpoint)} with those of "
        f"{options.file}. "
    ):
        raise CommandError(FAILED, "nothing was changed; --yes does it without asking")


def _check_begin(name: str, begin: bytes) -> None:
    """Check that a file begins as a backup does. The node checks everything else."""
    match begin:
        case b"":
            reason = "is empty"
        case _ if len(begin) < _BEGIN_BYTES:
            # A pipe may give little at first. The node checks what follows.
            return
        case _ if begin.startswith(_GZIP):
            reason = "is compressed; unpack it first"
        case _ if begin.startswith((BOM_UTF8, BOM_UTF16_LE, BOM_UTF16_BE)) or (
            begin.startswith(_BACKUP) and b"\r\n" in begin
        ):
            reason = (
                "was changed by a program that took it for text, as > in PowerShell "
                "does; write a backup with: hraftd backup FILE"
            )
        case _ if not begin.startswith(_BACKUP):
            reason = "is not a backup of hraftd"
        case _:
            return
    raise CommandError(FAILED, f"{name} {reason}")


@contextmanager
def _bar(
    screen: Screen, what: str, total: int | None = None
) -> Iterator[Callable[[bytes], bytes]]:
    """
    Show a progress bar on the standard error, if that is a terminal.

    :param total: the size in bytes; ``None`` if it is not known.
    :return: yields a function for all data that passes, which returns it.
    """
    # Imported here, since all other commands would have to wait for it.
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
        disable=not screen.err.isatty(),
        transient=True,
    )
    with progress:
        task = progress.add_task(what, total=total)

        def passes(data: bytes) -> bytes:
            progress.advance(task, len(data))
            return data

        yield passes


async def backup(client: Client, options: Namespace, screen: Screen) -> int:
    if options.file == "-":
        with writing():
            await _download(client, options, screen, sys.stdout.buffer)
        return DONE
    path = Path(options.file)
    try:
        with replacing(path) as file:
            await _download(client, options, screen, file)
            count = file.tell()
    except OSError as error:
        raise CommandError(
            FAILED, f"{path}: {error.strerror}; there is no backup"
        ) from error
    if options.json:
        screen.json({"file": options.file, "bytes": count})
    else:
        screen.line(f"{count} bytes in {path}")
    return DONE


async def _download(
    client: Client, options: Namespace, screen: Screen, file: BinaryIO
) -> None:
    with _bar(screen, "backup") as passes:
        await client.backup(lambda data: file.write(passes(data)), level=options.level)
    file.flush()


async def restore(client: Client, options: Namespace, screen: Screen) -> int:
    is_piped = options.file == "-"
    with sys.stdin.buffer if is_piped else Path(options.file).open("rb") as file:
        size = None if is_piped else os.fstat(file.fileno()).st_size
        with _bar(screen, "restore", size) as passes:
            restored = await client.restore(lambda most: passes(file.read(most)))
    if options.json:
        screen.json({"index": restored.index, "keys": restored.keys})
    else:
        screen.line(f"done, index {restored.index}: {in_words(restored.keys)}")
    return DONE
