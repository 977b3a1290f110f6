"""Ordinary nodes have nothing of the laboratory."""

from __future__ import annotations

import subprocess
import sys

from hraftd.lab.stage_files import FILES
from hraftd.web.page_files import DIRECTORY
from tests.project.test_layers import CODE, modules

_LABORATORY = "hraftd.lab"


def test_a_node_does_not_import_it() -> None:
    """Neither for what an ordinary node is made of, nor for its command line."""
    program = (
        "import sys, hraftd.__main__, hraftd.cli.tap, hraftd.cli.run_node\n"
        "import hraftd.web.site\n"
        "print(*sorted(sys.modules))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    loaded = done.stdout.split()
    assert "hraftd.node.node" in loaded
    assert not [name for name in loaded if name.startswith(_LABORATORY)]


def test_only_the_child_imports_its_part() -> None:
    """Whoever harms wires is reached through the process of ``hraftd dev`` alone."""
    users = {
        name
        for name in CODE
        for one in modules()[name].imports
        if one.name.startswith("hraftd.lab.node")
        # The simulator says the same beside its arrows.
        and not one.name.startswith("hraftd.lab.node.labels")
        and not name.startswith("hraftd.lab.node")
    }
    assert users == set()


def test_nodes_serve_no_file_of_it() -> None:
    """A page of a node cannot load what only works here."""
    harmful = {
        name for name, path in FILES.items() if "act.wires" in path.read_text("utf-8")
    }
    assert harmful == {"questions.js", "ring.js"}
    assert not harmful & {path.name for path in DIRECTORY.iterdir()}
