"""Editing one test file breaks no other, and a newcomer can find the right harness."""

import ast
import re
from pathlib import Path
from textwrap import dedent

import pytest

TESTS = Path(__file__).parents[1]
README = (TESTS / "README.rst").read_text("utf-8")

#: The example of each level.
EXAMPLES = re.findall(r"^    from tests\..*\n(?:\n*    .*\n)+", README, re.MULTILINE)


def imported_tests(source):
    """Return the test modules that some source imports, in any form."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            names += [getattr(node, "module", None) or ""]
            names += [it.name for it in node.names]
    return [it for it in names if re.search(r"(^|\.)test_", it)]


def sources():
    """Yield the path and the text of each module of the tests and the benchmarks."""
    for folder in TESTS, TESTS.parent / "benchmarks":
        for path in sorted(folder.rglob("*.py")):
            yield path.relative_to(TESTS.parent).as_posix(), path.read_text("utf-8")


@pytest.mark.parametrize(
    ("source", "is_forbidden"),
    [
        ("from tests.web.test_keys import A", True),
        ("from tests.web import test_keys", True),
        ("import tests.web.test_keys as keys", True),
        ("from .test_keys import A", True),
        ("def f():\n    from . import test_keys", True),
        ("from tests.testing import latest_keys", False),
    ],
)
def test_import_of_a_test_module_is_recognized_in_any_form(source, is_forbidden):
    assert bool(imported_tests(source)) == is_forbidden


@pytest.mark.medium
def test_no_module_imports_a_test_module():
    """Move what is shared into ``tests/tools``, or a helper module of its folder."""
    found = {path: imported_tests(text) for path, text in sources()}
    assert {path: names for path, names in found.items() if names} == {}


@pytest.mark.parametrize(
    "level",
    [
        "algorithm",
        "server",
        pytest.param("node", marks=pytest.mark.medium),
        pytest.param("processes", marks=pytest.mark.slow),
    ],
)
def test_readme_example_passes(level, tmp_path):
    [example] = (it for it in EXAMPLES if f"def test_{level}(" in it)
    exec(dedent(example), defined := {})
    test = defined[f"test_{level}"]
    test(*[tmp_path][: test.__code__.co_argcount])
