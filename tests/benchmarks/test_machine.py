"""The description of the machine that is saved with the figures."""

from __future__ import annotations

import sysconfig
from typing import TYPE_CHECKING

import pytest

from benchmarks.machine import describe_machine

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.medium
@pytest.mark.parametrize(
    ("configured", "schemes", "expected"),
    [
        ("'--enable-shared' '--enable-optimizations'", ("venv",), "yes"),
        ("'--enable-shared'", ("venv", "deb_system"), "yes (Debian's build)"),
        ("'--enable-shared'", ("venv",), "no"),
    ],
)
def test_description_says_whether_python_is_optimized(
    configured: str,
    schemes: tuple[str, ...],
    expected: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sysconfig.get_config_vars(), "CONFIG_ARGS", configured)
    monkeypatch.setattr(sysconfig, "get_scheme_names", lambda: schemes)
    assert describe_machine(tmp_path)["Python with PGO"] == expected
