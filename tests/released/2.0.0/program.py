"""
A program that uses what the manual of 2.0.0 added: listings of one state, results as
truth values, the commands for settings, and locks that outlast a restore.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from hraftd import Absent, Client, Set

ADDRESS, SECURE, USER = sys.argv[1:]

#: The exit status of ``import --check`` if the cluster differs from the files.
DIFFERS = 6


def hraftd(command, *arguments):
    """Run a command, and return its exit status and its output."""
    line = [sys.executable, "-m", "hraftd", command, *arguments]
    if "--backup" not in arguments:
        line += ["--endpoint", ADDRESS, "--secure", SECURE]
    done = subprocess.run(line, capture_output=True, text=True)
    return done.returncode, done.stdout.strip()


def list_one_state(client):
    client.set("page/1", "old")
    client.set("page/2", "old")
    first = client.list("page/", limit=1)
    client.set("page/2", "new")
    second = client.list("page/", after=first.items[-1].key, at=first)
    assert [item.value for item in second.items] == ["old"]


def use_results_as_truth_values(client):
    assert client.transact([Absent("once")], [Set("once", "1")])
    assert not client.transact([Absent("once")], [Set("once", "2")])
    assert client.delete("once")
    assert not client.delete("once")
    assert not client.list("once")


def load_and_render_settings(client, folder):
    base, production = folder / "base.yaml", folder / "prod.yaml"
    base.write_text("db: {host: localhost, port: 5432}", "utf-8")
    production.write_text("db: {host: db.internal}", "utf-8")
    load = "import", base, production, "--prefix", "shop/", "--prune"
    assert hraftd(*load)[0] == 0
    assert hraftd(*load, "--check")[0] == 0

    template, output = folder / "db.conf.j2", folder / "db.conf"
    template.write_text('{{ keys["db/host"] }}:{{ keys["db/port"] }}', "utf-8")
    assert hraftd("render", template, output, "--prefix", "shop/")[0] == 0
    assert output.read_text("utf-8") == "db.internal:5432"

    client.set("shop/db/host", "db.staging")
    assert hraftd(*load, "--check")[0] == DIFFERS


def restore_under_a_lock(client, folder):
    backup = folder / "nightly.backup"
    client.set("color", "blue")
    assert hraftd("backup", backup)[0] == 0
    client.set("color", "red")
    assert hraftd("get", "color", "--backup", backup) == (0, "blue")
    with client.lock("locks/restore", ttl=60) as lock:
        with backup.open("rb") as file:
            client.restore(file.read)
        assert client.get("color").value == "blue"
        assert client.transact([lock.condition], [Set("color", "green")])


with Client(ADDRESS, secure=SECURE, timeout=30) as client, TemporaryDirectory() as path:
    list_one_state(client)
    use_results_as_truth_values(client)
    load_and_render_settings(client, Path(path))
    restore_under_a_lock(client, Path(path))
