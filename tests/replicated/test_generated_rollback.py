"""The previous release reads whatever this version stores for a generated class."""

import json
import os
import sys

import pytest

from tests.cli.real import run_line
from tests.integration.releases import released  # noqa: F401
from tests.replicated import generated_members
from tests.tools.processes import ROOT, environment
from tests.tools.seeds import SEED


@pytest.mark.slow
def test_object_survives_an_upgrade_and_a_rollback(released, tmp_path):  # noqa: F811
    """Each version loads the other's checkpoint, and replays the calls after it."""
    seeds = [str(seed) for seed in range(SEED, SEED + 10)]

    def run(stage, source):
        done = run_line(
            [sys.executable, generated_members.__file__, tmp_path, stage, *seeds],
            env=environment({"PYTHONPATH": os.pathsep.join([str(source), str(ROOT)])}),
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    old = run("old", released.parent)
    new = run("new", ROOT)
    rolled_back = run("rolled back", released.parent)
    assert old["version"] == rolled_back["version"] != new["version"]
    assert new["before"] == old["after"]
    assert rolled_back["before"] == new["after"] != new["before"]
