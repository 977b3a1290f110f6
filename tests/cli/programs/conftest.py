"""Fixtures: a node, a job to supervise, and commands run as subprocesses."""

from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from tests.cli.real import Process
from tests.client.conftest import address, processes

from . import Job

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

__all__ = ["address", "processes"]


@pytest.fixture
def job(tmp_path: Path) -> Iterator[Job]:
    job = Job(tmp_path / "job")
    job.directory.mkdir()
    yield job
    job.clean_up()


@pytest.fixture
def client(address: str) -> Iterator[Client]:
    with Client(address) as client:
        yield client


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    """Return a key or a prefix that no other test uses."""
    return f"{request.node.name}/"


@pytest.fixture
def hraftd(address: str, job: Job) -> Iterator[Callable[..., Process]]:
    """Return a function that starts a command in the background."""
    started: list[Process] = []

    def start(*arguments: str, endpoint: str = address) -> Process:
        started.append(Process("--endpoint", endpoint, *arguments))
        return started[-1]

    yield start
    for process in started:
        print(process.text)
        process.kill()
    # On Windows, a log cannot be removed while a job has it open.
    job.clean_up()
    for process in started:
        process.end()
