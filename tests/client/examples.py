"""Finds and runs the manual's examples of the client."""

import ast
import re
import subprocess
import sys
import textwrap
from typing import Any

from tests.tools.processes import ROOT


def all_blocks(name: str) -> list[str]:
    text = (ROOT / "docs" / name).read_text("utf-8")
    found = re.findall(r"\.\. code-block:: python\n\n((?:(?:    .*)?\n)+)", text)
    return [textwrap.dedent(block) for block in found]


def is_program(block: str) -> bool:
    """Return whether an example contains more than imports and definitions."""
    defines = (ast.Import, ast.ImportFrom, ast.FunctionDef, ast.AsyncFunctionDef)
    return not all(
        isinstance(each, (*defines, ast.ClassDef)) for each in ast.parse(block).body
    )


def blocks(name: str) -> list[str]:
    """Return the examples in a document that contain only imports and definitions."""
    return [block for block in all_blocks(name) if not is_program(block)]


class Examples:
    def __init__(self, name: str, **more: Any) -> None:
        self._names: dict[str, Any] = {"__name__": name}
        for block in blocks(name):
            exec(compile(block, name, "exec"), self._names)
        self._names.update(more)

    def __getattr__(self, name: str) -> Any:
        # Trial looks up other attributes, too.
        if name not in self._names:
            raise AttributeError(name)
        return self._names[name]


def run(program: str) -> str:
    """Run a program in its own process, and return its output."""
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    assert done.stderr == ""
    return done.stdout


RECIPES = Examples("reference/recipes.rst", print=lambda *_: None)
