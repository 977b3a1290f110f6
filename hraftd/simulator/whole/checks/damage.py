"""Damages copies of a killed node's files, which must then be refused or be intact."""

from __future__ import annotations

import os
from contextlib import closing, suppress
from hashlib import blake2b
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from hraftd.interfaces import StorageError
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.storage.copies import copy_database
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from random import Random

    from hraftd.simulator.whole.machines import Machine

_DAMAGES = "flip", "flip", "flip", "erase", "truncate", "empty", "blank", "delete"


def check_damage_is_noticed(machine: Machine, rng: Random) -> None:
    how = rng.choice(_DAMAGES)
    is_log = rng.random() < 0.6
    # The files depend on the version of SQLite, so the result stays out of the trace.
    place = rng.random()
    bit = rng.randrange(8)
    with TemporaryDirectory(dir=machine.volume.root.parent) as directory:
        copy_database(machine.data_dir, Path(directory))
        database = Database(Path(directory), machine.id)
        file = Path(f"{database.file}-wal") if is_log else database.file
        if not os.path.exists(file):
            return
        _damage(file, how, place, bit)
        with suppress(StorageError), closing(database):
            state = database.open()
            digest = blake2b(b"".join(state.pieces), digest_size=32).digest()
            difference = machine.durable.difference(state)
            if state.snapshot is not None and state.snapshot.digest != digest:
                difference = "a damaged snapshot"
            if difference is not None:
                details = f"after '{how}' in {file.name}, {machine.id} has {difference}"
                machine.cluster.verdict.fail(Promise.DISKS, details)


def _damage(file: Path, how: str, place: float, bit: int) -> None:
    content = bytearray(file.read_bytes())
    # Most of a file is empty, so go on to the next byte that is in use.
    used = content.rstrip(b"\0")
    offset = len(used) - len(used[int(place * len(used)) :].lstrip(b"\0"))
    if how == "delete" or not used:
        file.unlink()
        return
    if how == "flip":
        content[offset] ^= 1 << bit
    elif how == "erase":
        sector = slice(offset // 512 * 512, offset // 512 * 512 + 512)
        content[sector] = bytes(len(content[sector]))
    elif how == "blank":
        content[:] = bytes(len(content))
    else:
        del content[0 if how == "empty" else offset :]
    file.write_bytes(content)
