"""A pid file is stale only if no running ``twistd`` could have written it."""

import os
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from hraftd.node.pid_file import remove_if_stale

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.skipif(
    sys.platform == "win32", reason="twistd has no pid file on Windows"
)


@pytest.mark.parametrize("content", ["{own}", "{own}\n", "", "\0\0"])
def test_pid_file_is_removed_if_it_contains_our_own_pid_or_no_pid(
    tmp_path: Path, content: str
) -> None:
    """A power failure can leave the file without a pid."""
    file = tmp_path / "twistd.pid"
    file.write_text(content.format(own=os.getpid()))
    remove_if_stale(file)
    assert not file.exists()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "is_stale"), [("twistd", False), ("twistd -n hraftd", True), ("x", True)]
)
@pytest.mark.parametrize("has_proc", [True, False])
def test_pid_file_is_stale_unless_its_process_is_twistd(
    tmp_path: Path,
    name: str,
    is_stale: bool,
    has_proc: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A shell whose command line merely starts ``twistd`` does not count."""
    if not has_proc:
        if is_stale and " " in name:
            pytest.skip("ps does not tell where an argument ends")
        monkeypatch.setattr("hraftd.node.pid_file._PROC", str(tmp_path))
    file = tmp_path / "twistd.pid"
    with subprocess.Popen(
        [sys.executable, "-c", "input('it runs')", name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as other:
        assert other.stdout is not None
        assert other.stdout.read(7) == b"it runs"
        file.write_text(str(other.pid))
        remove_if_stale(file)
        assert file.exists() != is_stale
        other.kill()


@pytest.mark.parametrize("content", ["my notes", "12 13"])
def test_file_that_is_not_a_pid_file_is_left_alone(
    tmp_path: Path, content: str
) -> None:
    """``twistd`` itself refuses such a file."""
    file = tmp_path / "notes"
    file.write_text(content)
    remove_if_stale(file)
    assert file.read_text() == content
    remove_if_stale(tmp_path / "missing")
