"""Fixtures that start nodes, and show their logs when a test fails."""

from typing import TYPE_CHECKING, Any

import pytest

from tests.tools.nodes import ProcessCluster, leader_among

from .releases import released
from .secure import as_tls_admin, secure_directory

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

__all__ = ["as_tls_admin", "released", "secure_directory"]

_running: list[ProcessCluster] = []


def _processes(directory: Path) -> Iterator[ProcessCluster]:
    processes = ProcessCluster(directory)
    _running.append(processes)
    try:
        yield processes
    finally:
        processes.end()
        _running.remove(processes)
    processes.assert_no_alarm()


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[ProcessCluster]:
    yield from _processes(tmp_path)


@pytest.fixture(scope="module")
def _trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NodeProcess]]:
    """
    Run one cluster of three for the tests of a file, as starting one takes seconds.

    Left running for the whole session, its heartbeats would cost more than that.
    """
    for processes in _processes(tmp_path_factory.mktemp("trio")):
        members = processes.cluster(3)
        yield members
        for node in members:
            assert "Traceback" not in node.log


@pytest.fixture
def trio(_trio: list[NodeProcess]) -> list[NodeProcess]:
    """Return the shared cluster of three, with any stopped nodes restarted."""
    for node in _trio:
        if not node.is_running:
            node.launch()
    leader_among(_trio)
    return _trio


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: Any, call: Any) -> Generator[None, Any, Any]:
    """Attach the logs of all nodes to the report of a failed test."""
    report = yield
    if report.failed:
        for processes in _running:
            report.sections.extend(processes.logs())
    return report
