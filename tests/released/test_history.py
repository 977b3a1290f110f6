"""
The users, the lasting history and the ephemeral keys that a version has stored.

``make_history.py`` says how the data was made, and what is in it.
"""

import json
import shutil
from pathlib import Path

import pytest

from hraftd import Client, NotAllowed, NotAuthenticated
from tests.released.make_history import changes, running
from tests.tools.disks import reload
from tests.tools.processes import DEADLINE

pytestmark = pytest.mark.slow

ARCHIVES = {
    archive.parent.name: archive
    for archive in sorted(Path(__file__).parent.glob("*/history.zip"))
}


@pytest.fixture(params=ARCHIVES)
def data(request, tmp_path):
    """Return a folder with all the data that a version left."""
    shutil.unpack_archive(ARCHIVES[request.param], tmp_path)
    for file in (tmp_path / "secure").iterdir():
        file.chmod(0o600)
    return tmp_path


def expected(data, name):
    return json.loads((data / "expected.json").read_text("utf-8"))[name]


def assert_users_have_their_rights(data, address):
    def client(name):
        user = expected(data, "users")[name]
        ca = data / "secure" / "ca.pem"
        return Client(address, ca=ca, user=user, timeout=DEADLINE)

    with client("dev") as dev:
        dev.set("app/new", "1")
        with pytest.raises(NotAllowed):
            dev.get("app/secrets/key")
    with client("viewer") as viewer:
        assert viewer.value("app/secrets/key") == "1234"
        with pytest.raises(NotAllowed):
            viewer.set("app/new", "2")
    with client("former") as former, pytest.raises(NotAuthenticated):
        former.get("app/color")


@pytest.mark.parametrize("directory", ["log", "snapshot"])
def test_users_history_and_locks_are_kept(data, directory):
    assert (reload(data / directory).snapshot is None) == (directory == "log")
    with running(data / directory, data / "secure") as (address, admin):
        recorded = changes(admin)
        assert recorded == expected(data, directory)
        values = [value for *_, value in recorded]
        assert ("hunter2" in values) == (directory == "log")
        write, _, *last = recorded[-1]
        assert last == ["dev", "app/color", "blue", "green"]
        admin.undo(write)
        assert admin.value("app/color") == "blue"
        [lock] = admin.list("locks/deploy").items
        assert lock.ephemeral == "lock"
        assert_users_have_their_rights(data, address)


def test_backup_gives_a_new_cluster_the_users_but_not_the_lock(data):
    with running(data / "rebuilt", data / "secure") as (address, admin):
        with (data / "snapshot.backup").open("rb") as file:
            admin.restore(file.read, resume_ttls=True)
        assert admin.value("app/color") == "green"
        assert admin.get("locks/deploy") is None
        assert_users_have_their_rights(data, address)
