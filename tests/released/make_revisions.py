"""
Makes ``revisions.zip``: what versions from 0.8.0 on can store for etcd's API.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_revisions.py .../tests/released/VERSION

The archive holds:

``log/``
    The data directory of node0, the only member of its cluster, without a snapshot. Its
    log has a compaction, and a lease with a negative id, which needs wire version 5. A
    write to an ordinary key comes last, so etcd's revision is lower than the index.
    From 1.2.0 on, several puts share an entry.
``snapshot/``
    The same directory after a snapshot, which records etcd's revision.
``imported/``
    From 1.3.0 on: the data directory of a, one of two members. It has imported the key
    ``k`` with ``--bump-revision``, and has not had a leader. Its snapshot has format 7.
``expected.json``
    The ``revision`` in etcd's headers, the ``compacted`` revision, the ``lease`` and
    the ``etcd`` keys. Under ``imported`` are the ``index`` and ``term`` of the first
    entry that the member later received, and the ``start`` to which its indexes jumped.
"""

import json
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from make_formats import YEAR, ask, restart, send_together, start

from tests.integration.mixed_members import Members
from tests.tools.disks import reload
from tests.tools.etcd_json import call, encoded, prefix
from tests.tools.nodes import ProcessCluster, until_caught_up
from tests.tools.processes import until

LEASE = -7


def write(node):
    """Make the writes, and return what etcd's clients see afterwards."""
    call(node, "lease/grant", {"ID": LEASE, "TTL": YEAR})
    for key, lease in ("kept", 0), ("leased", LEASE):
        put = call(node, "kv/put", {"key": f"app/{key}", "value": "1", "lease": lease})
    compacted = put["header"]["revision"]
    call(node, "kv/compaction", {"revision": compacted})
    puts = [encoded({"key": f"app/shared/{number}"}) for number in range(3)]
    send_together(node, "shared", [("POST", "/v3/kv/put", put) for put in puts])
    # The revision of this delete cannot be derived from the remaining keys.
    call(node, "kv/put", {"key": "app/gone"})
    call(node, "kv/deleterange", {"key": "app/gone"})
    ask(node, "PUT", "/key/later", b"1")
    found = call(node, "kv/range", prefix("app/"))
    return {
        "revision": found["header"]["revision"],
        "compacted": compacted,
        "lease": LEASE,
        "etcd": found["kvs"],
    }


def make_imported(processes, folder):
    """Make the directory with a pending bump, and return how the member then jumps."""
    members = Members(processes, released=Path())
    node, _ = members.nodes
    members.import_snapshot(revision=100, bump=10**9)
    node.start()
    node.stop()
    shutil.copytree(node.data_dir, folder / "imported")
    members.start(older="")
    until_caught_up(members.nodes)
    jumped_to = node.status()["history_start"]
    node.stop()
    no_op, *_ = reload(node.data_dir, node.id).entries
    return {"index": no_op.index, "term": no_op.term, "start": jumped_to}


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "revisions")
        processes = ProcessCluster(Path(scratch))
        try:
            node = start(processes, "node0")
            expected = write(node)
            until((node.data_dir / "hraftd.sqlite3-quota").exists, "it has a quota")
            node.stop()
            shutil.copytree(node.data_dir, folder / "log")
            restart(node)
            ask(node, "GET", "/backup")
            node.stop()
            shutil.copytree(node.data_dir, folder / "snapshot")
            expected["imported"] = make_imported(processes, folder)
        finally:
            processes.end()
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "revisions")), "zip", folder)


if __name__ == "__main__":
    main()
