"""``hraftd recover`` compares a restored volume with real, secure members."""

import shutil
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.exit_codes import DONE
from hraftd.cli.process import run_command
from hraftd.security.directory import make_directory
from tests.integration.secure import as_tls_admin, secure_directory
from tests.tools.nodes import write
from tests.tools.processes import until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster

__all__ = ["as_tls_admin", "secure_directory"]

pytestmark = pytest.mark.release


@pytest.mark.usefixtures("as_tls_admin")
def test_recover_logs_in_to_find_the_newer_node_of_a_secure_pair(
    processes: ProcessCluster,
    secure_directory: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    nodes = new, old = processes.cluster(2, options=["--secure", str(secure_directory)])
    old.stop()
    copy = shutil.copytree(old.data_dir, tmp_path / "copy")
    old.start()
    write(nodes, late="acknowledged")
    old.stop()
    until(lambda: new.status()["leader"] is None, "there is no leader")
    make_directory(tmp_path / "foreign")
    for directory, refusal in (
        ("", "Set HRAFTD_SECURE"),
        (tmp_path / "foreign", "Set HRAFTD_SECURE"),
        (secure_directory, f"{new.id} has newer data"),
    ):
        monkeypatch.setenv("HRAFTD_SECURE", str(directory))
        assert run_command("recover", [str(copy), "--yes"]) != DONE
        assert refusal in capsys.readouterr().err
    new.stop()
    assert run_command("recover", [str(new.data_dir), "--yes"]) == DONE
    new.start().learns("late", "acknowledged")
