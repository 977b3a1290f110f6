"""Fixtures that decide how many cases are tried, and in which directory."""

import os
import shutil
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.crashes.recording import build_shim

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def exhaustive() -> bool:
    """Return whether to try every case, which takes hours, instead of a sample."""
    return os.environ.get("HRAFTD_CRASHES") == "all"


@pytest.fixture(scope="session")
def shim(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_shim(tmp_path_factory.mktemp("shim"))


@pytest.fixture
def memory() -> Iterator[Path]:
    """Yield an empty directory, in memory if possible: no test needs a disk."""
    place = "/dev/shm" if os.path.isdir("/dev/shm") else None
    directory = Path(tempfile.mkdtemp(prefix="hraftd-", dir=place))
    yield directory
    shutil.rmtree(directory, ignore_errors=True)
