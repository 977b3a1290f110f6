"""The README's commands work on each supported machine, or say why they cannot."""

import ast
import re
import runpy
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from packaging.requirements import Requirement

from tests.project.pages import text_of

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.skipif(
    not (ROOT / "setup.py").exists(), reason="needs the checkout"
)


@pytest.fixture
def declared(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Replace setuptools; return the dictionary that gets the arguments of setup()."""
    arguments: dict[str, Any] = {}
    fake = SimpleNamespace(setup=arguments.update, find_packages=lambda include: [])
    monkeypatch.setitem(sys.modules, "setuptools", fake)
    return arguments


def test_old_python_is_told_which_version_it_needs(declared: dict[str, Any]) -> None:
    runpy.run_path(str(ROOT / "setup.py"))
    needed = declared["python_requires"].removeprefix(">=")
    major, minor = map(int, needed.split("."))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "version_info", (major, minor - 1, 9))
        with pytest.raises(SystemExit, match=f"needs Python {needed} or later"):
            runpy.run_path(str(ROOT / "setup.py"))


def test_supported_pythons_are_the_tested_ones(declared: dict[str, Any]) -> None:
    runpy.run_path(str(ROOT / "setup.py"))
    listed = re.findall(r"Python :: (3\.\d+)", "\n".join(declared["classifiers"]))
    tested = text_of(".python-version").strip()
    assert listed == [tested]
    assert declared["python_requires"] == f">={tested}"
    assert f"CPython {tested}" in text_of("docs/reference/compatibility.rst")


@pytest.mark.parametrize(
    ("system", "machine", "has_wheel"),
    [("darwin", "x86_64", False), ("darwin", "arm64", True), ("linux", "x86_64", True)],
)
def test_newest_cryptography_is_allowed_only_where_it_has_a_wheel(
    declared: dict[str, Any], system: str, machine: str, has_wheel: bool
) -> None:
    runpy.run_path(str(ROOT / "setup.py"))
    platform = {"sys_platform": system, "platform_machine": machine}
    ranges = [
        each.specifier
        for each in map(Requirement, declared["install_requires"])
        if each.name == "cryptography"
        and (each.marker is None or each.marker.evaluate(platform))
    ]
    [allowed] = ranges
    assert ("99.0" in allowed) == has_wheel
    assert ("48.0.1" in allowed) != has_wheel


@pytest.mark.medium
def test_no_test_module_is_skipped_while_it_is_imported() -> None:
    """Trial imports every module, and reports pytest's way of skipping as an error."""
    skipping = []
    for file in (ROOT / "tests").rglob("*.py"):
        source = file.read_text("utf-8")
        if "importorskip" not in source and "allow_module_level" not in source:
            continue
        for statement in ast.parse(source).body:
            is_definition = hasattr(statement, "decorator_list")
            text = "" if is_definition else ast.unparse(statement)
            if "importorskip(" in text or "allow_module_level" in text:
                skipping.append(file.name)
    assert skipping == []
