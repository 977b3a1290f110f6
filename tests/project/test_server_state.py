"""Only a ``RaftServer`` changes its own attributes."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import hraftd

PACKAGE = Path(hraftd.__file__).parent


def assignments_to_servers(source: str) -> list[str]:
    """Return each attribute that is assigned on something called a server."""
    targets = [
        ast.unparse(node)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)
    ]
    return [it for it in targets if re.search(r"server(s\[.*\])?\.\w+$", it)]


def test_each_form_of_assignment_is_found() -> None:
    source = "server.a, b = 0, 1; self._server.c += 1; servers[n].d = server.e"
    found = sorted(assignments_to_servers(source))
    assert found == ["self._server.c", "server.a", "servers[n].d"]


@pytest.mark.medium
def test_nothing_assigns_to_a_server_from_outside() -> None:
    found = {
        f"{path.relative_to(PACKAGE)}: {target}"
        for path in PACKAGE.rglob("*.py")
        # The algorithm's servers are its own records, and it cannot import the class.
        if path.parent != PACKAGE / "raft"
        for target in assignments_to_servers(path.read_text("utf-8"))
    }
    assert found == set()
