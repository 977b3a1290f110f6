"""Copies the data directory of a node that the operator has forgotten to stop."""

from __future__ import annotations

import shutil
from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.interfaces import StorageError
from hraftd.node.recovery import CannotRecover, stopped_node

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.user import User


async def copy_while_running(user: User, machine: Machine, copy: Machine) -> bool:
    """
    Copy one file after another, and return whether ``hraftd recover`` accepts them.

    If it does, the copy must have all that the node had saved when the copying began.
    """
    if machine.node is not None and machine.applied is not None:
        server = machine.node.server
        copy.saved = min(server.last_applied, server.consensus.stable_index)
    copy.data_dir.mkdir()
    files = sorted(machine.data_dir.iterdir())
    for file in user.rng.sample(files, len(files)):
        with suppress(FileNotFoundError):
            shutil.copyfile(file, copy.data_dir / file.name)
        await user.sleep(user.rng.choice((0.0, 0.3)))
        if user.rng.random() < 0.15:
            # A restart begins a new write-ahead log, as 4 MB of writes would.
            machine.restart()
    if "-synced and run this command again" in _refusal(copy.data_dir):
        user.cluster.transcript.count("advice: delete -synced", "ops", machine.id)
        (copy.data_dir / "hraftd.sqlite3-synced").unlink()
    return not _refusal(copy.data_dir)


def _refusal(data_dir: Path) -> str:
    try:
        with stopped_node(data_dir):
            return ""
    except (CannotRecover, StorageError) as error:
        return str(error)
