"""
Makes ``zones.zip``: what versions from 0.6.0 on can store for a replicated class.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_zones.py .../tests/released/VERSION

The archive holds:

``zoned/``, ``zoned.backup``
    The only member of a cluster that replicates ``inventory.Calendar``, as a crash
    would leave it. Its snapshot has a checkpoint and later entries of format 3, with
    every kind of time zone. The log after it has more such entries. The data also has
    checksums by path, and fingerprints of the class's code. Up to 1.4.0, the backup is
    that snapshot. From 2.0.0 on, it has all the calls in its checkpoint.
``expected.json``
    The ``repr`` of the object in each of these, under its name. Unlike ``==``, it shows
    zones and folds.
"""

import json
import shutil
import sys
from datetime import UTC, datetime, time, timedelta, timezone
from pathlib import Path
from tempfile import TemporaryDirectory
from zoneinfo import ZoneInfo

from inventory import Calendar
from make_formats import ask, take_checkpoint

from hraftd.replicated import Member
from tests.tools.nodes import NodeProcess

ZONES = (
    *(None, UTC, ZoneInfo("Europe/Berlin")),
    *(timezone(timedelta(hours=5, minutes=45)), timezone(timedelta(hours=-5), "EST")),
)

#: This many items take several parts of a checkpoint.
MANY = 2500


def plan(member, name, count):
    """Store datetimes in each zone, with both folds of an hour that Berlin repeats."""
    deliveries = {
        f"{name} {number}": datetime(
            2026, 10, 25, 2, 30, tzinfo=ZONES[number % len(ZONES)], fold=number % 2
        )
        for number in range(count)
    }
    member.call(Calendar.plan, deliveries, time(9, tzinfo=ZONES[-1], fold=1))


def make_zoned(scratch, folder):
    """Make the directory and the backup; return their contents."""
    # This node is never started. It only sends requests to the member's port.
    node = NodeProcess(scratch / "member", "node0")
    options = {"haddr": node.http, "raddr": node.raft, "snapshot_trailing": 1}
    with Member(Calendar, id=node.id, data=node.data_dir, **options) as member:
        plan(member, "in the checkpoint", MANY)
        take_checkpoint(node)
        plan(member, "after the checkpoint", 2 * len(ZONES))
        ask(node, "POST", "/snapshot")
        plan(member, "in the log", 2 * len(ZONES))
        # A member that stops cleanly would take another checkpoint.
        shutil.copytree(node.data_dir, folder / "zoned")
        (folder / "zoned.backup").write_bytes(ask(node, "GET", "/backup").body)
        seen = member.read(repr)
    return {"zoned": seen, "zoned.backup": seen}


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "zones")
        folder.mkdir()
        expected = make_zoned(Path(scratch), folder)
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "zones")), "zip", folder)


if __name__ == "__main__":
    main()
