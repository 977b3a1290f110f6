"""Ordinary nodes contain no laboratory code."""

import subprocess
import sys

import pytest

from hraftd.lab.stage_files import FILES
from hraftd.node.web.page_files import DIRECTORY
from tests.project.imports import code_modules, modules

_LABORATORY = "hraftd.lab"


@pytest.mark.medium
def test_ordinary_node_does_not_import_the_dev_cluster_package() -> None:
    """Neither the node's components nor its command line import it."""
    program = (
        "import sys, hraftd.__main__, hraftd.cli.tap, hraftd.cli.node.foreground\n"
        "import hraftd.node.web.site\n"
        "print(*sorted(sys.modules))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    loaded = done.stdout.split()
    assert "hraftd.node.node" in loaded
    assert not [name for name in loaded if name.startswith(_LABORATORY)]


@pytest.mark.medium
def test_fault_injection_is_reachable_only_through_hraftd_dev() -> None:
    users = {
        name
        for name in code_modules()
        for one in modules()[name].imports
        if one.name.startswith("hraftd.lab.node")
        # The simulator uses the same labels on its arrows.
        and not one.name.startswith("hraftd.lab.node.labels")
        and not name.startswith("hraftd.lab.node")
    }
    assert users == set()


def test_ordinary_nodes_do_not_serve_the_fault_injection_scripts() -> None:
    """A node's page must not load scripts that work only in the laboratory."""
    harmful = {
        name
        for name, path in FILES.items()
        if "actions.wires" in path.read_text("utf-8")
    }
    assert harmful == {"questions.js", "ring.js"}
    assert not harmful & {path.name for path in DIRECTORY.iterdir()}
