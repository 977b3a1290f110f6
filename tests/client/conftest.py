"""Fixtures that provide real nodes and select the transport."""

from typing import TYPE_CHECKING

import pytest

from tests.client import World
from tests.tools.nodes import NodeProcess, ProcessCluster
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture(scope="module", params=["treq", "sockets"])
def both_transports(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run a module's tests twice: each ``World`` uses one transport, then the other."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(World, "transport", request.param)
        yield


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Run a single-node cluster, and yield its address."""
    node = NodeProcess(tmp_path_factory.mktemp("node"), "node0", options=["--inmem"])
    try:
        until(node.start().leads, "it leads")
        yield node.http
    finally:
        node.kill()


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[ProcessCluster]:
    processes = ProcessCluster(tmp_path)
    try:
        yield processes
    finally:
        processes.end()


@pytest.fixture
def trio(processes: ProcessCluster) -> list[NodeProcess]:
    """Run a three-node cluster."""
    return processes.cluster(3)
