"""
Makes ``formats.zip``: the commands and formats that versions from 0.4.0 on can store.

Run it like ``make.py``, in a checkout of that version, on a POSIX system::

    PYTHONPATH=. python .../tests/released/make_formats.py .../tests/released/VERSION

The letters are those of :mod:`hraftd.node.kv.codec`. Each data directory belongs to
node0, the only member of its cluster. The archive holds:

``log/``
    A data directory without a snapshot. Its log has a restore that begins with U, and
    then the commands B, Q, W and F.
``snapshot/``, ``snapshot.backup``
    The same directory later. The effects of those commands are in a snapshot of format
    4, which is also the backup, and the log after it has more of them. From 0.7.0 on,
    the snapshot also records the deletions of etcd keys.
``recovered/``, ``recovered.backup``
    The same directory after a second voter was lost and ``hraftd recover`` was run,
    which raises its indexes and, from 0.5.0 on, changes its id. Its log has those
    commands again, and the backup includes them. From 1.3.0 on, the ``recovery`` marker
    summarizes the log from before.
``journal/``, ``journal.backup``
    The data directory of a member that replicates ``inventory.Inventory``. Its snapshot
    of format 5 has a checkpoint and later entries, and the log after it has the command
    M. Up to 1.4.0, the backup is that snapshot. From 2.0.0 on, a backup begins by
    taking a checkpoint, so it has no later calls.
``expected.json``
    What clients saw in each of these, under its name: see :func:`contents`. For the
    journal, that is the replicated ``object``, the ``keys`` and the ``index``.
"""

import json
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from decimal import Decimal
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import UUID

import msgspec
from inventory import Article, Inventory, Unit

import hraftd
from hraftd.replicated import Member
from tests.tools.etcd_json import call, prefix
from tests.tools.nodes import NodeProcess, ProcessCluster
from tests.tools.processes import until

YEAR = 31_536_000

#: Makes child processes use the same hraftd as this script, in any working directory.
ENVIRONMENT = {"PYTHONPATH": str(Path(hraftd.__file__).resolve().parents[1])}


def ask(node, method, path, content=None):
    """Send a request, which must succeed, and return the answer."""
    answer = node.ask(method, path, content)
    assert answer.status == 200, (method, path, answer)
    return answer


def start(processes, name, **more):
    """Start a new node, and return it once it is a voter."""
    options = "--snapshot-trailing", "1"
    node = processes.start(name, options=options, environment=ENVIRONMENT, **more)
    until(node.is_voter, f"{node.id} is a voter")
    return node


def restart(node):
    node.start()
    until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.id} is ready")


def send_together(node, name, requests):
    """
    Send idempotent writes while the node is paused, so that it reads them all at once.

    Return each request with its idempotency key and its response.
    """
    with ExitStack() as stack:
        connections = []
        for _ in requests:
            connection = HTTPConnection("127.0.0.1", node.http_port, timeout=30)
            connections.append(stack.enter_context(closing(connection)))
            # After one response, the node is known to have accepted the connection.
            connection.request("GET", "/healthz")
            connection.getresponse().read()
        sent = []
        node.send(signal.SIGSTOP)
        for connection, (method, path, body) in zip(connections, requests, strict=True):
            text = json.dumps(body) if isinstance(body, dict) else body
            token = f"{name}-{len(sent)}"
            connection.request(method, path, text, {"Idempotency-Key": token})
            sent.append([method, path, text, token])
        node.send(signal.SIGCONT)
        for connection, request in zip(connections, sent, strict=True):
            response = connection.getresponse()
            request.append(json.loads(response.read()))
            assert response.status == 200, request
    return sent


def write_batch(node, name):
    """Write B with every kind of condition and operation; return the retries."""
    keys = {f"{name}/{key}": "old" for key in ("gone", "read", "kept", "longer", "txn")}
    index = ask(node, "POST", f"/key?ttl={YEAR}", keys).content["index"]
    holds = {
        "if": [
            {"key": f"{name}/txn", "exists": True},
            {"key": f"{name}/nobody", "exists": False},
            {"key": f"{name}/txn", "value": "old"},
            {"key": f"{name}/txn", "index": index},
        ],
        "then": [{"set": f"{name}/txn", "value": "ключ"}, {"get": f"{name}/read"}],
    }
    fails = {
        "if": [{"key": f"{name}/read", "value": "other"}],
        "then": [{"set": f"{name}/never", "value": ""}],
        "else": [{"set": f"{name}/else", "value": "ran"}],
    }
    requests = [
        ("PUT", f"/key/{name}/first", "1"),
        ("PUT", f"/key/{name}/permanent", "two\nlines"),
        ("PUT", f"/key/{name}/expiring?ttl={2 * YEAR}", "1"),
        ("DELETE", f"/key/{name}/gone", None),
        ("POST", "/txn", holds),
        ("POST", "/txn", fails),
        ("PUT", f"/key/{name}/kept?keep_ttl", "new"),
        ("PATCH", f"/key/{name}/longer?ttl={3 * YEAR}", None),
    ]
    return send_together(node, name, requests)


def write_ttls_and_prefixes(node, name):
    """Write W and F, with and without an idempotency key; return the retries."""
    keys = ("kept", "kept-once", "longer", "permanent", "a/1", "a/2", "ab", "b/1")
    ask(node, "POST", f"/key?ttl={YEAR}", {f"{name}/{key}": "old" for key in keys})
    ask(node, "PUT", f"/key/{name}/kept?keep_ttl", b"new")
    ask(node, "PATCH", f"/key/{name}/longer?ttl={4 * YEAR}")
    ask(node, "PATCH", f"/key/{name}/permanent?ttl=none")
    ask(node, "DELETE", f"/key?prefix={name}/a/")
    keep = "PUT", f"/key/{name}/kept-once?keep_ttl", "new"
    delete = "DELETE", f"/key?prefix={name}/b/", None
    retries = send_together(node, f"{name}-keep", [keep])
    retries += send_together(node, f"{name}-delete", [delete])
    # This key would be lost if the retry of the deletion were applied again.
    ask(node, "PUT", f"/key/{name}/b/later", b"1")
    return retries


def write_etcd(node, name):
    """Write Q with every kind of request, and let a lease expire."""
    expired = {"key": f"{name}/expired"}
    short = call(node, "lease/grant", {"TTL": 2})["ID"]
    call(node, "kv/put", expired | {"lease": short})
    # A node sweeps the keys of a lease that has ended without deleting them.
    orphan = {"key": f"{name}/orphan"}
    ended = call(node, "lease/grant", {"TTL": YEAR})["ID"]
    call(node, "kv/put", orphan | {"lease": ended})
    ask(node, "DELETE", f"/key/etcd/lease/{ended}")
    until(lambda: "kvs" not in call(node, "kv/range", expired), "the lease expires")
    until(lambda: "kvs" not in call(node, "kv/range", orphan), "the key is swept")
    kept, revoked = (call(node, "lease/grant", {"TTL": YEAR})["ID"] for _ in range(2))
    for key, lease in ("leased", kept), ("revoked", revoked), ("gone/1", 0), ("txn", 0):
        call(node, "kv/put", {"key": f"{name}/{key}", "value": "old", "lease": lease})
    call(node, "lease/keepalive", {"ID": kept})
    call(node, "lease/revoke", {"ID": revoked})
    call(node, "kv/deleterange", prefix(f"{name}/gone/"))
    txn = {
        "compare": [{"key": f"{name}/txn", "target": "VALUE", "value": "old"}],
        "success": [{"request_put": {"key": f"{name}/txn", "value": "new"}}],
    }
    assert call(node, "kv/txn", txn)["succeeded"]


def write_all_kinds(node, name):
    """Write B, Q, W and F; return the retries."""
    retries = write_batch(node, f"{name}-batch")
    retries += write_ttls_and_prefixes(node, name)
    write_etcd(node, name)
    return retries


def contents(node, retries=()):
    """
    Return what clients see in a node.

    That is the ``keys`` as they are listed, the ``etcd`` keys as etcd's API returns
    them, the last ``index``, the ``term``, the ``retries`` with their responses, and
    from 0.5.0 on the id of the ``cluster``.
    """
    page = ask(node, "GET", "/key?limit=1000").content
    assert not page["more"]
    everything = call(node, "kv/range", {"key": "\0", "range_end": "\0"})
    return {
        "keys": page["keys"],
        "etcd": everything.get("kvs", []),
        "index": page["index"],
        "term": node.status()["term"],
        "retries": list(retries),
        "cluster": node.status()["cluster"],
    }


def recover(node):
    """Make a stopped node the only member of its cluster."""
    members = node.directory / "members.json"
    members.write_text(
        json.dumps([{"id": node.id, "raft": node.raft, "http": node.http}])
    )
    line = [sys.executable, "-m", "hraftd", "recover", "--yes", node.data_dir, members]
    subprocess.run(line, check=True, capture_output=True)


def make_keys(processes, folder):
    """Make the directories and backups without a journal; return their contents."""
    expected, retries = {}, []

    def keep_directory(name):
        expected[name] = contents(node, retries)
        node.stop()
        shutil.copytree(node.data_dir, folder / name)
        restart(node)

    def keep_backup(name):
        def indexes(seen):
            return [each["index"] for each in seen["keys"]]

        def save():
            expected[name] = contents(node, retries)
            (folder / name).write_bytes(ask(node, "GET", "/backup").body)
            return indexes(contents(node)) == indexes(expected[name])

        # A restarted node adds its outage to the key "etcd/paused" at some point.
        until(save, "no key changes during the backup")

    # Only the restore of a newer format into a cluster that has not used it writes U.
    lost = start(processes, "lost")
    write_ttls_and_prefixes(lost, "lost")
    node = start(processes, "node0")
    ask(node, "POST", "/restore", ask(lost, "GET", "/backup").body)
    lost.stop()
    retries += write_all_kinds(node, "first")
    keep_directory("log")

    keep_backup("snapshot.backup")
    retries += write_all_kinds(node, "second")
    keep_directory("snapshot")

    other = start(processes, "node1", join=[node.http])
    other.kill()
    node.kill()
    recover(node)
    restart(node)
    retries += write_all_kinds(node, "third")
    keep_directory("recovered")
    keep_backup("recovered.backup")
    return expected


def take_checkpoint(node):
    """Make a member replace all the calls so far with a checkpoint."""
    ask(node, "GET", "/backup")


def call_all_commands(member, name):
    """Call each command, including a call that raises."""
    article = Article(
        UUID(int=len(name)),
        Decimal("19.90"),
        datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
        Unit.BOX,
        b"\xff\x00",
        (0.5, 2.0),
    )
    member.call(Inventory.add, name, article)
    with suppress(KeyError):
        member.call(Inventory.add, name, article)
    member.call(Inventory.issue)


def make_journal(scratch, folder):
    """Make the directory and the backup with a journal; return their contents."""
    # This node is never started. It only sends requests to the member's port.
    node = NodeProcess(scratch / "member", "node0")
    addresses = {"haddr": node.http, "raddr": node.raft}
    with Member(
        Inventory, id=node.id, data=node.data_dir, snapshot_trailing=1, **addresses
    ) as member:

        def backup():
            return ask(node, "GET", "/backup").body

        def seen():
            state = member.read(msgspec.json.encode)
            return contents(node) | {"object": json.loads(state)}

        # This many items take several parts of a checkpoint.
        member.call(Inventory.issue, 2500)
        ask(node, "PUT", "/key/beside", b"the object")
        # A restore gives the journal an epoch.
        ask(node, "POST", "/restore", backup())
        member.read(lambda _: None)
        call_all_commands(member, "in the checkpoint")
        take_checkpoint(node)
        call_all_commands(member, "after the checkpoint")
        ask(node, "POST", "/snapshot")
        call_all_commands(member, "in the log")
        expected = {"journal": seen()}
        # From 0.5.0 on, a member that stops cleanly takes another checkpoint.
        shutil.copytree(node.data_dir, folder / "journal")
        (folder / "journal.backup").write_bytes(backup())
        expected["journal.backup"] = seen()
    return expected


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "formats")
        folder.mkdir()
        processes = ProcessCluster(Path(scratch))
        try:
            expected = make_keys(processes, folder)
        finally:
            processes.end()
        expected |= make_journal(Path(scratch), folder)
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "formats")), "zip", folder)


if __name__ == "__main__":
    main()
