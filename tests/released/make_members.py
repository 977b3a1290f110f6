"""
Makes ``members.zip``: what versions from 0.9.0 on store about the members of a cluster.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_members.py .../tests/released/VERSION

The archive holds:

``node0/``
    The data directory of the only voter, after a snapshot that its ``witness`` marker
    names. Through etcd's API, node1 was added, started and removed, and then a learner
    was added that never started.
``expected.json``
    The ``removed`` member's request to join, and the ``unstarted`` member as etcd's API
    lists it.
"""

import json
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from make_formats import ask, start

from tests.tools.etcd_json import call
from tests.tools.nodes import ProcessCluster
from tests.tools.ports import free_port
from tests.tools.processes import until


def listed(node):
    """Return the members by name, which is ``None`` for one that has not started."""
    members = call(node, "cluster/member/list", {})["members"]
    return {member.get("name"): member for member in members}


def change_members(processes, node):
    """Remove one member and add another, and return the expected values."""
    removed = start(processes, "node1", join=[node.http])
    call(node, "cluster/member/remove", {"ID": listed(node)["node1"]["ID"]})
    removed.kill()
    learner = {"peerURLs": [f"http://localhost:{free_port()}"], "isLearner": True}
    call(node, "cluster/member/add", learner)
    return {
        "removed": {"id": removed.id, "addr": removed.raft},
        "unstarted": listed(node)[None],
    }


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "members")
        processes = ProcessCluster(Path(scratch))
        try:
            node = start(processes, "node0")
            expected = change_members(processes, node)
            ask(node, "GET", "/backup")
            until((node.data_dir / "hraftd.sqlite3-witness").exists, "it is a witness")
            node.stop()
            shutil.copytree(node.data_dir, folder / "node0")
        finally:
            processes.end()
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "members")), "zip", folder)


if __name__ == "__main__":
    main()
