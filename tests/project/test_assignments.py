"""The product has one assignment on a line, so that each can have its own comment."""

import ast
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "hraftd"

#: The ends of a range are one value.
RANGES = {("start", "end"), ("begin", "end"), ("first", "last"), ("low", "high")}


def packed_assignments(source):
    """Yield the line numbers of assignments like ``a, b = x, y``, except for swaps."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Assign(targets=[ast.Tuple(left), *_], value=ast.Tuple(right)):
                targets = tuple(map(ast.unparse, left))
                is_swap = len(left) == 2 and set(targets) & set(map(ast.unparse, right))
                if not is_swap and targets not in RANGES:
                    yield node.lineno


@pytest.mark.parametrize(
    ("source", "is_packed"),
    [
        ("a, b = x, y", True),
        ("def f(self):\n    self.a, self.b = 0, []", True),
        ("a, b, c = b, a, 0", True),
        ("a, b = b, a", False),
        ("held, self.held = self.held, []", False),
        ("start, end = 0, size", False),
        ("a, b = pair", False),
    ],
)
def test_packed_assignment_is_recognized(source, is_packed):
    assert any(packed_assignments(source)) == is_packed


@pytest.mark.medium
def test_product_has_no_packed_assignment():
    found = [
        f"{path.relative_to(PACKAGE)}:{line}"
        for path in sorted(PACKAGE.rglob("*.py"))
        for line in packed_assignments(path.read_text("utf-8"))
    ]
    assert found == []
