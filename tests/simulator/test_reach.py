"""``python -m tests.simulator.reach``."""

import os
import re
from importlib.util import find_spec
from typing import TYPE_CHECKING

import pytest

# Not importorskip, as trial imports this module too.
if find_spec("coverage"):
    from tests.simulator import reach
else:
    pytestmark = pytest.mark.skip(reason="pip install '.[dev]'")

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.medium
def test_each_exclusion_names_existing_code() -> None:
    package = reach.ROOT / "hraftd"
    names = [path.relative_to(package).as_posix() for path in package.rglob("*.py")]
    for patterns in reach.EXCLUDED.values():
        for pattern in patterns:
            assert any(any(reach.excluded_lines(pattern, name)) for name in names), (
                pattern
            )


@pytest.mark.medium
def test_missed_ranges_span_lines_without_statements() -> None:
    file = reach.FileReach("a.py", [1, 3, 7, 8, 9], {1, 3, 8}, {})
    assert file.missed_ranges() == "1-3 8"


@pytest.mark.release
@pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX")
def test_one_short_schedule_misses_the_target(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reach, "PACKAGES", ("node/gateway",))
    data = ["--data", str(tmp_path / "data")]
    options = ["--schedules", "1", "--seed", "1", "--seconds", "1", "--only", "none"]
    options += ["--jobs", "2"]
    assert reach.main([*data, *options]) == 1
    table = capsys.readouterr().out
    # One schedule executes between half of the package and the target of 90%.
    assert re.search(r"^node/gateway .* [5-8]\d\.\d% .*below 90%$", table, re.M)
    monkeypatch.setattr(reach, "TARGET", 50)
    assert (
        reach.main([*data, "--saved", "--missing", "node/gateway/backups/streaming.py"])
        == 0
    )
    assert "node/gateway/backups/streaming.py misses " in capsys.readouterr().out
