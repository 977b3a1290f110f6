"""The description of the machine that is saved with the figures."""

import sysconfig
from typing import TYPE_CHECKING

import pytest

from benchmarks.machine import describe_machine, sync_ms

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


@pytest.mark.medium
def test_timing_the_disk_leaves_the_folder_as_it_was(tmp_path: Path) -> None:
    (tmp_path / "probe").write_text("not ours", "utf-8")
    assert sync_ms(tmp_path) > 0
    assert [file.read_text("utf-8") for file in tmp_path.iterdir()] == ["not ours"]
