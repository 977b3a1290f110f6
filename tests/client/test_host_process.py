"""Importing or using hraftd changes nothing in the process that is not its own."""

import subprocess
import sys

import pytest

from tests.tools.processes import ROOT


@pytest.mark.medium
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_state_of_the_process_is_unchanged(tmp_path):
    command = [sys.executable, "-P", ROOT / "tests/client/host_program.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
