"""
Makes ``history.zip``: the users, the lasting history and the ephemeral keys, as
versions from 3.0.0 on store them.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_history.py .../tests/released/VERSION

Each data directory belongs to node0, the only member of a secure cluster. The prefix
``app/`` is kept, and a dead client holds the lock ``locks/deploy`` for ten years. The
archive holds:

``secure/``
    The security directory. The cluster has taken over its users.
``log/``
    A data directory without a snapshot.
``snapshot/``, ``snapshot.backup``
    The same directory after the earlier values of ``app/token`` were erased, which
    takes a snapshot, and its backup.
``expected.json``
    Under ``users``, each user's name and password: ``dev`` may write ``app/`` apart
    from ``app/secrets/``, ``viewer`` has a role that reads ``app/``, and ``former`` has
    been removed. Under the name of each data directory, the :func:`changes` in it.
"""

import json
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from hraftd import Client
from tests.integration.secure import run
from tests.tools.nodes import NodeProcess
from tests.tools.processes import DEADLINE

#: Takes a lock for ten years, and exits without releasing it.
HOLDS_A_LOCK = """
import os, sys
from hraftd import Client

client = Client(sys.argv[1], secure=sys.argv[2], timeout=60)
with client.lock("locks/deploy", ttl=315360000):
    os._exit(0)
"""


@contextmanager
def running(data_dir, secure):
    """Run a node, and yield its address and an administrator's client."""
    with TemporaryDirectory() as scratch:
        node = NodeProcess(Path(scratch), "node0", options=["--secure", str(secure)])
        node.line = [*node.arguments()[:-1], str(data_dir)]
        node.launch()
        try:
            with Client(node.http, secure=secure, timeout=DEADLINE) as admin:
                # This waits until the node leads.
                admin.kept_prefixes()
                yield node.http, admin
            node.stop()
        finally:
            node.kill()
        assert "Traceback" not in node.log


def changes(client):
    """Return the history of ``app/`` in a form that JSON can hold."""
    return [
        [it.write, it.time.isoformat(), it.user, it.key, it.old_value, it.value]
        for it in client.history("app/").changes
    ]


def add_users(address, secure):
    """Add the users and the role, and return each user's name and password."""

    def hraftd(*arguments):
        return run(*arguments, "--endpoint", address).strip()

    hraftd("role", "--secure", str(secure), "reader", "read:app/")
    rights = {
        "dev": ("write:app/", "deny:app/secrets/"),
        "viewer": ("role:reader",),
        "former": ("write",),
    }
    users = {name: hraftd("user", str(secure), name, *rights[name]) for name in rights}
    hraftd("user", str(secure), "--remove", "former")
    return users


def make(folder):
    """Fill a folder with the contents of the archive."""
    secure = folder / "secure"
    run("secure", str(secure))
    with running(folder / "log", secure) as (address, admin):
        users = add_users(address, secure)
        admin.keep_history("app/")
        admin.set("app/secrets/key", "1234")
        with Client(
            address, ca=secure / "ca.pem", user=users["dev"], timeout=DEADLINE
        ) as dev:
            dev.set("app/token", "hunter2")
            dev.delete("app/token")
            dev.set("app/color", "blue")
            dev.set("app/color", "green")
        holder = [sys.executable, "-c", HOLDS_A_LOCK, address, secure]
        subprocess.run(holder, check=True, timeout=DEADLINE)
        expected = {"users": users, "log": changes(admin)}
    shutil.copytree(folder / "log", folder / "snapshot")
    with running(folder / "snapshot", secure) as (_, admin):
        admin.erase_history("app/token")
        admin.backup(folder / "snapshot.backup")
        expected["snapshot"] = changes(admin)
    (folder / "expected.json").write_text(json.dumps(expected), "utf-8")


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        make(Path(scratch))
        shutil.make_archive(str(Path(version, "history")), "zip", scratch)


if __name__ == "__main__":
    main()
