"""The table in ``bugs.rst`` is accurate."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

HERE = Path(__file__).parent
TESTS = HERE.parent
ROW = re.compile(
    r"^\d+ +(?P<source>\S.*?)  +(?P<file>\S+\.(?:py|txt)) +(?P<test>test_\w+)$",
    re.MULTILINE,
)


@cache
def descriptions_of(file: str) -> dict[str, str]:
    """Return the docstring of each test of a file, or the text of a transcript."""
    text = (TESTS / file).read_text(encoding="utf-8")
    if file.endswith(".txt"):
        return {"test_transcript": text}
    return {
        node.name: ast.get_docstring(node) or ""
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and node.name.startswith("test_")
    }


@pytest.mark.medium
def test_each_listed_bug_has_a_test_that_cites_its_source() -> None:
    """Each row names an existing test whose docstring cites the bug's source."""
    table = (HERE / "bugs.rst").read_text(encoding="utf-8")
    rows = ROW.findall(table)
    assert len(rows) == len(re.findall(r"^\d", table, re.MULTILINE)) > 40
    for source, file, test in rows:
        assert test in descriptions_of(file), f"bugs.rst names {test} in {file}"
        for word in source.replace(",", "").split():
            assert word.lower() in descriptions_of(file)[test].lower(), (test, word)
    assert len({row[1:] for row in rows}) == len(rows)
