"""
Makes ``clusters.zip``: the kinds of clusters that versions from 0.5.0 on can store.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_clusters.py .../tests/released/VERSION

Each data directory belongs to node0, the only member of its cluster. The archive holds:

``formed/``
    A cluster that was formed with ``--expect 3``, and has shrunk since. It has neither
    a snapshot nor a command, so only its past configurations show that it has formed.
``remote/``, ``remote.backup``
    A member that replicates ``inventory.RemoteInventory``, as a crash would leave it.
    Its snapshot has remote calls both in a checkpoint and in later entries. The log
    after it has more of them. Up to 1.4.0, the backup is that snapshot. From 2.0.0 on,
    it has all the calls in its checkpoint, without any outcome except ``None``.
``expected.json``
    What clients saw in each of these, under its name: the id of the ``cluster``, or the
    replicated ``object`` and the remote ``calls`` with their responses.
"""

import json
import shutil
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from inventory import RemoteInventory
from make_formats import ENVIRONMENT, ask, take_checkpoint

from hraftd.replicated import Member
from tests.tools.nodes import NodeProcess, ProcessCluster, ask_leader
from tests.tools.processes import until

ARTICLE = {
    "id": "00000000-0000-0000-0000-000000000007",
    "price": "19.90",
    "added": "2026-01-02T03:04:05Z",
    "unit": "box",
    "barcode": "/wA=",
    "size": [0.5, 2.0],
}


def make_formed(processes, folder):
    """Form a cluster of three, and remove two of its members."""
    options = "--expect", "3"
    node, *others = nodes = [
        processes.prepare(f"node{number}", options=options, environment=ENVIRONMENT)
        for number in range(3)
    ]
    for each in nodes:
        each.join = [member.http for member in nodes]
        each.launch()
    until(lambda: all(each.is_voter() for each in nodes), "the cluster has formed")
    ask_leader(nodes, "POST", "/leader", {"id": node.id})
    until(node.leads, f"{node.id} leads")
    for other in others:
        ask(node, "DELETE", f"/nodes/{other.id}")
        other.kill()
    seen = {"cluster": node.status()["cluster"]}
    node.stop()
    shutil.copytree(node.data_dir, folder / "formed")
    return {"formed": seen}


def call_remotely(node, name):
    """Call each command, including a call that raises; return calls and responses."""
    add = "/call/add", json.dumps({"name": name, "article": ARTICLE})
    calls = []
    for path, body in add, add, ("/call/issue", '{"count": 2}'):
        token = f"{name} {len(calls)}".replace(" ", "-")
        with closing(HTTPConnection("127.0.0.1", node.http_port, 30)) as connection:
            connection.request("POST", path, body, {"Idempotency-Key": token})
            answer = connection.getresponse()
            calls.append([path, body, token, answer.status, json.loads(answer.read())])
    assert [status for *_, status, _ in calls] == [200, 422, 200], calls
    return calls


def make_remote(scratch, folder):
    """Make the directory and the backup with remote calls; return their contents."""
    # This node is never started. It only sends requests to the member's port.
    node = NodeProcess(scratch / "member", "node0")
    options = {"haddr": node.http, "raddr": node.raft, "snapshot_trailing": 1}
    with Member(RemoteInventory, id=node.id, data=node.data_dir, **options) as member:
        member.call(RemoteInventory.issue)
        calls = call_remotely(node, "in the checkpoint")
        take_checkpoint(node)
        calls += call_remotely(node, "after the checkpoint")
        ask(node, "POST", "/snapshot")
        calls += call_remotely(node, "in the log")
        # A member that stops cleanly would take another checkpoint.
        shutil.copytree(node.data_dir, folder / "remote")
        (folder / "remote.backup").write_bytes(ask(node, "GET", "/backup").body)
        state = json.loads(member.read(msgspec.json.encode))
    seen = {"object": state, "calls": calls}
    return {"remote": seen, "remote.backup": seen}


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "clusters")
        folder.mkdir()
        processes = ProcessCluster(Path(scratch))
        try:
            expected = make_formed(processes, folder)
        finally:
            processes.end()
        expected |= make_remote(Path(scratch), folder)
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "clusters")), "zip", folder)


if __name__ == "__main__":
    main()
