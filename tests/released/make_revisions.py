"""
Makes ``revisions.zip``: what versions from 0.8.0 on can store for etcd's API.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_revisions.py .../tests/released/VERSION

Each data directory belongs to node0, the only member of its cluster. The archive holds:

``log/``
    A data directory without a snapshot. Its log has a compaction, and a lease with a
    negative id, which needs wire version 5. A write to an ordinary key comes last, so
    etcd's revision is lower than the index. From 1.2.0 on, several puts share an entry.
``snapshot/``
    The same directory after a snapshot, which records etcd's revision.
``expected.json``
    The ``revision`` in etcd's headers, the ``compacted`` revision, the ``lease`` and
    the ``etcd`` keys.
"""

import json
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from make_formats import YEAR, ask, restart, send_together, start

from tests.tools.etcd_json import call, encoded, prefix
from tests.tools.nodes import Processes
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


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "revisions")
        processes = Processes(Path(scratch))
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
        finally:
            processes.end()
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "revisions")), "zip", folder)


if __name__ == "__main__":
    main()
