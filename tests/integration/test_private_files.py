"""Whatever the umask, no other user can read the files that hraftd creates."""

import os
import sys

import pytest

from hraftd import Client
from hraftd.node.logs.log_files import RotatingFile
from tests.replicated.members import hraftd

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs file modes")


@pytest.fixture
def _no_umask():
    before = os.umask(0)
    yield
    os.umask(before)


def shared(paths):
    return [str(path) for path in paths if path.stat().st_mode & 0o077]


@pytest.mark.slow
@pytest.mark.usefixtures("_no_umask")
def test_node_and_its_tools_create_only_private_files(processes, tmp_path):
    output = tmp_path / "output"
    output.mkdir()
    node = processes.start("a", options=("--audit-log", str(output / "audit")))
    with Client(node.http) as client:
        client.set("key", "value")
        client.snapshot()
        with client.mirror("k", cache=output / "cache"):
            pass
    assert hraftd("backup", output / "backup", "--endpoint", node.http).returncode == 0
    assert not shared([node.data_dir, *node.data_dir.rglob("*")])
    node.stop()
    assert hraftd("recover", node.data_dir, "--yes").returncode == 0
    assert {it.name for it in output.iterdir()} == {"audit", "cache", "backup"}
    assert not shared([*output.rglob("*"), *node.data_dir.rglob("*")])


@pytest.mark.usefixtures("_no_umask")
@pytest.mark.parametrize(
    ("old", "new"), [(0o600, 0o600), (0o640, 0o640), (0o644, 0o600)]
)
def test_rotation_keeps_a_chosen_mode_but_not_a_public_one(tmp_path, old, new):
    path = tmp_path / "log"
    path.touch(old)
    log = RotatingFile(path, 100)
    log.rotate()
    log.close()
    assert path.stat().st_mode & 0o777 == new
