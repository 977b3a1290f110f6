"""A node that cannot start says why in one line, and exits with status 1."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from tests.tools.nodes import ended_with_one_line, write
from tests.tools.ports import free_port
from tests.tools.processes import command, until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def test_data_directory_in_use_is_refused(
    processes: ProcessCluster, trio: list[NodeProcess]
) -> None:
    """The node that is using it is not disturbed."""
    node = processes.prepare(trio[0].id)
    node.line = [*node.arguments()[:-1], str(trio[0].data_dir)]
    node.launch()
    assert ended_with_one_line(node) == (
        f"{trio[0].data_dir / 'hraftd.sqlite3'} is in use by another process"
    )
    write(trio, still="there")
    trio[0].learns("still", "there")


def test_data_directory_that_is_damaged_too_new_or_from_another_node_is_refused(
    processes: ProcessCluster,
) -> None:
    """
    The directory is left unchanged.

    Damage is never read as the end of the log (unistore 567).
    """
    node = processes.start("node0")
    until(node.leads, "it leads")
    assert node.set(foo="bar" * 100).status == 200
    node.stop()
    file = node.data_dir / "hraftd.sqlite3"
    intact = file.read_bytes()

    def refusal() -> str:
        before, log = file.read_bytes(), node.log
        node.launch()
        said = ended_with_one_line(node, log)
        assert str(file) in said
        assert file.read_bytes() == before
        return said

    node.id = "node1"
    assert "belongs to node node0, not to node1" in refusal()
    node.id = "node0"

    with closing(sqlite3.connect(file)) as database, database:
        database.execute("UPDATE meta SET format = 1000")
    assert "has format version 1000" in refusal()

    damaged = bytearray(intact)
    damaged[intact.index(b"barbarbar") + 4] ^= 1
    file.write_bytes(damaged)
    assert "is damaged" in refusal()

    file.write_bytes(intact)
    node.start()
    # Its log takes effect once it is the leader and has committed an entry in its term.
    node.learns("foo", "bar" * 100)


def test_port_in_use_is_reported_and_the_node_can_still_join_later(
    processes: ProcessCluster, trio: list[NodeProcess]
) -> None:
    """On another port, the node starts as if nothing had happened."""
    node = processes.prepare("late")
    free, node.http_port = node.http_port, trio[0].http_port
    node.launch()
    assert ended_with_one_line(node).startswith(
        f"cannot listen: Couldn't listen on 127.0.0.1:{trio[0].http_port}: "
    )
    node.http_port = free
    node.join = [f"localhost:{free_port()}"]
    node.start()
    assert node.status()["cluster"] is None, "it must not create its own cluster"


def test_data_directory_that_cannot_be_created_is_reported(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    """One of its parent directories is a file."""
    node = processes.prepare("node0")
    (tmp_path / "file").write_text("x")
    node.line = [*node.arguments()[:-1], str(tmp_path / "file" / "below")]
    node.launch()
    assert "file/below" in ended_with_one_line(node).replace("\\", "/")


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (
            ["hraftd", "-haddr", "nowhere"],
            "--haddr: invalid address 'nowhere'; expected host:port",
        ),
        (["twistd", "-n", "hraftd", "--bogus"], "option --bogus not recognized"),
    ],
)
def test_invalid_options_are_reported_before_anything_is_created(
    arguments: list[str], said: str, tmp_path: Path
) -> None:
    """
    The error is one line on standard error.

    :mod:`tests.cli.test_tap` has the full table of invalid options.
    """
    run = subprocess.run(
        [command(arguments[0]), *arguments[1:]],
        cwd=tmp_path,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert run.returncode == 1
    assert run.stdout == ""
    [line] = run.stderr.splitlines()
    assert line == f"hraftd: {said} (see hraftd --help)"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no mode bits")
def test_data_directory_is_accessible_only_to_its_owner(
    trio: list[NodeProcess],
) -> None:
    assert trio[0].data_dir.stat().st_mode & 0o777 == 0o700
    assert (trio[0].data_dir / "hraftd.sqlite3").stat().st_mode & 0o777 == 0o600
