"""
A program that uses what the manual of 3.0.0 added: the lasting history, users and roles
in the cluster, ephemeral keys, and the checks of supervised programs.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import shlex
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from hraftd import Client, NotAllowed, NotAuthenticated, PreconditionFailed, Refused

ADDRESS, SECURE, USER = sys.argv[1:]

HRAFTD = sys.executable, "-m", "hraftd"
CLUSTER = "--endpoint", ADDRESS, "--secure", SECURE


def hraftd(command, *arguments):
    """Run a command, which must succeed, and return its output."""
    line = [*HRAFTD, command, *CLUSTER, *arguments]
    return subprocess.check_output(line, stderr=subprocess.PIPE, text=True).strip()


def fails_with(error, function, *arguments):
    try:
        function(*arguments)
    except error:
        return True
    return False


def undo_and_erase_changes(client):
    client.keep_history("prod/")
    assert "prod/" in client.kept_prefixes()
    client.set("prod/color", "blue")
    client.set("prod/color", "red")
    first, second = client.history("prod/").changes
    assert (second.user, second.old_value, second.value) == ("admin", "blue", "red")
    assert client.values_at("prod/", first.index) == {"prod/color": "blue"}
    assert fails_with(PreconditionFailed, client.undo, first.write)
    client.undo(second.write)
    assert client.value("prod/color") == "blue"

    assert "red" in hraftd("history", "prod/", "--since", "14d")
    client.erase_history("prod/color")
    assert "red" not in [change.value for change in client.history("prod/").changes]
    client.drop_history("prod/")


def give_and_take_rights(client):
    client.set("config/port", "80")
    client.set("config/secrets/key", "1234")
    hraftd("role", "reader", "read:config/", "deny:config/secrets/")
    user = hraftd("user", "--cluster", "viewer", "role:reader")
    with Client(ADDRESS, ca=Path(SECURE, "ca.pem"), user=user, timeout=30) as viewer:
        assert viewer.value("config/port") == "80"
        assert fails_with(NotAllowed, viewer.get, "config/secrets/key")
        hraftd("user", "--cluster", "--remove", "viewer")
        assert fails_with(NotAuthenticated, viewer.get, "config/port")


def delete_a_prefix_literally(client):
    client.set("user/1/name", "Ada")
    client.set("user/10/name", "Grace")
    assert fails_with(Refused, client.delete_prefix, "user/1")
    client.delete_prefix("user/1", literal=True)
    assert not client.list("user/")


def restore_without_a_released_lock(client, folder):
    backup = folder / "nightly.backup"
    with client.lock("locks/deploy", ttl=60):
        [item] = client.list("locks/deploy").items
        assert item.ephemeral == "lock"
        client.backup(backup)
    with backup.open("rb") as file:
        client.restore(file.read, resume_ttls=True)
    assert client.get("locks/deploy") is None


def render_a_section(client, folder):
    client.set("nginx/servers/a", "10.0.0.1:80")
    template = folder / "nginx.conf.j2"
    template.write_text('{{ web["servers"].values() | join(" ") }}', "utf-8")
    assert hraftd("render", template, "-", "--prefix", "web=nginx/") == "10.0.0.1:80"


def run_a_validated_program(client):
    client.set("shop/port", "8080")
    check = [sys.executable, "-c", "import os; int(os.environ['PORT'])"]
    program = [sys.executable, "-c", "import os; print(os.environ['PORT'])"]
    options = "--env", "shop/", "--validate", shlex.join(check)
    assert hraftd("run", *options, "--", *program) == "8080"


def register_a_program(client):
    program = [*HRAFTD, "get", "servers/a", "--wait", "30s", *CLUSTER]
    options = "servers/a", "10.0.0.1:80", "--drain", "0"
    assert hraftd("present", *options, "--", *program) == "10.0.0.1:80"
    assert client.get("servers/a") is None


with Client(ADDRESS, secure=SECURE, timeout=30) as client, TemporaryDirectory() as path:
    undo_and_erase_changes(client)
    give_and_take_rights(client)
    delete_a_prefix_literally(client)
    restore_without_a_released_lock(client, Path(path))
    render_a_section(client, Path(path))
    run_a_validated_program(client)
    register_a_program(client)
