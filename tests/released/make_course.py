"""
Makes ``course.zip``: the state that a node of the course saves, from 0.7.0 on.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_course.py .../tests/released/VERSION

The archive holds ``node0.saved``, from a node that has voted and has a no-op and a
command in its log, and ``node1.saved``, from a node that has only learned of a term.
From 1.1.0 on, ``node2.saved`` has a snapshot and a change of members.
"""

import shutil
import sys
from contextlib import chdir
from tempfile import TemporaryDirectory

from twisted.internet.testing import MemoryReactorClock

from hraftd.course.host import Configuration, Saved, Snapshot
from hraftd.course.node import Node
from hraftd.raft.messages import Entry, NoOp

STATES = (
    Saved(3, "node2", (Entry(1, 1, NoOp()), Entry(2, 3, b"\xff\0command"))),
    Saved(2),
    Saved(
        4,
        log=(Entry(8, 4, Configuration({"node1", "node2"})),),
        snapshot=Snapshot(7, 3, b"\xff\0state", {"node1", "node2", "node3"}),
    ),
)


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as folder:
        with chdir(folder):
            for number, state in enumerate(STATES):
                Node(MemoryReactorClock(), None, number, 0).save(state)
        shutil.make_archive(f"{version}/course", "zip", folder)


if __name__ == "__main__":
    main()
