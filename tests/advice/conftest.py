"""The fixture that these tests share."""

import os
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import pytest
from twisted.logger import globalLogPublisher

from tests.advice.hosts import Hosts

if TYPE_CHECKING:
    from collections.abc import Iterator

#: A file system in memory, on which syncing a file takes no time.
_MEMORY = "/dev/shm"


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    parent = _MEMORY if os.access(_MEMORY, os.W_OK) else None
    with TemporaryDirectory(prefix="hraftd-", dir=parent) as directory:
        hosts = Hosts(Path(directory))
        globalLogPublisher.addObserver(hosts.observe)
        yield hosts
        globalLogPublisher.removeObserver(hosts.observe)
        for host in hosts.all:
            host.kill()
    assert hosts.exceptions == []
