"""
Two commands under one lock never overlap, whatever happens to the first holder.

Each job ignores SIGTERM and starts a daemon. All of its processes share a file lock, so
the kernel tells the second job whether anything of the first is still alive.
"""

import os
import signal
import socket
from contextlib import suppress
from threading import Event, Thread
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from tests.cli.programs.waiting import waiters
from tests.tools.nodes import leader_among
from tests.tools.processes import until

from . import Job, linux_only

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.cli.programs.waiting import Hraftd
    from tests.cli.real import Process
    from tests.tools.nodes import ProcessCluster

pytestmark = [pytest.mark.slow, linux_only]


class Contest:
    """One holder, and a second command that waits for its lock."""

    def __init__(self, hraftd: Hraftd, job: Job, key: str, address: str) -> None:
        self._hraftd, self._job, self._key, self.address = hraftd, job, key, address

    def begin(self, ttl: str = "3s", holder_endpoint: str | None = None) -> Process:
        """Start both commands, and return the holder."""
        line = "lock", self._key, "--ttl", ttl, "--grace", "0.5", "--"
        line += (*self._job.line("exclusive", "stubborn", "daemon"),)
        holder = self._hraftd(*line, endpoint=holder_endpoint or self.address)
        self._job.wait_for("start")
        self._hraftd(*line, endpoint=self.address)
        with Client(self.address) as client:
            until(lambda: waiters(client, self._key), "the second command waits")
        return holder

    def assert_clean_handover(self) -> None:
        self._job.wait_for("start", 2)
        assert self._job.events("overlap") == []
        first, second = map(int, self._job.events("token"))
        assert first < second


@pytest.fixture
def contest(hraftd: Hraftd, job: Job, key: str, address: str) -> Contest:
    return Contest(hraftd, job, key, address)


class Proxy:
    """Forwards TCP connections to a port, and drops all data after a partition."""

    def __init__(self, port: int) -> None:
        self.partitioned = Event()
        self._port = port
        self._sockets = [socket.create_server(("127.0.0.1", 0))]
        self.address = f"127.0.0.1:{self._sockets[0].getsockname()[1]}"
        Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._sockets[0].accept()
                far = socket.create_connection(("127.0.0.1", self._port))
                self._sockets += near, far
                for ends in ((near, far), (far, near)):
                    Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if not self.partitioned.is_set():
                    target.sendall(data)

    def close(self) -> None:
        for one in self._sockets:
            with suppress(OSError), one:
                one.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def proxy(address: str) -> Iterator[Proxy]:
    proxy = Proxy(int(address.rpartition(":")[2]))
    yield proxy
    proxy.close()


def test_overlap_detector_used_by_these_tests_reports_concurrent_jobs(
    hraftd: Hraftd, job: Job, key: str
) -> None:
    """Check the detector that the other tests rely on, using two different locks."""
    for count in (1, 2):
        hraftd("lock", f"{key}{count}", "--", *job.line("exclusive"))
        job.wait_for("start", count)
    assert job.events("overlap")


def test_jobs_do_not_overlap_if_one_of_them_spawns_a_daemon(
    contest: Contest, job: Job
) -> None:
    holder = contest.begin(ttl="10m")
    job.finish()
    contest.assert_clean_handover()
    assert holder.ended() == 7


def test_jobs_do_not_overlap_when_the_lock_holder_is_killed(contest: Contest) -> None:
    os.killpg(contest.begin().pid, signal.SIGKILL)
    contest.assert_clean_handover()


def test_jobs_do_not_overlap_when_the_guard_process_is_killed(
    contest: Contest, job: Job
) -> None:
    holder = contest.begin()
    os.kill(int(job.events("parent")[0]), signal.SIGKILL)
    contest.assert_clean_handover()
    assert holder.ended() == 125


def test_jobs_do_not_overlap_when_the_lock_holder_is_paused(
    contest: Contest, job: Job
) -> None:
    holder = contest.begin()
    with holder.suspended():
        contest.assert_clean_handover()
    assert (holder.ended(), job.events("signal")) == (123, ["SIGTERM"])


def test_jobs_do_not_overlap_when_the_lock_holder_is_partitioned(
    contest: Contest, proxy: Proxy, job: Job
) -> None:
    holder = contest.begin(holder_endpoint=proxy.address)
    proxy.partitioned.set()
    contest.assert_clean_handover()
    assert (holder.ended(), job.events("signal")) == (123, ["SIGTERM"])


def test_jobs_do_not_overlap_if_lock_holder_is_partitioned_and_its_guard_is_paused(
    contest: Contest, proxy: Proxy, job: Job
) -> None:
    holder = contest.begin(holder_endpoint=proxy.address)
    os.kill(int(job.events("parent")[0]), signal.SIGSTOP)
    proxy.partitioned.set()
    contest.assert_clean_handover()
    assert holder.ended() == 123


def test_holder_keeps_the_lock_when_the_leader_is_killed(
    contest: Contest, processes: ProcessCluster, job: Job, key: str
) -> None:
    """The holder keeps the lock through the election, beyond its first deadline."""
    nodes = processes.cluster(3)
    contest.address = ",".join(node.http for node in nodes)
    holder = contest.begin(ttl="8s")
    leader_among(nodes).kill()
    indexes = set()
    with Client(contest.address) as client:
        until(lambda: indexes.add(client.get(key).index) or len(indexes) > 3)
    assert (len(job.events("start")), job.events("signal")) == (1, [])
    job.finish()
    contest.assert_clean_handover()
    assert holder.ended() == 7
