"""
Makes ``inlined.zip``: a checkpoint in the form that only 0.6.0 to 1.4.0 write.

Run it like ``make_formats.py``, in a checkout of 1.4.0::

    PYTHONPATH=. python .../tests/released/make_inlined.py .../tests/released/VERSION

The archive holds:

``inlined.backup``
    The backup of a cluster that replicates ``inventory.Calendar``, without time zones.
    The parts of its deliveries share one block, for which the header has recipes.
``expected.json``
    The ``repr`` of the object, under the name of the backup.
"""

import json
import shutil
import sys
from datetime import UTC, datetime, time
from pathlib import Path
from tempfile import TemporaryDirectory

from hraftd.gateway.backups.backup_file import BackupReader
from hraftd.kv.store import KeyValueStore
from inventory import Calendar
from make_formats import ask
from make_zones import MANY

from hraftd.replicated import Member
from tests.tools.nodes import NodeProcess
from tests.tools.processes import until


def journal_in(backup):
    store = KeyValueStore()
    restoration = store.restore()
    for piece in BackupReader().feed(backup):
        restoration.add(piece)
    restoration.finish()
    return store.journal


def make_backup(scratch, folder):
    """Make the backup, and return its contents."""
    # This node is never started. It only sends requests to the member's port.
    node = NodeProcess(scratch / "member", "node0")
    options = {"haddr": node.http, "raddr": node.raft, "snapshot_trailing": 1}
    with Member(Calendar, id=node.id, data=node.data_dir, **options) as member:

        def backup():
            return ask(node, "GET", "/backup").body

        noon = datetime(2026, 10, 25, 12, tzinfo=UTC)
        member.call(Calendar.plan, dict.fromkeys(map(str, range(MANY)), noon), time(9))
        end = journal_in(backup()).end
        until(lambda: journal_in(backup()).start >= end, "there is a checkpoint")
        (folder / "inlined.backup").write_bytes(backup())
        return {"inlined.backup": member.read(repr)}


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "inlined")
        folder.mkdir()
        expected = make_backup(Path(scratch), folder)
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "inlined")), "zip", folder)


if __name__ == "__main__":
    main()
